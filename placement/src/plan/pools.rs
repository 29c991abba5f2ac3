//! Plans the moves of a cluster with pools, one pool at a time (PROTOCOLS 21).
//!
//! A labelled pool evens its own shards over its own drives. The volumes that may use any drive are
//! planned last, and even out the total fill. The two therefore never undo each other's moves.
//!
//! A member on a drive outside its pool is *misplaced*. It is drained into the pool, unless its
//! volume would then survive fewer failures. A lost member for which the pool has no place is
//! rebuilt outside it.

use std::collections::{BTreeMap, BTreeSet};

use super::protection::Exposure;
use super::sites::Sites;
use super::table::Table;
use super::{Aim, Input, MOVE_LIMIT_PERCENT, Move, Plan, Summary, Violations, fill_range, spread};
use crate::choose::is_below_fill_limit;
use crate::ids::{DriveId, VolumeId};
use crate::pool::PoolId;
use crate::topology::{DriveState, Topology};
use crate::volume::{Volume, VolumeState};

/// The pool of each drive that has a label.
pub type Labels = BTreeMap<DriveId, PoolId>;

/// The bytes of shards on each drive, by the pool of their volumes.
#[derive(Debug, Clone, Default)]
pub struct ShardBytes(BTreeMap<PoolId, PoolBytes>);

#[derive(Debug, Clone, Default)]
struct PoolBytes {
    /// Lists every drive that has a member, even an empty one.
    drives: BTreeMap<DriveId, u64>,
    largest_shard: u64,
}

impl ShardBytes {
    /// Counts the members of a volume, unless it is retired.
    pub fn count(&mut self, volume: &Volume) {
        if volume.state == VolumeState::Retired {
            return;
        }
        let pool = self.0.entry(volume.id.pool()).or_default();
        pool.largest_shard = pool.largest_shard.max(volume.bytes);
        for (_, drive) in volume.present() {
            *pool.drives.entry(drive).or_default() += volume.bytes;
        }
    }

    /// The bytes of all pools on each drive that has a member.
    pub fn totals(&self) -> BTreeMap<DriveId, u64> {
        self.added_to(BTreeMap::new(), None)
    }

    fn added_to(
        &self,
        mut sums: BTreeMap<DriveId, u64>,
        except: Option<PoolId>,
    ) -> BTreeMap<DriveId, u64> {
        let pools = self.0.iter().filter(|(pool, _)| Some(**pool) != except);
        for (drive, bytes) in pools.flat_map(|(_, pool)| &pool.drives) {
            *sums.entry(*drive).or_default() += bytes;
        }
        sums
    }

    fn apply(&mut self, moves: &[Move]) {
        for step in moves {
            let drives = &mut self.0.entry(step.volume.pool()).or_default().drives;
            if let Some(bytes) = step.from.and_then(|from| drives.get_mut(&from)) {
                *bytes = bytes.saturating_sub(step.bytes);
            }
            *drives.entry(step.to).or_default() += step.bytes;
        }
    }

    /// The fill of the fullest and of the emptiest drive.
    fn fill_range(&self, sites: &Sites) -> (u64, u64) {
        let totals = self.totals();
        let used = |drive: &DriveId| totals.get(drive).copied().unwrap_or(0);
        fill_range(sites, &sites.drives.iter().map(used).collect::<Vec<_>>())
    }
}

/// Plans like [`super::plan`], and keeps each volume in its pool.
///
/// `bytes` must have counted all volumes. `volumes` lists those of one pool, and is called up to
/// four times for each. Without pooled volumes, the result is that of [`super::plan`].
pub fn plan<I: IntoIterator<Item = Volume>>(
    input: &Input<'_>,
    labels: &Labels,
    bytes: ShardBytes,
    volumes: impl Fn(PoolId) -> I,
) -> Plan {
    plan_for(Aim::LeastMovement, input, labels, bytes, volumes)
}

/// Like [`plan`], but a pool that has shards to rebuild divides them evenly among its drives, and
/// leaves spread and balance to the next plan.
pub fn plan_repair_first<I: IntoIterator<Item = Volume>>(
    input: &Input<'_>,
    labels: &Labels,
    bytes: ShardBytes,
    volumes: impl Fn(PoolId) -> I,
) -> Plan {
    plan_for(Aim::QuickRepair, input, labels, bytes, volumes)
}

