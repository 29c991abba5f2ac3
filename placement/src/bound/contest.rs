//! Tightens the lower bound where drives compete for the same shards.
//!
//! Under [`super::whole`], six new drives may each take the one small shard that just fills them,
//! although their enclosure may hold that volume only once. Here each drive still chooses whole
//! shards independently, but pays three tolls (Lagrange multipliers) per shard: for the volume, and
//! for the volume's limits in the enclosure and in the chain. A feasible state pays at most each
//! toll times its limit, so for *any* tolls
//!
//! > moved >= sum over drives of the cheapest choice - sum over limits of toll * limit
//!
//! Tolls rise where too many drives choose a volume and fall where too few do. This is the
//! Lagrangian relaxation of an assignment problem into knapsacks, solved by subgradients (Fisher,
//! Management Science 27, 1981). Only the tolls use floating point; the bound is an integer.

use super::Case;
use crate::plan::sites::Role;

/// The search is skipped above this many volume-drive pairs or shard bytes, so no sum overflows.
const PAIRS: usize = 8192;
const SHARD_MAX: u64 = 1 << 42;
const TOLL_MAX: f64 = (SHARD_MAX * 16) as f64;

/// The maximum number of rounds, and the rounds without progress after which the step shrinks.
const ROUNDS: usize = 800;
const PATIENCE: usize = 30;

/// The budget of pairs examined over all rounds; repairs may be waiting for the plan.
const LOOKS: usize = 1 << 20;

/// The momentum of the subgradient direction, which damps oscillation.
const INERTIA: f64 = 0.9;

/// The knapsack resolution: a drive's need is split into this many parts, and shards round up.
const PARTS: u64 = 256;

/// How many drives of a domain may choose a volume.
#[derive(Debug, Clone, Default)]
struct Limit {
    members: i64,
    /// Whether the limit is an equality, whose toll may be negative.
    exact: bool,
    bytes: f64,
    toll: i64,
    chosen: i64,
    direction: f64,
}

/// A shard that a drive may hold.
struct Offer {
    bytes: u64,
    /// The bytes moved if the drive takes it.
    cost: i64,
    /// The indices of the limits that it counts against.
    limits: [usize; 3],
}

/// A drive that chooses between `low` and `high` bytes.
struct Chooser {
    low: u64,
    high: u64,
    offers: Vec<Offer>,
}

impl Case<'_> {
    /// The best bound found for a plan that moves `moved` bytes. The search stops at `enough`.
    pub(crate) fn contest(&self, moved: u64, enough: u64) -> u64 {
        let pairs = self.table.len().saturating_mul(self.sites.len());
        if pairs > PAIRS || self.table.shard_bytes_max() > SHARD_MAX {
            return 0;
        }
        let (drives, mut limits) = self.offers();
        let (mut best, mut stride, mut idle) = (0, 1.0, 0);
        for _ in 0..ROUNDS.min(LOOKS / pairs.max(1)) {
            let paid: i64 = drives.iter().map(|drive| drive.choose(&mut limits)).sum();
            let tolls = limits.iter().map(|one| i128::from(one.toll * one.members));
            let bound = i128::from(paid) - tolls.sum::<i128>();
            idle = if bound > best { 0 } else { idle + 1 };
            best = best.max(bound);
            if best >= enough.into() {
                break;
            }
            if idle == PATIENCE {
                (stride, idle) = (stride * 0.6, 0);
            }
            adjust(&mut limits, stride * (moved as f64 - best as f64));
        }
        u64::try_from(best).unwrap_or(0)
    }

    /// The offers of each drive, and the limits of all volumes. Members on frozen drives are
    /// subtracted from the limits first.
    fn offers(&self) -> (Vec<Chooser>, Vec<Limit>) {
        let sites = self.sites;
        let chooser = |drive| Chooser {
            low: self.low(drive),
            high: self.high(drive),
            offers: Vec::new(),
        };
        let mut drives: Vec<Chooser> = sites.all().map(chooser).collect();
        let mut limits = Vec::new();
        for volume in 0..self.table.len() {
            let (origins, members) = (self.table.origins(volume), self.table.members(volume));
            let (bytes, (tally, placed)) = (self.table.bytes[volume], self.tally(volume));
            let limit = |members: usize, exact| Limit {
                members: i64::try_from(members).unwrap_or(0),
                exact,
                bytes: bytes as f64,
                ..Limit::default()
            };
            let first = limits.len();
            limits.push(limit(placed, true));
            limits.extend(
                sites
                    .drives_in
                    .iter()
                    .map(|_| limit(tally.enclosure, false)),
            );
            let chains = limits.len();
            let most = |closed: &bool| if *closed { placed } else { tally.chain };
            limits.extend(sites.closed.iter().map(|closed| limit(most(closed), false)));
            for (drive, chooser) in sites.all().zip(&mut drives) {
                let enclosure = sites.enclosure(drive);
                let chain = sites.chain(enclosure) as usize;
                let of = [first, first + 1 + enclosure as usize, chains + chain];
                // More than once only where the plan found nothing better.
                let held = members.iter().filter(|one| **one == drive).count();
                let was_here = origins.contains(&drive);
                let times = match sites.role(drive) {
                    Role::Takes => held.max(1),
                    Role::Gives => held.max(was_here.into()),
                    Role::Leaves | Role::Lost => 0,
                    Role::Stays => {
                        for limit in of {
                            limits[limit].members -= i64::try_from(held).unwrap_or(0);
                        }
                        0
                    }
                };
                chooser.offers.extend((0..times).map(|_| Offer {
                    bytes,
                    cost: if was_here { 0 } else { bytes.cast_signed() },
                    limits: of,
                }));
            }
        }
        drives.retain(|drive| !drive.offers.is_empty());
        (drives, limits)
    }
}

