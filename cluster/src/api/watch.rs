//! What a process that follows the root state is told: all of it at first, then what has changed.
//!
//! Sealed volumes are not part of it ([`crate::api::MetadataClient::volumes`]); so neither they nor
//! an enclosure more or less cost whoever follows.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::{Drive, DriveId, Enclosure, EnclosureId, PartitionId, Volume, VolumeId};
use serde::{Deserialize, Serialize};

use super::command::GroupTime;
use super::moves::Intent;
use super::root::{Bucket, Partition, RootView};

/// The question for the root state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WatchQuery {
    /// It is answered when the state is newer than this revision, or `wait` has passed.
    pub since: u64,
    /// How long to wait.
    pub wait: Duration,
    /// The revision that the process has, to which changes may be told; 0: none.
    pub have: u64,
}

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootUpdate {
    /// What the process has is the newest; the group's time.
    Same(GroupTime),
    /// What has changed since.
    Changes(RootChanges),
    /// All of it.
    Whole(RootView),
}

/// The former name of [`RootUpdate`].
pub use self::RootUpdate as RootNews;

/// New values by name; none: it is gone.
pub type MapDelta<K, V> = Vec<(K, Option<V>)>;

/// The former name of [`MapDelta`].
pub type Changed<K, V> = MapDelta<K, V>;

/// What leads from one root state to a newer one.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RootChanges {
    /// The new state but for what follows, of which there may be many.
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
    /// The newest state, of what the process had when it asked. None when the answer does not fit
    /// to that.
    pub fn view(self, had: Option<&RootView>) -> Option<RootView> {
        match self {
            Self::Same(time) => Some(RootView {
                time,
                ..had?.clone()
            }),
            Self::Changes(changes) => Some(changes.onto(had?)),
            Self::Whole(view) => Some(view),
        }
    }
}

impl RootChanges {
    fn onto(self, old: &RootView) -> RootView {
        let mut new = self.head;
        let (from, to) = (&old.topology, &mut new.topology);
        to.enclosures = changed(&from.enclosures, self.enclosures);
        to.drives = changed(&from.drives, self.drives);
        new.volumes = changed(&old.volumes, self.volumes);
        new.buckets = changed(&old.buckets, self.buckets);
        new.partitions = changed(&old.partitions, self.partitions);
        let intents = changed(&by_shard(&old.moves.intents), self.intents);
        new.moves.intents = intents.into_values().collect();
        new
    }
}

/// Intents by volume and member, which is their order.
pub(crate) fn by_shard(intents: &[Intent]) -> BTreeMap<(VolumeId, u8), Intent> {
    let name = |one: &Intent| ((one.volume, one.member), one.clone());
    intents.iter().map(name).collect()
}

fn changed<K: Ord + Clone, V: Clone>(
    old: &BTreeMap<K, V>,
    changes: MapDelta<K, V>,
) -> BTreeMap<K, V> {
    let mut new = old.clone();
    for (name, value) in changes {
        match value {
            Some(value) => drop(new.insert(name, value)),
            None => drop(new.remove(&name)),
        }
    }
    new
}