fn plan_for<I: IntoIterator<Item = Volume>>(
    aim: Aim,
    input: &Input<'_>,
    labels: &Labels,
    mut bytes: ShardBytes,
    volumes: impl Fn(PoolId) -> I,
) -> Plan {
    let pools = bytes.0.keys().copied();
    let labelled: Vec<PoolId> = pools.filter(|pool| *pool != PoolId::ANY).collect();
    if labelled.is_empty() {
        return super::plan_for(aim, input, volumes(PoolId::ANY));
    }
    let sites = Sites::new(input);
    let before = bytes.fill_range(&sites);
    let mut plans = Vec::new();
    for pool in labelled {
        let planner = PoolPlanner {
            aim,
            input,
            labels,
            bytes: &bytes,
            pool,
            volumes: || volumes(pool),
        };
        let plan = planner.plan(&sites);
        bytes.apply(&plan.moves);
        plans.push(plan);
    }
    let other = &bytes.added_to(input.other.clone(), Some(PoolId::ANY));
    let last = super::plan_for(aim, &Input { other, ..*input }, volumes(PoolId::ANY));
    bytes.apply(&last.moves);
    plans.push(last);
    let after = bytes.fill_range(&sites);
    let mut plan = merge(plans);
    plan.summary.fullest = (before.0, after.0);
    plan.summary.emptiest = (before.1, after.1);
    plan
}

/// Plans the volumes of one labelled pool.
struct PoolPlanner<'a, F> {
    aim: Aim,
    input: &'a Input<'a>,
    labels: &'a Labels,
    bytes: &'a ShardBytes,
    pool: PoolId,
    volumes: F,
}

impl<I: IntoIterator<Item = Volume>, F: Fn() -> I> PoolPlanner<'_, F> {
    /// `sites` has all drives of the cluster.
    fn plan(&self, sites: &Sites) -> Plan {
        let held = &self.bytes.0[&self.pool];
        let drives = || held.drives.keys().copied();
        let foreign: BTreeSet<DriveId> = drives().filter(|id| !self.admits(*id)).collect();
        let within = Input {
            topology: &self.topology(held),
            leaving: &(self.input.leaving | &foreign),
            ..*self.input
        };
        let mut plan = super::plan_for(self.aim, &within, (self.volumes)());
        // A full pool is no reason to refuse the drain of another pool's drive.
        if !drives().any(|id| self.admits(id) && self.input.leaving.contains(&id)) {
            plan.summary.overflow_bytes = 0;
        }
        if foreign.is_empty() && plan.summary.unplaced == 0 {
            return plan;
        }
        if !foreign.is_empty() {
            self.keep_redundancy(&mut plan.moves);
        }
        if plan.summary.unplaced > 0 {
            self.place_outside(&mut plan);
        }
        let moving: BTreeSet<VolumeId> = plan.moves.iter().map(|step| step.volume).collect();
        plan.seals.retain(|volume| moving.contains(volume));
        plan.seals.sort_unstable();
        plan.seals.dedup();
        let after = Table::new(sites, self.after(&plan.moves));
        plan.summary.violations.1 = spread::violated(sites, &after, true);
        plan
    }

    fn admits(&self, drive: DriveId) -> bool {
        self.labels.get(&drive) == Some(&self.pool)
    }

    fn is_drained(&self, step: &Move) -> bool {
        step.from.is_some_and(|id| self.input.leaving.contains(&id))
    }

    /// The pool's drives, and others that have its members. The shards of other pools matter only
    /// on a drive that they leave without room, which counts as full.
    fn topology(&self, held: &PoolBytes) -> Topology {
        let used = self.bytes.added_to(self.input.other.clone(), None);
        let mut topology = self.input.topology.clone();
        let drives = &mut topology.drives;
        drives.retain(|id, _| self.admits(*id) || held.drives.contains_key(id));
        for drive in drives.values_mut() {
            let used = used.get(&drive.id).copied().unwrap_or(0);
            let limit = drive.capacity / 100 * MOVE_LIMIT_PERCENT;
            let has_room = is_below_fill_limit(used, drive.capacity)
                && used.saturating_add(held.largest_shard) <= limit;
            if drive.state == DriveState::Healthy && !has_room {
                drive.state = DriveState::Full;
            }
        }
        topology
    }

    /// Drops the moves of a volume, other than rebuilds and an operator's drains, if the volume
    /// would survive fewer failures with them than without.
    fn keep_redundancy(&self, moves: &mut Vec<Move>) {
        let is_required = |step: &Move| step.is_rebuild() || self.is_drained(step);
        let (required, optional): (Vec<Move>, Vec<Move>) =
            moves.iter().copied().partition(is_required);
        let (optional, mut weakened) = (Targets::new(&optional), BTreeSet::new());
        for mut volume in self.after(&required) {
            let before = Exposure::of(self.input.topology, &volume);
            if optional.apply(&mut volume) {
                let after = Exposure::of(self.input.topology, &volume);
                if after.survives_less(before, volume.profile.m()) {
                    weakened.insert(volume.id);
                }
            }
        }
        moves.retain(|step| is_required(step) || !weakened.contains(&step.volume));
    }

    /// Adds moves to any drive for the members that found no place in the pool: lost ones, and
    /// misplaced ones on a draining drive. Other misplaced members stay, and are not counted.
    fn place_outside(&self, plan: &mut Plan) {
        let other = self.input.other.clone();
        let anywhere = Input {
            other: &self.bytes.added_to(other, Some(self.pool)),
            ..*self.input
        };
        let rest = super::plan(&anywhere, self.after(&plan.moves));
        plan.summary.unplaced = rest.summary.unplaced;
        plan.seals.extend(rest.seals);
        for step in rest.moves {
            let is_misplaced = step.from.is_some_and(|drive| !self.admits(drive));
            if step.is_rebuild() || self.is_drained(&step) && is_misplaced {
                plan.summary.bound_bytes += step.bytes;
                plan.moves.push(step);
            } else if self.is_drained(&step) {
                plan.summary.unplaced += 1;
            }
        }
        plan.moves.sort_by_key(|step| step.reason);
    }

    /// The pool's volumes as they are after `moves`.
    fn after(&self, moves: &[Move]) -> impl Iterator<Item = Volume> + use<I, F> {
        let targets = Targets::new(moves);
        (self.volumes)().into_iter().map(move |mut volume| {
            targets.apply(&mut volume);
            volume
        })
    }
}

