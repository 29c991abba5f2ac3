//! Storage node errors, grouped by how the caller recovers.

use enfilade_placement::{Epoch, Generation, VolumeId};
use serde::{Deserialize, Serialize};

/// Why a request to a node failed as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ShardError {
    /// The caller's epoch is older than the volume's: end the extent, refresh the volume.
    #[error("volume {volume} is at epoch {current}")]
    StaleEpoch {
        /// The volume.
        volume: VolumeId,
        /// The volume's epoch on the node.
        current: Epoch,
    },
    /// The volume does not accept appends: end the extent and use another volume.
    #[error("volume {0} is not open for appends")]
    NotOpen(VolumeId),
    /// The node does not serve the drive under that generation or as that member: refresh the
    /// topology and treat the shard as absent.
    #[error("the drive is not served here under generation {0}")]
    NotHere(Generation),
    /// The drive failed; nothing of the request is durable. End the extent, use another volume.
    #[error("the drive failed: {0}")]
    DriveFailed(String),
    /// The drive has no free space (PROTOCOLS 15): end the extent and use another volume.
    #[error("the drive is full")]
    Full,
    /// The node's queue is full: retry later or elsewhere.
    #[error("the node is busy")]
    Busy,
    /// The payload does not match its checksums or the header is malformed, because of a transfer
    /// error or a bug. Retry once.
    #[error("refused: {0}")]
    Invalid(String),
    /// The node is unreachable or timed out. An append may or may not be durable.
    #[error("the node is unreachable: {0}")]
    Unreachable(String),
    /// Wrong cluster, incarnation or credential: do not retry.
    #[error("refused: {0}")]
    Forbidden(String),
}

/// How a caller recovers from an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// End the extent and continue in another volume; for reads, use other members.
    OtherVolume,
    /// Like [`Remedy::OtherVolume`], and also refresh the volume and the topology.
    Refresh,
    /// Back off and retry.
    Wait,
    /// Fail the request.
    GiveUp,
}

impl ShardError {
    /// How the caller recovers from this error.
    pub const fn remedy(&self) -> Remedy {
        match self {
            Self::StaleEpoch { .. } | Self::NotOpen(_) | Self::NotHere(_) => Remedy::Refresh,
            Self::DriveFailed(_) | Self::Full | Self::Unreachable(_) | Self::Invalid(_) => {
                Remedy::OtherVolume
            }
            Self::Busy => Remedy::Wait,
            Self::Forbidden(_) => Remedy::GiveUp,
        }
    }
}
