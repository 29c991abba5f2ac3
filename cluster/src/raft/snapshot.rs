//! Raft snapshots. A snapshot is only a position; rows are streamed when a replica needs them
//! (PROTOCOLS 7).
//!
//! The sender reads from one RocksDB snapshot on a dedicated thread, with backpressure from the
//! receiver. The receiver stages the rows in a file and, once it is complete and synced, renames it
//! to the name that a restart resumes from. An aborted stream therefore changes nothing, and an
//! install interrupted by a crash is repeated. If that cannot succeed either, the replica is reset
//! to empty, as if it had lost its directory.
//!
//! A staged file is a series of frames: length (4 bytes, big endian), CRC-32C (4), an encoded
//! [`Part`].

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use enfilade_digest::crc::CrcAlgorithm;
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::env;
use enfilade_meta::partition;
use enfilade_meta::rows::{Row, RowWrite, Rows, Table};
use enfilade_placement::PartitionId;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use super::bootstrap::Claim;
use super::store::{RowRange, StateStore};
use super::types::{Position, SnapshotMeta, Vote};
use crate::device;

/// Approximate size of a part's rows, in bytes.
const PART_BYTES: usize = 1 << 20;

/// Maximum frame size on read: a part plus the row that overflowed it.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// Bytes received between checks of free space.
const LOOK_BYTES: u64 = 64 << 20;

/// Whether the staged rows fit into the free space with 25 % headroom.
const fn has_room(free: u64, staged: u64) -> bool {
    free >= staged + staged / 4
}

/// A piece of a snapshot, on the wire and in a staged file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Part {
    /// The header.
    Begin {
        /// The vote of the leader that sends it.
        vote: Vote,
        /// The applied position of the rows.
        position: Position,
        /// The ranges that the snapshot replaces entirely.
        ranges: Vec<RowRange>,
    },
    /// Rows of one range.
    Rows {
        /// Index of the range.
        range: u32,
        /// The rows.
        #[serde(with = "enfilade_meta::api::encoding::byte_rows")]
        rows: Vec<Row>,
    },
    /// The trailer.
    End {
        /// How many parts there were in all, this one included.
        parts: u64,
    },
}

/// The snapshot payload passed through openraft.
pub(crate) enum SnapshotData {
    /// Only a position, without rows.
    Position,
    /// An outgoing snapshot.
    Export(Export),
    /// A received snapshot.
    Staged(StagedSnapshot),
}

/// Rows and the index of their range; `None` at the end.
pub(crate) type Exported = Option<(u32, Vec<Row>)>;

/// An outgoing stream of rows.
pub(crate) struct Export {
    /// The exported ranges.
    pub ranges: Vec<RowRange>,
    /// The rows, with the index of their range; `None` at the end.
    pub rows: mpsc::Receiver<io::Result<Exported>>,
}

/// A complete, synced file of a snapshot.
pub(crate) struct StagedSnapshot {
    path: PathBuf,
    /// Reserves the key range until the snapshot is installed.
    pub(crate) claim: Option<Claim>,
}

impl StagedSnapshot {
    /// Renames the file to the name that a restart looks for, which commits to installing it.
    pub(super) fn persist(&self, dir: &Path, group: PartitionId) -> io::Result<()> {
        fs::rename(&self.path, import_path(dir, group))?;
        File::open(dir)?.sync_all()
    }
}

