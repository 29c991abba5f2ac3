//! The root leader's scheduler for shard moves and rebuilds.
//!
//! A plan ([`enfilade_placement::plan`]) is computed from the whole volume table, outside the
//! control loop, and started incrementally within per-drive and global concurrency limits. If its
//! basis changes (a drive is marked lost, added, drained or relabelled), the rest of the plan is
//! discarded. If drives only go offline or return, the feasible moves continue and the next plan
//! does not wait for them. Only the intents are durable; a new leader plans again.

mod basis;
mod survey;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use enfilade_placement::plan::{self, MOVE_LIMIT_PERCENT, Move, Plan};
use enfilade_placement::{
    DriveId, DriveState, EnclosureId, EnclosureState, IntentId, Volume, VolumeId, VolumeKind,
};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::basis::{AbsentDrives, PlanBasis};
use self::survey::{DamageLookup, Survey, SurveyInput};
pub(crate) use self::survey::{PAGE, Pages};

use super::planner::LatestHeartbeats;
use super::volumes::Underfilled;
use crate::metrics::metrics;
use crate::server::reports::sizes::LiveSizes;
use crate::settings::KeeperSettings;
use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::moves::{Intent, MoveOrder, PlanNote, Reason, Stage};
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::env;

/// Multiplier of the planning interval while moves are in flight.
const PAUSES_UNDER_WAY: u32 = 6;

/// The time in which a new leader hears the size of every shard of a full node.
const SIZES_WITHIN: Duration = Duration::from_secs(60);

/// The root leader's in-memory move state, reset on a leadership change.
#[derive(Default)]
pub(crate) struct MoveScheduler {
    absent: AbsentDrives,
    /// The plan being computed, with its basis.
    planning: Option<(PlanBasis, JoinHandle<Result<Survey, String>>)>,
    /// The basis of the last plan.
    basis: Option<PlanBasis>,
    /// Planned moves that have not started.
    queue: VecDeque<Move>,
    /// Whether any volume, in any state, had a missing member.
    incomplete: bool,
    /// When a rebalancing plan was last adopted for the current drives, if ever.
    evened: Option<Duration>,
    /// Whether the last plan only rebalanced and was deferred.
    put_off: bool,
    /// Sealed volumes that are less than half full.
    underfilled: Vec<Volume>,
    /// The kinds whose part of the table has reached twice its ideal size.
    large_kinds: Vec<VolumeKind>,
    /// The time and root revision at which the last plan was requested.
    planned: Option<(Duration, u64)>,
    /// Whether the last plan used estimates for sizes that were about to be reported.
    provisional: bool,
    /// Whether the last survey found space short, or could not rule that out.
    short_of_space: bool,
    /// The bytes that each drive used at the last survey, without its dead data.
    pub(super) occupied: BTreeMap<DriveId, u64>,
    /// For each target that had no room for a shard larger than its volume's mean, the difference.
    /// Plans leave that much unused, or they would repeat the move.
    margins: BTreeMap<DriveId, u64>,
}

/// The inputs of one scheduler iteration.
pub(crate) struct MoveContext<'a> {
    pub(crate) settings: &'a KeeperSettings,
    pub(crate) view: &'a Arc<RootView>,
    pub(super) catalog: &'a Arc<ClassCatalog>,
    pub(crate) beats: &'a LatestHeartbeats,
    pub(super) sizes: &'a Arc<Mutex<LiveSizes>>,
    pub(super) damaged: DamageLookup,
    /// Enclosures that only the mass-failure brake keeps from being marked out.
    pub(super) braked: &'a BTreeSet<EnclosureId>,
    /// Enclosures that metadata replicas have yet to leave. Until then only their lost shards are
    /// rebuilt (PROTOCOLS 1).
    pub(super) replicas_leave: &'a BTreeSet<EnclosureId>,
    /// The leader's monotonic time.
    pub(crate) now: Duration,
    /// Seed for breaking ties.
    pub(super) seed: u64,
}

