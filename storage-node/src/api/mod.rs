//! The storage node API used by gateways and other nodes.
//!
//! [`ShardClient`] talks to one node; [`Nodes`] finds the node of an enclosure. Both have
//! in-process and remote (HTTP/1.1) implementations with the same behavior.

pub mod append;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
pub mod error;
pub mod filter;
pub mod read;
pub mod shape;

use std::sync::Arc;

use async_trait::async_trait;
use enfilade_meta::api::key::ObjectKey;
use enfilade_placement::{
    BlobId, ClusterId, DriveId, EnclosureId, Epoch, Generation, Incarnation, UploadId, VolumeId,
};
use serde::{Deserialize, Serialize};

use append::{AppendAck, AppendRequest};
use error::ShardError;
use filter::{FilterRequest, FilterResult};
use read::{FragmentRead, InventoryPage, InventoryRequest, ReadRequest};

/// A shard, with the epoch and attach generation known to the caller. Every request carries the
/// full address (PROTOCOLS 11).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ShardAddress {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's incarnation.
    pub incarnation: Incarnation,
    /// The drive that the shard is on.
    pub drive: DriveId,
    /// The drive's attach generation.
    pub generation: Generation,
    /// The volume.
    pub volume: VolumeId,
    /// The volume's epoch.
    pub epoch: Epoch,
    /// The member index of the drive in the volume.
    pub member: u8,
}

/// The object or part that a blob was written for. Stored in its append records (PROTOCOLS 19).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The key.
    pub at: ObjectKey,
    /// The upload id and part number, if the blob is a part.
    pub upload: Option<(UploadId, u16)>,
}

/// The reason for a read or write, used to label traffic metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Cause {
    /// A client read.
    #[default]
    Get,
    /// A client write.
    Put,
    /// Restoring lost redundancy.
    Repair,
    /// Moving shards to balance or drain drives.
    Rebalance,
    /// Verifying data at rest.
    Scrub,
    /// Rewriting logs without their dead data.
    Compaction,
    /// Repairing a stripe with too few sources. A read also returns fragments that are marked as
    /// corrupt, if their checksums match; they may be silently corrupt.
    Salvage,
}

impl Cause {
    /// The metric label.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Repair | Self::Salvage => "repair",
            Self::Rebalance => "rebalance",
            Self::Scrub => "scrub",
            Self::Compaction => "compaction",
        }
    }
}

/// A client of one storage node.
///
/// Every method is idempotent. A request whose future is dropped takes effect completely or not at
/// all: an unacknowledged append may still be in the log, unreferenced.
#[async_trait]
pub trait ShardClient: Send + Sync + 'static {
    /// Appends fragments of consecutive stripes of one blob to a shard.
    ///
    /// `Ok` means that the node verified their checksums and synced them, so they survive power
    /// loss (PROTOCOLS 11). Repeating an append is harmless if the bytes are the same.
    async fn append(&self, request: AppendRequest) -> Result<AppendAck, ShardError>;

    /// Reads ranges of fragments of one blob. The response has one entry per range, in order.
    ///
    /// Every byte of an `Ok` entry has been verified against its stored checksum, after any network
    /// transfer. A fault in one range does not affect the others.
    async fn read(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError>;

    /// Lists one page of a shard's fragments, ordered by blob and stripe. The shard of a sealed
    /// volume is durably fenced first, so no late append can add to the listing (PROTOCOLS 12).
    async fn inventory(&self, request: InventoryRequest) -> Result<InventoryPage, ShardError>;

    /// Evaluates a query on ranges of data fragments. The response has one entry per range, in
    /// order.
    ///
    /// The node verifies each range against its stored checksums first, and declines any range that
    /// it cannot read or evaluate. Dropping the future stops the evaluation. The default
    /// implementation declines every range.
    async fn filter(&self, request: FilterRequest) -> Result<Vec<FilterResult>, ShardError> {
        Ok(vec![None; request.ranges.len()])
    }
}

/// Resolves enclosures to node clients.
pub trait Nodes: Send + Sync + 'static {
    /// The node of an enclosure; `None` when the enclosure is unknown or has no address.
    fn node(&self, enclosure: EnclosureId) -> Option<Arc<dyn ShardClient>>;
}

/// Blobs that a gateway knows to be committed, which saves nodes from looking them up.
pub type CommitMarks = Vec<BlobId>;
