//! Plans repair, drain, spread and rebalancing moves in one pure function (DESIGN §4 and §8).
//!
//! [`plan`] targets the lowest fill level that capacity and spread allow, and moves only what is
//! needed to bring every drive near it. It first places lost and draining members, least redundant
//! volumes first, then fixes spread violations, then moves shards from overfull to underfull
//! drives. Each shard moves at most once, directly to its final drive. The summary includes a lower
//! bound on what any scheme must move. Only a repair or a drain may weaken a volume, and only if no
//! better drive has room.
//!
//! # For the executor
//! - Seal the volumes in [`Plan::seals`] first; only sealed volumes move (PROTOCOLS 12).
//! - Each [`Move`] is one intent: copy the shard from `from` to `to`, or rebuild it on `to` if
//!   [`Move::is_rebuild`]; verify; sync; switch the member by compare-and-set on the volume's epoch
//!   (PROTOCOLS 21). A copy whose source fails becomes a rebuild.
//! - Any subset of the moves may run, in any order or concurrently, and may be aborted. Every
//!   target drive is new to its volume, and no domain ever holds more members of a volume than
//!   before or after the whole plan. Moves are sorted by urgency; within one urgency, every drive
//!   gets its first shard before any gets a second.
//! - A move waits while its target would exceed [`MOVE_LIMIT_PERCENT`] (PROTOCOLS 15): a drive may
//!   be both a source and a target in one plan.
//! - Plan again after any topology change, and when the moves are done; a settled cluster has an
//!   empty plan. Treat in-flight moves as complete: pass their volumes with the member at its
//!   target.

mod deadlock;
pub(crate) mod finish;
pub(crate) mod level;
mod moves;
mod passes;
pub mod pools;
mod protection;
mod refuse;
mod shrink;
pub(crate) mod sites;
mod spread;
mod state;
pub(crate) mod table;
pub(crate) mod tally;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use self::finish::Prices;
use self::passes::Backlog;
use self::shrink::SearchGoal;
use self::sites::{Role, Sites};
use self::state::State;
use self::table::Table;
use crate::bound::{self, Case};
use crate::ids::{DriveId, VolumeId};
use crate::topology::Topology;
use crate::volume::Volume;

pub use self::level::EVEN_PERCENT;
pub use self::protection::Exposure;
pub use self::refuse::Refusal;
pub use self::state::MOVE_LIMIT_PERCENT;

/// A plan within this percentage of its lower bound is not optimized further.
const NEAR_PERCENT: u64 = 1;

/// The percentage by which promise P6 lets a plan exceed its lower bound.
const PROMISED_PERCENT: u64 = 5;

/// The inputs of a plan, other than the volumes.
#[derive(Debug, Clone)]
pub struct Input<'a> {
    /// The topology. Shards on failing or gone drives and in out enclosures are rebuilt. Suspect
    /// and down enclosures are left unchanged.
    pub topology: &'a Topology,
    /// Drives to drain. They serve as copy sources while they are available.
    pub leaving: &'a BTreeSet<DriveId>,
    /// Failing or gone drives that are still in their grace period. Drives in suspect or down
    /// enclosures always are; list them only to choose a different [`Wait`].
    pub waiting: &'a BTreeMap<DriveId, Wait>,
    /// Members that the ledger lists as entirely damaged (PROTOCOLS 22). They are repaired in place
    /// and provide no redundancy until then, which makes their volumes' other losses more urgent.
    pub damaged: &'a BTreeSet<(VolumeId, u8)>,
    /// Bytes in use on drives that are not shards of volumes.
    pub other: &'a BTreeMap<DriveId, u64>,
    /// Breaks ties.
    pub seed: u64,
}

/// The grace period state of an absent drive. Unless the drive is held, a volume that has lost all
/// redundancy to more than one fault does not wait, and is rebuilt at once (PROTOCOLS 23).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Wait {
    /// Under maintenance: nothing is rebuilt.
    Held,
    /// The drive may return soon.
    Usual,
    /// The grace period has expired, but failing the drive would cause a rebuild storm. Volumes
    /// without redundancy are rebuilt; the others wait for an operator.
    Over,
}

/// The reason for a move, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// The shard is lost, and is rebuilt from the other members.
    Repair,
    /// The shard's drive is being drained.
    Drain,
    /// The volume has too many members in one domain.
    Spread,
    /// The source is overfull, or the target underfull.
    Rebalance,
}

