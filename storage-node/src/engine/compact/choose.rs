//! Compaction policy: picks the log that reclaims the most space per byte copied.

use crate::engine::record::BLOCK;
use crate::engine::{ShardKey, ShardStats, SpaceUsage};

/// The waste that a rewritten log has again: its fence, and a last record padded to a block.
const RESIDUE: u64 = BLOCK + 512;
/// The cost of creating and syncing a file, in bytes copied.
const FILE_COST: u64 = 64 * 1024;
/// Compaction is urgent within this percentage of a drive's capacity from its limit: with the
/// default limit, 3 % before volumes stop opening.
const URGENT_PERCENT: u8 = 8;
/// Up to this fill, in percent, a drive has room.
const ROOMY_PERCENT: u128 = 50;
/// The gain that a compaction needs, in percent of its copy: on a drive with room, and when it is
/// urgent. In between, it falls with the free space.
const PAYS_PERCENT: u128 = 100;
const WORTHLESS_PERCENT: u128 = 5;
/// An idle log keeps at most this multiple of `waste_percent`. Waiting makes its copy no cheaper.
const IDLE_FACTOR: u128 = 2;
/// A log this many times longer than its allocation is mostly holes, which burden the file system
/// and slow down scans.
const HOLES: u64 = 8;
const HOLES_MIN: u64 = 1024 * 1024;

/// Chooses the next shard to compact, if any is worthwhile. `available` is the free space of the
/// file system; `waste_percent` bounds the waste of idle logs; `full_percent` is the
/// usage at which appends are rejected.
pub(crate) fn choose(
    shards: impl Iterator<Item = ShardStats>,
    (fill, available): (SpaceUsage, u64),
    (waste_percent, full_percent): (u8, u8),
    is_idle: impl Fn(&ShardStats) -> bool,
) -> Option<ShardKey> {
    let shards: Vec<ShardStats> = shards.filter(|shard| shard.damaged == 0).collect();
    let busy_percent = required_gain(fill, full_percent.saturating_sub(URGENT_PERCENT));
    let idle_percent =
        (u128::from(waste_percent) * IDLE_FACTOR).clamp(WORTHLESS_PERCENT, busy_percent);
    let cost = |shard: &ShardStats| u128::from(copy(shard) + FILE_COST);
    let pays = |shard: &&ShardStats| {
        let percent = if is_idle(shard) {
            idle_percent
        } else {
            busy_percent
        };
        let holes = shard.log_bytes > HOLES * (shard.allocated() + HOLES_MIN);
        // The cost of the file does not rise with the room: it is no flash wear.
        let gain = u128::from(gain(shard));
        holes
            || (is_above(gain, copy(shard).into(), percent)
                && is_above(gain, cost(shard), WORTHLESS_PERCENT))
    };
    let worth = |shard: &&ShardStats| u128::from(gain(shard)) * 1_000_000 / cost(shard);
    let fits = |shard: &&ShardStats| copy(shard) <= available;
    let best = shards.iter().filter(pays).filter(fits).max_by_key(worth);
    best.map(|shard| shard.key)
}

/// The gain that a busy log needs at this fill, in percent of its copy.
fn required_gain(fill: SpaceUsage, urgent_percent: u8) -> u128 {
    let used = u128::from(fill.used) * 100 / u128::from(fill.capacity.max(1));
    let urgent = u128::from(urgent_percent);
    let span = urgent.saturating_sub(ROOMY_PERCENT).max(1);
    let room = urgent.saturating_sub(used).min(span);
    WORTHLESS_PERCENT + (PAYS_PERCENT - WORTHLESS_PERCENT) * room / span
}

/// The bytes that compacting a log frees.
const fn gain(shard: &ShardStats) -> u64 {
    shard.waste.saturating_sub(RESIDUE)
}

/// The bytes that compacting a log writes.
const fn copy(shard: &ShardStats) -> u64 {
    shard.allocated().saturating_sub(gain(shard))
}

