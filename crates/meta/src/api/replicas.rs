//! Replica placement and membership changes of the Raft groups (PROTOCOLS 1).

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::{EnclosureId, IntentId, PartitionId};
use serde::{Deserialize, Serialize};

use super::root::RootView;

/// A durable instruction to a group's leader to change its voters to `to`. Any leader may execute
/// it, partially and repeatedly, until it ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    /// Its id: increasing, never reused.
    pub id: IntentId,
    /// The group.
    pub group: PartitionId,
    /// The replicas before, in order of their ids.
    pub from: Vec<EnclosureId>,
    /// The replicas afterwards, in order of their ids.
    pub to: Vec<EnclosureId>,
    /// Every enclosure where this change, or one that it superseded, may have created a replica.
    pub touched: BTreeSet<EnclosureId>,
}

/// Replica placement state beyond what the partitions list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Replicas {
    /// The root group's replicas, in id order.
    pub root: Vec<EnclosureId>,
    /// The root group's latest membership change.
    pub root_change: IntentId,
    /// Changes in progress.
    pub changes: BTreeMap<PartitionId, ReplicaChange>,
    /// Removed replicas whose data is not yet cleared, with the change that removed them. Until it
    /// is, the group cannot get a replica in that enclosure.
    pub leftovers: BTreeMap<(PartitionId, EnclosureId), IntentId>,
    /// Maximum number of replicas per group; 0 derives it from the profile.
    pub most: u32,
    /// Replicas pinned by an operator; rebalancing does not move them.
    pub placed: BTreeSet<(PartitionId, EnclosureId)>,
}

impl RootView {
    /// A group's replicas, ignoring a change in progress. Empty for an unknown group.
    pub fn replicas_of(&self, group: PartitionId) -> &[EnclosureId] {
        if group == PartitionId::ROOT {
            return &self.replicas.root;
        }
        let partition = self.partitions.get(&group);
        partition.map_or(&[], |partition| partition.replicas.as_slice())
    }

    /// A group's target replicas, and the latest change that set them.
    pub fn placed(&self, group: PartitionId) -> (&[EnclosureId], IntentId) {
        if let Some(change) = self.replicas.changes.get(&group) {
            return (&change.to, change.id);
        }
        let partition = self.partitions.get(&group);
        let last = match group {
            PartitionId::ROOT => self.replicas.root_change,
            _ => partition.map_or(IntentId::new(0), |partition| partition.change),
        };
        (self.replicas_of(group), last)
    }

    /// All groups: the root group, and the partitions.
    pub fn groups(&self) -> impl Iterator<Item = PartitionId> + '_ {
        std::iter::once(PartitionId::ROOT).chain(self.partitions.keys().copied())
    }
}