impl MoveContext<'_> {
    /// Whether a move must wait. A volume that was open at planning time moves once it is sealed
    /// (PROTOCOLS 12); apart from that, a rebuild waits only for free space.
    fn holds(&self, step: &Move) -> bool {
        let unsealed = self.view.volumes.contains_key(&step.volume);
        let of = |drive: DriveId| {
            let enclosure = self.view.topology.enclosure_of(drive);
            enclosure.is_some_and(|one| self.replicas_leave.contains(&one.id))
        };
        let waits = self.view.moves.paused || step.from.is_some_and(of);
        unsealed || (waits && !step.is_rebuild()) || step.bytes > self.room(step.to)
    }

    /// Bytes that may be moved onto a drive, according to its last heartbeat (PROTOCOLS 15). A plan
    /// may count on space that its other moves and compaction have yet to free.
    fn room(&self, id: DriveId) -> u64 {
        let Some(drive) = self.view.topology.drives.get(&id) else {
            return 0;
        };
        let heard = self.beats.get(&drive.enclosure);
        let heard = heard.and_then(|(_, beat)| beat.drives.iter().find(|one| one.drive == id));
        let limit = drive.capacity / 100 * MOVE_LIMIT_PERCENT;
        limit.saturating_sub(heard.map_or(0, |heard| heard.used))
    }
}

impl MoveScheduler {
    /// Returns the next commands. `volume` looks up one volume; `pages` scans them all when a plan
    /// is due.
    pub(crate) async fn keep<E>(
        &mut self,
        scene: &MoveContext<'_>,
        volume: impl Fn(VolumeId) -> Result<Option<Volume>, E>,
        pages: &Pages,
    ) -> Result<Vec<RootCommand>, E> {
        let basis = self.absent.basis(scene);
        let ended = useless(scene.view, &basis);
        let mut commands = Vec::new();
        let made_for = self.basis.as_ref();
        if !made_for.is_some_and(|made_for| made_for.is_as(&basis)) {
            self.queue.clear();
            self.margins.clear();
            self.evened = None;
        }
        if self
            .planning
            .as_ref()
            .is_some_and(|(_, plan)| plan.is_finished())
            && let Some((made_for, plan)) = self.planning.take()
        {
            match plan.await {
                Ok(Err(error)) => tracing::warn!(error, "failed to read volumes for a move plan"),
                // The basis changed during planning.
                Ok(Ok(_)) if !made_for.is_as(&basis) => {}
                Ok(Ok(survey)) => {
                    survey.show();
                    self.note_space(scene, &survey);
                    self.incomplete = survey.incomplete;
                    self.large_kinds = survey.large_kinds();
                    self.underfilled = survey.underfilled;
                    self.occupied = survey.occupied;
                    self.absent.see(&survey.holds);
                    commands.extend(self.take_up(scene, made_for, survey.plan));
                }
                Err(error) => {
                    tracing::error!(%error, "move planner panicked; report this as a bug")
                }
            }
        }
        if self.is_due(scene, &basis) {
            self.planned = Some((scene.now, scene.view.revision));
            let goes_on = |one: &Intent| !ended.contains(&one.id);
            let mut ground = SurveyInput::new(scene, basis.clone(), goes_on);
            ground.margins.clone_from(&self.margins);
            let pages = Arc::clone(pages);
            let plan = env::spawn_blocking(move || ground.survey(&pages));
            self.planning = Some((basis.clone(), plan));
        }
        if !ended.is_empty() {
            // The cancelled moves leave the rebalancing unfinished.
            self.evened = None;
            commands.push(RootCommand::CancelMoves(ended.into_iter().collect()));
        }
        commands.extend(self.begin_moves(scene, &basis, volume)?);
        if commands.is_empty() {
            commands.extend(self.finish(scene));
        }
        gauge(scene.view, &self.queue);
        Ok(commands)
    }

    /// Records whether the sizes behind a survey call for another one.
    fn note_space(&mut self, scene: &MoveContext<'_>, survey: &Survey) {
        let is_recent = |at: Duration| scene.now.saturating_sub(at) < SIZES_WITHIN;
        let listening = scene.sizes.lock().since().is_some_and(is_recent);
        self.provisional = survey.has_estimates && listening;
        // Volumes that the plan leaves concentrated may be waiting for room.
        let left = survey.plan.summary.violations.1;
        let may_spread = left.enclosure + left.chain > 0;
        self.short_of_space = survey.shortfall > 0 || survey.has_estimates || may_spread;
    }

