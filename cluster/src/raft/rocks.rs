//! One RocksDB instance for the logs, rows and applied positions of all groups of a process.
//!
//! Column families: `log` (group and index, big endian -> entry), `raft` (group and kind -> vote,
//! purge position, state position) and one per [`Table`]. They share one write-ahead log, so the
//! durable state is always a prefix of the writes: the rows that a log purge relies on are durable
//! before the purge (PROTOCOLS 7). Flushing a column family first syncs the closed write-ahead
//! logs, which preserves this for flushed data.

mod deletions;
mod reclaim;
pub(super) mod rows;
mod space;
pub(super) mod tombstones;

use std::fs::{File, TryLockError};
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use enfilade_placement::PartitionId;
use parking_lot::Mutex;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB,
    DBCompressionType, DBRecoveryMode, LogLevel, Options, ReadOptions, WriteBatch,
    WriteBufferManager,
};
use tokio::runtime::{Handle, RuntimeFlavor};

use self::deletions::Deletions;
use self::reclaim::Backlog;
use self::rows::RocksRows;
use self::space::{BASE_TABLES, COMPACTION_TABLES};
pub(crate) use self::space::{SMALL_FILES, WorkingSpace};
use self::tombstones::{TombstoneCompactor, forgets_removed};
use super::integrity;
use super::log_writer::LogWriter;
use super::store::{
    ChildGroup, ExportBegin, LogStore, LogWrite, RowRange, RowSink, RowSource, StateStore,
    WithRows, WriteCallback,
};
use super::watermark::Watermark;
use crate::settings::StorageSettings;
use enfilade_meta::descriptors::Reservation;
use enfilade_meta::file_lock::FileLock;
use enfilade_meta::rows::{RowWrite, Table};

/// The column family of log entries.
pub(super) const LOG: &str = "log";
/// The column family of votes and positions.
pub(super) const RAFT: &str = "raft";

/// Rows of [`RAFT`].
#[derive(Clone, Copy)]
pub(super) enum RaftRow {
    /// The vote.
    Vote = 1,
    /// The position of the last purged entry.
    Purged = 2,
    /// The applied position.
    Position = 3,
    /// The catch-up marker: the replica started empty and has not caught up. No value.
    Young = 4,
    /// The number of the last synced write; stored once, under the root group.
    SyncedWrites = 5,
}

/// The database of a process.
pub struct Rocks {
    pub(super) db: Arc<DB>,
    writer: LogWriter,
    pub(super) compactor: TombstoneCompactor,
    /// `None` if the database is read-only.
    watermark: Option<Arc<Watermark>>,
    deletions: Arc<Deletions>,
    /// Locked while space is being reclaimed.
    backlog: Mutex<Backlog>,
    /// Set when a read of rows has failed a checksum.
    pub(super) damaged: AtomicBool,
    _descriptors: Reservation,
    /// Dropped last. RocksDB's own lock does not cover the read-only verification.
    _lock: FileLock,
}

/// Descriptors of a database besides its tables: logs, manifest and locks.
const OTHER_FILES: usize = 16;

/// The size of a memtable's Bloom filter, relative to the memtable: about ten bits per small row.
const MEMTABLE_FILTER_RATIO: f64 = 0.01;

/// Flushes and compactions get half of the cores.
fn background_jobs() -> i32 {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    i32::try_from(cores / 2).unwrap_or(i32::MAX).clamp(2, 8)
}

fn lock(dir: &Path) -> io::Result<FileLock> {
    match FileLock::acquire(File::open(dir)?) {
        Ok(lock) => Ok(lock),
        Err(TryLockError::Error(error)) => Err(error),
        Err(TryLockError::WouldBlock) => Err(io::Error::new(
            io::ErrorKind::ResourceBusy,
            "the metadata store is in use: stop the process that has it open",
        )),
    }
}

/// Lets another thread run this one's tasks during `write`, which queues behind the log's writes.
/// A device that hangs would otherwise take every worker, and with them the node's drives.
fn beside_runtime<T>(write: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(write),
        _ => write(),
    }
}

