//! Partition splits, ordered by the root group and executed by the partition's leader (PROTOCOLS
//! 5).

use enfilade_placement::{IntentId, PartitionId};
use serde::{Deserialize, Serialize};

use super::key::RowPrefix;

/// A durable instruction to a partition's leader to transfer all rows from a key onwards to a new
/// partition. Any leader may execute it, partially and repeatedly, until it ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// Its id, never reused.
    pub id: IntentId,
    /// The partition that is split.
    pub partition: PartitionId,
    /// The new partition.
    pub child: PartitionId,
    /// The first row key of the new partition.
    pub at: RowPrefix,
}
