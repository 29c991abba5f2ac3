//! A set of free ranges with best-fit allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Disjoint ranges of blocks. Adjacent ranges are merged.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Ranges {
    /// Length by start.
    by_start: BTreeMap<usize, usize>,
    /// Length and start.
    by_len: BTreeSet<(usize, usize)>,
    total: usize,
}

impl Ranges {
    pub(super) const fn new() -> Self {
        Self {
            by_start: BTreeMap::new(),
            by_len: BTreeSet::new(),
            total: 0,
        }
    }

    /// Returns the number of blocks in all ranges.
    pub(super) fn total(&self) -> usize {
        self.total
    }

    /// Adds a range that overlaps none in the set.
    pub(super) fn add(&mut self, mut range: Range<usize>) {
        range.end += self.remove(range.end);
        if let Some((&start, &len)) = self.by_start.range(..range.start).next_back()
            && start + len == range.start
        {
            range.start -= self.remove(start);
        }
        self.insert(range);
    }

    /// Removes `count` blocks from the front of the shortest range that has them.
    pub(super) fn take(&mut self, count: usize) -> Option<Range<usize>> {
        let &(len, start) = self.by_len.range((count, 0)..).next()?;
        self.remove(start);
        self.insert(start + count..start + len);
        Some(start..start + count)
    }

    /// Removes `count` blocks that start at a multiple of `count`, from the end of the longest
    /// range that has them.
    pub(super) fn take_aligned(&mut self, count: usize) -> Option<Range<usize>> {
        let (len, start, end) = self
            .by_len
            .range((count, 0)..)
            .rev()
            .map(|&(len, start)| (len, start, (start + len) / count * count))
            .find(|&(_, start, end)| start + count <= end)?;
        self.remove(start);
        self.insert(start..end - count);
        self.insert(end..start + len);
        Some(end - count..end)
    }

    fn insert(&mut self, range: Range<usize>) {
        if !range.is_empty() {
            self.by_start.insert(range.start, range.len());
            self.by_len.insert((range.len(), range.start));
            self.total += range.len();
        }
    }

    /// Removes the range that starts at `start` and returns its length, or 0 if there is none.
    fn remove(&mut self, start: usize) -> usize {
        let Some(len) = self.by_start.remove(&start) else {
            return 0;
        };
        self.by_len.remove(&(len, start));
        self.total -= len;
        len
    }
}