impl Drop for StagedSnapshot {
    /// A persisted file has been renamed and is unaffected.
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// The side rows of a partition.
fn side(group: PartitionId) -> RowRange {
    let next = group.get().checked_add(1);
    let end = next.map(|next| next.to_be_bytes().to_vec());
    RowRange::new(Table::Side, group.get().to_be_bytes().to_vec(), end)
}

/// The ranges that a group's rows are in.
pub(crate) fn ranges_of(group: PartitionId, rows: &dyn Rows) -> io::Result<Vec<RowRange>> {
    if group == PartitionId::ROOT {
        return Ok(vec![RowRange::new(Table::Root, Vec::new(), None)]);
    }
    let info = partition::read::info(rows, group).map_err(io::Error::other)?;
    let info = info.ok_or_else(|| io::Error::other("the partition has no range"))?;
    let mut ranges = vec![side(group)];
    // Rows copied for a child belong to the parent until the split completes.
    let division = partition::read::division(rows, group).map_err(io::Error::other)?;
    ranges.extend(division.map(|(_, child, _)| side(child)));
    let end = info.end.map(|end| end.as_bytes().to_vec());
    for table in Table::KEYED {
        ranges.push(RowRange::new(
            table,
            info.start.as_bytes().to_vec(),
            end.clone(),
        ));
    }
    Ok(ranges)
}

/// Takes a snapshot of a group; none when it has applied nothing.
pub(super) async fn export(
    group: PartitionId,
    store: Arc<dyn StateStore>,
) -> io::Result<Option<(SnapshotMeta, Export)>> {
    let (began, begun) = oneshot::channel();
    let rows = env::produce("raft-snapshot", 2, move |give| {
        let mut began = Some(began);
        let exported = store.export(
            group,
            PART_BYTES,
            &mut |rows, position| {
                let position = position.map(|p| decode::<Position>(&p)).transpose();
                let position = position.map_err(io::Error::other)?.unwrap_or_default();
                // An empty replica has no ranges yet.
                let ranges = match position.applied {
                    Some(_) => ranges_of(group, rows)?,
                    None => Vec::new(),
                };
                if let Some(began) = began.take() {
                    let _ = began.send((position, ranges.clone()));
                }
                Ok(ranges)
            },
            &mut |range, rows| {
                let range = u32::try_from(range).unwrap_or(u32::MAX);
                give(Ok(Some((range, rows))))
            },
        );
        let _ = give(exported.map(|()| None));
    })?;
    let Ok((position, ranges)) = begun.await else {
        return Err(io::Error::other(
            "failed to read the group's rows for a snapshot",
        ));
    };
    if position.applied.is_none() {
        return Ok(None);
    }
    let meta = SnapshotMeta {
        last_log_id: position.applied,
        last_membership: position.membership,
    };
    Ok(Some((meta, Export { ranges, rows })))
}

/// A snapshot that is being received.
pub(crate) struct Staging {
    path: PathBuf,
    file: BufWriter<File>,
    parts: u64,
    /// Bytes received, and the count at which free space is checked next.
    bytes: u64,
    look_at: u64,
}

impl Staging {
    /// Creates a new staging file.
    pub(crate) fn begin(dir: &Path, group: PartitionId, nonce: u64) -> io::Result<Self> {
        let path = dir.join(format!("stage-{group}-{nonce:016x}"));
        let file = BufWriter::new(File::create(&path)?);
        Ok(Self {
            path,
            file,
            parts: 0,
            bytes: 0,
            look_at: LOOK_BYTES,
        })
    }

    /// Appends the next encoded part.
    ///
    /// # Errors
    /// When the write fails, or the rows would not fit beside the file: a full database stops all
    /// replicas of the process.
    pub(crate) fn add(&mut self, part: &Bytes) -> io::Result<()> {
        self.bytes += part.len() as u64;
        if self.bytes >= self.look_at {
            self.look_at = self.bytes + LOOK_BYTES;
            self.check_room()?;
        }
        let len = u32::try_from(part.len()).map_err(io::Error::other)?;
        self.file.write_all(&len.to_be_bytes())?;
        self.file.write_all(&checksum(part).to_be_bytes())?;
        self.file.write_all(part)?;
        self.parts += 1;
        Ok(())
    }

