//! The RocksDB of a process, which can be opened again while the process runs.
//!
//! After a write that failed RocksDB takes no more, and nobody knows what that write left. To open
//! the files again is what a restart would do, and is proven by every restart: what was acked is
//! there, and nothing that memory alone held (PROTOCOLS 8, 25).

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use enfilade_placement::PartitionId;
use parking_lot::{RwLock, RwLockReadGuard};

use super::integrity;
use super::rocks::Rocks;
use super::store::{
    ChildGroup, ExportBegin, LogStore, LogWrite, RowRange, RowSink, RowSource, StateStore,
    WithRows, WriteCallback,
};
use crate::rows::RowWrite;
use crate::settings::StorageSettings;

/// A [`Rocks`] that can be opened again.
pub struct Database {
    folder: PathBuf,
    settings: StorageSettings,
    /// None: it was closed, and could not be opened again yet.
    rocks: RwLock<Option<Rocks>>,
}

/// How a database is opened again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reopen {
    /// As at the start of a process.
    Normally,
    /// After verifying the checksums of all rows.
    Scanning,
    /// Empty, after moving the corrupt one to quarantine.
    Empty,
}

/// The database, as long as it is used.
pub(crate) struct Held<'a>(RwLockReadGuard<'a, Option<Rocks>>);

impl Held<'_> {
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
    /// Opens the database in a folder, or makes it.
    ///
    /// # Errors
    /// Those of [`Rocks::open`].
    pub fn open(folder: PathBuf, settings: StorageSettings) -> io::Result<Self> {
        let rocks = RwLock::new(Some(Rocks::open(&folder, &settings)?));
        Ok(Self {
            folder,
            settings,
            rocks,
        })
    }

    /// Keeps the database open while it is used. Never waits: tasks call this.
    ///
    /// # Errors
    /// When it is just being opened again.
    pub(crate) fn hold(&self) -> io::Result<Held<'_>> {
        let reopening = || io::Error::other("the metadata database is being reopened");
        self.rocks.try_read().map(Held).ok_or_else(reopening)
    }

    /// Has all fail until it is opened again, as after a write that failed. Blocks.
    #[cfg(test)]
    pub(crate) fn fail(&self) {
        *self.rocks.write() = None;
    }

    /// Closes the database once nobody uses it, and opens it again. Blocks. What was submitted
    /// before is done by then, or has failed.
    ///
    /// # Errors
    /// Those of [`Rocks::open`]; it stays closed then, and this can be tried again.
    pub(crate) fn reopen(&self, how: Reopen) -> io::Result<()> {
        if let Ok(Ok(rocks)) = self.hold().as_ref().map(Held::rocks) {
            // Whoever waits for tables to be merged would keep it open for long.
            rocks.abort_work();
        }
        let mut rocks = self.rocks.write();
        // Two of one folder cannot be open.
        *rocks = None;
        let scan_bytes = match how {
            Reopen::Normally => integrity::SCAN_AT_START,
            Reopen::Scanning | Reopen::Empty => u64::MAX,
        };
        if how == Reopen::Empty {
            integrity::quarantine(&self.folder)?;
        }
        let opened = Rocks::open_scanning(&self.folder, &self.settings, scan_bytes);
        *rocks = Some(opened?);
        Ok(())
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
        match held.as_ref().map(Held::rocks) {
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