fn is_above(part: u128, whole: u128, percent: u128) -> bool {
    part * 100 > whole * percent
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{Epoch, VolumeId};

    use super::*;

    const MIB: u64 = 1024 * 1024;

    fn shard(volume: u64, log_bytes: u64, waste: u64) -> ShardStats {
        ShardStats {
            key: ShardKey {
                volume: VolumeId::new(volume),
                member: 0,
            },
            epoch: Epoch::FIRST,
            fence: Epoch::FIRST,
            log_bytes,
            live: log_bytes - waste,
            dead: 0,
            punched: 0,
            waste,
            damaged: 0,
            doubtful: false,
        }
    }

    fn chosen_if(shards: &[ShardStats], used: u64, is_idle: bool) -> Option<u64> {
        let fill = SpaceUsage {
            capacity: 1000 * MIB,
            used: used * MIB,
            logs: 0,
            dead: 0,
        };
        let space = (fill, fill.capacity - fill.used);
        let key = choose(shards.iter().copied(), space, (15, 95), |_| is_idle);
        key.map(|key| key.volume.get())
    }

    fn chosen(shards: &[ShardStats], used: u64) -> Option<u64> {
        chosen_if(shards, used, false)
    }

    #[test]
    fn the_gain_that_a_log_needs_falls_with_the_free_space() {
        for (waste, left_at, compacted_at) in [
            (45, 500, 600),
            (30, 650, 750),
            (10, 800, 860),
            (6, 850, 870),
        ] {
            let shards = [shard(1, 50 * MIB, MIB), shard(2, 50 * MIB, waste * MIB / 2)];
            assert_eq!(chosen(&shards, left_at), None, "{waste} %");
            assert_eq!(chosen(&shards, compacted_at), Some(2), "{waste} %");
        }
        let both = [shard(1, 50 * MIB, 30 * MIB), shard(2, 50 * MIB, 40 * MIB)];
        assert_eq!(chosen(&both, 200), Some(2));
    }

    #[test]
    fn a_log_that_is_mostly_waste_or_holes_is_chosen_by_itself() {
        let mut shards = vec![shard(1, 900 * MIB, 0), shard(2, 10 * MIB, 6 * MIB)];
        assert_eq!(chosen(&shards, 910), Some(2));
        shards[1] = shard(2, MIB / 32, MIB / 64);
        assert_eq!(chosen(&shards, 500), None);
        shards[1] = ShardStats {
            live: MIB,
            punched: 99 * MIB,
            ..shard(2, 100 * MIB, 0)
        };
        assert_eq!(chosen(&shards, 900), Some(2));
    }

    #[test]
    fn while_there_is_room_an_idle_log_copies_less_than_four_bytes_to_free_one() {
        let shards = [shard(1, 100 * MIB, 20 * MIB), shard(2, 100 * MIB, 25 * MIB)];
        assert_eq!(chosen_if(&shards, 200, false), None);
        assert_eq!(chosen_if(&shards, 200, true), Some(2));
        assert_eq!(chosen_if(&shards[..1], 700, true), None);
        assert_eq!(chosen_if(&shards[..1], 850, true), Some(1));
    }

    #[test]
    fn on_a_full_drive_the_gain_has_to_pay_and_the_copy_has_to_fit() {
        let mut shards = [shard(1, 900 * MIB, 90 * MIB), shard(2, 30 * MIB, MIB)];
        assert_eq!(chosen(&shards, 930), None);
        shards[1] = shard(2, 30 * MIB, 2 * MIB);
        assert_eq!(chosen(&shards, 930), Some(2));
        assert_eq!(chosen(&shards, 990), None);
        shards[1].damaged = 1;
        assert_eq!(chosen(&shards, 930), None);
    }

    #[test]
    fn the_padding_of_a_rewritten_log_is_no_waste() {
        for log_bytes in [2 * BLOCK, 16 * BLOCK, MIB] {
            let rewritten = shard(1, log_bytes, BLOCK + 208);
            assert_eq!(chosen_if(&[rewritten], 940, true), None);
        }
    }
}