impl Rocks {
    /// Verifies and opens the database in a directory, or creates it. The directory stays locked.
    ///
    /// # Errors
    /// When another process has it open, the device fails, or files are corrupt.
    pub fn open(dir: &Path, settings: &StorageSettings) -> io::Result<Self> {
        Self::open_scanning(dir, settings, integrity::SCAN_AT_START)
    }

    /// Like [`Rocks::open`], verifying the checksums of `scan_bytes` of rows.
    pub(super) fn open_scanning(
        dir: &Path,
        settings: &StorageSettings,
        scan_bytes: u64,
    ) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let lock = lock(dir)?;
        integrity::verify(dir, settings.open_files_max, scan_bytes)?;
        let (options, families) = options(settings);
        let db = DB::open_cf_descriptors(&options, dir, families).map_err(io::Error::other)?;
        let watermark = Arc::new(Watermark::open(dir, &db)?);
        Self::new(db, Some(watermark), settings, lock)
    }

    /// Verifies and opens an existing database for reads, which needs no free space. Every write
    /// fails.
    pub(super) fn open_read_only(dir: &Path, settings: &StorageSettings) -> io::Result<Self> {
        let lock = lock(dir)?;
        integrity::verify(dir, settings.open_files_max, 0)?;
        let (options, families) = options(settings);
        let db = DB::open_cf_descriptors_read_only(&options, dir, families, false);
        Self::new(db.map_err(io::Error::other)?, None, settings, lock)
    }

    fn new(
        db: DB,
        watermark: Option<Arc<Watermark>>,
        settings: &StorageSettings,
        lock: FileLock,
    ) -> io::Result<Self> {
        let db = Arc::new(db);
        let synced = watermark.clone().filter(|_| settings.sync);
        let tables = usize::try_from(settings.open_files_max).unwrap_or(0);
        let deletions = Arc::<Deletions>::default();
        deletions.note_files(&db.live_files().map_err(io::Error::other)?);
        Ok(Self {
            writer: LogWriter::start(Arc::clone(&db), synced)?,
            compactor: TombstoneCompactor::start(Arc::clone(&db))?,
            db,
            watermark,
            deletions,
            backlog: Mutex::new(Backlog::new(settings)),
            damaged: AtomicBool::new(false),
            _descriptors: Reservation::new(OTHER_FILES, tables),
            _lock: lock,
        })
    }

    /// Makes all writes durable and records a clean shutdown. Blocks.
    ///
    /// # Errors
    /// When the device fails.
    pub(crate) fn close(&self) -> io::Result<()> {
        self.watermark()?.close(&self.db)
    }

    /// Whether a read of rows has failed a checksum since the database was opened.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Relaxed)
    }

    fn kept(&self, group: PartitionId, kept: RaftRow) -> io::Result<Option<Bytes>> {
        let value = self
            .db
            .get_cf(family(&self.db, RAFT), kept_key(group, kept));
        Ok(value.map_err(io::Error::other)?.map(Bytes::from))
    }

    /// Bytes that RocksDB holds in memory and on the drive, for metrics: memtables, block cache,
    /// live table files.
    pub fn sizes(&self) -> [u64; 3] {
        let sum = |property: &str| {
            let of = |name| {
                self.db
                    .property_int_value_cf(family(&self.db, name), property)
            };
            family_names()
                .filter_map(|name| of(name).ok().flatten())
                .sum()
        };
        let cache = self.db.property_int_value("rocksdb.block-cache-usage");
        [
            sum("rocksdb.cur-size-all-mem-tables"),
            cache.ok().flatten().unwrap_or(0),
            sum("rocksdb.live-sst-files-size"),
        ]
    }
}

impl Rocks {
    /// Cancels all flushes and compactions. Afterwards the database can only be closed.
    pub(super) fn abort_work(&self) {
        self.db.cancel_all_background_work(false);
    }
}

/// The number of flushed log files that starts a compaction. Each spans several groups, so a
/// compaction rewrites nearly the whole log, which is seldom read and soon purged. The files may
/// therefore be as large as a compaction may be.
fn log_files_per_compaction(settings: &StorageSettings) -> i32 {
    let bytes = (settings.table).saturating_mul(COMPACTION_TABLES - BASE_TABLES);
    let files = bytes / settings.write_buffer.max(1) as u64;
    files.clamp(4, 12) as i32
}

