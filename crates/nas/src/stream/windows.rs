//! Decides which ranges of a stub are fetched and kept. Pure.
//!
//! A *reader* is a run of consecutive reads. It is known by its position, because an NFS server
//! reads for many clients through one descriptor. A span lasts while some reader's window has it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

const SPAN_MIN: u64 = 256 << 10;
const SPAN_MAX: u64 = 8 << 20;

/// The longest window of one reader.
pub(super) const AHEAD_MAX: u64 = 32 << 20;

/// The kernel's own read-ahead makes a run this long of one random read.
const RANDOM_RUN: u64 = 2 << 20;

/// The kernel's requests can overtake each other by this much.
const SLACK: u64 = 2 << 20;

const READERS_MAX: usize = 64;

/// Starts the download of a range. It may refuse one that no read waits for.
pub(super) type Fetch<'a, D> = &'a mut dyn FnMut(Range<u64>, bool) -> Option<D>;

struct Reader {
    /// The open file of its last read.
    handle: u64,
    run: Range<u64>,
    /// The end of its window; 0 while it seems to read at random.
    ahead: u64,
    used: Duration,
}

impl Reader {
    fn is_continued_by(&self, read: &Range<u64>) -> bool {
        read.start == self.run.end || self.ahead > 0 && read.start.abs_diff(self.run.end) <= SLACK
    }

    fn wants(&self, span: Range<u64>) -> bool {
        let behind = if self.ahead > 0 { SLACK } else { 0 };
        span.end + behind > self.run.end && span.start < self.ahead.max(self.run.end)
    }
}

/// The spans of one file, each with its end and its download.
pub(super) struct Windows<D> {
    size: u64,
    spans: BTreeMap<u64, (u64, D)>,
    readers: Vec<Reader>,
}

impl<D: Clone> Windows<D> {
    pub(super) const fn new(size: u64) -> Self {
        Self {
            size,
            spans: BTreeMap::new(),
            readers: Vec::new(),
        }
    }

    /// The readers that have a window.
    pub(super) fn streams(&self) -> usize {
        self.readers.iter().filter(|it| it.ahead > 0).count()
    }

    /// The span that has `at`. A new one ends at `end`, or at the next span.
    fn span(
        &mut self,
        Range { start: at, end }: Range<u64>,
        is_awaited: bool,
        fetch: Fetch<'_, D>,
    ) -> Option<(Range<u64>, D)> {
        let before = self.spans.range(..=at).next_back();
        if let Some((start, (end, data))) = before.filter(|(_, (end, _))| *end > at) {
            return Some((*start..*end, data.clone()));
        }
        let next = self.spans.range(at..).next().map(|(start, _)| *start);
        let range = at..end.min(next.unwrap_or(self.size));
        let data = fetch(range.clone(), is_awaited)?;
        self.spans.insert(at, (range.end, data.clone()));
        Some((range, data))
    }

    /// Fetches spans of `len` bytes that cover `window`, and end by `limit`.
    fn fill(&mut self, mut window: Range<u64>, (len, limit): (u64, u64), fetch: Fetch<'_, D>) {
        while window.start < window.end.min(limit) {
            let wanted = window.start..limit.min(window.start + len);
            let Some((span, _)) = self.span(wanted, false, fetch) else {
                return;
            };
            window.start = span.end;
        }
    }

    /// The downloads that have a range, each with its part of that. `share` limits the window.
    pub(super) fn read(
        &mut self,
        (handle, read): (u64, Range<u64>),
        (now, share): (Duration, u64),
        fetch: Fetch<'_, D>,
    ) -> Vec<(D, Range<u64>)> {
        let mut parts = Vec::new();
        let mut at = read.start;
        while at < read.end
            && let Some((span, data)) = self.span(at..read.end.max(at + SPAN_MIN), true, fetch)
        {
            let stop = span.end.min(read.end);
            parts.push((data, at - span.start..stop - span.start));
            at = stop;
        }
        let known = self.readers.iter().position(|it| it.is_continued_by(&read));
        let (run, mut ahead) = match known.map(|index| self.readers.swap_remove(index)) {
            Some(old) => (old.run.start..old.run.end.max(read.end), old.ahead),
            None => (read, 0),
        };
        let window = match run.end - run.start {
            // A short read, as for a preview, must not fetch many times its size.
            len if run.start == 0 && len > SPAN_MIN / 2 => 3 * len,
            len if len > RANDOM_RUN => len,
            _ => 0,
        };
        if window > 0 {
            let window = window.min(share).min(AHEAD_MAX);
            // Readers that divide a file among them stop where the next has begun.
            let others = self.readers.iter().filter(|it| it.ahead > 0);
            let starts = others.map(|it| it.run.start).filter(|it| *it >= run.end);
            let limit = starts.min().unwrap_or(self.size);
            let len = (window / 3).clamp(SPAN_MIN, SPAN_MAX);
            self.fill(run.end..run.end + window, (len, limit), fetch);
            ahead = ahead.max(run.end + window);
        }
        self.add(Reader {
            handle,
            run,
            ahead,
            used: now,
        });
        parts
    }

