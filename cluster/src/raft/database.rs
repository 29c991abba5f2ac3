//! A process's RocksDB instance, which can be reopened at runtime.
//!
//! After a failed write, RocksDB rejects further writes and the effect of that write is unknown.
//! Reopening takes the same well-tested path as a restart: acknowledged writes survive, and
//! memory-only state is discarded (PROTOCOLS 8, 25).

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use enfilade_meta::rows::RowWrite;
use enfilade_placement::PartitionId;
use parking_lot::{RwLock, RwLockReadGuard};

use super::integrity;
use super::rocks::{Rocks, WorkingSpace};
use super::store::{
    ChildGroup, ExportBegin, LogStore, LogWrite, RowRange, RowSink, RowSource, StateStore,
    WithRows, WriteCallback,
};
use crate::device::is_out_of_space;
use crate::settings::StorageSettings;

/// A [`Rocks`] that can be reopened.
pub struct Database {
    folder: PathBuf,
    settings: StorageSettings,
    /// `None` after a close, until reopening succeeds.
    rocks: RwLock<Option<Rocks>>,
}

/// How to reopen a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReopenMode {
    /// As at the start of a process.
    Normally,
    /// After verifying the checksums of all rows.
    Scanning,
    /// Empty, after moving the corrupt one to quarantine.
    Empty,
}

/// Guard that keeps the database from being reopened.
pub(crate) struct DatabaseGuard<'a>(RwLockReadGuard<'a, Option<Rocks>>);

impl DatabaseGuard<'_> {
    /// The database.
    ///
    /// # Errors
    /// When it is closed.
    pub(crate) fn rocks(&self) -> io::Result<&Rocks> {
        let closed = || io::Error::other("the metadata database is closed: its device failed");
        self.0.as_ref().ok_or_else(closed)
    }
}

impl Database {
    /// Opens or creates the database in a directory.
    ///
    /// # Errors
    /// As for [`Rocks::open`].
    pub fn open(folder: PathBuf, settings: StorageSettings) -> io::Result<Self> {
        let rocks = RwLock::new(Some(Rocks::open(&folder, &settings)?));
        Ok(Self {
            folder,
            settings,
            rocks,
        })
    }

    /// Keeps the database open until the guard is dropped. Never blocks, since async tasks call it.
    ///
    /// # Errors
    /// While the database is being reopened.
    pub(crate) fn hold(&self) -> io::Result<DatabaseGuard<'_>> {
        let reopening = || io::Error::other("the metadata database is being reopened");
        self.rocks
            .try_read()
            .map(DatabaseGuard)
            .ok_or_else(reopening)
    }

    /// Makes every operation fail until the next reopen, as after a failed write. Blocks.
    #[cfg(test)]
    pub(crate) fn fail(&self) {
        *self.rocks.write() = None;
    }

    /// Waits for all users, then closes and reopens the database. Writes submitted earlier have
    /// completed or failed by then. On a full device, it is opened for reads only. Blocks.
    ///
    /// # Errors
    /// As for [`Rocks::open`]. The database then stays closed, and the call can be retried.
    pub(crate) fn reopen(&self, how: ReopenMode) -> io::Result<()> {
        if let Ok(Ok(rocks)) = self.hold().as_ref().map(DatabaseGuard::rocks) {
            // A caller waiting for a compaction would hold the database open for a long time.
            rocks.abort_work();
        }
        let mut rocks = self.rocks.write();
        // A directory cannot be open twice.
        *rocks = None;
        let scan_bytes = match how {
            ReopenMode::Normally => integrity::SCAN_AT_START,
            ReopenMode::Scanning | ReopenMode::Empty => u64::MAX,
        };
        if how == ReopenMode::Empty {
            integrity::quarantine(&self.folder)?;
        }
        let opened = match Rocks::open_scanning(&self.folder, &self.settings, scan_bytes) {
            Err(error) if is_out_of_space(&error) && how != ReopenMode::Empty => {
                tracing::error!(%error, "no space to open the metadata store for writes");
                Rocks::open_read_only(&self.folder, &self.settings)
            }
            opened => opened,
        };
        *rocks = Some(opened?);
        Ok(())
    }

    /// The free space that the database needs next; none while it is closed.
    pub(crate) fn working_space(&self) -> WorkingSpace {
        let held = self.hold();
        let space = held.and_then(|held| Ok(held.rocks()?.working_space(&self.settings)));
        space.unwrap_or_default()
    }

    /// Whether a read of rows has failed a checksum since the database was opened.
    pub(crate) fn is_damaged(&self) -> bool {
        let held = self.hold();
        held.is_ok_and(|held| held.rocks().is_ok_and(Rocks::is_damaged))
    }
}

impl LogStore for Database {
    fn submit(&self, group: PartitionId, write: LogWrite, done: WriteCallback) {
        let held = self.hold();
        match held.as_ref().map(DatabaseGuard::rocks) {
            Ok(Ok(rocks)) => rocks.submit(group, write, done),
            Ok(Err(error)) => done(Err(error)),
            Err(error) => done(Err(io::Error::other(error.to_string()))),
        }
    }

    fn entries(
        &self,
        group: PartitionId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<(u64, Bytes)>> {
        self.hold()?.rocks()?.entries(group, range, bytes_max)
    }

    fn last(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.hold()?.rocks()?.last(group)
    }

    fn purged(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.hold()?.rocks()?.purged(group)
    }

    fn vote(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.hold()?.rocks()?.vote(group)
    }
}

impl StateStore for Database {
    fn read(&self, act: &mut WithRows<'_>) -> io::Result<()> {
        self.hold()?.rocks()?.read(act)
    }

    fn position(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.hold()?.rocks()?.position(group)
    }

    fn groups(&self) -> io::Result<Vec<PartitionId>> {
        self.hold()?.rocks()?.groups()
    }

    fn is_young(&self, group: PartitionId) -> io::Result<bool> {
        self.hold()?.rocks()?.is_young(group)
    }

    fn set_young(&self, group: PartitionId, young: bool) -> io::Result<()> {
        self.hold()?.rocks()?.set_young(group, young)
    }

    fn commit_births(
        &self,
        group: PartitionId,
        writes: Vec<RowWrite>,
        position: &[u8],
        born: &[ChildGroup],
    ) -> io::Result<()> {
        self.hold()?
            .rocks()?
            .commit_births(group, writes, position, born)
    }

    fn size(&self, range: &RowRange) -> io::Result<u64> {
        self.hold()?.rocks()?.size(range)
    }

    fn export(
        &self,
        group: PartitionId,
        chunk: usize,
        begin: &mut ExportBegin<'_>,
        sink: &mut RowSink<'_>,
    ) -> io::Result<()> {
        self.hold()?.rocks()?.export(group, chunk, begin, sink)
    }

    fn import(
        &self,
        group: PartitionId,
        ranges: &[RowRange],
        source: &mut RowSource<'_>,
        position: &[u8],
    ) -> io::Result<()> {
        self.hold()?
            .rocks()?
            .import(group, ranges, source, position)
    }

    fn forget(&self, group: PartitionId, ranges: &[RowRange]) -> io::Result<()> {
        self.hold()?.rocks()?.forget(group, ranges)
    }
}
