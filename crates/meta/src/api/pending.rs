//! Hints about the work that waits in partitions (PROTOCOLS 20).
//!
//! Partition leaders report to the root leader, so that an idle node or gateway sends one request
//! instead of one per partition. A hint only decides when a partition is read, and never replaces
//! that read.

use enfilade_placement::{PartitionId, VolumeId};
use serde::{Deserialize, Serialize};

/// The volumes in which a partition may have garbage that is due.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DueVolumes {
    /// Any volume: the partition has not reported, or has too many volumes with garbage.
    Any,
    /// Only these, in order.
    Only(Vec<VolumeId>),
}

impl DueVolumes {
    /// Whether the volume is among them.
    pub fn contains(&self, volume: VolumeId) -> bool {
        match self {
            Self::Any => true,
            Self::Only(volumes) => volumes.binary_search(&volume).is_ok(),
        }
    }

    /// Whether no garbage is due.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Only(volumes) if volumes.is_empty())
    }
}

/// The partitions that may have garbage that is due, each with its volumes.
pub type DueGarbage = Vec<(PartitionId, DueVolumes)>;

/// A leader's report on one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingReport {
    /// The partition.
    pub partition: PartitionId,
    /// The volumes with garbage past the grace period.
    pub garbage: DueVolumes,
    /// A hash of the heads and lengths of its queues. Only its changes have a meaning.
    pub queues: u64,
}

/// A request about pending work, which the root leader serves from memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingCall {
    /// Reports on the partitions that a process leads.
    Report(Vec<PendingReport>),
    /// Reads the partitions with garbage that is due.
    Garbage,
    /// Reads the hash of all queues.
    Queues,
}

/// The response to a [`PendingCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingAnswer {
    /// The response to [`PendingCall::Report`].
    Report,
    /// The response to [`PendingCall::Garbage`].
    Garbage(DueGarbage),
    /// The response to [`PendingCall::Queues`]; `None` while a partition has no recent report.
    Queues(Option<u64>),
}

impl PendingCall {
    /// The name, for metrics and logs.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Report(_) => "pending_report",
            Self::Garbage => "due_garbage",
            Self::Queues => "queues_hash",
        }
    }
}
