//! Tightens the lower bound by using the fact that shards are indivisible.
//!
//! Prices count only bytes, but a drive that is 1 MB overfull and holds only 100 MB shards must
//! give up 100 MB. Where shard sizes differ, two more bounds are therefore summed per drive. The
//! outflow is the smallest sufficient subset of each overfull drive's shards, plus the shards that
//! must move regardless. The inflow is the smallest sufficient subset of the shards that each
//! underfull drive lacks. Every move leaves one drive and enters one, so each sum is a valid bound.

use super::Case;
use crate::plan::sites::Role;

/// Above these numbers of drives, candidate shards and subset sums, only bytes are counted: shard
/// granularity is negligible there.
const DRIVES: usize = 1024;
const SHARDS: usize = 64;
const SUMS: usize = 4096;

impl Case<'_> {
    /// The larger of both bounds.
    pub(super) fn whole(&self) -> u64 {
        if self.sites.len() > DRIVES || self.table.shard_bytes_all().is_some() {
            return 0;
        }
        self.leave().max(self.enter())
    }

    /// The minimum outflow.
    fn leave(&self) -> u64 {
        let mut shards: Vec<Vec<u64>> = vec![Vec::new(); self.sites.len()];
        let even = |drive: u32| matches!(self.sites.role(drive), Role::Takes | Role::Gives);
        let over = |drive: u32| {
            let index = drive as usize;
            index < self.before.len() && even(drive) && self.before[index] > self.high(drive)
        };
        let mut sum = 0u64;
        for volume in 0..self.table.len() {
            let bytes = self.table.bytes[volume];
            let origins = self.table.origins(volume);
            let mut from_full = 0;
            for drive in origins.iter().filter(|drive| over(**drive)) {
                shards[*drive as usize].push(bytes);
                from_full += 1;
            }
            // Members that must move for spread may come from overfull drives; lost or draining
            // ones cannot.
            let (lost, crowded) = self.goes_anyhow(volume);
            let more = lost + crowded.saturating_sub(from_full);
            sum = sum.saturating_add(bytes.saturating_mul(more as u64));
        }
        for (drive, shards) in (0u32..).zip(&mut shards) {
            if over(drive) {
                let need = self.before[drive as usize] - self.high(drive);
                sum = sum.saturating_add(least_sum(shards, need));
            }
        }
        sum
    }

    /// The members that must move regardless of fill: those on lost or draining drives, and those
    /// that exceed a spread limit.
    fn goes_anyhow(&self, volume: usize) -> (usize, usize) {
        if self.can_stay[volume] {
            return (0, 0);
        }
        let stay = |drive: &&u32| !self.sites.must_go(**drive);
        let placed = self.table.members(volume).iter().filter(stay).count();
        let stays = self.table.origins(volume).iter().filter(stay).count();
        let kept = self.kept(volume);
        (
            placed.saturating_sub(stays),
            stays.min(placed).saturating_sub(kept),
        )
    }

    /// The minimum inflow.
    fn enter(&self) -> u64 {
        let takes = |drive: &u32| self.sites.role(*drive) == Role::Takes;
        let mut sum = 0u64;
        for drive in self.sites.all().filter(takes) {
            let low = self.low(drive);
            let need = low.saturating_sub(self.before[drive as usize]);
            if need == 0 {
                continue;
            }
            let lacks = |volume: &usize| !self.table.origins(*volume).contains(&drive);
            let volumes = (0..self.table.len()).filter(lacks);
            let volumes = volumes.take(SHARDS + 1);
            let mut shards: Vec<u64> = volumes.map(|one| self.table.bytes[one]).collect();
            sum = sum.saturating_add(least_sum(&mut shards, need));
        }
        sum
    }
}

/// The smallest subset sum that is at least `need`. Falls back to `need` if the search is too large
/// or no subset suffices.
fn least_sum(shards: &mut [u64], need: u64) -> u64 {
    if shards.len() > SHARDS {
        return need;
    }
    // Largest first, which keeps the set of insufficient sums small.
    shards.sort_unstable_by(|a, b| b.cmp(a));
    let mut best = u64::MAX;
    let mut sums = vec![0u64];
    for shard in shards.iter().filter(|shard| **shard > 0) {
        let mut more = Vec::new();
        for sum in &sums {
            let sum = sum.saturating_add(*shard);
            if sum >= need {
                best = best.min(sum);
            } else {
                more.push(sum);
            }
        }
        sums.extend(more);
        sums.sort_unstable();
        sums.dedup();
        if sums.len() > SUMS {
            return need;
        }
    }
    match best {
        u64::MAX => need,
        best => best,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_sum_of_whole_shards_is_found() {
        for (shards, need, least) in [
            (vec![96, 96, 96], 12, 96),
            (vec![96, 5, 5, 5], 12, 15),
            (vec![96, 5, 5], 12, 96),
            (vec![7, 6, 5], 12, 12),
            (vec![7, 6, 5], 13, 13),
            (vec![7, 6, 5], 14, 18),
            (vec![3; 65], 4, 4),
            (vec![3], 4, 4),
        ] {
            assert_eq!(least_sum(&mut shards.clone(), need), least, "{shards:?}");
        }
    }
}
