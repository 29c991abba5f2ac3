//! Garbage collection of dead blobs by the members' nodes (PROTOCOLS 20).

use std::time::Duration;

use enfilade_placement::{BlobId, Epoch, PartitionId, VolumeId};
use serde::{Deserialize, Serialize};

/// A node's request for the garbage that is due in its shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GarbageQuery {
    /// The partition to query.
    pub partition: PartitionId,
    /// The shards: volume and member index.
    pub shards: Vec<(VolumeId, u8)>,
    /// Maximum number of entries.
    pub limit: u32,
    /// Minimum age of returned blobs, regardless of the grace period: younger ones may still be
    /// read.
    pub spare: Duration,
}

/// A dead blob in one volume that a member has not acked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GarbageEntry {
    /// Ascending sequence number within the partition.
    pub sequence: u64,
    /// The volume.
    pub volume: VolumeId,
    /// The member that must drop the blob.
    pub member: u8,
    /// The blob; all its fragments in that shard are dropped.
    pub blob: BlobId,
}

/// Acknowledges that a member has durably dropped a blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GarbageAck {
    /// The entry's sequence number.
    pub sequence: u64,
    /// The volume.
    pub volume: VolumeId,
    /// The volume epoch under which the node holds the shard. The proposer has checked it against
    /// the root state.
    pub epoch: Epoch,
    /// The member. The lowest present member also acknowledges for the vacant ones.
    pub members: Vec<u8>,
}