/// The new drives of moving members.
struct Targets(BTreeMap<(VolumeId, u8), DriveId>);

impl Targets {
    fn new(moves: &[Move]) -> Self {
        let target = |step: &Move| ((step.volume, step.member), step.to);
        Self(moves.iter().map(target).collect())
    }

    /// Returns whether any member of the volume moves.
    fn apply(&self, volume: &mut Volume) -> bool {
        let mut moves = false;
        for ((_, member), to) in self.0.range((volume.id, 0)..=(volume.id, u8::MAX)) {
            if let Some(place) = volume.members.get_mut(usize::from(*member)) {
                (*place, moves) = (Some(*to), true);
            }
        }
        moves
    }
}

/// Combines the plans of all pools. Within one urgency, the pools take turns.
fn merge(plans: Vec<Plan>) -> Plan {
    let (mut all, mut moves) = (Plan::default(), Vec::new());
    for plan in plans {
        add(&mut all.summary, &plan);
        all.seals.extend(plan.seals);
        for alike in plan.moves.chunk_by(|one, next| one.reason == next.reason) {
            moves.extend(alike.iter().copied().enumerate());
        }
    }
    moves.sort_by_key(|(turn, step)| (step.reason, *turn));
    all.moves = moves.into_iter().map(|(_, step)| step).collect();
    all
}

fn add(sum: &mut Summary, plan: &Plan) {
    let part = &plan.summary;
    let moved: u64 = plan.moves.iter().map(|step| step.bytes).sum();
    let rebuilds = plan.moves.iter().filter(|step| step.is_rebuild());
    sum.moved_bytes += moved;
    sum.bound_bytes += part.bound_bytes.min(moved);
    sum.rebuilt_bytes += rebuilds.map(|step| step.bytes).sum::<u64>();
    sum.unmet_bytes += part.unmet_bytes;
    sum.unplaced += part.unplaced;
    sum.unreadable += part.unreadable;
    sum.overflow_bytes += part.overflow_bytes;
    let both = |sum: Violations, part: Violations| Violations {
        drive: sum.drive + part.drive,
        enclosure: sum.enclosure + part.enclosure,
        chain: sum.chain + part.chain,
        one_enclosure_loses: sum.one_enclosure_loses + part.one_enclosure_loses,
    };
    sum.violations.0 = both(sum.violations.0, part.violations.0);
    sum.violations.1 = both(sum.violations.1, part.violations.1);
}

#[cfg(test)]
mod tests;