    fn check_room(&self) -> io::Result<()> {
        let free = device::free(&self.path)?;
        if has_room(free, self.bytes) {
            return Ok(());
        }
        let text = format!("not enough space to install a snapshot: {free} bytes free");
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// Syncs the file after checking that all parts have arrived.
    pub(crate) fn end(mut self, parts: u64) -> io::Result<StagedSnapshot> {
        if parts != self.parts {
            let came = self.parts;
            return Err(io::Error::other(format!(
                "incomplete snapshot: received {came} of {parts} parts"
            )));
        }
        self.file.flush()?;
        self.file.get_ref().sync_all()?;
        self.check_room()?;
        Ok(StagedSnapshot {
            path: std::mem::take(&mut self.path),
            claim: None,
        })
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Stages rows that were exported in this process.
pub(super) async fn stage(
    dir: &Path,
    group: PartitionId,
    meta: &SnapshotMeta,
    mut export: Export,
) -> io::Result<StagedSnapshot> {
    let mut staging = Staging::begin(dir, group, 0)?;
    let mut add = |part: &Part| staging.add(&Bytes::from(encode(part)));
    let (applied, membership) = (meta.last_log_id, meta.last_membership.clone());
    let (position, ranges) = (
        Position {
            applied,
            membership,
        },
        std::mem::take(&mut export.ranges),
    );
    add(&Part::Begin {
        vote: Vote::new(0, 0),
        position,
        ranges,
    })?;
    let mut parts = 2;
    loop {
        let rows = export.rows.recv().await;
        let rows = rows.ok_or_else(|| io::Error::other("the snapshot reader stopped"))??;
        let Some((range, rows)) = rows else { break };
        parts += 1;
        add(&Part::Rows { range, rows })?;
    }
    add(&Part::End { parts })?;
    staging.end(parts)
}

fn checksum(bytes: &[u8]) -> u32 {
    let crc = enfilade_digest::crc::checksum(CrcAlgorithm::Crc32Iscsi, bytes);
    u32::try_from(crc & u64::from(u32::MAX)).expect("the value is masked to 32 bits")
}

pub(crate) fn import_path(dir: &Path, group: PartitionId) -> PathBuf {
    dir.join(format!("import-{group}"))
}

/// Removes staging files left by aborted streams.
pub(super) fn sweep(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("stage-") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Replaces a group's rows by those of a staged file. Blocks.
pub(super) fn install(
    dir: &Path,
    group: PartitionId,
    store: &dyn StateStore,
    staged: &StagedSnapshot,
) -> io::Result<Position> {
    staged.persist(dir, group)?;
    finish(dir, group, store)?
        .ok_or_else(|| io::Error::other("the staged snapshot file is missing"))
}

/// Resumes an [`install`] interrupted by a crash or failure. If the file is corrupt or its rows do
/// not fit, the replica is emptied and must catch up (PROTOCOLS 1): retrying forever would also
/// stop the process's other replicas. Blocks.
pub(super) fn resume(dir: &Path, group: PartitionId, store: &dyn StateStore) -> io::Result<()> {
    let error = match finish(dir, group, store) {
        Err(error) if is_hopeless(&error) => error,
        finished => return finished.map(drop),
    };
    tracing::error!(%group, %error, "failed to install a snapshot; resetting the replica to empty");
    // Truncate first: it frees space, and after a crash an empty file leads back here.
    File::create(import_path(dir, group))?.sync_all()?;
    store.set_young(group, true)?;
    // Side rows are imported first: if they hold no range yet, no other rows were imported.
    let mut ranges = held_ranges(group, store)?;
    ranges.push(side(group));
    store.forget(group, &ranges)?;
    remove_import(dir, group)
}

/// Whether retrying the import would fail again.
fn is_hopeless(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, StorageFull, UnexpectedEof};
    // RocksDB reports a full device only in the error text.
    matches!(error.kind(), InvalidData | StorageFull | UnexpectedEof)
        || error.to_string().contains("No space left on device")
}

/// Removes the file durably: if it reappeared after a power cut, it would roll the rows back.
fn remove_import(dir: &Path, group: PartitionId) -> io::Result<()> {
    match fs::remove_file(import_path(dir, group)) {
        Ok(()) => File::open(dir)?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Imports the persisted snapshot file, if there is one. Blocks.
pub(super) fn finish(
    dir: &Path,
    group: PartitionId,
    store: &dyn StateStore,
) -> io::Result<Option<Position>> {
    let path = import_path(dir, group);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut file = BufReader::new(file);
    let Part::Begin {
        position, ranges, ..
    } = next(&mut file)?
    else {
        return Err(io::Error::other("malformed snapshot: missing header"));
    };
    let tables: Vec<Option<Table>> = ranges.iter().map(RowRange::table).collect();
    let table = |range: u32| usize::try_from(range).ok().and_then(|r| *tables.get(r)?);
    let mut source = || match next(&mut file)? {
        Part::Rows { range, rows } => {
            let table =
                table(range).ok_or_else(|| io::Error::other("unknown table in snapshot"))?;
            let write = |(key, value)| RowWrite {
                table,
                key,
                value: Some(value),
            };
            Ok(Some(rows.into_iter().map(write).collect()))
        }
        Part::End { .. } => Ok(None),
        Part::Begin { .. } => Err(io::Error::other("malformed snapshot: duplicate header")),
    };
    // If the partition has been split since, the local range is larger than the snapshot's.
    let mut cleared = held_ranges(group, store)?;
    cleared.extend(ranges);
    store.import(group, &cleared, &mut source, &encode(&position))?;
    remove_import(dir, group)?;
    Ok(Some(position))
}

/// Deletes all of a replica's state except its vote (PROTOCOLS 5). Blocks.
pub(super) fn forget(dir: &Path, group: PartitionId, store: &dyn StateStore) -> io::Result<()> {
    remove_import(dir, group)?;
    store.forget(group, &held_ranges(group, store)?)
}

/// The ranges of the rows that a replica holds; none when it has none.
fn held_ranges(group: PartitionId, store: &dyn StateStore) -> io::Result<Vec<RowRange>> {
    let mut ranges = Vec::new();
    store.read(&mut |rows| {
        let held = group == PartitionId::ROOT
            || partition::read::info(rows, group)
                .map_err(io::Error::other)?
                .is_some();
        if held {
            ranges = ranges_of(group, rows)?;
        }
        Ok(())
    })?;
    Ok(ranges)
}

/// Reads the next frame.
fn next(file: &mut impl Read) -> io::Result<Part> {
    let damaged = |text| io::Error::new(io::ErrorKind::InvalidData, text);
    let mut word = [0; 4];
    file.read_exact(&mut word)?;
    let len = usize::try_from(u32::from_be_bytes(word)).map_err(io::Error::other)?;
    file.read_exact(&mut word)?;
    if len > FRAME_BYTES_MAX {
        return Err(damaged("snapshot frame exceeds the size limit"));
    }
    let mut bytes = vec![0; len];
    file.read_exact(&mut bytes)?;
    if checksum(&bytes) != u32::from_be_bytes(word) {
        return Err(damaged("snapshot frame is corrupt: checksum mismatch"));
    }
    decode(&bytes).map_err(io::Error::other)
}
