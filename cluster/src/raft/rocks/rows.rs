//! [`Rows`] over a RocksDB snapshot.
//!
//! RocksDB iterators skip tombstones silently, so a page behind a million of them would take
//! unbounded time. A deleted row of a listed table is therefore stored with an empty value, which a
//! survey can count, until [`super::tombstones`] compacts it away.

use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use enfilade_meta::rows::{Row, Rows, RowsError, Survey, Table, Visit};
use rocksdb::{DB, ErrorKind, ReadOptions, Snapshot};

use super::tombstones::TombstoneCompactor;
use super::{Flow, RAFT, Rocks, family};
use crate::raft::store::RowRange;

/// The most consecutive tombstones and dead rows that a probe skips.
const PROBE_SKIPS_MAX: u64 = 128;

/// A point-in-time view of the rows.
pub(crate) struct RocksRows<'a> {
    db: &'a DB,
    compactor: &'a TombstoneCompactor,
    damaged: &'a AtomicBool,
    snapshot: Snapshot<'a>,
}

/// Whether a value marks a deleted row.
pub(super) const fn is_removed(table: Table, value: &[u8]) -> bool {
    table.is_listed() && value.is_empty()
}

impl<'a> RocksRows<'a> {
    /// Takes a snapshot of the current rows.
    pub(crate) fn now(rocks: &'a Rocks) -> Self {
        Self {
            db: &rocks.db,
            compactor: &rocks.compactor,
            damaged: &rocks.damaged,
            snapshot: rocks.db.snapshot(),
        }
    }

    fn failed(&self, table: Table, error: rocksdb::Error) -> RowsError {
        if error.kind() == ErrorKind::Corruption {
            self.damaged.store(true, Ordering::Relaxed);
        }
        RowsError::Storage {
            table: table.name(),
            source: Box::new(error),
        }
    }

    /// A row of the column family of votes and positions.
    pub(crate) fn kept(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let value = self
            .snapshot
            .get_cf(family(self.db, RAFT), key)
            .map_err(io::Error::other)?;
        Ok(value.map(Bytes::from))
    }

    /// Passes the rows of a range to `sink` in chunks of about `chunk` bytes.
    pub(crate) fn chunks(
        &self,
        range: &RowRange,
        chunk: usize,
        sink: &mut dyn FnMut(Vec<Row>) -> Flow,
    ) -> io::Result<Flow> {
        let table = range
            .table()
            .ok_or_else(|| io::Error::other("row range refers to an unknown table"))?;
        let (mut rows, mut bytes, mut flow) = (Vec::new(), 0usize, ControlFlow::Continue(()));
        let scanned = self.scan(
            table,
            &range.from,
            range.to.as_deref(),
            &mut |key, value| {
                bytes += key.len() + value.len();
                rows.push((key.to_vec(), value.to_vec()));
                if bytes >= chunk {
                    bytes = 0;
                    flow = sink(std::mem::take(&mut rows));
                }
                flow
            },
        );
        scanned.map_err(io::Error::other)?;
        if flow.is_continue() && !rows.is_empty() {
            flow = sink(rows);
        }
        Ok(flow)
    }
}

impl Rows for RocksRows<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        let value = self.snapshot.get_cf(family(self.db, table.name()), key);
        let value = value.map_err(|error| self.failed(table, error))?;
        Ok(value.filter(|value| !is_removed(table, value)))
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), RowsError> {
        self.survey(table, from, to, &mut |key, value| match value {
            Some(value) => visit(key, value),
            None => ControlFlow::Continue(()),
        })
    }

    fn survey(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Survey<'_>,
    ) -> Result<(), RowsError> {
        if to.is_some_and(|to| from >= to) {
            return Ok(());
        }
        let mut options = ReadOptions::default();
        if let Some(to) = to {
            options.set_iterate_upper_bound(to);
        }
        let family = family(self.db, table.name());
        let mut rows = self.snapshot.raw_iterator_cf_opt(family, options);
        rows.seek(from);
        let mut removed = 0usize;
        while let Some((key, value)) = rows.item() {
            let gone = is_removed(table, value);
            removed += usize::from(gone);
            if visit(key, (!gone).then_some(value)).is_break() {
                break;
            }
            rows.next();
        }
        rows.status().map_err(|error| self.failed(table, error))?;
        self.compactor.met(table, from, removed);
        Ok(())
    }

    fn probe(
        &self,
        table: Table,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<bool, RowsError> {
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(PROBE_SKIPS_MAX);
        if let Some(to) = to {
            options.set_iterate_upper_bound(to);
        }
        let family = family(self.db, table.name());
        let mut rows = self.snapshot.raw_iterator_cf_opt(family, options);
        rows.seek(from);
        while let Some((key, value)) = rows.item()
            && visit(key, value).is_continue()
        {
            rows.next();
        }
        match rows.status() {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(self.failed(table, error)),
        }
    }

    fn last(&self, table: Table, from: &[u8], to: &[u8]) -> Result<Option<Row>, RowsError> {
        if from >= to {
            return Ok(None);
        }
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        let family = family(self.db, table.name());
        let mut rows = self.snapshot.raw_iterator_cf_opt(family, options);
        rows.seek_to_last();
        while rows.value().is_some_and(|value| is_removed(table, value)) {
            rows.prev();
        }
        rows.status().map_err(|error| self.failed(table, error))?;
        Ok(rows
            .item()
            .map(|(key, value)| (key.to_vec(), value.to_vec())))
    }
}
