//! Returns the space of deleted rows and purged log entries to the file system (PROTOCOLS 8).
//!
//! RocksDB compacts when it is written to, so an idle store would keep deleted data for weeks.
//! Here, each column family is cut into slices of about one table file. A slice with a hint from
//! [`super::deletions`] is sampled, and compacted if enough of it is dead. The samples measure the
//! files themselves, so a wrong hint costs only a few reads.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use rocksdb::{CompactOptions, FlushOptions, LiveFile, PerfContext, PerfMetric, ReadOptions};

use super::deletions::Span;
use super::{Rocks, family, family_names};
use crate::metrics::metrics;
use crate::raft::integrity;
use crate::raft::split_point::bisect;
use crate::settings::StorageSettings;

/// A slice is compacted once this percentage of it is dead.
const DEAD_PERCENT: u64 = 25;
/// A compaction must free at least the size of a table file divided by this.
const GAIN_PART: u64 = 64;
/// Deletions cause a flush once the write-ahead log has reached its limit divided by this.
const WAL_PART: u64 = 16;
/// A slice is sampled at this many places, evenly spaced by size.
const SAMPLES: u64 = 8;
/// Bytes of live rows that one sample reads.
const SAMPLE_BYTES: u64 = 128 << 10;
/// Size estimates count whole blocks, so they are exact only to about two inline rows.
const ESTIMATE_ERROR: u64 = 32 << 10;
/// Limit on the bisection steps that place one sample.
const HALVINGS_MAX: usize = 1024;
/// Bytes that a table file spends on a row besides its key and value.
const ROW_OVERHEAD: u64 = 16;
/// Limit on the slices that wait to be sampled: 2 TiB of files or more.
const BACKLOG_MAX: usize = 1 << 16;
/// A sweep compacts this many table files at a time.
const SWEEP_TABLES: u64 = 8;

/// The slices that wait to be sampled.
pub(super) struct Backlog {
    slices: VecDeque<Span>,
    /// The slices that the running sweep has yet to compact.
    sweep: VecDeque<Span>,
    took_oldest: bool,
    table_bytes: u64,
    wal_bytes: u64,
}

impl Backlog {
    pub(super) fn new(settings: &StorageSettings) -> Self {
        Self {
            slices: VecDeque::new(),
            sweep: VecDeque::new(),
            took_oldest: false,
            table_bytes: settings.table,
            wal_bytes: settings.wal,
        }
    }

    /// Adds the slices that the hints touch, unless they are already waiting.
    fn add(&mut self, files: &[LiveFile], hints: &[Span]) {
        let mut touched = BTreeSet::new();
        let all: Vec<Span> = family_names()
            .flat_map(|name| slices(name, files, self.table_bytes / 2))
            .collect();
        for of_family in all.chunk_by(|a, b| a.family == b.family) {
            for hint in hints.iter().filter(|h| h.family == of_family[0].family) {
                let first = of_family.partition_point(|slice| slice.to <= hint.from);
                let rest = of_family[first..].iter();
                touched.extend(rest.take_while(|slice| slice.from <= hint.to));
            }
        }
        for waiting in &self.slices {
            touched.remove(waiting);
        }
        self.slices.extend(touched.into_iter().cloned());
        let excess = self.slices.len().saturating_sub(BACKLOG_MAX);
        self.slices.drain(..excess);
    }

    /// Takes the newest and the oldest slice in turns, so that neither a long backlog nor a busy
    /// key range keeps the other waiting.
    fn take(&mut self) -> Option<Span> {
        self.took_oldest = !self.took_oldest;
        match self.took_oldest {
            true => self.slices.pop_front(),
            false => self.slices.pop_back(),
        }
    }
}

/// Cuts the keys of a column family into adjacent slices. Each begins with a file, and the files
/// that begin in it hold at least `bytes`, except in the last.
fn slices(name: &'static str, files: &[LiveFile], bytes: u64) -> Vec<Span> {
    let own = files.iter().filter(|file| file.column_family_name == name);
    let mut own: Vec<(&[u8], &[u8], usize)> = own
        .filter_map(|file| {
            Some((
                file.start_key.as_deref()?,
                file.end_key.as_deref()?,
                file.size,
            ))
        })
        .collect();
    own.sort_unstable();
    let Some(last) = own.iter().map(|(_, end, _)| *end).max() else {
        return Vec::new();
    };
    let (mut cuts, mut filled) = (Vec::new(), bytes);
    for (start, _, size) in own {
        if filled >= bytes && cuts.last() != Some(&start) {
            cuts.push(start);
            filled = 0;
        }
        filled += size as u64;
    }
    let end = [last, &[0]].concat();
    cuts.push(&end);
    let slice = |pair: &[&[u8]]| Span::new(name, pair[0], pair[1]);
    cuts.windows(2).map(slice).collect()
}

impl Rocks {
    /// The number of inline rows deleted since the database was opened.
    pub(crate) fn deleted_inline_rows(&self) -> u64 {
        self.deletions.inline_rows()
    }

    /// The number of rows of objects deleted since the database was opened.
    pub(crate) fn deleted_rows(&self) -> u64 {
        self.deletions.object_rows()
    }

    /// Releases the write-ahead log after deletions, and compacts the slices that are worth it.
    /// Asks `may_continue` after each slice; the next call resumes the work. Blocks.
    ///
    /// # Errors
    /// When the device fails.
    pub(crate) fn reclaim(&self, may_continue: &dyn Fn() -> bool) -> io::Result<()> {
        let mut backlog = self.backlog.lock();
        let hints = self.deletions.take();
        if !hints.is_empty() {
            if self.wal_bytes()? >= backlog.wal_bytes / WAL_PART {
                self.flush()?;
            }
            backlog.add(&self.db.live_files().map_err(io::Error::other)?, &hints);
        }
        let gain_min = backlog.table_bytes / GAIN_PART;
        while let Some(slice) = backlog.take() {
            if self.is_worth_compacting(&slice, gain_min)? {
                self.compact(&slice);
            }
            if !may_continue() {
                break;
            }
        }
        Ok(())
    }

