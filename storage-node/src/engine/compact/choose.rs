//! Compaction policy: picks the log that reclaims the most space per byte copied.

use crate::engine::record::BLOCK;
use crate::engine::{ShardKey, ShardStats, SpaceUsage};

/// The waste that a rewritten log has again: its fence, and a last record padded to a block.
const RESIDUE: u64 = BLOCK + 512;
/// The cost of creating and syncing a file, in bytes copied.
const FILE_COST: u64 = 64 * 1024;
/// A drive within this percentage of its capacity from the limit counts as full.
const NEARLY_FULL_PERCENT: u8 = 5;
/// Thresholds of the gain, in percent of the cost. Below the first a log is left alone, even on a
/// full drive. Above the second it is compacted regardless of the drive's total waste.
const WORTHLESS_PERCENT: u8 = 5;
const PAYS_PERCENT: u8 = 100;
/// An idle log may keep this fraction of the tolerated waste. Waiting makes its copy no cheaper.
const IDLE_DIVISOR: u8 = 3;
/// A log this many times longer than its allocation is mostly holes, which burden the file system
/// and slow down scans.
const HOLES: u64 = 8;
const HOLES_MIN: u64 = 1024 * 1024;

/// Chooses the next shard to compact, if any is worthwhile. `available` is the free space of the
/// file system; `waste_percent` is the waste tolerated across the drive; `full_percent` is the
/// usage at which appends are rejected.
pub(crate) fn choose(
    shards: impl Iterator<Item = ShardStats>,
    (fill, available): (SpaceUsage, u64),
    (waste_percent, full_percent): (u8, u8),
    is_idle: impl Fn(&ShardStats) -> bool,
) -> Option<ShardKey> {
    let shards: Vec<ShardStats> = shards.filter(|shard| shard.damaged == 0).collect();
    let allocated: u128 = shards.iter().map(|s| u128::from(s.allocated())).sum();
    let waste: u128 = shards.iter().map(|s| u128::from(gain(s))).sum();
    let limit = full_percent.saturating_sub(NEARLY_FULL_PERCENT);
    let full = is_above(fill.used.into(), fill.capacity.into(), limit.into());
    let urgent = full || is_above(waste, allocated, waste_percent.into());
    let cost = |shard: &ShardStats| u128::from(copy(shard) + FILE_COST);
    let pays = |shard: &&ShardStats| {
        let percent = match () {
            () if urgent => WORTHLESS_PERCENT,
            () if is_idle(shard) => WORTHLESS_PERCENT.max(waste_percent / IDLE_DIVISOR),
            () => PAYS_PERCENT,
        };
        let holes = shard.log_bytes > HOLES * (shard.allocated() + HOLES_MIN);
        holes || is_above(gain(shard).into(), cost(shard), percent.into())
    };
    let worth = |shard: &&ShardStats| u128::from(gain(shard)) * 1_000_000 / cost(shard);
    let fits = |shard: &&ShardStats| copy(shard) <= available;
    let best = shards.iter().filter(pays).filter(fits).max_by_key(worth);
    best.map(|shard| shard.key)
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
    fn the_log_that_gives_back_most_for_its_cost_is_chosen_once_there_is_much_waste() {
        let little = [shard(1, 100 * MIB, 10 * MIB), shard(2, 100 * MIB, 19 * MIB)];
        assert_eq!(chosen(&little, 200), None);
        let much = [shard(1, 100 * MIB, 12 * MIB), shard(2, 100 * MIB, 30 * MIB)];
        assert_eq!(chosen(&much, 200), Some(2));
    }

    #[test]
    fn a_log_that_is_mostly_waste_or_holes_is_chosen_by_itself() {
        let mut shards = vec![shard(1, 900 * MIB, 0), shard(2, 10 * MIB, 6 * MIB)];
        assert_eq!(chosen(&shards, 910), Some(2));
        shards[1] = shard(2, MIB / 32, MIB / 64);
        assert_eq!(chosen(&shards, 900), None);
        shards[1] = ShardStats {
            live: MIB,
            punched: 99 * MIB,
            ..shard(2, 100 * MIB, 0)
        };
        assert_eq!(chosen(&shards, 900), Some(2));
    }

    #[test]
    fn an_idle_log_keeps_a_twentieth_of_waste_at_most() {
        let mut shards = [shard(1, 100 * MIB, 4 * MIB), shard(2, 100 * MIB, 5 * MIB)];
        assert_eq!(chosen_if(&shards, 200, false), None);
        assert_eq!(chosen_if(&shards, 200, true), Some(2));
        shards[1] = shard(2, MIB / 8, MIB / 64);
        assert_eq!(chosen_if(&shards, 200, true), Some(2));
        assert_eq!(chosen_if(&shards[..1], 200, true), None);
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