/// The options of the database, and its column families.
fn options(settings: &StorageSettings) -> (Options, Vec<ColumnFamilyDescriptor>) {
    let cache = Cache::new_lru_cache(settings.block_cache);
    let buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
        settings.write_buffers,
        false,
        cache.clone(),
    );
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_open_files(settings.open_files_max);
    options.set_write_buffer_manager(&buffers);
    options.set_max_background_jobs(background_jobs());
    options.set_max_total_wal_size(settings.wal);
    options.set_manifest_preallocation_size(64 << 10);
    // The manifest and the text log would otherwise grow with each compaction, and take back the
    // space that it has freed.
    let manifest_max = settings.table.saturating_mul(BASE_TABLES);
    options.set_max_manifest_file_size(usize::try_from(manifest_max).unwrap_or(usize::MAX));
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(4);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_track_and_verify_wals_in_manifest(true);
    let families = family_names()
        .map(|name| ColumnFamilyDescriptor::new(name, family_options(name, &cache, settings)));
    (options, families.collect())
}

fn family_options(name: &str, cache: &Cache, settings: &StorageSettings) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    blocks.set_format_version(5);
    // Partition the filters: for a million small rows, a single filter block is 1.25 MB, more than
    // a cache shard holds, and would be reread for every lookup.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    let mut options = Options::default();
    if name == LOG || name == RAFT {
        options.set_compression_type(DBCompressionType::None);
    } else {
        options.set_compression_type(DBCompressionType::Lz4);
        blocks.set_bloom_filter(10.0, false);
    }
    if Table::ALL
        .iter()
        .any(|table| table.name() == name && table.is_listed())
    {
        forgets_removed(&mut options);
    }
    if name == LOG {
        let files = log_files_per_compaction(settings);
        options.set_level_zero_file_num_compaction_trigger(files);
        // The same margins as RocksDB's defaults.
        options.set_level_zero_slowdown_writes_trigger(files + 16);
        options.set_level_zero_stop_writes_trigger(files + 32);
    }
    // Every put looks up rows that these tables lack. A filter spares it the search of each
    // memtable, which is the largest cost of apply.
    if [Table::Latest, Table::Side]
        .map(Table::name)
        .contains(&name)
    {
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_RATIO);
    }
    options.set_block_based_table_factory(&blocks);
    options.set_write_buffer_size(settings.write_buffer);
    options.set_target_file_size_base(settings.table);
    options.set_max_bytes_for_level_base(settings.table.saturating_mul(BASE_TABLES));
    options.set_max_compaction_bytes(settings.table.saturating_mul(COMPACTION_TABLES));
    options
}

/// The names of all column families.
fn family_names() -> impl Iterator<Item = &'static str> {
    [LOG, RAFT].into_iter().chain(Table::ALL.map(Table::name))
}

/// The handle of a column family.
pub(super) fn family<'a>(db: &'a DB, name: &str) -> &'a ColumnFamily {
    db.cf_handle(name)
        .expect("all column families are opened with the database")
}

/// The key of a log entry.
pub(super) fn log_key(group: PartitionId, index: u64) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&group.get().to_be_bytes());
    key[4..].copy_from_slice(&index.to_be_bytes());
    key
}

/// The key of a row of [`RAFT`].
pub(super) fn kept_key(group: PartitionId, kept: RaftRow) -> [u8; 5] {
    let mut key = [kept as u8; 5];
    key[..4].copy_from_slice(&group.get().to_be_bytes());
    key
}

impl LogStore for Rocks {
    fn submit(&self, group: PartitionId, write: LogWrite, done: WriteCallback) {
        let LogWrite::Purge(before, _) = write else {
            return self.writer.submit(group, write, done);
        };
        let deletions = Arc::clone(&self.deletions);
        let noted = move |result| {
            deletions.note_log(group, before);
            done(result);
        };
        self.writer.submit(group, write, Box::new(noted));
    }