    /// Reclaims all that can be reclaimed, whatever it costs: flushes the memtables, then compacts
    /// each column family, smallest first. Asks `may_continue` after each slice; the next call
    /// resumes the work. Returns whether it is complete. Blocks.
    ///
    /// # Errors
    /// When the device fails.
    pub(crate) fn sweep(&self, may_continue: &dyn Fn() -> bool) -> io::Result<bool> {
        let mut backlog = self.backlog.lock();
        if backlog.sweep.is_empty() {
            self.flush()?;
            let files = self.db.live_files().map_err(io::Error::other)?;
            let mut names: Vec<&str> = family_names().collect();
            names.sort_by_cached_key(|name| self.family_bytes(name));
            let bytes = backlog.table_bytes * SWEEP_TABLES;
            for name in names {
                backlog.sweep.extend(slices(name, &files, bytes));
            }
        }
        while let Some(slice) = backlog.sweep.pop_front() {
            self.compact(&slice);
            if !may_continue() {
                break;
            }
        }
        Ok(backlog.sweep.is_empty())
    }

    /// Cancels all flushes and compactions, and waits until reclamation has returned. Afterwards
    /// the database can only be dropped. Blocks.
    pub(crate) fn stop_reclaiming(&self) {
        self.abort_work();
        drop(self.backlog.lock());
    }

    /// Flushes all memtables, which lets RocksDB delete the write-ahead log.
    fn flush(&self) -> io::Result<()> {
        let families: Vec<_> = family_names().map(|name| family(&self.db, name)).collect();
        let flushed = self.db.flush_cfs_opt(&families, &FlushOptions::default());
        flushed.map_err(io::Error::other)
    }

    fn compact(&self, slice: &Span) {
        let name = slice.family;
        let before = self.family_bytes(name);
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        let family = family(&self.db, name);
        self.db
            .compact_range_cf_opt(family, Some(&slice.from), Some(&slice.to), &options);
        let freed = before.saturating_sub(self.family_bytes(name));
        metrics().reclaimed_bytes.inc_by(freed);
    }

    fn is_worth_compacting(&self, slice: &Span, gain_min: u64) -> io::Result<bool> {
        let upto = |key: &[u8]| self.stored_bytes(slice.family, &slice.from, key);
        let total = upto(&slice.to);
        let needed = gain_min.max(total * DEAD_PERCENT / 100);
        if total < needed {
            return Ok(false);
        }
        let error = ESTIMATE_ERROR.max(total / SAMPLES / 8);
        let (mut from, mut dead) = (slice.from.clone(), 0);
        for sample in 1..=SAMPLES {
            let goal = (total * sample / SAMPLES, error);
            let to = match sample {
                SAMPLES => slice.to.clone(),
                _ => bisect((&from, &slice.to), goal, HALVINGS_MAX, |key| Ok(upto(key)))?,
            };
            let percent = self.dead_percent(slice.family, &from, &to)?;
            dead += self.stored_bytes(slice.family, &from, &to) * percent / 100;
            from = to;
        }
        Ok(dead >= needed)
    }

    /// Estimates the dead share of a range from its first rows.
    ///
    /// The result is the larger of two estimates. The share of rows that the iterator skips misses
    /// deleted ranges, which it seeks past. The share of file bytes that live rows do not account
    /// for is too low when the rows are compressed.
    fn dead_percent(&self, name: &str, from: &[u8], to: &[u8]) -> io::Result<u64> {
        if from >= to {
            return Ok(0);
        }
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_iterate_upper_bound(to);
        let mut counters = PerfContext::default();
        counters.reset();
        let mut rows = self.db.raw_iterator_cf_opt(family(&self.db, name), options);
        rows.seek(from);
        let (mut live_rows, mut live_bytes) = (0u64, 0u64);
        while let (Some((key, value)), true) = (rows.item(), live_bytes < SAMPLE_BYTES) {
            live_rows += 1;
            live_bytes += (key.len() + value.len()) as u64 + ROW_OVERHEAD;
            rows.next();
        }
        rows.status().map_err(io::Error::other)?;
        // This counts the live rows and those that a tombstone or a newer value hides.
        let all_rows = counters.metric(PerfMetric::InternalKeySkippedCount);
        let all_bytes = self.stored_bytes(name, from, rows.key().unwrap_or(to));
        let percent = |live: u64, all: u64| all.saturating_sub(live) * 100 / all.max(1);
        Ok(percent(live_rows, all_rows).max(percent(live_bytes, all_bytes)))
    }

    /// Estimates the bytes that the files spend on a range, live or dead.
    pub(super) fn stored_bytes(&self, name: &str, from: &[u8], to: &[u8]) -> u64 {
        if from >= to {
            return 0;
        }
        let (family, range) = (family(&self.db, name), rocksdb::Range::new(from, to));
        let sizes = self.db.get_approximate_sizes_cf(family, &[range]);
        sizes.into_iter().sum()
    }

    fn wal_bytes(&self) -> io::Result<u64> {
        let logs = integrity::files(self.db.path(), &["log"])?;
        // RocksDB may delete a file meanwhile.
        let found = logs.iter().filter_map(|log| log.metadata().ok());
        Ok(found.map(|log| log.len()).sum())
    }
}

#[cfg(test)]
mod tests;