    /// Sealed volumes that may be reopened instead of opening new ones (PROTOCOLS 14). Empty while
    /// moves are queued, because those may move these volumes or fill their drives.
    pub(super) fn underfilled(&self) -> Underfilled<'_> {
        Underfilled {
            volumes: match self.queue.is_empty() {
                true => &self.underfilled,
                false => &[],
            },
            large_kinds: &self.large_kinds,
        }
    }

    /// A plan is due when the basis has changed, or when the last plan is done and the root state
    /// has changed since. Lost shards do not wait for an unfinished or blocked plan: volumes may
    /// have been sealed since, and repairs rejected or cancelled. Deletes and compaction free space
    /// without changing the root state, so whatever lacks space is planned again regardless.
    fn is_due(&self, scene: &MoveContext<'_>, basis: &PlanBasis) -> bool {
        if self.planning.is_some() {
            return false;
        }
        let Some((at, revision)) = self.planned else {
            return true;
        };
        let Some(made_for) = self.basis.as_ref().filter(|one| one.is_as(basis)) else {
            return true;
        };
        let pause = scene.settings.plans;
        let since = scene.now.saturating_sub(at);
        // Offline drives may leave volumes without redundancy.
        if !made_for.is_just_as(basis) || self.provisional {
            return since >= pause;
        }
        let moves = &scene.view.moves;
        let waits = self.short_of_space || !self.queue.is_empty() || !scene.braked.is_empty();
        let retries = moves.plan.unplaced > 0 || (waits && since >= pause * PAUSES_UNDER_WAY);
        if scene.view.revision == revision && !retries && !(self.put_off && self.may_even(scene)) {
            return false;
        }
        let done = moves.intents.is_empty();
        let is_held = |step: &Move| scene.holds(step) || self.margins.contains_key(&step.to);
        let only_held = done && self.queue.iter().all(is_held);
        if !self.queue.is_empty() && !only_held && !self.incomplete {
            return false;
        }
        // Moves that cannot complete must not block all others.
        let pauses = match done && (self.queue.is_empty() || self.incomplete) {
            true => 1,
            false => PAUSES_UNDER_WAY,
        };
        since >= pause * pauses
    }

    /// Clears the backlog of a finished plan. Shards may have shrunk before they moved, or moves
    /// may have been rejected, which would leave a nonzero backlog indefinitely.
    fn finish(&self, scene: &MoveContext<'_>) -> Option<RootCommand> {
        let moves = &scene.view.moves;
        let makes = moves.intents.iter().any(|one| one.stage == Stage::Make);
        let left = makes || !self.queue.is_empty() || self.planning.is_some();
        let over = !left && self.basis.is_some() && moves.backlog_bytes() > 0;
        over.then_some(RootCommand::NotePlan(PlanNote {
            bytes: 0,
            bound_bytes: 0,
            done_before: 0,
            ..moves.plan
        }))
    }

    /// Whether the plan only rebalances and can be deferred.
    fn can_wait(&self, scene: &MoveContext<'_>, plan: &Plan) -> bool {
        let only_evens = plan.moves.iter().all(evens);
        only_evens && !plan.moves.is_empty() && !self.may_even(scene)
    }

    /// Whether the sizes are settled, and the minimum interval since the last rebalancing has
    /// passed.
    fn may_even(&self, scene: &MoveContext<'_>) -> bool {
        let pause = scene.settings.evenings;
        let recent = |at: Duration| scene.now.saturating_sub(at) < pause;
        !self.provisional && !self.evened.is_some_and(recent)
    }

    /// Adopts a plan and returns the commands that precede its moves.
    fn take_up(
        &mut self,
        scene: &MoveContext<'_>,
        basis: PlanBasis,
        mut plan: Plan,
    ) -> Vec<RootCommand> {
        self.put_off = self.can_wait(scene, &plan);
        if self.put_off {
            plan.moves.clear();
            plan.seals.clear();
            (plan.summary.moved_bytes, plan.summary.bound_bytes) = (0, 0);
        }
        if plan.moves.iter().any(evens) {
            self.evened = Some(scene.now);
        }
        let summary = &plan.summary;
        if !plan.moves.is_empty() {
            tracing::info!(
                moves = plan.moves.len(),
                bytes = summary.moved_bytes,
                bound = summary.bound_bytes,
                rebuilt = summary.rebuilt_bytes,
                unplaced = summary.unplaced,
                "move plan created"
            );
        }
        let note = PlanNote {
            bytes: summary.moved_bytes,
            bound_bytes: summary.bound_bytes,
            unplaced: summary.unplaced as u64,
            unreadable: summary.unreadable as u64,
            done_before: 0,
        };
        let noted = scene.view.moves.plan;
        let mut commands = Vec::new();
        let stuck = |note: &PlanNote| (note.unplaced, note.unreadable);
        if note.bytes > 0 || noted.bytes > 0 || stuck(&noted) != stuck(&note) {
            commands.push(RootCommand::NotePlan(note));
        }
        let seal = |id: &VolumeId| {
            let volume = scene.view.volumes.get(id)?;
            let (volume, epoch) = (volume.id, volume.epoch);
            Some(RootCommand::SealVolume { volume, epoch })
        };
        commands.extend(plan.seals.iter().filter_map(seal));
        self.queue = plan.moves.into();
        self.basis = Some(basis);
        commands
    }

    /// Starts as many moves as slots and free space allow. Repairs wait neither for other moves nor
    /// for a lost drive. Moves that are no longer feasible are left to the next plan.
    fn begin_moves<E>(
        &mut self,
        scene: &MoveContext<'_>,
        basis: &PlanBasis,
        volume: impl Fn(VolumeId) -> Result<Option<Volume>, E>,
    ) -> Result<Option<RootCommand>, E> {
        let (settings, moves) = (scene.settings, &scene.view.moves);
        let (mut repairs, mut others) = (Slots::default(), Slots::default());
        let mut coming: BTreeMap<DriveId, u64> = BTreeMap::new();
        let size = |id, member| -> Result<Option<u64>, E> {
            Ok(volume(id)?.map(|volume| scene.sizes.lock().member(&volume, member)))
        };
        for intent in moves.intents.iter().filter(|one| one.stage == Stage::Make) {
            let bytes = size(intent.volume, intent.member)?.unwrap_or(0);
            *coming.entry(intent.to).or_default() += bytes;
            match intent.reason {
                Reason::Repair => repairs.take(&[intent.to]),
                _ => others.take(&ends(intent.from, intent.to)),
            }
        }
        let (mut orders, mut left) = (Vec::new(), VecDeque::new());
        // The rebuilds of a volume share their reads, so the others join the first without a slot.
        let mut rebuilding = BTreeSet::new();
        while let Some(step) = self.queue.pop_front() {
            if !can_be_made(basis, &step) {
                self.evened = None;
                continue;
            }
            let (slots, drives) = if step.is_rebuild() {
                (&mut repairs, vec![step.to])
            } else {
                (&mut others, ends(step.from, step.to))
            };
            let coming = coming.entry(step.to).or_default();
            let fits = || *coming + step.bytes <= scene.room(step.to);
            let has_slot = slots.have_room(&drives, settings)
                || (step.is_rebuild() && rebuilding.contains(&step.volume));
            if !has_slot || scene.holds(&step) || !fits() {
                left.push_back(step);
                continue;
            }
            let Some(bytes) = size(step.volume, step.member)? else {
                continue;
            };
            if *coming + bytes > scene.room(step.to) {
                if *coming == 0 {
                    let margin = self.margins.entry(step.to).or_default();
                    *margin = bytes.saturating_sub(step.bytes).max(*margin);
                }
                left.push_back(step);
                continue;
            }
            slots.take(&drives);
            *coming += bytes;
            if step.is_rebuild() && rebuilding.insert(step.volume) {
                self.retry_siblings(&step, &mut left);
            }
            orders.push(MoveOrder {
                volume: step.volume,
                member: step.member,
                from: step.from,
                to: step.to,
                reason: reason(step.reason),
            });
        }
        self.queue = left;
        Ok((!orders.is_empty()).then_some(RootCommand::BeginMoves(orders)))
    }

    /// Returns the rebuilds of the same volume that were just passed over to the queue's front. A
    /// plan lists them together.
    fn retry_siblings(&mut self, step: &Move, left: &mut VecDeque<Move>) {
        while let Some(sibling) = left.pop_back_if(|last| last.volume == step.volume) {
            self.queue.push_front(sibling);
        }
    }
}

