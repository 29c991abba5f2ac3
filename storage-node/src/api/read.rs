//! Read and inventory requests and responses.

use bytes::Bytes;
use enfilade_placement::{BlobId, Epoch};
use serde::{Deserialize, Serialize};

use super::{Cause, Owner, ShardAddress};

/// Ranges of fragments of one blob, on one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The shard.
    pub at: ShardAddress,
    /// The blob.
    pub blob: BlobId,
    /// The ranges.
    pub ranges: Vec<FragmentRange>,
    /// The reason for the read.
    pub cause: Cause,
}

impl ReadRequest {
    /// A read on behalf of an S3 client.
    pub const fn get(at: ShardAddress, blob: BlobId, ranges: Vec<FragmentRange>) -> Self {
        Self {
            at,
            blob,
            ranges,
            cause: Cause::Get,
        }
    }
}

/// The party that first compares the blocks of a read with their stored checksums (PROTOCOLS 18).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verifier {
    Node,
    /// The node may skip the comparison. The receiver makes it, and repeats the read with
    /// [`Verifier::Node`] on a mismatch, so that the node records any corruption.
    Receiver,
}

/// A range of bytes of one fragment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FragmentRange {
    /// The stripe.
    pub stripe: u32,
    /// Offset of the first byte in the fragment.
    pub offset: u32,
    /// Length in bytes.
    pub len: u32,
}

/// The result for one range: exactly its bytes, verified, or a fault.
pub type FragmentRead = Result<Bytes, FragmentFault>;

/// Why a range could not be read. The reader treats every fault as an erasure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum FragmentFault {
    /// The shard does not hold that fragment, or it is shorter than the range.
    #[error("the fragment is missing")]
    Missing,
    /// The bytes do not match their checksum. The node has recorded this in its log (PROTOCOLS 22).
    #[error("the fragment is corrupt")]
    Corrupt,
    /// The drive failed to read.
    #[error("the drive failed: {0}")]
    Drive(String),
    /// The fragment was moved; the volume's epoch is newer. Not a fault (PROTOCOLS 21).
    #[error("the fragment moved; the volume is at epoch {0}")]
    Moved(Epoch),
}

/// A request for one page of a shard's inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InventoryRequest {
    /// The shard.
    pub at: ShardAddress,
    /// Only blobs after this one.
    pub after: Option<BlobId>,
    /// The maximum number of blobs, from 1 to 10,000.
    pub limit: u32,
}

/// Blobs of a shard, ordered by id.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct InventoryPage {
    /// The blobs.
    pub blobs: Vec<InventoryBlob>,
    /// Whether more pages follow.
    pub more: bool,
    /// The inventory's completeness, which determines how to interpret an absent blob.
    pub knows: Completeness,
}

/// How completely a shard's inventory reflects what it received (PROTOCOLS 22), in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename = "Knows")]
pub enum Completeness {
    /// The log is damaged or replaced a lost one, so the absence of a blob proves nothing.
    #[default]
    Part,
    /// Complete unless an earlier log of the shard was lost, which has not been determined.
    InDoubt,
    /// Complete for referenced blobs, as verified against the other members; in doubt for the rest.
    Referenced,
    /// Complete: an absent blob was never received or has been deleted.
    All,
}

impl InventoryBlob {
    /// The stripe number and length of each fragment.
    pub fn fragments(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let stripes = self.stripes.iter().flat_map(|(first, last)| *first..=*last);
        let lens = self.lens.iter();
        stripes.zip(lens.flat_map(|(count, len)| std::iter::repeat_n(*len, *count as usize)))
    }
}

/// The fragments of one blob in a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InventoryBlob {
    /// The blob.
    pub blob: BlobId,
    /// The blob's owner, if a record in this shard names it.
    pub owner: Option<Owner>,
    /// Whether a gateway has marked it as committed.
    pub committed: bool,
    /// Inclusive runs of stripes.
    pub stripes: Vec<(u32, u32)>,
    /// The fragment lengths in stripe order, run-length encoded as (count, length).
    pub lens: Vec<(u32, u32)>,
    /// Stripes whose fragment is known to be corrupt.
    pub bad: Vec<u32>,
}
