//! Reports the live sizes of shards with the heartbeats (PROTOCOLS 15).

use enfilade_meta::api::heartbeat::ShardHeartbeat;
use enfilade_meta::api::moves::Stage;
use enfilade_placement::DriveId;

use super::Context;
use crate::engine::{ShardKey, ShardStats};

/// Sealed shards per heartbeat, about 3 KB. A full node reports its 10,000 in 40 seconds.
const PAGE: usize = 256;

/// Takes turns through a node's shards. Every size is repeated, so neither a lost heartbeat nor a
/// new leader needs special handling.
#[derive(Default)]
pub(super) struct SizeReporter {
    /// The shards that this turn has yet to report.
    left: Vec<(ShardKey, DriveId)>,
}

impl SizeReporter {
    /// The sizes for the next heartbeat: those of all unsealed shards, and a page of the others.
    pub(super) fn next(&mut self, context: &Context) -> Vec<ShardHeartbeat> {
        let (view, engines) = (context.view(), context.engines());
        let mut shards = self.page(|| {
            let all = engines.iter().flat_map(|(drive, engine)| {
                engine.shards().into_iter().map(|one| (one.key, *drive))
            });
            all.collect()
        });
        shards.retain(|(key, _)| !view.volumes.contains_key(&key.volume));
        shards.extend((context.shards_in_view().iter()).map(|(key, _, drive)| (*key, *drive)));
        let size = |(key, drive): (ShardKey, DriveId)| {
            let (shard, ShardKey { volume, member }) =
                (engines.get(&drive)?.shard_stats(key)?, key);
            let intent = view.moves.intent(volume, member);
            // Only the member reports: a move copies no orphans, so the two logs may differ.
            let is_other = match intent.filter(|one| one.stage == Stage::Make) {
                Some(intent) => intent.to == drive,
                None => context.claims.is_source(drive, key),
            };
            // A log that lacks fragments would understate what its rebuild needs.
            let unsure = is_other || shard.damaged > 0 || shard.doubtful;
            (!unsure && !context.claims.is_others(drive, key))
                .then(|| ShardHeartbeat::live_size(volume, member, live_bytes(&shard)))
        };
        shards.into_iter().filter_map(size).collect()
    }

    /// The next shards of this turn. Only a new turn lists `all`.
    fn page(&mut self, all: impl FnOnce() -> Vec<(ShardKey, DriveId)>) -> Vec<(ShardKey, DriveId)> {
        if self.left.is_empty() {
            self.left = all();
        }
        self.left.split_off(self.left.len().saturating_sub(PAGE))
    }
}

/// The bytes of a shard's live fragments and their headers.
fn live_bytes(shard: &ShardStats) -> u64 {
    let compacted = shard.allocated().saturating_sub(shard.waste);
    compacted.max(shard.live)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use enfilade_placement::VolumeId;

    use super::*;

    #[test]
    fn the_shards_of_a_full_node_are_all_reported_in_bounded_pages_again_and_again() {
        let entry = |number: u64| {
            let (volume, member) = (VolumeId::new(number * 7919 % 10_007), 0);
            let drive = DriveId::new(u128::from(number % 24));
            (ShardKey { volume, member }, drive)
        };
        let mut reporter = SizeReporter::default();
        for _ in 0..2 {
            let (mut reported, mut lists) = (BTreeSet::new(), 0);
            for _ in 0..40 {
                let page = reporter.page(|| {
                    lists += 1;
                    (0..10_000).map(entry).collect()
                });
                assert_eq!(page.len(), PAGE.min(10_000 - reported.len()));
                reported.extend(page);
            }
            assert_eq!((reported.len(), lists), (10_000, 1));
        }
    }
}