/// One planned change of one member: an intent for the node of `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The volume.
    pub volume: VolumeId,
    /// The member index.
    pub member: u8,
    /// The current or lost drive; `None` if the member is vacant.
    pub from: Option<DriveId>,
    /// The target drive, which holds and held no member of the volume.
    pub to: DriveId,
    /// Bytes of the shard.
    pub bytes: u64,
    /// The reason for the move.
    pub reason: Reason,
}

impl Move {
    /// Whether the shard is rebuilt from other members; else it is copied from its drive.
    pub const fn is_rebuild(&self) -> bool {
        matches!(self.reason, Reason::Repair)
    }
}

/// Counts of volumes that violate their profile's spread ([`crate::spread::wanted`]), by failure
/// domain. A volume may be counted in several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Violations {
    /// Volumes with two members on one drive.
    pub drive: usize,
    /// Volumes with two members or more in one enclosure.
    pub enclosure: usize,
    /// Volumes with too many members in one chain.
    pub chain: usize,
    /// Volumes that the loss of one enclosure makes unreadable.
    pub one_enclosure_loses: usize,
}

/// The statistics of a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Summary {
    /// Bytes that the plan moves or rebuilds.
    pub moved_bytes: u64,
    /// A lower bound on the bytes that any scheme must move; at most `moved_bytes`.
    pub bound_bytes: u64,
    /// Bytes of `moved_bytes` that are rebuilt from other members.
    pub rebuilt_bytes: u64,
    /// Spread violations before and after.
    pub violations: (Violations, Violations),
    /// Fill of the fullest drive that takes shards, in millionths, before and after.
    pub fullest: (u64, u64),
    /// Fill of the emptiest such drive, in millionths, before and after.
    pub emptiest: (u64, u64),
    /// The bytes by which drives remain outside their tolerance of one shard or [`EVEN_PERCENT`].
    pub unmet_bytes: u64,
    /// Members that must move, but for which no drive has space.
    pub unplaced: usize,
    /// Volumes with too few readable members to rebuild the lost ones.
    pub unreadable: usize,
    /// Bytes that do not fit below the fill limit (PROTOCOLS 15).
    pub overflow_bytes: u64,
}

/// Ordered moves.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// Open volumes to be sealed before their members move.
    pub seals: Vec<VolumeId>,
    /// Most urgent first.
    pub moves: Vec<Move>,
    /// The statistics.
    pub summary: Summary,
}

/// Plans moves and rebuilds. The result is deterministic.
///
/// Each volume must appear once, in any order. Owned volumes are dropped as they are read, so a
/// large table need not be in memory at once. A million volumes on 24,000 drives take a few seconds
/// and less than 512 MiB.
pub fn plan<V: Borrow<Volume>>(input: &Input<'_>, volumes: impl IntoIterator<Item = V>) -> Plan {
    plan_for(Aim::LeastMovement, input, volumes)
}

/// What a plan that rebuilds shards aims at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aim {
    /// Lost shards go where the balance needs them, which may be one new enclosure.
    LeastMovement,
    /// Lost shards are divided evenly among the drives, and balance is left to the next plan.
    QuickRepair,
}

fn plan_for<V: Borrow<Volume>>(
    aim: Aim,
    input: &Input<'_>,
    volumes: impl IntoIterator<Item = V>,
) -> Plan {
    let sites = Sites::new(input);
    let table = Table::new(&sites, volumes);
    let (used, vacant) = table.used(&sites);
    let goal = level::goal(&sites, &table, &used, vacant);
    let before = Snapshot::of(&sites, &table, &used, true);

    let mut state = State::new(&sites, &goal, table, used.clone());
    let mut undone = passes::must_go(&mut state, aim == Aim::QuickRepair);
    let bound_bytes = match aim == Aim::QuickRepair && undone.rebuilt > 0 {
        true => state.moved(),
        false => balance(&mut state, &used, input.seed),
    };

    let mut moves = moves::of(&sites, &state.table);
    let planned = state.moved();
    let bound_bytes = if deadlock::drop_cycles(&mut state, &used, &mut moves) {
        bound_bytes.saturating_sub(planned - state.moved())
    } else {
        // A rebuild or a drain has counted on a dropped move. Balance is left to the next plan.
        state = State::new(&sites, &goal, state.table.unmoved(), used);
        undone = passes::must_go(&mut state, aim == Aim::QuickRepair);
        moves = moves::of(&sites, &state.table);
        state.moved()
    };
    let moves: Vec<Move> = moves.into_iter().map(|(_, step)| step).collect();

    let unmet_bytes = state.unmet();
    let State {
        table, used: after, ..
    } = state;
    let look = Snapshot::of(&sites, &table, &after, false);
    let bytes = |rebuilt: bool| -> u64 {
        let counted = moves.iter().filter(|step| !rebuilt || step.is_rebuild());
        counted.map(|step| step.bytes).sum()
    };
    let Backlog {
        unplaced,
        unreadable,
        ..
    } = undone;
    let summary = Summary {
        moved_bytes: bytes(false),
        bound_bytes,
        rebuilt_bytes: bytes(true),
        violations: (before.violated, look.violated),
        fullest: (before.fullest, look.fullest),
        emptiest: (before.emptiest, look.emptiest),
        unmet_bytes,
        unplaced,
        unreadable,
        overflow_bytes: goal.overflow,
    };
    Plan {
        seals: seals(&table),
        moves,
        summary,
    }
}

