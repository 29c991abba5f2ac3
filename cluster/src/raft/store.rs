//! Storage traits for log entries and rows.
//!
//! Each has a RocksDB implementation and an in-memory one for tests and simulation. A conformance
//! suite checks that they behave alike.

use std::io;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use enfilade_meta::rows::{Row, RowWrite, Rows, Table};
use enfilade_placement::PartitionId;

/// Called when a log write is durable or has failed.
pub type WriteCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A write to the log of one group.
#[derive(Debug, Clone)]
pub enum LogWrite {
    /// Appends encoded entries.
    Append(Vec<(u64, Bytes)>),
    /// Removes all entries from this index on.
    Truncate(u64),
    /// Removes all entries before this index, and stores the encoded position of the last one.
    Purge(u64, Bytes),
    /// Stores an encoded vote.
    Vote(Bytes),
}

/// The logs of all groups of a process.
///
/// A group's writes take effect in submission order. When a write's [`WriteCallback`] is called
/// without an error, it and all earlier writes are durable. Reads observe completed writes.
pub trait LogStore: Send + Sync + 'static {
    /// Queues a write. `done` is called from any thread.
    fn submit(&self, group: PartitionId, write: LogWrite, done: WriteCallback);

    /// Reads the encoded entries in an index range, in order, until `bytes_max` bytes are read.
    /// Returns at least one entry if any exists.
    ///
    /// # Errors
    /// When the storage fails.
    fn entries(
        &self,
        group: PartitionId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<(u64, Bytes)>>;

    /// The encoded last entry.
    ///
    /// # Errors
    /// When the storage fails.
    fn last(&self, group: PartitionId) -> io::Result<Option<Bytes>>;

    /// The encoded position of the last purged entry.
    ///
    /// # Errors
    /// When the storage fails.
    fn purged(&self, group: PartitionId) -> io::Result<Option<Bytes>>;

    /// The encoded vote.
    ///
    /// # Errors
    /// When the storage fails.
    fn vote(&self, group: PartitionId) -> io::Result<Option<Bytes>>;
}

/// A range of rows of one table: start (inclusive) and end (exclusive; `None` is unbounded).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RowRange {
    /// Index into [`Table::ALL`].
    pub table: u8,
    /// The first row.
    pub from: Vec<u8>,
    /// The row after the last.
    pub to: Option<Vec<u8>>,
}

impl RowRange {
    /// A range of a table.
    pub fn new(table: Table, from: Vec<u8>, to: Option<Vec<u8>>) -> Self {
        let table = Table::ALL
            .iter()
            .position(|t| *t == table)
            .expect("every table is listed");
        Self {
            table: u8::try_from(table).expect("the table index fits in a byte"),
            from,
            to,
        }
    }

    /// The table; none when a newer version wrote this.
    pub fn table(&self) -> Option<Table> {
        Table::ALL.get(usize::from(self.table)).copied()
    }
}

/// A callback on a point-in-time view of the rows.
pub type WithRows<'a> = dyn FnMut(&dyn Rows) -> io::Result<()> + 'a;
/// Receives a snapshot's rows and encoded position, and returns the ranges to export.
pub type ExportBegin<'a> = dyn FnMut(&dyn Rows, Option<Bytes>) -> io::Result<Vec<RowRange>> + 'a;
/// Receives exported rows in chunks, each with the index of its range.
pub type RowSink<'a> = dyn FnMut(usize, Vec<Row>) -> ControlFlow<()> + 'a;
/// Yields the rows to import; `None` at the end.
pub type RowSource<'a> = dyn FnMut() -> io::Result<Option<Vec<RowWrite>>> + 'a;

/// A group created by a split of another (PROTOCOLS 5).
#[derive(Debug, Clone)]
pub struct ChildGroup {
    /// The group.
    pub group: PartitionId,
    /// Its encoded position.
    pub position: Vec<u8>,
    /// Whether its replica has to catch up before it votes.
    pub young: bool,
}

/// The rows and applied positions of all groups of a process.
pub trait StateStore: Send + Sync + 'static {
    /// Runs `act` on a snapshot of the current rows.
    ///
    /// # Errors
    /// When `act` fails.
    fn read(&self, act: &mut WithRows<'_>) -> io::Result<()>;

    /// The encoded position of a group; none when it was never here.
    ///
    /// # Errors
    /// When the storage fails.
    fn position(&self, group: PartitionId) -> io::Result<Option<Bytes>>;

    /// The groups that have a position.
    ///
    /// # Errors
    /// When the storage fails.
    fn groups(&self) -> io::Result<Vec<PartitionId>>;

    /// Whether a group's catch-up marker is set.
    ///
    /// # Errors
    /// When the storage fails.
    fn is_young(&self, group: PartitionId) -> io::Result<bool>;

    /// Sets or clears a group's catch-up marker: the replica started empty or lost data, and has
    /// not caught up since. Setting it is durable on return; clearing it is durable before any
    /// later commit. Blocks.
    ///
    /// # Errors
    /// When the storage fails; nothing is changed.
    fn set_young(&self, group: PartitionId, young: bool) -> io::Result<()>;

    /// Atomically commits writes and the group's new position. They become durable with the next
    /// durable log write, in write order (PROTOCOLS 7).
    ///
    /// # Errors
    /// When the storage fails; nothing is changed.
    fn commit(&self, group: PartitionId, writes: Vec<RowWrite>, position: &[u8]) -> io::Result<()> {
        self.commit_births(group, writes, position, &[])
    }

    /// Like [`StateStore::commit`], and stores the positions of newly created groups in the same
    /// batch.
    ///
    /// # Errors
    /// When the storage fails; nothing is changed.
    fn commit_births(
        &self,
        group: PartitionId,
        writes: Vec<RowWrite>,
        position: &[u8],
        born: &[ChildGroup],
    ) -> io::Result<()>;

    /// Estimates the file size of a range's rows; 0 if unknown.
    ///
    /// # Errors
    /// When the storage fails.
    fn size(&self, _range: &RowRange) -> io::Result<u64> {
        Ok(0)
    }

    /// Takes a snapshot and calls `begin` with its rows and the group's position. Then passes the
    /// ranges that `begin` returns to `sink`, in chunks of about `chunk` bytes.
    ///
    /// # Errors
    /// When the storage or `begin` fails.
    fn export(
        &self,
        group: PartitionId,
        chunk: usize,
        begin: &mut ExportBegin<'_>,
        sink: &mut RowSink<'_>,
    ) -> io::Result<()>;

    /// Clears `ranges`, then durably commits the rows from `source` and the position.
    ///
    /// Not atomic: the caller must be able to repeat it after a crash.
    ///
    /// # Errors
    /// When the storage or `source` fails.
    fn import(
        &self,
        group: PartitionId,
        ranges: &[RowRange],
        source: &mut RowSource<'_>,
        position: &[u8],
    ) -> io::Result<()>;

    /// Atomically and durably removes a group's rows, position and log. The vote is kept, so that a
    /// re-added replica never votes twice in a term. All of the group's log writes must have
    /// completed.
    ///
    /// # Errors
    /// When the storage fails; nothing is changed.
    fn forget(&self, group: PartitionId, ranges: &[RowRange]) -> io::Result<()>;
}
