//! The control loop: the periodic duties of group leaders, in one loop per process. It advances
//! group time and manages membership, enclosures, drives, volumes and interrupted bucket changes.

mod buckets;
pub(super) mod garbage;
pub(super) mod mover;
mod openings;
pub(super) mod planner;
pub(super) mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::command::{GroupTime, PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::encoding::encode;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::{RootCommand, RootEnvelope, RootView};
use enfilade_meta::api::space;
use enfilade_meta::partition;
use enfilade_meta::root::{self, DEADLINE_MS};
use enfilade_meta::rows::Rows;
use enfilade_placement::liveness::{Change, Observations, judge};
use enfilade_placement::{EnclosureId, EnclosureState, PartitionId, RequestId};
use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use self::buckets::BucketChanges;
use self::garbage::GarbagePurger;
use self::mover::{MoveContext, MoveScheduler, PAGE, Pages};
use self::volumes::VolumeController;
use super::MetadataService;
use super::memo::Memo;
use super::read;
use super::replicas::rebalance::ReplicaBalancer;
use super::reports::heartbeats::SilenceTracker;
use super::splits::policy::SplitPolicy;
use super::status::UsageGauges;
use crate::metrics::metrics;
use crate::raft::groups::Group;

/// Maximum interval between the ticks of an idle group.
const TICK_MAX: Duration = Duration::from_secs(60);
/// The pause between two updates of the groups' gauges, for each group that this process leads.
const GAUGES_PAUSE: Duration = Duration::from_millis(25);
/// Commit timeout for one command of the loop.
const PROPOSE_MAX: Duration = Duration::from_secs(3);

/// Per-group state, kept while this replica leads the group.
struct Leadership {
    term: u64,
    since: Duration,
    /// The local time up to which elapsed time has been proposed.
    told: Duration,
    /// The applied index after the last tick.
    applied: u64,
    /// Whether the last tick left expired rows unprocessed.
    behind: bool,
    /// Whether leases or queue entries were waiting for time to pass at the last tick.
    awaited: bool,
}

impl Leadership {
    /// Whether a tick is due. A busy group ticks once per `period`.
    fn is_due(&self, now: Duration, applied: u64, period: Duration) -> bool {
        let elapsed = now.saturating_sub(self.told);
        let idle = applied <= self.applied && !self.awaited;
        self.behind || (elapsed >= period && (!idle || elapsed >= TICK_MAX))
    }
}

/// A loop that wakes later than this was paused with its process or its machine.
const OVERSLEEP_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct ControlLoop {
    leads: BTreeMap<PartitionId, Leadership>,
    volumes: VolumeController,
    moves: MoveScheduler,
    volumes_at: Duration,
    /// When the gauges of the groups are due.
    gauges_at: Duration,
    met: SilenceTracker,
    /// When this process last resumed from a pause, during which it could hear no heartbeat.
    resumed: Option<Duration>,
    /// Enclosures that the mass-failure brake keeps from being marked out.
    braked: BTreeSet<EnclosureId>,
    buckets: BucketChanges,
    /// Membership changes in flight.
    changes: BTreeMap<PartitionId, JoinHandle<Option<()>>>,
    /// The running deletion of removed local replicas.
    clearing: Option<JoinHandle<Option<()>>>,
    /// When shard moves began waiting for replicas to leave.
    replicas_leave: Option<Duration>,
    /// Time of the last leadership transfer.
    gave_away: Duration,
    /// Whether the short garbage grace period applies, so that idle groups must tick too.
    short_of_space: bool,
    growth: SplitPolicy,
    garbage: GarbagePurger,
    evenness: ReplicaBalancer,
    usage: UsageGauges,
    derived: Derived,
}

/// Results that take a pass over the root view, by its revision. An idle loop reuses them.
#[derive(Default)]
struct Derived {
    short_of_space: Memo<u64, bool>,
    /// Also depends on the most parity fragments of any class.
    replica_changes: Memo<(u64, usize), Vec<RootCommand>>,
    /// Also depends on the groups that this process leads.
    transfers: Memo<(u64, BTreeSet<PartitionId>), Vec<Transfer>>,
}

/// A group, and the replica that should lead it instead of this one.
type Transfer = (PartitionId, EnclosureId);

/// Runs the control loop until the service stops.
pub(super) async fn run(service: MetadataService, state: Arc<Mutex<ControlLoop>>) {
    let mut control = state.lock().await;
    control.reset();
    let period = service.0.settings.keeper.period;
    loop {
        let slept = service.0.env.clock.now();
        if !service.pause(period).await {
            return;
        }
        let now = service.0.env.clock.now();
        if now.saturating_sub(slept) > period + OVERSLEEP_MAX {
            control.resumed = Some(now);
        }
        if now >= control.gauges_at {
            service.gauge();
            let groups = u32::try_from(control.leads.len()).unwrap_or(u32::MAX);
            control.gauges_at = now + GAUGES_PAUSE * groups;
        }
        service.0.exports.sweep(service.0.env.clock.now());
        if let Err(error) = service.0.groups.open_born().await {
            tracing::error!(%error, "failed to open a new partition; will retry");
        }
        service.bound_logs().await;
        let view = service.known_view();
        if let Some(view) = &view {
            metrics().recovery.set(match view.recovery {
                None => 0,
                Some(_) if view.is_recovering() => 1,
                Some(_) => 2,
            });
            service.0.peers.learn_topology(&view.topology);
            control.note_space(&service, view);
        }
        let held = |id: &PartitionId| service.0.groups.get(*id).is_some();
        control.leads.retain(|id, _| held(id));
        let mut led = service.0.groups.all();
        led.retain(|group| control.lead(&service, group));
        control.tell_times(&service, &led).await;
        for group in &led {
            if view
                .as_ref()
                .is_some_and(|view| service.has_work(group, view))
            {
                control.keep_members(&service, group);
            }
        }
        if service.levels().is_below_floor() {
            if view.is_some() {
                service.seek_floor(&led).await;
            }
            continue;
        }
        if let Some(view) = &view {
            control.clear_leftovers(&service, view);
            control.even_leaders(&service, view).await;
            let led = control.leads.keys().copied().collect();
            control.usage.update(&service, view, &led);
            control.growth.keep(&service, view, &led);
            control.garbage.keep(&service, led);
        }
        if control.leads.contains_key(&PartitionId::ROOT) && view.is_some() {
            control.keep_root(&service).await;
        }
    }
}

impl ControlLoop {
    /// Discards what a panicked run may have left half updated, so that the loop resumes like a
    /// new leader. Tasks still in flight stay tracked: two concurrent membership changes of one
    /// group could be applied out of order.
    fn reset(&mut self) {
        *self = Self {
            changes: std::mem::take(&mut self.changes),
            clearing: self.clearing.take(),
            garbage: std::mem::take(&mut self.garbage),
            evenness: std::mem::take(&mut self.evenness),
            ..Self::default()
        };
    }

    /// Tells the tracking of reads whether space is short, which shortens the grace of garbage.
    fn note_space(&mut self, service: &MetadataService, view: &RootView) {
        let (grace, now) = (
            service.0.settings.keeper.garbage_grace,
            service.0.env.clock.now(),
        );
        let short = &mut self.derived.short_of_space;
        let short = *short.get(view.revision, || space::is_short(view)) || service.has_shortage();
        let spills = service.is_spilling();
        service.0.reads.deleted.note_space(short, grace, now);
        self.short_of_space = (service.0.reads.migrated).note_space(short || spills, grace, now);
    }

    /// Tracks the start and end of this replica's leadership. Returns whether it leads the group.
    fn lead(&mut self, service: &MetadataService, group: &Group) -> bool {
        if !group.leads() {
            if self.leads.remove(&group.id).is_some() && group.id == PartitionId::ROOT {
                metrics().replica_changes.set(0);
                metrics().shortfall.set(0);
                metrics().braked_enclosures.set(0);
            }
            return false;
        }
        let term = group.with_metrics(|state| state.current_term);
        let now = service.0.env.clock.now();
        if self
            .leads
            .get(&group.id)
            .is_none_or(|lead| lead.term != term)
        {
            let applied = *group.applied().borrow();
            self.leads.insert(
                group.id,
                Leadership {
                    term,
                    since: now,
                    told: now,
                    applied,
                    behind: false,
                    awaited: is_awaited(group),
                },
            );
            if group.id == PartitionId::ROOT {
                // Nodes find a new leader sooner than this loop notices the election.
                let elected = now.saturating_sub(2 * service.0.settings.keeper.period);
                service.0.beats.clear_before(elected);
                let silent = group.silent_leader().and_then(|id| u32::try_from(id).ok());
                self.volumes = VolumeController::succeeding(silent.map(EnclosureId::new));
                self.moves = MoveScheduler::default();
                self.buckets = BucketChanges::default();
                self.replicas_leave = None;
                self.evenness = ReplicaBalancer::default();
            }
        }
        true
    }

    /// Advances a group's membership change and split in a separate task, because they may wait for
    /// slow replicas.
    fn keep_members(&mut self, service: &MetadataService, group: &Arc<Group>) {
        if self
            .changes
            .get(&group.id)
            .is_some_and(|change| !change.is_finished())
        {
            return;
        }
        let (service, group) = (service.clone(), Arc::clone(group));
        let (id, tasks, stop) = (group.id, service.0.tasks.clone(), service.0.stop.clone());
        let change = async move {
            service.keep_members(&group).await;
            service.keep_split(&group).await;
        };
        let change = tasks.spawn(async move { stop.run_until_cancelled(change).await });
        self.changes.insert(id, change);
    }

    /// Transfers the leadership of one group if this process leads more than its share.
    async fn even_leaders(&mut self, service: &MetadataService, view: &RootView) {
        let (now, pause) = (service.0.env.clock.now(), service.0.settings.keeper.leaders);
        if now.saturating_sub(self.gave_away) < pause {
            return;
        }
        let led: BTreeSet<_> = self.leads.keys().copied().collect();
        let next = || super::replicas::leaders::next(view, service.0.replica, &led);
        let key = (view.revision, led.clone());
        for (group, to) in self.derived.transfers.get(key, next).clone() {
            let lead = self.leads.get(&group);
            let settled = lead.is_some_and(|lead| now.saturating_sub(lead.since) >= pause * 3);
            let Ok(group) = service.group(group) else {
                continue;
            };
            if settled && service.give_away(&group, to).await {
                self.gave_away = now;
                return;
            }
        }
    }

    /// Deletes the rows of removed local replicas and reports that to root, in a separate task.
    fn clear_leftovers(&mut self, service: &MetadataService, view: &RootView) {
        let own = service.0.replica;
        let mut leftovers = view.replicas.leftovers.keys();
        let running = self.clearing.as_ref();
        if running.is_some_and(|clearing| !clearing.is_finished())
            || !leftovers.any(|(_, enclosure)| *enclosure == own)
        {
            return;
        }
        let service = service.clone();
        let (tasks, stop) = (service.0.tasks.clone(), service.0.stop.clone());
        let clearing = async move { service.clear_leftovers().await };
        let clearing = tasks.spawn(async move { stop.run_until_cancelled(clearing).await });
        self.clearing = Some(clearing);
    }

    /// Ticks the groups together, so that a round waits for one commit however many there are.
    async fn tell_times(&mut self, service: &MetadataService, groups: &[Arc<Group>]) {
        let groups = BTreeMap::from_iter(groups.iter().map(|group| (group.id, group)));
        let is_short = self.short_of_space;
        let ticks = (self.leads.iter_mut()).filter_map(|(id, lead)| {
            Some(Self::tell_time(service, groups.get(id)?, lead, is_short))
        });
        join_all(Vec::from_iter(ticks)).await;
    }

    /// Proposes the monotonic time elapsed since the last tick (PROTOCOLS 3).
    async fn tell_time(
        service: &MetadataService,
        group: &Group,
        lead: &mut Leadership,
        is_short: bool,
    ) {
        let now = service.0.env.clock.now();
        let applied = *group.applied().borrow();
        let period = service.0.settings.keeper.tick;
        let frees_space = is_short && now.saturating_sub(lead.told) >= period;
        if !frees_space && !lead.is_due(now, applied, period) {
            return;
        }
        let elapsed = now.saturating_sub(lead.told);
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let request = RequestId::new(service.0.env.random.next_u128());
        let deadline = GroupTime(u64::MAX);
        let command = if group.id == PartitionId::ROOT {
            encode(&RootEnvelope {
                request,
                deadline,
                command: RootCommand::Tick { elapsed_ms },
            })
        } else {
            let command = PartitionCommand::Tick { elapsed_ms };
            let epoch = enfilade_placement::Epoch::FIRST;
            encode(&PartitionEnvelope {
                request,
                deadline,
                epoch,
                command,
            })
        };
        // Never propose an interval again that may have been appended: group time may lag but must
        // not run ahead. A leader whose lease has run out, as after a pause, appends nothing.
        let before = std::mem::replace(&mut lead.told, now);
        let told = tokio::time::timeout(PROPOSE_MAX, group.propose(Bytes::from(command))).await;
        if matches!(told, Ok(Err(MetadataError::NotLeader { .. }))) {
            lead.told = before;
        }
        let committed = matches!(told, Ok(Ok(_)));
        if !committed {
            tracing::debug!(group = %group.id, "failed to commit a clock tick");
        }
        lead.behind = committed && is_behind(group);
        lead.awaited = is_awaited(group);
        lead.applied = *group.applied().borrow();
    }

    /// Performs the duties of the root leader.
    async fn keep_root(&mut self, service: &MetadataService) {
        // A new leader must first apply what its predecessor committed.
        let Ok(group) = service.group(PartitionId::ROOT) else {
            return;
        };
        let current = tokio::time::timeout(PROPOSE_MAX, group.linearize()).await;
        let (Ok(Ok(())), Ok(view)) = (current, service.local_view()) else {
            return;
        };
        let view = &*view;
        for command in self.judge(service, view) {
            service.keep(command).await;
        }
        let Some(Ok(catalog)) = view.profile.map(|profile| service.local_catalog(profile)) else {
            return;
        };
        let m = catalog.strongest_profile().m();
        let now = service.0.env.clock.now();
        // Until an operator ends a recovery, only replicas are managed (PROTOCOLS 9).
        let recovers = view.is_recovering();
        let is_due = now.saturating_sub(self.volumes_at) >= service.0.settings.keeper.volumes;
        if is_due || self.volumes.is_taking_over(now) {
            self.volumes_at = now;
            let beats = service.0.beats.all();
            let seed = service.0.env.random.next_u64();
            let settings = &service.0.settings.keeper;
            let underfilled = self.moves.underfilled();
            let turn = (now, seed);
            let commands = match recovers {
                true => Vec::new(),
                false => self
                    .volumes
                    .keep(settings, (view, &catalog), &beats, turn, underfilled),
            };
            // Together, so that writers do not wait for a commit per volume of a failed enclosure.
            let proposals = commands.into_iter().map(|command| service.keep(command));
            join_all(Vec::from_iter(proposals)).await;
            if forgets_recovery(service, view) {
                service.keep(RootCommand::ForgetRecovery).await;
            }
            let changes = i64::try_from(view.replicas.changes.len()).unwrap_or(i64::MAX);
            metrics().replica_changes.set(changes);
            let plan = || super::replicas::plan(view, m);
            let changes = self
                .derived
                .replica_changes
                .get((view.revision, m), plan)
                .clone();
            for command in changes.into_iter().chain(service.note_room(view)) {
                service.keep(command).await;
            }
            self.evenness.keep(service, view, m, now).await;
            self.keep_moves(service, &catalog, now).await;
        }
        if !recovers {
            self.buckets.keep(service, view, now);
        }
    }

    /// Plans, starts and cancels shard moves, once this leader has the initial heartbeats.
    async fn keep_moves(
        &mut self,
        service: &MetadataService,
        catalog: &Arc<ClassCatalog>,
        now: Duration,
    ) {
        if !self.volumes.is_settled() {
            return;
        }
        let (Ok(view), Ok(group)) = (service.local_view(), service.group(PartitionId::ROOT)) else {
            return;
        };
        let left = super::replicas::left(&view, catalog.strongest_profile().m());
        let replicas_leave = self.replicas_leave(service, left, now);
        let beats = service.0.beats.all();
        let ledger = Arc::clone(&group);
        let damaged = move || {
            let found = ledger.with_rows(|rows| root::read::damaged(rows).map_err(read::failed));
            found.map_err(|error| error.to_string())
        };
        let scene = MoveContext {
            settings: &service.0.settings.keeper,
            view: &view,
            catalog,
            beats: &beats,
            sizes: &service.0.beats.sizes,
            damaged: Arc::new(damaged),
            braked: &self.braked,
            replicas_leave: &replicas_leave,
            now,
            seed: service.0.env.random.next_u64(),
        };
        let volume = |id| {
            let found =
                group.with_rows(|rows| root::read::volumes(rows, &[id]).map_err(read::failed));
            found.map(|mut found| found.pop())
        };
        let table = Arc::clone(&group);
        let pages: Pages = Arc::new(move |after| {
            let page = table
                .with_rows(|rows| root::read::all_volumes(rows, after, PAGE).map_err(read::failed));
            page.map_err(|error| error.to_string())
        });
        match self.moves.keep(&scene, volume, &pages).await {
            Ok(commands) => {
                for command in commands {
                    service.keep(command).await;
                }
            }
            Err(error) => tracing::warn!(%error, "failed to schedule shard moves; will retry"),
        }
    }

    /// Returns `left`, the enclosures that metadata replicas have yet to leave, until a timeout.
    /// Their shard moves wait for that (PROTOCOLS 1). Rebuilds of lost shards never wait.
    fn replicas_leave(
        &mut self,
        service: &MetadataService,
        left: BTreeSet<EnclosureId>,
        now: Duration,
    ) -> BTreeSet<EnclosureId> {
        if left.is_empty() {
            self.replicas_leave = None;
            return left;
        }
        let since = *self.replicas_leave.get_or_insert(now);
        if now.saturating_sub(since) < service.0.settings.keeper.replicas_first {
            return left;
        }
        tracing::warn!("timed out evacuating metadata replicas; moving shards anyway");
        BTreeSet::new()
    }

    /// Derives enclosure and drive state changes from received and missing heartbeats.
    fn judge(&mut self, service: &MetadataService, view: &RootView) -> Vec<RootCommand> {
        let Some(lead) = self.leads.get(&PartitionId::ROOT) else {
            return Vec::new();
        };
        let now = service.0.env.clock.now();
        let patience = service.0.settings.liveness.suspect;
        if self.resumed.is_some_and(|at| now < at + patience) {
            return Vec::new();
        }
        let beats = service.0.beats.all();
        let enclosures = view.topology.enclosures.keys().copied();
        let silence = self.met.silence(enclosures, &beats, lead.since, now);
        // Use group time, which all leaders share and which stops while there is no leader.
        let time = service.root_time().unwrap_or(view.time);
        let ago = |at: &GroupTime| Duration::from_millis(time.0.saturating_sub(at.0));
        let outs = view.outs.iter().map(|(id, at)| (*id, ago(at)));
        let heard = beats.iter().filter(|(_, (at, _))| *at >= lead.since);
        let observed = Observations {
            silence,
            heard: heard.map(|(id, _)| *id).collect(),
            outs: outs.collect(),
            // During a recovery, mark nothing out before the inventory is known.
            held: match view.is_recovering() {
                true => view.topology.enclosures.keys().copied().collect(),
                false => view.maintenance.keys().copied().collect(),
            },
        };
        // Dead data is not rebuilt, and a silent node cannot report what it holds.
        let mut fill = planner::fill(view, &beats);
        fill.used.extend(&self.moves.occupied);
        let verdict = judge(
            &view.topology,
            &fill,
            &observed,
            &service.0.settings.liveness,
        );
        metrics()
            .braked_enclosures
            .set(i64::try_from(verdict.braked.len()).unwrap_or(i64::MAX));
        let maintained = i64::try_from(view.maintenance.len()).unwrap_or(i64::MAX);
        metrics().maintained.set(maintained);
        self.braked = verdict.braked.iter().map(|one| one.enclosure).collect();
        let mut commands = planner::drive_changes(view, &beats);
        commands.extend(ended_maintenance(service, view));
        for change in verdict.changes {
            log_change(view, &change);
            commands.push(RootCommand::JudgeEnclosure {
                id: change.enclosure,
                from: change.from,
                to: change.to,
            });
        }
        commands
    }
}

/// Logs the new state of an enclosure, as a warning when it is out of service.
fn log_change(view: &RootView, change: &Change) {
    let Change {
        enclosure,
        from,
        to,
    } = *change;
    if to >= EnclosureState::Down {
        let known = view.topology.enclosures.get(&enclosure);
        let data_port = known.map_or("", |known| &known.shard_address);
        tracing::warn!(%enclosure, ?from, ?to, data_port,
            "enclosure is out of service; check its process, its network and its data port");
    } else {
        tracing::info!(%enclosure, ?from, ?to, "enclosure state changed");
    }
}

/// Whether the retention period for unreferenced data after a restore has ended (PROTOCOLS 9).
fn forgets_recovery(service: &MetadataService, view: &RootView) -> bool {
    let until = view.recovery.and_then(|one| one.kept_until);
    let time = service.root_time().ok();
    until.is_some_and(|until| time.is_some_and(|time| time >= until))
}

/// Returns the commands that end expired maintenance windows.
fn ended_maintenance(service: &MetadataService, view: &RootView) -> Vec<RootCommand> {
    let Ok(time) = service.root_time() else {
        return Vec::new();
    };
    let over = view.maintenance.iter().filter(|(_, until)| **until <= time);
    let end = |(id, until): (&EnclosureId, &GroupTime)| RootCommand::EndMaintenance {
        id: *id,
        until: *until,
    };
    over.map(end).collect()
}

impl MetadataService {
    /// Proposes a control loop command. After a failure the next iteration derives it again.
    pub(super) async fn keep(&self, command: RootCommand) {
        let Ok(time) = self.root_time() else { return };
        let request = RequestId::new(self.0.env.random.next_u128());
        let deadline = GroupTime(time.0.saturating_add(DEADLINE_MS));
        let envelope = RootEnvelope {
            request,
            deadline,
            command,
        };
        let outcome = tokio::time::timeout(PROPOSE_MAX, self.propose_root(&envelope)).await;
        let command = &envelope.command;
        match outcome {
            Ok(Ok(Ok(_))) => tracing::debug!(?command, "control command committed"),
            Ok(Ok(Err(refusal))) => tracing::warn!(?command, %refusal, "control command rejected"),
            Ok(Err(MetadataError::NotLeader { .. })) | Err(_) => {}
            Ok(Err(error)) => {
                tracing::warn!(?command, %error, "failed to commit a control command")
            }
        }
    }
}

/// Whether a partition has expired rows left to process.
fn is_behind(group: &Group) -> bool {
    let info = group.with_rows(|rows| partition::read::info(rows, group.id).map_err(read::failed));
    matches!(info, Ok(Some(info)) if info.behind)
}

/// Whether a partition must tick like a busy one, so that an abandoned lease expires and a queue
/// entry becomes due on time.
fn is_awaited(group: &Group) -> bool {
    let young_ms = TICK_MAX.as_secs() * 1000;
    let read = |rows: &dyn Rows| partition::read::awaits_time(rows, group.id, young_ms);
    matches!(
        group.with_rows(|rows| read(rows).map_err(read::failed)),
        Ok(true)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_restart_discards_leader_state_but_tracks_running_tasks() {
        let task = || tokio::spawn(std::future::pending());
        let mut control = ControlLoop {
            braked: BTreeSet::from([EnclosureId::new(1)]),
            changes: BTreeMap::from([(PartitionId::ROOT, task())]),
            clearing: Some(task()),
            ..ControlLoop::default()
        };
        control.reset();
        assert!(control.braked.is_empty());
        assert!(control.changes.contains_key(&PartitionId::ROOT));
        assert!(control.clearing.is_some());
    }

    #[test]
    fn a_group_that_is_behind_is_told_the_time_at_once_and_an_idle_one_rarely() {
        let period = Duration::from_secs(5);
        let mut lead = Leadership {
            term: 1,
            since: Duration::ZERO,
            told: Duration::ZERO,
            applied: 7,
            behind: false,
            awaited: false,
        };
        assert!(!lead.is_due(period / 2, 8, period) && lead.is_due(period, 8, period));
        assert!(!lead.is_due(period, 7, period) && lead.is_due(TICK_MAX, 7, period));
        lead.awaited = true;
        assert!(!lead.is_due(period / 2, 7, period) && lead.is_due(period, 7, period));
        lead.behind = true;
        assert!(lead.is_due(period / 20, 7, period));
    }
}
