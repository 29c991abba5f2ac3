//! Decides when this process trims its Raft logs and reclaims the space of deleted data
//! (PROTOCOLS 8).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::device::FillLevel;
use enfilade_meta::env::spawn_blocking;
use enfilade_placement::{EnclosureId, EnclosureState, PartitionId};
use tokio::task::JoinHandle;

use super::MetadataService;
use crate::metrics::metrics;
use crate::raft::database::Database;

/// A round starts no further compaction after this time.
const ROUND: Duration = Duration::from_secs(1);
/// The pause after a round is at least this multiple of the time it took.
const PAUSE_FACTOR: u32 = 20;
/// Minimum pause between rounds.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// The minimum age of a trimmed log entry, in tick intervals: 15 seconds by default. By then the
/// enclosure of a replica that has missed the entry is no longer considered up.
const TRIM_TICKS: u32 = 3;

/// The schedule of space reclamation.
pub(super) struct Reclaimer {
    database: Arc<Database>,
    round: Option<JoinHandle<Round>>,
    /// When the next ordinary round is due. Sweeps have their own schedule.
    round_at: Duration,
    sweep: Sweep,
    /// The count of deleted inline rows at the last mark. It is unknown at the start, because rows
    /// may have been deleted before it.
    deleted: Option<u64>,
    mark_at: Duration,
    /// The applied indices at the last mark, if rows were deleted before it.
    marked: BTreeMap<PartitionId, u64>,
    /// The indices of earlier marks, up to which logs have yet to be trimmed.
    due: BTreeMap<PartitionId, u64>,
}

/// A finished round.
#[derive(Default)]
struct Round {
    took: Duration,
    /// If it belongs to a sweep, whether that is complete.
    swept: Option<bool>,
}

/// The running or the last sweep: the rounds that compact everything on a device with little space.
#[derive(Default)]
struct Sweep {
    is_running: bool,
    /// The time that its rounds took.
    took: Duration,
    /// The count of deleted rows when it began.
    deleted: u64,
    /// The earliest start of another round, which leaves half of the time to other work.
    rested_at: Duration,
    /// When the next sweep is due on a device on which no client waits for it.
    due_at: Duration,
}

impl Sweep {
    fn is_due(&self, room: FillLevel, deleted: u64, now: Duration) -> bool {
        let is_urgent = room == FillLevel::Full && deleted != self.deleted;
        let is_wanted = self.is_running || is_urgent || now >= self.due_at;
        room != FillLevel::Ample && is_wanted && now >= self.rested_at
    }

    fn end_round(&mut self, took: Duration, is_complete: bool, now: Duration) {
        self.is_running = !is_complete;
        self.took += took;
        self.rested_at = now.saturating_add(took);
        self.due_at = now.saturating_add(pause_after(self.took));
    }
}

fn pause_after(work: Duration) -> Duration {
    work.saturating_mul(PAUSE_FACTOR).max(PAUSE_MIN)
}

impl Reclaimer {
    pub(super) fn new(database: Arc<Database>) -> Self {
        Self {
            database,
            round: None,
            round_at: Duration::ZERO,
            sweep: Sweep::default(),
            deleted: None,
            mark_at: Duration::ZERO,
            marked: BTreeMap::new(),
            due: BTreeMap::new(),
        }
    }

    /// Starts the work that is due, without waiting for it.
    pub(super) async fn step(&mut self, service: &MetadataService, room: FillLevel) {
        let now = service.0.env.clock.now();
        // As in the control loop: a replica that has missed a split must still get it from the log.
        let may_purge = !service.0.groups.awaits_leader();
        self.mark(service, now);
        if may_purge {
            self.trim_logs(service).await;
        }
        if let Some(round) = self.round.take_if(|round| round.is_finished()) {
            let Round { took, swept } = round.await.unwrap_or_default();
            metrics().reclaim_seconds.inc_by(took.as_secs_f64());
            match swept {
                Some(is_complete) => self.sweep.end_round(took, is_complete, now),
                None => self.round_at = now.saturating_add(pause_after(took)),
            }
        }
        if self.round.is_some() {
            return;
        }
        let held = self.database.hold();
        let deleted = held.and_then(|held| Ok(held.rocks()?.deleted_rows()));
        let deleted = deleted.unwrap_or_default();
        let sweeps = self.sweep.is_due(room, deleted, now);
        if sweeps && !self.sweep.is_running {
            self.sweep = Sweep {
                deleted,
                ..Sweep::default()
            };
            if may_purge {
                for group in service.0.groups.all() {
                    group.purge_log().await;
                }
            }
        }
        if sweeps || now >= self.round_at {
            self.round = Some(self.start_round(service, sweeps));
        }
    }

    /// Periodically makes the last mark due, and sets a new one if inline rows were deleted.
    fn mark(&mut self, service: &MetadataService, now: Duration) {
        if now < self.mark_at {
            return;
        }
        self.mark_at = now.saturating_add(service.0.settings.keeper.tick * TRIM_TICKS);
        self.due.append(&mut self.marked);
        let held = self.database.hold();
        let deleted = held.and_then(|held| Ok(held.rocks()?.deleted_inline_rows()));
        let deleted = deleted.ok();
        if std::mem::replace(&mut self.deleted, deleted) == deleted {
            return;
        }
        for group in service.0.groups.all() {
            if group.id != PartitionId::ROOT {
                self.marked.insert(group.id, *group.applied().borrow());
            }
        }
    }

    async fn trim_logs(&mut self, service: &MetadataService) {
        if self.due.is_empty() {
            return;
        }
        let view = service.known_view();
        let state_of = |replica: u64| {
            let id = u32::try_from(replica).ok().map(EnclosureId::new);
            let known = view.as_ref().zip(id);
            let enclosure = known.and_then(|(view, id)| view.topology.enclosures.get(&id));
            enclosure.map_or(EnclosureState::Suspect, |enclosure| enclosure.state)
        };
        let settings = &service.0.settings.raft;
        for (id, upto) in std::mem::take(&mut self.due) {
            if let Some(group) = service.0.groups.get(id)
                && !group.trim_log(upto, settings, &state_of).await
            {
                self.due.insert(id, upto);
            }
        }
    }

    fn start_round(&self, service: &MetadataService, sweeps: bool) -> JoinHandle<Round> {
        let database = Arc::clone(&self.database);
        let clock = Arc::clone(&service.0.env.clock);
        let stop = service.0.stop.clone();
        spawn_blocking(move || {
            let began = clock.now();
            let took = || clock.now().saturating_sub(began);
            let may_continue = || took() < ROUND && !stop.is_cancelled();
            let is_complete = run_round(&database, sweeps, &may_continue).unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to reclaim space on the metadata device");
                true
            });
            Round {
                took: took(),
                swept: sweeps.then_some(is_complete),
            }
        })
    }
}

/// Returns whether no sweep is left incomplete.
fn run_round(
    database: &Database,
    sweeps: bool,
    may_continue: &dyn Fn() -> bool,
) -> io::Result<bool> {
    let held = database.hold()?;
    let rocks = held.rocks()?;
    if sweeps {
        return rocks.sweep(may_continue);
    }
    // A compaction that meets the damage would stop a lone replica that still serves the rest.
    if !rocks.is_damaged() {
        rocks.reclaim(may_continue)?;
    }
    Ok(true)
}