fn evens(step: &Move) -> bool {
    step.reason == plan::Reason::Rebalance
}

/// Counts of moves in flight, in total and per drive.
#[derive(Default)]
struct Slots {
    all: u32,
    by_drive: BTreeMap<DriveId, u32>,
}

impl Slots {
    fn take(&mut self, drives: &[DriveId]) {
        self.all += 1;
        for drive in drives {
            *self.by_drive.entry(*drive).or_default() += 1;
        }
    }

    fn have_room(&self, drives: &[DriveId], settings: &KeeperSettings) -> bool {
        let most = settings.moves_per_drive;
        let busy = |drive: &DriveId| self.by_drive.get(drive).is_some_and(|n| *n >= most);
        self.all < settings.moves_at_once && !drives.iter().any(busy)
    }
}

fn ends(from: Option<DriveId>, to: DriveId) -> Vec<DriveId> {
    from.into_iter().chain([to]).collect()
}

/// Whether a move is still feasible: its target accepts shards, and its source is present or, for a
/// rebuild, still lost.
fn can_be_made(basis: &PlanBasis, step: &Move) -> bool {
    let own = |drive: &DriveId| {
        let state = basis.topology().drives.get(drive).map(|drive| drive.state);
        basis.is_there(*drive) && state != Some(DriveState::Returned)
    };
    let source = match step.is_rebuild() {
        true => !step.from.as_ref().is_some_and(own),
        false => step.from.is_none_or(|drive| basis.is_there(drive)),
    };
    source && basis.takes(step.to)
}

