//! Hints about the key ranges in which rows were deleted, for [`super::reclaim`].
//!
//! The hints are kept only in memory. After a restart, the table files that may hold tombstones
//! take their place.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use enfilade_meta::rows::{RowWrite, Table};
use enfilade_placement::PartitionId;
use parking_lot::Mutex;
use rocksdb::LiveFile;

use super::{LOG, family_names, log_key};
use crate::raft::store::RowRange;

/// One in this many deleted rows leaves a hint: about half a mebibyte of inline data. A prime, so
/// that partitions and tables that delete in turns are all sampled.
const SAMPLED: u64 = 31;
/// Beyond this number, the hints of each column family are merged into one.
const HINTS_MAX: usize = 4096;
/// The files of RocksDB's last level hide no rows of other files.
const LAST_LEVEL: i32 = 6;

/// A key range of a column family.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span {
    pub(super) family: &'static str,
    pub(super) from: Vec<u8>,
    pub(super) to: Vec<u8>,
}

impl Span {
    pub(super) fn new(family: &'static str, from: &[u8], to: &[u8]) -> Self {
        Self {
            family,
            from: from.to_vec(),
            to: to.to_vec(),
        }
    }
}

/// The deletions that have not been examined yet.
#[derive(Default)]
pub(super) struct Deletions {
    object_rows: AtomicU64,
    inline_rows: AtomicU64,
    hints: Mutex<Vec<Span>>,
}

impl Deletions {
    /// Notes the files that may hold tombstones, when the database is opened.
    pub(super) fn note_files(&self, files: &[LiveFile]) {
        for file in files {
            // RocksDB loads the counts of only a few files at a time; the others show no entries.
            let uncounted = file.num_entries == 0 && file.level < LAST_LEVEL;
            if (file.num_deletions > 0 || uncounted)
                && let Some(family) = family_names().find(|name| *name == file.column_family_name)
                && let (Some(from), Some(to)) = (&file.start_key, &file.end_key)
            {
                self.note(Span::new(family, from, to));
            }
        }
    }

    /// Counts the rows of objects that a commit deletes, and notes a sample of them. Other rows are
    /// written and expire at the same rate, so RocksDB compacts them anyway.
    pub(super) fn note_writes(&self, writes: &[RowWrite]) {
        let is_deletion = |write: &&RowWrite| {
            write.value.is_none() && !matches!(write.table, Table::Side | Table::Root)
        };
        for write in writes.iter().filter(is_deletion) {
            if write.table == Table::Inline {
                self.inline_rows.fetch_add(1, Ordering::Relaxed);
            }
            let count = self.object_rows.fetch_add(1, Ordering::Relaxed);
            if count.is_multiple_of(SAMPLED) {
                self.note(Span::new(write.table.name(), &write.key, &write.key));
            }
        }
    }

    /// Notes ranges of rows that were cleared.
    pub(super) fn note_ranges(&self, ranges: &[RowRange]) {
        for range in ranges {
            if let Some(table) = range.table() {
                // An upper bound for every keyed table: bucket ids count up from 1.
                let to = range.to.as_deref().unwrap_or(&[0xff; 9]);
                self.note(Span::new(table.name(), &range.from, to));
            }
        }
    }

    /// Notes that the entries of a log before an index were removed.
    pub(super) fn note_log(&self, group: PartitionId, before: u64) {
        self.note(Span::new(LOG, &log_key(group, 0), &log_key(group, before)));
    }

    /// The number of rows of objects deleted since the database was opened.
    pub(super) fn object_rows(&self) -> u64 {
        self.object_rows.load(Ordering::Relaxed)
    }

    /// The number of inline rows deleted since the database was opened.
    pub(super) fn inline_rows(&self) -> u64 {
        self.inline_rows.load(Ordering::Relaxed)
    }

    /// Removes and returns the hints.
    pub(super) fn take(&self) -> Vec<Span> {
        std::mem::take(&mut *self.hints.lock())
    }

    fn note(&self, hint: Span) {
        let mut hints = self.hints.lock();
        hints.push(hint);
        if hints.len() <= HINTS_MAX {
            return;
        }
        let mut merged = BTreeMap::new();
        for hint in hints.drain(..) {
            let all = merged.entry(hint.family).or_insert_with(|| hint.clone());
            all.from = hint.from.min(std::mem::take(&mut all.from));
            all.to = hint.to.max(std::mem::take(&mut all.to));
        }
        hints.extend(merged.into_values());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_hints_become_one_that_covers_them_all() {
        let deletions = Deletions::default();
        for number in (0..=HINTS_MAX).rev() {
            let key = number.to_be_bytes();
            deletions.note(Span::new(LOG, &key, &key));
        }
        let all = Span::new(LOG, &0usize.to_be_bytes(), &HINTS_MAX.to_be_bytes());
        assert_eq!(deletions.take(), [all]);
    }
}