/// Adds the moves for spread and balance. Returns the lower bound.
fn balance(state: &mut State<'_>, before: &[u64], seed: u64) -> u64 {
    passes::spread(state);
    passes::even(state, seed);
    let bound = bound::least(case(state, before), None);
    if state.moved() <= bound && state.uneven().is_empty() && state.crowded().is_empty() {
        return bound;
    }
    let prices = finish::finish(state, seed);
    narrow(state, before, &prices, seed)
}

/// Narrows the gap by shrinking the plan and tightening its lower bound. Returns the bound.
fn narrow(state: &mut State<'_>, before: &[u64], prices: &Prices, seed: u64) -> u64 {
    let aim = |bound: u64, percent: u64, seals| SearchGoal {
        enough: bound.saturating_add(bound / 100 * percent),
        seals,
    };
    // The bound stays valid for a smaller plan, whose final state is at least as good.
    let mut bound = bound::least(case(state, before), Some(prices));
    shrink::shrink(state, aim(bound, NEAR_PERCENT, false), seed);
    let moved = state.moved();
    let enough = moved - moved / 100 * NEAR_PERCENT;
    if bound < enough {
        bound = bound.max(case(state, before).contest(moved, enough));
    }
    // Additional volumes are sealed only if the promise requires it (PROTOCOLS 14).
    shrink::shrink(state, aim(bound, PROMISED_PERCENT, true), !seed);
    bound
}

fn case<'a>(state: &'a State<'_>, before: &'a [u64]) -> Case<'a> {
    Case {
        sites: state.sites,
        goal: state.goal,
        table: &state.table,
        before,
        after: &state.used,
        can_stay: Vec::new(),
    }
}

fn seals(table: &Table) -> Vec<VolumeId> {
    let moves = |volume: &usize| table.members(*volume) != table.origins(*volume);
    let volumes = (0..table.len()).filter(|volume| table.is_open(*volume));
    volumes
        .filter(moves)
        .map(|volume| table.ids[volume])
        .collect()
}

/// Spread violations and fill extremes, before or after a plan.
struct Snapshot {
    violated: Violations,
    fullest: u64,
    emptiest: u64,
}

impl Snapshot {
    fn of(sites: &Sites, table: &Table, used: &[u64], first: bool) -> Self {
        let (fullest, emptiest) = fill_range(sites, used);
        Self {
            violated: spread::violated(sites, table, first),
            fullest,
            emptiest,
        }
    }
}

/// The fill of the fullest and of the emptiest drive that stays in service, in millionths.
fn fill_range(sites: &Sites, used: &[u64]) -> (u64, u64) {
    let stays = |drive: &u32| {
        !matches!(sites.role(*drive), Role::Lost | Role::Leaves)
            && sites.readable[*drive as usize]
            && sites.capacity[*drive as usize] > 0
    };
    let fill = |drive: u32| {
        let drive = drive as usize;
        let bytes = u128::from(used[drive]) + u128::from(sites.other[drive]);
        u64::try_from(bytes * 1_000_000 / u128::from(sites.capacity[drive])).unwrap_or(u64::MAX)
    };
    let fills: Vec<u64> = sites.all().filter(stays).map(fill).collect();
    let (most, least) = (fills.iter().max(), fills.iter().min());
    (most.copied().unwrap_or(0), least.copied().unwrap_or(0))
}

/// Applies a plan to its volumes: each move updates a member and increments the volume's epoch.
pub fn apply(plan: &Plan, volumes: &mut BTreeMap<VolumeId, Volume>) {
    for step in &plan.moves {
        if let Some(volume) = volumes.get_mut(&step.volume) {
            volume.members[usize::from(step.member)] = Some(step.to);
            volume.epoch = volume.epoch.next();
        }
    }
}

#[cfg(test)]
mod tests;
