//! The free space that the database needs for its own work (PROTOCOLS 8).
//!
//! Flushes and compactions write their new files before they delete the old ones, so even work that
//! frees space first takes some.

use super::{Rocks, family, family_names};
use crate::settings::StorageSettings;

/// A compaction reads at most this many table files, unless level 0 has piled up. Levels grow by a
/// factor of ten, so a file and those that it overlaps fit.
pub(super) const COMPACTION_TABLES: u64 = 16;

/// Level 1 holds this many table files, which keeps compactions small.
pub(super) const BASE_TABLES: u64 = 4;

/// The options, the manifest and the other small files that opening the database writes anew.
pub(crate) const SMALL_FILES: u64 = 512 << 10;

/// Upper bounds of the free space that the database needs next, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WorkingSpace {
    /// For a flush of all memtables, or for reopening, which flushes them.
    pub(crate) flush: u64,
    /// For that, the next write-ahead log, and the largest compaction that may follow.
    pub(crate) total: u64,
}

impl Rocks {
    pub(crate) fn working_space(&self, settings: &StorageSettings) -> WorkingSpace {
        let write_buffer = settings.write_buffer as u64;
        let mut flush = SMALL_FILES;
        let mut compaction = 0;
        for name in family_names() {
            let memtables = self.property(name, "rocksdb.cur-size-all-mem-tables");
            let level_zero = self.property(name, "rocksdb.num-files-at-level0") * write_buffer;
            let first = level_zero + BASE_TABLES * settings.table;
            let largest = first.max(COMPACTION_TABLES * settings.table);
            flush += memtables;
            compaction = compaction.max(largest.min(self.family_bytes(name) + memtables));
        }
        // RocksDB preallocates about one write buffer for a write-ahead log.
        let total = flush + write_buffer + compaction;
        WorkingSpace { flush, total }
    }

    /// The bytes of a column family's table files.
    pub(super) fn family_bytes(&self, name: &str) -> u64 {
        self.property(name, "rocksdb.live-sst-files-size")
    }

    fn property(&self, name: &str, property: &str) -> u64 {
        let value = self
            .db
            .property_int_value_cf(family(&self.db, name), property);
        value.ok().flatten().unwrap_or(0)
    }
}