    fn entries(
        &self,
        group: PartitionId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<(u64, Bytes)>> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(log_key(group, range.end));
        let mut rows = self.db.raw_iterator_cf_opt(family(&self.db, LOG), options);
        rows.seek(log_key(group, range.start));
        let (mut entries, mut bytes) = (Vec::new(), 0usize);
        while let (Some((key, value)), true) = (rows.item(), bytes < bytes_max) {
            bytes = bytes.saturating_add(value.len());
            entries.push((log_index(key)?, Bytes::copy_from_slice(value)));
            rows.next();
        }
        rows.status().map_err(io::Error::other)?;
        Ok(entries)
    }

    fn last(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(log_key(group, 0));
        let mut rows = self.db.raw_iterator_cf_opt(family(&self.db, LOG), options);
        rows.seek_for_prev(log_key(group, u64::MAX));
        rows.status().map_err(io::Error::other)?;
        Ok(rows.value().map(Bytes::copy_from_slice))
    }

    fn purged(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.kept(group, RaftRow::Purged)
    }

    fn vote(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.kept(group, RaftRow::Vote)
    }
}

fn log_index(key: &[u8]) -> io::Result<u64> {
    let index = key
        .get(4..12)
        .and_then(|index| index.try_into().ok())
        .map(u64::from_be_bytes);
    index.ok_or_else(|| io::Error::other("malformed raft log key: expected 12 bytes"))
}

impl StateStore for Rocks {
    fn read(&self, act: &mut WithRows<'_>) -> io::Result<()> {
        act(&RocksRows::now(self))
    }

    fn position(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.kept(group, RaftRow::Position)
    }

    fn groups(&self) -> io::Result<Vec<PartitionId>> {
        let mut rows = self.db.raw_iterator_cf(family(&self.db, RAFT));
        let mut groups = Vec::new();
        rows.seek_to_first();
        while let Some(key) = rows.key() {
            let position = key.split_first_chunk::<4>();
            let position = position.filter(|(_, kind)| **kind == [RaftRow::Position as u8]);
            groups.extend(position.map(|(g, _)| PartitionId::new(u32::from_be_bytes(*g))));
            rows.next();
        }
        rows.status().map_err(io::Error::other)?;
        Ok(groups)
    }

    fn is_young(&self, group: PartitionId) -> io::Result<bool> {
        Ok(self.kept(group, RaftRow::Young)?.is_some())
    }

    fn set_young(&self, group: PartitionId, young: bool) -> io::Result<()> {
        let (raft, key) = (family(&self.db, RAFT), kept_key(group, RaftRow::Young));
        if young {
            let mut batch = WriteBatch::default();
            batch.put_cf(raft, key, []);
            return self.write_synced(batch);
        }
        self.db.delete_cf(raft, key).map_err(io::Error::other)
    }

    fn commit_births(
        &self,
        group: PartitionId,
        writes: Vec<RowWrite>,
        position: &[u8],
        born: &[ChildGroup],
    ) -> io::Result<()> {
        let (mut batch, raft) = (WriteBatch::default(), family(&self.db, RAFT));
        self.deletions.note_writes(&writes);
        fill(&self.db, &mut batch, writes);
        batch.put_cf(raft, kept_key(group, RaftRow::Position), position);
        for one in born {
            batch.put_cf(raft, kept_key(one.group, RaftRow::Position), &one.position);
            if one.young {
                batch.put_cf(raft, kept_key(one.group, RaftRow::Young), []);
            }
        }
        beside_runtime(|| self.db.write(batch)).map_err(io::Error::other)
    }

    fn size(&self, range: &RowRange) -> io::Result<u64> {
        let table = range.table();
        let table =
            table.ok_or_else(|| io::Error::other("row range refers to an unknown table"))?;
        // An upper bound for every keyed table: bucket ids count up from 1.
        let end = range.to.as_deref().unwrap_or(&[0xff; 9]);
        Ok(self.stored_bytes(table.name(), &range.from, end))
    }

