//! Watching the root state: a full view first, then deltas.
//!
//! Sealed volumes are excluded (see [`crate::api::MetadataClient::volumes`]), so neither their
//! number nor that of the enclosures adds to the cost of an update.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use enfilade_placement::{
    Drive, DriveId, Enclosure, EnclosureId, GatewayId, PartitionId, Volume, VolumeId,
};
use serde::{Deserialize, Serialize};

use super::command::GroupTime;
use super::moves::Intent;
use super::root::{Bucket, Partition, RootView};

/// A long-poll request for the root state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WatchQuery {
    /// The request returns once the state is newer than this revision, or after `wait`.
    pub since: u64,
    /// How long to wait.
    pub wait: Duration,
    /// The caller's cached revision, which a delta may be based on; 0 if none.
    pub have: u64,
}

/// A gateway judges requests by a view for this long after it has asked for it (PROTOCOLS 6).
pub const VIEW_LEASE: Duration = Duration::from_secs(5);

/// How long others wait for that lease to end. The margin covers clocks that run 1 % apart.
pub const VIEW_LEASE_WAIT: Duration = Duration::from_millis(5050);

/// A gateway that renews the lease of its view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseHolder {
    /// A random id that lasts as long as the view.
    pub gateway: GatewayId,
    /// It judges all further requests by this revision and its documents, or by later ones.
    pub in_force: u64,
}

/// The response to a [`WatchQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootUpdate {
    /// The caller's view is current; carries the group's time.
    Same(GroupTime),
    /// A delta from the caller's revision.
    Changes(RootChanges),
    /// The full view.
    Whole(RootView),
}

/// New values by key; `None` marks a removal.
pub type MapDelta<K, V> = Vec<(K, Option<V>)>;

/// The delta between two root states.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RootChanges {
    /// The new state without the potentially large collections below.
    pub head: RootView,
    /// Enclosures.
    pub enclosures: MapDelta<EnclosureId, Enclosure>,
    /// Drives.
    pub drives: MapDelta<DriveId, Drive>,
    /// Volumes that are open, suspended or sealing.
    pub volumes: MapDelta<VolumeId, Volume>,
    /// Buckets by name.
    pub buckets: MapDelta<String, Bucket>,
    /// Partitions.
    pub partitions: MapDelta<PartitionId, Partition>,
    /// Intents by volume and member.
    pub intents: MapDelta<(VolumeId, u8), Intent>,
}

impl RootUpdate {
    /// Applies the update to the view that the caller had at request time. `None` if the update
    /// needs a base view and there is none.
    pub fn view(self, had: Option<&RootView>) -> Option<RootView> {
        match self {
            Self::Same(time) => Some(RootView {
                time,
                ..had?.clone()
            }),
            Self::Changes(changes) => {
                let mut view = had?.clone();
                changes.apply(&mut view);
                Some(view)
            }
            Self::Whole(view) => Some(view),
        }
    }
}

impl RootChanges {
    /// Turns the view that the delta is based on into the new one.
    pub(crate) fn apply(&self, view: &mut RootView) {
        let mut old = std::mem::replace(view, self.head.clone());
        let (from, to) = (&mut old.topology, &mut view.topology);
        to.enclosures = changed(take(&mut from.enclosures), &self.enclosures);
        to.drives = changed(take(&mut from.drives), &self.drives);
        view.volumes = changed(old.volumes, &self.volumes);
        view.buckets = changed(old.buckets, &self.buckets);
        view.partitions = changed(old.partitions, &self.partitions);
        view.moves.intents = match self.intents.is_empty() {
            true => old.moves.intents,
            false => {
                let intents = changed(by_shard(&old.moves.intents), &self.intents);
                intents.into_values().collect()
            }
        };
    }
}

/// Intents by volume and member, which is their order.
pub(crate) fn by_shard(intents: &[Intent]) -> BTreeMap<(VolumeId, u8), Intent> {
    let name = |one: &Intent| ((one.volume, one.member), one.clone());
    intents.iter().map(name).collect()
}

fn changed<K: Ord + Clone, V: Clone>(
    mut map: BTreeMap<K, V>,
    changes: &[(K, Option<V>)],
) -> BTreeMap<K, V> {
    for (name, value) in changes {
        match value {
            Some(value) => drop(map.insert(name.clone(), value.clone())),
            None => drop(map.remove(name)),
        }
    }
    map
}
