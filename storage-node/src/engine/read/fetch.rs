//! Reading what was planned: few reads, each block compared with its checksum.

use std::sync::Arc;

use bytes::Bytes;

use super::plan::{LocatedRun, PlannedRead};
use super::{Blocks, Fault};
use crate::drive::{DriveFile, ReadGuard, ReadMode};

/// The most bytes that are read at once.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The most bytes that are copied and verified where nobody may wait.
const HELD_BYTES_MAX: usize = 256 * 1024;
/// As above, when nothing is copied.
const QUEUED_BYTES_MAX: usize = 1024 * 1024;
/// Fragments of records of so many bytes are read as directly as can be, as they were written: the
/// page cache would give up others for them.
const PAST_BYTES_MIN: u64 = 64 * 1024;

/// What came of each range.
pub(super) type RangeResults = Vec<Result<Blocks, Fault>>;

/// What is to be read of a log, for each range.
pub(super) struct Fetch(pub(super) Vec<Result<PlannedRead, Fault>>);

/// Bytes that lie end to end, and are read at once.
struct Span<T> {
    at: u64,
    len: usize,
    read: T,
}

/// Makes spans of places, offset and length each, and has each read.
fn spans<T>(
    places: impl Iterator<Item = (u64, usize)>,
    mut read: impl FnMut(u64, usize) -> T,
) -> Vec<Span<T>> {
    let (mut places, mut spans) = (places.peekable(), Vec::with_capacity(1));
    while let Some((at, mut len)) = places.next() {
        while let Some((_, more)) =
            places.next_if(|(next, more)| *next == at + len as u64 && len + more <= READ_BYTES_MAX)
        {
            len += more;
        }
        let read = read(at, len);
        spans.push(Span { at, len, read });
    }
    spans
}

/// The bytes at a place, when the span that has them was read that far.
fn part(spans: &[Span<Option<Bytes>>], (at, len): (u64, usize)) -> Option<Bytes> {
    spans.iter().find_map(|span| {
        let from = usize::try_from(at.checked_sub(span.at)?).ok()?;
        let (bytes, to) = (span.read.as_ref()?, from.checked_add(len)?);
        (to <= bytes.len()).then(|| bytes.slice(from..to))
    })
}

impl Fetch {
    fn planned(&self) -> impl Iterator<Item = &PlannedRead> {
        self.0.iter().flatten()
    }

    fn places(&self) -> impl Iterator<Item = (u64, usize)> {
        self.planned().map(|planned| (planned.at, planned.count))
    }

    fn bytes(&self) -> usize {
        self.planned().map(|planned| planned.count).sum()
    }

    /// Whether it takes too long to be verified where nobody may wait.
    pub(super) fn is_long(&self) -> bool {
        self.bytes() > QUEUED_BYTES_MAX
    }

    pub(super) fn way(&self) -> ReadMode {
        let large = |planned: &PlannedRead| planned.of.run.bytes() >= PAST_BYTES_MIN;
        match self.planned().all(large) {
            true => ReadMode::Past,
            false => ReadMode::Kept,
        }
    }

    /// The runs that are read of, each with how many bytes.
    pub(super) fn runs(&self) -> impl Iterator<Item = (&Arc<LocatedRun>, usize)> {
        let mut all = self.planned().peekable();
        std::iter::from_fn(move || {
            let first = all.next()?;
            let mut bytes = first.count;
            while let Some(next) = all.next_if(|next| Arc::ptr_eq(&next.of, &first.of)) {
                bytes += next.count;
            }
            Some((&first.of, bytes))
        })
    }

    /// Reads and verifies. Only this finds faults: the other ways give up where anything is amiss.
    pub(super) fn read(self, file: &dyn DriveFile) -> RangeResults {
        let mut tried: Option<Arc<LocatedRun>> = None;
        let mut with_header = |planned: PlannedRead| {
            if !tried
                .as_ref()
                .is_some_and(|run| Arc::ptr_eq(run, &planned.of))
            {
                planned.of.read_header(|at, len| file.read_vec(at, len))?;
                tried = Some(Arc::clone(&planned.of));
            }
            match planned.of.header.get() {
                Some(_) => Ok(planned),
                None => Err(planned.rot()),
            }
        };
        let all = self.0.into_iter();
        let fetch = Self(all.map(|one| one.and_then(&mut with_header)).collect());
        let spans = spans(fetch.places(), |at, len| file.read_bytes(at, len).ok());
        let answer = |planned: PlannedRead| {
            let bytes = match part(&spans, (planned.at, planned.count)) {
                Some(bytes) => bytes,
                // One place that cannot be read takes nothing of what is read with it.
                None => file.read_bytes(planned.at, planned.count)?,
            };
            planned.verify(bytes).ok_or_else(|| planned.rot())
        };
        fetch
            .0
            .into_iter()
            .map(|one| one.and_then(answer))
            .collect()
    }

    /// As [`Fetch::read`], when all of it is in memory and not much.
    pub(super) fn read_held(&self, file: &dyn DriveFile) -> Option<RangeResults> {
        // To try would ask the page cache for it.
        let past = self.way() == ReadMode::Past && self.bytes() > 0;
        if past || self.bytes() > HELD_BYTES_MAX {
            return None;
        }
        for (run, _) in self.runs() {
            let held = |at, len| file.read_held(at, len).ok_or(());
            run.read_header(held).ok()?;
        }
        let held = |at, len| file.read_held(at, len).map(Bytes::from);
        self.verified(&spans(self.places(), held))
    }

    /// As [`Fetch::read`], where nobody may wait: headers and blocks at once. None when that cannot
    /// be done, or did not work. What does not hold is to be read again before anybody calls it
    /// rot: it may have been read ahead, before the log was cut and went on otherwise.
    pub(super) async fn read_queued(
        &self,
        file: &dyn DriveFile,
        hold: &ReadGuard,
    ) -> Option<RangeResults> {
        let unread = || self.runs().filter(|(run, _)| run.header.get().is_none());
        let mut places: Vec<_> = self.places().collect();
        places.extend(unread().map(|(run, _)| run.header_place()));
        places.sort_unstable();
        let way = self.way();
        // All of them, before the first is awaited.
        let begun = spans(places.into_iter(), |at, len| {
            // A header by itself is kept for who reads other blocks of its record.
            let header = unread().any(|(run, _)| run.header_place() == (at, len));
            file.read_queued(at, len, if header { ReadMode::Kept } else { way }, hold)
        });
        let mut spans = Vec::with_capacity(begun.len());
        for Span { at, len, read } in begun {
            let read = Some(read?.await?);
            spans.push(Span { at, len, read });
        }
        for (run, _) in unread() {
            run.take_header(&part(&spans, run.header_place())?);
        }
        self.verified(&spans)
    }

    /// The answers, when all that was planned is there and holds.
    fn verified(&self, spans: &[Span<Option<Bytes>>]) -> Option<RangeResults> {
        let answer = |one: &Result<PlannedRead, Fault>| match one {
            Ok(one) => one.verify(part(spans, (one.at, one.count))?).map(Ok),
            Err(fault) => Some(Err(fault.clone())),
        };
        self.0.iter().map(answer).collect()
    }
}

#[cfg(test)]
pub(super) mod tests;
