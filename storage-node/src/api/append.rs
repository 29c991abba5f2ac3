//! Append requests and responses.

use bytes::Bytes;
use enfilade_placement::{BlobId, Epoch};
use serde::{Deserialize, Serialize};

use super::{CommitMarks, Owner, ShardAddress};

/// The maximum total size of the fragments in one append.
pub const APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Fragments of consecutive stripes, for one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendRequest {
    /// The header, sent before the payload.
    pub header: AppendHeader,
    /// The fragments in stripe order. Their count and lengths must match `header.fragments`.
    pub fragments: Vec<Bytes>,
}

/// The part of an append that a node validates before it reads the payload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendHeader {
    /// The shard.
    pub at: ShardAddress,
    /// The blob.
    pub blob: BlobId,
    /// The number of the first stripe within the blob.
    pub first_stripe: u32,
    /// One entry per fragment, for consecutive stripes. An append without any
    /// delivers only its commit marks.
    pub fragments: Vec<FragmentHeader>,
    /// The blob's owner. Gateways send it with every append (PROTOCOLS 19).
    pub owner: Option<Owner>,
    /// Blobs in this volume that are committed.
    pub committed: CommitMarks,
}

/// Length and checksums of a fragment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FragmentHeader {
    /// Length in bytes; a multiple of [`enfilade_placement::profile::UNIT_ALIGN`].
    pub len: u32,
    /// One CRC32C per 4 KiB block; the last block may be shorter. Seeded as described in
    /// [`crate::erasure::checksum`]. The gateway computes them while encoding, and the node stores
    /// them unchanged (PROTOCOLS 18).
    pub checksums: Vec<u32>,
}

/// Acknowledges that the fragments are synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendAck {
    /// The volume's epoch on the node.
    pub epoch: Epoch,
    /// The size of the shard's log after the append; 0 if that had no fragments.
    pub shard_bytes: u64,
}

impl AppendHeader {
    /// The total size of the fragments in bytes.
    pub fn payload_len(&self) -> usize {
        self.fragments
            .iter()
            .map(|fragment| fragment.len as usize)
            .sum()
    }
}
