//! The shards that a node keeps or serves without proof. `status` reports them (PROTOCOLS J).

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::DriveId;
use parking_lot::Mutex;

use super::StorageNode;
use crate::engine::{Engine, ShardKey};

/// An open question about a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// Whether it has gone back in time: it was not compared since its drive was attached.
    Uncompared,
    /// Whether its member on another drive has all that it holds.
    Left,
    /// Which volume it belongs to: the root group does not list it.
    UnknownVolume,
}

/// The shards of one drive that are in the same doubt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DoubtfulShards {
    /// Their number.
    pub count: usize,
    /// The bytes of their fragments.
    pub bytes: u64,
    /// The time for which the first has been in doubt.
    pub age: Duration,
}

/// When each doubt about a drive's shards began.
type Beginnings = BTreeMap<(ShardKey, Doubt), Duration>;

#[derive(Default)]
pub(super) struct Doubts(Mutex<BTreeMap<DriveId, Beginnings>>);

impl StorageNode {
    /// Records whether a shard is in a doubt.
    pub(crate) fn doubt(&self, drive: DriveId, key: ShardKey, doubt: Doubt, applies: bool) {
        let mut drives = self.doubts.0.lock();
        let shards = drives.entry(drive).or_default();
        if applies {
            let now = self.host.env.clock.now();
            shards.entry((key, doubt)).or_insert(now);
        } else {
            shards.remove(&(key, doubt));
        }
    }

    /// The shards of a served drive that are in doubt. Does not touch the device.
    pub fn doubts(&self, engine: &Engine) -> BTreeMap<Doubt, DoubtfulShards> {
        let shards = self.doubts.0.lock().get(&engine.id()).cloned();
        let now = self.host.env.clock.now();
        let mut sums = BTreeMap::<Doubt, DoubtfulShards>::new();
        for ((key, doubt), since) in shards.unwrap_or_default() {
            let Some(shard) = engine.shard_stats(key) else {
                self.doubt(engine.id(), key, doubt, false);
                continue;
            };
            let sum = sums.entry(doubt).or_default();
            sum.count += 1;
            sum.bytes += shard.live;
            sum.age = sum.age.max(now.saturating_sub(since));
        }
        sums
    }
}