impl Chooser {
    /// Takes every profitable offer, then adds or drops the cheapest set that meets the drive's
    /// bounds. Returns the total cost.
    fn choose(&self, limits: &mut [Limit]) -> i64 {
        let tolls = |offer: &Offer| offer.limits.iter().map(|at| limits[*at].toll).sum::<i64>();
        let costs: Vec<i64> = self
            .offers
            .iter()
            .map(|one| one.cost + tolls(one))
            .collect();
        let mut chosen: Vec<bool> = costs.iter().map(|cost| *cost <= 0).collect();
        let all = 0..costs.len();
        let bytes = |at: usize| self.offers[at].bytes;
        let held: u64 = all.clone().filter(|at| chosen[*at]).map(bytes).sum();
        let need = self.low.saturating_sub(held) + held.saturating_sub(self.high);
        if need > 0 {
            let helps = |at: &usize| chosen[*at] == (held > self.high);
            let helping: Vec<usize> = all.clone().filter(helps).collect();
            let shard = |at: &usize| (bytes(*at), costs[*at].abs());
            for index in cover(&helping.iter().map(shard).collect::<Vec<_>>(), need) {
                chosen[helping[index]] ^= true;
            }
        }
        let chosen = all.filter(|at| chosen[*at]);
        for limit in chosen.clone().flat_map(|at| self.offers[at].limits) {
            limits[limit].chosen += 1;
        }
        chosen.map(|at| costs[at]).sum()
    }
}

/// Covering knapsack over `(bytes, cost)` pairs. The result covers about `need` bytes, and costs no
/// more than any set that really covers them.
fn cover(shards: &[(u64, i64)], need: u64) -> Vec<usize> {
    let part = need.div_ceil(PARTS);
    let parts = |bytes: u64| usize::try_from(bytes.min(need).div_ceil(part)).unwrap_or(0);
    let width = parts(need) + 1;
    // One row per shard: the minimum cost of each number of parts, using the preceding shards.
    let mut least = vec![i64::MAX / 2; width * (shards.len() + 1)];
    least[0] = 0;
    for (index, (bytes, cost)) in shards.iter().enumerate() {
        let (without, with) = least[index * width..][..2 * width].split_at_mut(width);
        let size = parts(*bytes);
        for (sum, least) in with.iter_mut().enumerate() {
            *least = without[sum].min(without[sum.saturating_sub(size)] + cost);
        }
    }
    let (mut sum, mut taken) = (width - 1, Vec::new());
    for (index, (bytes, _)) in shards.iter().enumerate().rev() {
        if least[(index + 1) * width + sum] < least[index * width + sum] {
            sum = sum.saturating_sub(parts(*bytes));
            taken.push(index);
        }
    }
    taken
}

/// Takes a subgradient step that would raise the bound by `gain` bytes if no choice changed.
#[expect(
    clippy::cast_possible_truncation,
    reason = "clamped, and any toll will do"
)]
fn adjust(limits: &mut [Limit], gain: f64) {
    let mut slope = 1.0;
    for limit in limits.iter_mut() {
        let over = std::mem::take(&mut limit.chosen) - limit.members;
        limit.direction = limit.direction * INERTIA + over as f64;
        if !limit.exact && limit.toll == 0 {
            limit.direction = limit.direction.max(0.0);
        }
        slope += limit.direction * limit.direction * limit.bytes;
    }
    for limit in limits {
        let toll = limit.toll as f64 + gain / slope * limit.direction * limit.bytes;
        let least = if limit.exact { -TOLL_MAX } else { 0.0 };
        limit.toll = toll.clamp(least, TOLL_MAX) as i64;
    }
}