    fn export(
        &self,
        group: PartitionId,
        chunk: usize,
        begin: &mut ExportBegin<'_>,
        sink: &mut RowSink<'_>,
    ) -> io::Result<()> {
        let rows = RocksRows::now(self);
        let position = rows.kept(&kept_key(group, RaftRow::Position))?;
        let ranges = begin(&rows, position)?;
        for (index, range) in ranges.iter().enumerate() {
            if rows
                .chunks(range, chunk, &mut |rows| sink(index, rows))?
                .is_break()
            {
                break;
            }
        }
        Ok(())
    }

    fn import(
        &self,
        group: PartitionId,
        ranges: &[RowRange],
        source: &mut RowSource<'_>,
        position: &[u8],
    ) -> io::Result<()> {
        let mut clear = WriteBatch::default();
        for range in ranges {
            self.clear(&mut clear, range)?;
        }
        self.db.write(clear).map_err(io::Error::other)?;
        while let Some(writes) = source()? {
            let mut batch = WriteBatch::default();
            fill(&self.db, &mut batch, writes);
            self.db.write(batch).map_err(io::Error::other)?;
        }
        let mut end = WriteBatch::default();
        end.put_cf(
            family(&self.db, RAFT),
            kept_key(group, RaftRow::Position),
            position,
        );
        self.write_synced(end)?;
        self.deletions.note_ranges(ranges);
        Ok(())
    }

    fn forget(&self, group: PartitionId, ranges: &[RowRange]) -> io::Result<()> {
        let mut batch = WriteBatch::default();
        for range in ranges {
            self.clear(&mut batch, range)?;
        }
        let (log, raft) = (family(&self.db, LOG), family(&self.db, RAFT));
        batch.delete_range_cf(log, log_key(group, 0), log_key(group, u64::MAX));
        batch.delete_cf(raft, kept_key(group, RaftRow::Purged));
        batch.delete_cf(raft, kept_key(group, RaftRow::Position));
        self.write_synced(batch)?;
        self.deletions.note_ranges(ranges);
        self.deletions.note_log(group, u64::MAX);
        Ok(())
    }
}

impl Rocks {
    fn write_synced(&self, batch: WriteBatch) -> io::Result<()> {
        self.watermark()?.write(&self.db, batch)
    }

    fn watermark(&self) -> io::Result<&Watermark> {
        let read_only = || io::Error::other("the metadata store is read-only: its device is full");
        self.watermark.as_deref().ok_or_else(read_only)
    }

    /// Removes all rows of a range.
    fn clear(&self, batch: &mut WriteBatch, range: &RowRange) -> io::Result<()> {
        let table = range
            .table()
            .ok_or_else(|| io::Error::other("row range refers to an unknown table"))?;
        let family = family(&self.db, table.name());
        if let Some(to) = &range.to {
            if range.from < *to {
                batch.delete_range_cf(family, &range.from, to);
            }
            return Ok(());
        }
        let mut rows = self.db.raw_iterator_cf(family);
        rows.seek_to_last();
        rows.status().map_err(io::Error::other)?;
        if let Some(last) = rows.key().filter(|last| *last >= range.from.as_slice()) {
            batch.delete_range_cf(family, range.from.as_slice(), last);
            batch.delete_cf(family, last);
        }
        Ok(())
    }
}

fn fill(db: &DB, batch: &mut WriteBatch, writes: Vec<RowWrite>) {
    for write in writes {
        let family = family(db, write.table.name());
        match write.value {
            Some(value) => batch.put_cf(family, write.key, value),
            None if write.table.is_listed() => batch.put_cf(family, write.key, []),
            None => batch.delete_cf(family, write.key),
        }
    }
}

/// Whether a chunk visitor continues.
pub(super) type Flow = ControlFlow<()>;

#[cfg(test)]
mod tests {
    use super::*;

    /// PROTOCOLS 8.
    #[test]
    fn only_a_large_device_defers_compactions_of_the_log() {
        let files = |capacity| log_files_per_compaction(&StorageSettings::default().fit(capacity));
        assert_eq!([64 << 20, 4 << 30, 8 << 30].map(files), [6, 6, 12]);
    }
}
