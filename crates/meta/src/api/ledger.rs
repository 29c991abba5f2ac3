//! The ledger of missing and corrupt fragments.

use std::ops::RangeInclusive;

use enfilade_placement::{BlobId, DriveId, VolumeId};
use serde::{Deserialize, Serialize};

/// An entry of the ledger: fragments known to be missing or corrupt (PROTOCOLS 22).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LedgerRow {
    /// The volume.
    pub volume: VolumeId,
    /// The member.
    pub member: u8,
    /// Which fragments.
    pub what: LedgerRange,
}

/// A node's request for ledger rows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LedgerQuery {
    /// Its drives.
    pub drives: Vec<DriveId>,
    /// Only shards after this one, by volume and member.
    pub after: Option<(VolumeId, u8)>,
    /// Row count after which the page starts no further shard.
    pub limit: u32,
}

/// Which fragments of a shard are missing or corrupt.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LedgerRange {
    /// Every fragment of the shard.
    Whole,
    /// A contiguous range of stripes of one blob.
    Stripes {
        /// The blob.
        blob: BlobId,
        /// The first stripe.
        first: u32,
        /// The last stripe.
        last: u32,
    },
}

impl LedgerRange {
    /// The stripes of one blob.
    pub fn stripes(blob: BlobId, stripes: RangeInclusive<u32>) -> Self {
        Self::Stripes {
            blob,
            first: *stripes.start(),
            last: *stripes.end(),
        }
    }
}