    /// Fetches the first bytes for a reader that is about to come.
    pub(super) fn expect(&mut self, len: u64, now: Duration, fetch: Fetch<'_, D>) {
        self.fill(0..len, (SPAN_MAX, self.size), fetch);
        self.add(Reader {
            handle: 0,
            run: 0..0,
            ahead: len,
            used: now,
        });
    }

    fn add(&mut self, reader: Reader) {
        if self.readers.len() >= READERS_MAX {
            let rank = |it: &Reader| std::cmp::Reverse((it.ahead > 0, it.used));
            self.readers.sort_by_key(rank);
            self.readers.pop();
        }
        self.readers.push(reader);
    }

    /// Ends the readers that `has_ended` names by their open file and their last read.
    pub(super) fn end_readers(&mut self, has_ended: impl Fn(u64, Duration) -> bool) {
        self.readers.retain(|it| !has_ended(it.handle, it.used));
    }

    /// Keeps the spans that `keeps` accepts. It learns whether a reader wants each.
    pub(super) fn retain(&mut self, keeps: impl Fn(&D, bool) -> bool) {
        let readers = &self.readers;
        self.spans.retain(|start, (end, data)| {
            keeps(data, readers.iter().any(|it| it.wants(*start..*end)))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Reads ranges of a file of 256 MiB. Returns the bytes that were fetched, and those that a
    /// read had to ask for.
    fn fetched(reads: impl IntoIterator<Item = Range<u64>>) -> (u64, u64) {
        let mut windows = Windows::new(256 * MIB);
        let mut bytes = (0, 0);
        for (step, read) in (0..).zip(reads) {
            let mut fetch = |range: Range<u64>, is_awaited: bool| {
                let len = range.end - range.start;
                bytes = (bytes.0 + len, bytes.1 + len * u64::from(is_awaited));
                Some(range.start)
            };
            let turn = (Duration::from_millis(step), AHEAD_MAX);
            let mut at = read.start;
            for (start, part) in windows.read((1, read.clone()), turn, &mut fetch) {
                assert_eq!(start + part.start, at);
                at = start + part.end;
            }
            assert_eq!(at, read.end);
            windows.retain(|_, is_wanted| is_wanted);
            let held = windows.spans.iter().map(|(start, (end, _))| end - start);
            let most = AHEAD_MAX + SLACK + 2 * SPAN_MAX;
            assert!(held.sum::<u64>() <= most * windows.readers.len() as u64);
        }
        bytes
    }

    fn block(number: u64) -> Range<u64> {
        number * MIB..(number + 1) * MIB
    }

    #[test]
    fn readers_in_order_fetch_each_byte_about_once_and_mostly_ahead() {
        for readers in [1, 2, 8, 16] {
            let each = 256 / readers;
            let turns = (0..each).flat_map(|at| (0..readers).map(move |it| block(it * each + at)));
            let (all, awaited) = fetched(turns);
            assert_eq!(all, 256 * MIB, "{readers} readers");
            assert!(awaited <= 3 * readers * MIB, "{readers} readers");
        }
    }

    #[test]
    fn readers_of_the_same_range_and_swapped_requests_share_their_spans() {
        assert_eq!(fetched((0..512).map(|it| block(it / 2))).0, 256 * MIB);
        let swapped = (0..256).map(|it| block(if it < 2 { it } else { it ^ 1 }));
        assert_eq!(fetched(swapped).0, 256 * MIB);
    }

    #[test]
    fn random_reads_and_a_preview_fetch_nothing_ahead() {
        let reads = (1..80).map(|it| block(it * 37 % 85 * 3));
        assert_eq!(fetched(reads), (79 * MIB, 79 * MIB));
        assert_eq!(fetched(std::iter::once(0..4096)).0, SPAN_MIN);
    }

    #[test]
    fn the_spans_of_a_closed_file_are_dropped() {
        let mut windows = Windows::new(256 * MIB);
        let turn = (Duration::ZERO, AHEAD_MAX);
        for (handle, read) in [(1, 0..MIB), (2, 100 * MIB..104 * MIB)] {
            windows.read((handle, read), turn, &mut |_, _| Some(handle));
        }
        windows.end_readers(|handle, _| handle == 1);
        windows.retain(|_, is_wanted| is_wanted);
        assert!(windows.spans.len() > 1 && windows.spans.values().all(|it| it.1 == 2));
    }
}