/// Returns obsolete intents: their target is lost or unreachable, or the shard being rebuilt is
/// back. An intent keeps plans from handling its shard, and an offline target, perhaps under
/// maintenance, must not keep a volume degraded.
fn useless(view: &RootView, basis: &PlanBasis) -> BTreeSet<IntentId> {
    let lost = |drive: &DriveId| {
        let there = basis.topology().drives.get(drive);
        let away = basis
            .topology()
            .enclosure_of(*drive)
            .is_none_or(|enclosure| enclosure.state >= EnclosureState::Down);
        away || there.is_none_or(|drive| !drive.state.is_served())
    };
    let back = |intent: &Intent| {
        let own = |drive: DriveId| {
            let state = basis.topology().drives.get(&drive).map(|drive| drive.state);
            basis.topology().is_present(drive) && state != Some(DriveState::Returned)
        };
        let making = intent.stage == Stage::Make && intent.reason == Reason::Repair;
        making && intent.from.is_some_and(own)
    };
    let ended =
        |intent: &&Intent| (intent.stage == Stage::Make && lost(&intent.to)) || back(intent);
    let intents = view.moves.intents.iter();
    intents.filter(ended).map(|one| one.id).collect()
}

const fn reason(reason: plan::Reason) -> Reason {
    match reason {
        plan::Reason::Repair => Reason::Repair,
        plan::Reason::Drain => Reason::Drain,
        plan::Reason::Spread => Reason::Spread,
        plan::Reason::Rebalance => Reason::Rebalance,
    }
}

fn gauge(view: &RootView, queue: &VecDeque<Move>) {
    let signed = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
    metrics().moves_begun.set(signed(view.moves.intents.len()));
    metrics().moves_queued.set(signed(queue.len()));
    let backlog = view.moves.backlog_bytes();
    metrics()
        .backlog
        .set(i64::try_from(backlog).unwrap_or(i64::MAX));
}

#[cfg(test)]
mod tests;
