//! Types for metadata backups and for the recovery that follows a restore (PROTOCOLS 9).

use enfilade_placement::{
    ClusterId, DriveId, Epoch, Generation, Incarnation, PartitionId, RequestId, VolumeId,
};
use serde::{Deserialize, Serialize};

use super::command::GroupTime;
use super::key::RowPrefix;
use super::root::RootView;

/// The incarnation of a cluster that was never restored.
pub const FIRST_LIFE: Incarnation = Incarnation::new(1);

/// How long unreferenced data is retained after a recovery ends, in milliseconds of root group
/// time: one week.
pub const KEPT_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Progress of the recovery after a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Start of the backup, in milliseconds of Unix time.
    pub backup_ms: u64,
    /// Number of drives that have reported all their shards.
    pub told: u32,
    /// `None` during recovery, when the cluster is read-only and nothing is erased. Afterwards, the
    /// time until which unreferenced data is retained.
    pub kept_until: Option<GroupTime>,
}

impl RootView {
    /// Whether the cluster was restored and no operator has ended the recovery. It is then
    /// read-only, and nothing on drives may be erased.
    pub fn is_recovering(&self) -> bool {
        self.recovery.is_some_and(|one| one.kept_until.is_none())
    }

    /// Whether unreferenced data is retained because it may be newer than the restored backup.
    pub const fn keeps_unnamed(&self) -> bool {
        self.recovery.is_some()
    }
}

/// A shard that a node reports after a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundShard {
    /// The volume.
    pub volume: VolumeId,
    /// The member index.
    pub member: u8,
    /// The fence epoch: the shard rejects lower ones.
    pub epoch: Epoch,
    /// Bytes of the fragments that it holds.
    pub bytes: u64,
}

/// Shards of one drive, after a restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardReport {
    /// The drive.
    pub drive: DriveId,
    /// The drive's generation. A new generation requires a new report.
    pub generation: Generation,
    /// Some of its shards.
    pub shards: Vec<FoundShard>,
    /// Whether this is the drive's last batch.
    pub complete: bool,
}

/// A request for shards reported after a restore, ordered by volume, member and drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FoundQuery {
    /// Only those after this one.
    pub after: Option<(VolumeId, u8, DriveId)>,
    /// Maximum number of shards.
    pub limit: u32,
}

/// A request for the next part of a group's rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportQuery {
    /// Export id, chosen at random by the caller. All parts come from one snapshot.
    pub export: RequestId,
    /// The part number, from 0. The latest part may be requested again.
    pub part: u64,
    /// The partition's first row key; `None` for the root group.
    pub at: Option<RowPrefix>,
}

/// Identifies the source of an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportHead {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The group.
    pub group: PartitionId,
    /// The first row key of its range; empty for the root group and the first partition.
    pub start: RowPrefix,
    /// The first row key after its range; none for the root group and the last partition.
    pub end: Option<RowPrefix>,
}

/// A part of a group's rows, on the wire and in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportPart {
    /// The first part.
    Begin(ExportHead),
    /// Rows of one table, in order.
    Rows {
        /// Index into [`crate::rows::Table::ALL`].
        table: u8,
        /// Keys and values.
        #[serde(with = "super::encoding::byte_rows")]
        rows: Vec<(Vec<u8>, Vec<u8>)>,
    },
    /// The last part.
    End,
}
