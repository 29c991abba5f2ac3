//! Executes a read plan: coalesces adjacent ranges and verifies every block.

use std::sync::Arc;

use bytes::Bytes;

use super::plan::{LocatedRun, PlannedRead};
use super::{Blocks, Fault};
use crate::api::read::Verifier;
use crate::drive::{DriveFile, ReadGuard, ReadMode};

/// Maximum size of a coalesced read.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum bytes copied and verified on an async thread.
const HELD_BYTES_MAX: usize = 256 * 1024;
/// Maximum bytes verified on an async thread when no copy is needed.
const QUEUED_BYTES_MAX: usize = READ_BYTES_MAX;
/// Runs of at least this size are read with direct I/O, as they were written, so that they do not
/// evict other data from the page cache.
const PAST_BYTES_MIN: u64 = 64 * 1024;

/// The result of each range.
pub(super) type RangeResults = Vec<Result<Blocks, Fault>>;

/// The read plan of each range.
pub(super) struct Fetch(pub(super) Vec<Result<PlannedRead, Fault>>);

/// A contiguous byte range that is read with one call.
struct Span<T> {
    at: u64,
    len: usize,
    read: T,
}

/// Coalesces adjacent (offset, length) ranges and calls `read` on each span.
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

/// Returns the bytes of a range, if a span was read far enough to cover it.
fn part(spans: &[Span<Option<Bytes>>], (at, len): (u64, usize)) -> Option<Bytes> {
    spans.iter().find_map(|span| {
        let from = usize::try_from(at.checked_sub(span.at)?).ok()?;
        let (bytes, to) = (span.read.as_ref()?, from.checked_add(len)?);
        (to <= bytes.len()).then(|| bytes.slice(from..to))
    })
}

impl Fetch {
    /// Sets the party that verifies the blocks. The node always verifies record headers.
    pub(super) fn verified_by(mut self, verifier: Verifier) -> Self {
        for planned in self.0.iter_mut().flatten() {
            planned.verifier = verifier;
        }
        self
    }

    fn planned(&self) -> impl Iterator<Item = &PlannedRead> {
        self.0.iter().flatten()
    }

    fn places(&self) -> impl Iterator<Item = (u64, usize)> {
        self.planned().map(|planned| (planned.at, planned.count))
    }

    fn bytes(&self) -> usize {
        self.planned().map(|planned| planned.count).sum()
    }

    /// Whether the read is too large to verify on an async thread.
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

    /// Returns the runs involved, each with the bytes read from it.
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

    /// Reads and verifies, blocking. Only this path diagnoses faults; the others give up on any
    /// anomaly.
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
                // Retry individually, so that one unreadable range does not fail its whole span.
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

    /// Like [`Fetch::read`], for small reads that the file has in memory.
    pub(super) fn read_held(&self, file: &dyn DriveFile) -> Option<RangeResults> {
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

    /// Like [`Fetch::read`], but asynchronous, reading headers and blocks concurrently. Returns
    /// `None` if that is unsupported or fails. A checksum mismatch must be reread before it counts
    /// as corruption: the data may have been prefetched before the log was truncated and rewritten.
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
        // Submit all reads before awaiting the first.
        let begun = spans(places.into_iter(), |at, len| {
            // Cache a separately read header for later reads of the same record.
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

    /// Returns the results if every planned range was read and verifies.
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
