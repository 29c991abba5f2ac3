//! Reports the live sizes of shards with the heartbeats (PROTOCOLS 15).

use enfilade_core::api::heartbeat::ShardHeartbeat;
use enfilade_core::api::moves::Stage;
use enfilade_placement::DriveId;

use super::Context;
use crate::engine::{ShardKey, ShardStats};

/// Sealed shards per heartbeat, about 3 KB. A full node reports its 10,000 in 40 seconds.
const PAGE: usize = 256;

/// A place in the order in which shards are reported.
type Position = (ShardKey, DriveId);

/// Takes turns through a node's shards. Every size is repeated, so neither a lost heartbeat nor a
/// new leader needs special handling.
#[derive(Default)]
pub(super) struct SizeReporter {
    last: Option<Position>,
}

impl SizeReporter {
    /// The sizes for the next heartbeat: those of all unsealed shards, and a page of the others.
    pub(super) fn next(&mut self, context: &Context) -> Vec<ShardHeartbeat> {
        let view = context.view();
        let (mut sizes, mut sealed) = (Vec::new(), Vec::new());
        for (drive, engine) in context.engines() {
            for shard in engine.shards() {
                let ShardKey { volume, member } = shard.key;
                let intent = view.moves.intent(volume, member);
                let partial = intent.is_some_and(|one| one.to == drive && one.stage == Stage::Make);
                // A log that lacks fragments would understate what its rebuild needs.
                let unsure = partial || shard.damaged > 0 || shard.doubtful;
                if unsure || context.claims.is_others(drive, shard.key) {
                    continue;
                }
                let size = ShardHeartbeat::live_size(volume, member, live_bytes(&shard));
                match view.volumes.contains_key(&volume) {
                    true => sizes.push(size),
                    false => sealed.push(((shard.key, drive), size)),
                }
            }
        }
        sizes.extend(self.page(sealed));
        sizes
    }

    /// The entries that follow the last page, wrapping around.
    fn page<T>(&mut self, mut entries: Vec<(Position, T)>) -> Vec<T> {
        if entries.len() > PAGE {
            let turn = |(at, _): &(Position, T)| (Some(*at) <= self.last, *at);
            entries.select_nth_unstable_by_key(PAGE - 1, turn);
            entries.truncate(PAGE);
            self.last = entries.last().map(|(at, _)| *at);
        }
        entries.into_iter().map(|(_, entry)| entry).collect()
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
            ((ShardKey { volume, member }, drive), number)
        };
        let mut reporter = SizeReporter::default();
        for _ in 0..2 {
            let mut reported = BTreeSet::new();
            for _ in 0..40 {
                let page = reporter.page((0..10_000).map(entry).collect());
                assert_eq!(page.len(), PAGE);
                reported.extend(page);
            }
            assert_eq!(reported.len(), 10_000);
        }
    }
}
