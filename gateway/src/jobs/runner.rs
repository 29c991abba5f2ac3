//! The worker of a gateway that finds due tasks and runs them.

use std::collections::{HashMap, HashSet};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::work::{JobId, Task, TaskOp};
use enfilade_meta::workers::Supervisor;
use tokio::task::{self, JoinSet};
use tokio_util::sync::CancellationToken;

use super::Handlers;
use super::catalog::{self, Job};
use super::room::TakenSpace;
use super::schedule::{self, Claim, Timing};
use super::spec::SUBMITTED_END;
use super::statuses::Statuses;
use super::{JobError, JobMetrics, JobSpec, JobState, Pacer, Shape, drain, execution, job_of};
use crate::jobs::extractor::Extractor;
use crate::store::Store;
use crate::store::rules::{day, inline};

/// The interval between two looks at the partitions, and its growth with each that was read.
const POLL: Duration = Duration::from_millis(250);
const POLL_PER_PARTITION: Duration = Duration::from_millis(20);

/// The interval while only standing scans exist, unless their period is shorter.
const POLL_IDLE: Duration = Duration::from_secs(10);

/// The longest interval between rounds. A round without jobs sends no request.
const POLL_MAX: Duration = Duration::from_secs(60);

/// However many nodes extract, together they look at the partitions as often as this many.
const EXTRACTORS_POLLING: usize = 6;

/// The most tasks of one job on one gateway.
const JOB_TASKS_MAX: usize = 2;

/// The most tasks of submitted jobs on one gateway. Standing jobs do not count, so a long scan
/// delays no queue. Nor do scrubs, which may take weeks, and repairs, which must not wait.
const SUBMITTED_TASKS_MAX: usize = 4;

/// The time between seeing an expired lease and claiming its task. The first tick of an idle
/// partition can end a new lease at once, and a holder that is alive renews it within this time.
const TAKEOVER_DELAY: Duration = Duration::from_secs(5);

/// The rows of an ended job refuse the writes of a stalled gateway for this long.
const ROWS_KEPT_MS: u64 = 10 * 60 * 1000;

/// Ended jobs are listed for a week, up to this number.
const ENDED_MAX: usize = 200;
const ENDED_KEPT_MS: u64 = 7 * 86_400_000;

/// The time that tasks get to release their leases at shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs jobs on a gateway. Dropping it abandons its leases, as a crash does.
pub struct JobRunner {
    workers: Supervisor,
}

/// The parts of a gateway that tasks use.
pub(super) struct Shared {
    pub(super) store: Store,
    pub(super) handlers: Handlers,
    pub(super) metrics: JobMetrics,
    pub(super) pacer: Pacer,
    pub(super) space: TakenSpace,
    /// The name of this gateway in leases.
    pub(super) holder: String,
    /// A runner with an extractor runs the jobs of extraction and no others. It leaves the queue
    /// metrics and the cleaning up to the gateways.
    pub(super) extractor: Option<Extractor>,
}

impl JobRunner {
    pub(crate) fn start(
        store: Store,
        handlers: Handlers,
        metrics: JobMetrics,
        pacer: Pacer,
        holder: &str,
        extractor: Option<Extractor>,
    ) -> Self {
        let stop = CancellationToken::new();
        let workers = Supervisor::new(Arc::clone(&store.env.clock), stop.clone());
        let shared = Arc::new(Shared {
            store,
            handlers,
            metrics,
            pacer,
            space: TakenSpace::default(),
            holder: holder.to_owned(),
            extractor,
        });
        workers.spawn("jobs", move || {
            let dispatcher = Dispatcher {
                shared: Arc::clone(&shared),
                documents: Arc::default(),
                documents_at: Duration::ZERO,
                jobs: Vec::new(),
                moves_inline: false,
                tight: false,
                statuses: Statuses::default(),
                tasks: JoinSet::new(),
                slots: HashMap::new(),
                expired: HashMap::new(),
                stop: stop.clone(),
            };
            dispatcher.run()
        });
        Self { workers }
    }

    /// Stops all tasks and releases their leases, so that other gateways continue at once.
    pub async fn stop(self) {
        self.workers.shutdown().await;
    }
}

/// A task that this gateway runs.
struct Slot {
    job: JobId,
    claim: Claim,
    /// Whether it counts towards [`SUBMITTED_TASKS_MAX`].
    limited: bool,
    stop: CancellationToken,
    gauge: prometheus::IntGauge,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

struct Dispatcher {
    shared: Arc<Shared>,
    /// The snapshot that `jobs` was derived from.
    documents: Arc<Documents>,
    /// When that snapshot was taken.
    documents_at: Duration,
    jobs: Vec<Job>,
    /// Whether `jobs` includes the standing job that moves inline objects.
    moves_inline: bool,
    /// Whether a metadata device was nearly full in the last round.
    tight: bool,
    statuses: Statuses,
    tasks: JoinSet<bool>,
    slots: HashMap<task::Id, Slot>,
    /// The time at which each expired lease was first seen.
    expired: HashMap<Claim, Duration>,
    stop: CancellationToken,
}

impl Dispatcher {
    async fn run(mut self) {
        let (stop, shared) = (self.stop.clone(), Arc::clone(&self.shared));
        let work = async {
            loop {
                let interval = self.round().await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "failed to look for due tasks; retrying");
                    Some(POLL * 4)
                });
                // Time alone makes inline objects cold.
                let longest = (super::day(&self.documents) / 2).min(POLL_MAX);
                self.wait(interval.map_or(longest, |time| time.min(longest)))
                    .await;
            }
        };
        stop.run_until_cancelled(work).await;
        tokio::select! {
            () = async { while self.tasks.join_next().await.is_some() {} } => {}
            () = shared.store.env.clock.sleep(RELEASE_TIMEOUT) => {}
        }
    }

    /// Waits until the documents or the conditions in root change, a task is done, or `interval`
    /// has passed. A burst of changes causes one round per [`POLL`].
    async fn wait(&mut self, interval: Duration) {
        let Store { env, view, .. } = &self.shared.store;
        let (mut changes, known) = (view.changes(), self.documents.revision());
        let conditions = |root: &RootView| (root.is_recovering(), root.tight);
        let before = (changes.borrow().is_recovering(), self.tight);
        // The jitter lets different gateways be the first to see a due task.
        let jitter = 0.75 + (env.random.next_u64() % 512) as f64 / 1024.0;
        let mut timer = std::pin::pin!(env.clock.sleep(interval.mul_f64(jitter)));
        let earliest = self.documents_at + POLL;
        while view.documents().revision() == known && conditions(&view.root()) == before {
            tokio::select! {
                () = &mut timer => return,
                Ok(()) = changes.changed() => {}
                Some(ended) = self.tasks.join_next_with_id() => {
                    let (id, done) = ended.unwrap_or_else(|error| (error.id(), false));
                    self.slots.remove(&id);
                    if done {
                        return;
                    }
                }
            }
        }
        env.clock
            .sleep(earliest.saturating_sub(env.clock.now()))
            .await;
    }

    /// Starts the due tasks. Returns the time until the next round; `None` without any work.
    async fn round(&mut self) -> Result<Option<Duration>, JobError> {
        let shared = Arc::clone(&self.shared);
        let Store { view, env, .. } = &shared.store;
        while let Some(ended) = self.tasks.try_join_next_with_id() {
            self.slots
                .remove(&ended.map_or_else(|error| error.id(), |(id, _)| id));
        }
        let root = view.wait_fresh().await?;
        let (suspended, documents) = (root.is_recovering(), view.documents());
        let extracts = shared.extractor.is_some();
        let moves_inline = inline::is_scheduled(&root, &documents, env.clock.wall_ms());
        if documents.revision() != self.documents.revision()
            || (moves_inline, root.tight) != (self.moves_inline, self.tight)
        {
            (self.moves_inline, self.tight) = (moves_inline, root.tight);
            self.jobs = catalog::all(&documents);
            (self.jobs).retain(|job| moves_inline || job.record.spec != JobSpec::Inline);
            (self.jobs).retain(|job| !extracts || job.record.spec.is_extraction());
            (self.documents, self.documents_at) = (documents, env.clock.now());
            self.statuses.invalidate();
            if !extracts {
                shared.metrics.forget_queues();
            }
        }
        for slot in self.slots.values() {
            let runs = |job: &Job| job.id == slot.job && job.record.state == JobState::Running;
            if suspended || !self.jobs.iter().any(runs) {
                slot.stop.cancel();
            }
        }
        if suspended {
            return Ok(Some(POLL * 4));
        }
        let now_ms = env.clock.wall_ms();
        let interval = self
            .jobs
            .iter()
            .filter_map(|job| self.interval(job, now_ms));
        let Some(interval) = interval.min() else {
            self.purge(now_ms).await?;
            return Ok(None);
        };
        let work = shared.store.metadata.work();
        let read = self.statuses.refresh(work, env.clock.now(), now_ms).await?;
        if read > 0 {
            self.plan_reads();
            self.start_due();
            self.share_bandwidth();
        }
        if read > 0 && !extracts {
            (shared.metrics).observe(&self.jobs, &self.documents, self.statuses.all());
            self.remove_rows(now_ms).await?;
        }
        self.purge(now_ms).await?;
        let interval = if self.expired.is_empty() {
            interval
        } else {
            POLL
        };
        let nodes = if extracts {
            root.topology.enclosures.len()
        } else {
            1
        };
        let stretch = nodes.div_ceil(EXTRACTORS_POLLING).max(1) as u32;
        Ok(Some(
            (interval + POLL_PER_PARTITION * read as u32) * stretch,
        ))
    }

    /// The interval at which a job needs a look at the partitions.
    fn interval(&self, job: &Job, now_ms: u64) -> Option<Duration> {
        match (&job.record.spec, job.record.ended_ms) {
            (_, Some(ended)) => (now_ms < ended + 2 * ROWS_KEPT_MS).then_some(POLL_IDLE * 6),
            (JobSpec::Queue(_), _) => Some(POLL),
            _ if job.record.state == JobState::Paused => None,
            (spec, _) if job.is_standing() && !self.is_divided(job) => {
                let period = schedule::period(spec, super::day(&self.documents), self.tight);
                Some((period / 2).min(POLL_IDLE))
            }
            _ => Some(POLL),
        }
    }

    fn is_divided(&self, job: &Job) -> bool {
        let mut all = self.statuses.all().iter();
        all.any(|status| schedule::is_divided(job, status))
    }

    /// Decides when each partition must be read again.
    fn plan_reads(&mut self) {
        let shaped = |job| Some((job, shape_and_timing(job, &self.documents, self.tight)?));
        let jobs: Vec<_> = self.jobs.iter().filter_map(shaped).collect();
        self.statuses.plan(|index, status| {
            let jobs = jobs.iter();
            let rests = jobs.map(|(job, how)| schedule::rest(job, *how, status, index == 0));
            rests.min().unwrap_or(Duration::MAX)
        });
    }

    /// Divides the bandwidth limit of each remote among the gateways whose tasks may use it.
    fn share_bandwidth(&self) {
        let Shared { store, holder, .. } = &*self.shared;
        for remote in store.remotes.all() {
            let mut holders = HashSet::from([holder.as_str()]);
            let uses = |task: &&Task| {
                let job = self.jobs.iter().find(|job| job.id == job_of(task.job));
                job.is_some_and(|job| job.record.spec.transfers_with(remote.id))
            };
            let limited = self.statuses.all().iter();
            for status in limited.filter(|_| remote.options.bandwidth.is_some()) {
                let leased = status.tasks.iter().filter(|it| it.is_leased(status.now));
                holders.extend(leased.filter(uses).map(|task| task.holder.as_str()));
            }
            store
                .remotes
                .share_bandwidth(remote.id, holders.len() as u64);
        }
    }

    fn start_due(&mut self) {
        let (now, seen) = (self.shared.store.env.clock.now(), take(&mut self.expired));
        let extracts = self.shared.extractor.is_some();
        let running = (self.jobs.iter()).filter(|job| job.record.spec.is_extraction() == extracts);
        for job in running.filter(|job| job.record.state == JobState::Running) {
            let Some((shape, timing)) = shape_and_timing(job, &self.documents, self.tight) else {
                continue;
            };
            let mut claims = schedule::due(job, shape, timing, self.statuses.all());
            // In random order, gateways rarely compete for a task and no partition starves.
            claims.sort_by_cached_key(|_| self.shared.store.env.random.next_u64());
            let mut has_slice = false;
            for claim in claims {
                if claim.expired.is_some() {
                    let since = seen.get(&claim).copied().unwrap_or(now);
                    self.expired.insert(claim, since);
                    if now < since + TAKEOVER_DELAY {
                        continue;
                    }
                }
                let scans = job_of(claim.id) == job.id;
                let is_upkeep = matches!(job.record.spec, JobSpec::Scrub { .. } | JobSpec::Repair);
                let limited = scans && !job.is_standing() && !is_upkeep;
                let is_slice = scans && claim.id != job.id;
                // One slice per round, so that the other gateways get theirs.
                if !has_room(&self.slots, job.id, claim, limited) || (is_slice && has_slice) {
                    continue;
                }
                has_slice |= is_slice;
                let (shared, stop) = (Arc::clone(&self.shared), self.stop.child_token());
                let gauge = (shared.metrics.tasks).with_label_values(&[job.record.spec.kind()]);
                gauge.inc();
                shared.metrics.expose(job.record.spec.kind());
                let work = execution::run(shared, job.clone(), claim, stop.clone());
                let slot = Slot {
                    job: job.id,
                    claim,
                    limited,
                    stop,
                    gauge,
                };
                self.slots.insert(self.tasks.spawn(work).id(), slot);
            }
        }
    }

    /// Removes the rows of jobs that ended long ago or no longer exist.
    async fn remove_rows(&mut self, now_ms: u64) -> Result<(), JobError> {
        let store = &self.shared.store;
        let is_obsolete = |row: JobId| {
            let standing = row.0 >> 56 != 0;
            let id = JobId(if standing {
                job_of(row).0
            } else {
                row.0 % SUBMITTED_END
            });
            match self.jobs.iter().find(|job| job.id == id) {
                Some(job) => (job.record.ended_ms).is_some_and(|at| at + ROWS_KEPT_MS < now_ms),
                // Only the queues of a removed remote never return.
                None if standing => row.0 << 8 != 0,
                None => self.documents.get(&catalog::key(id)).is_none(),
            }
        };
        let mut obsolete = Vec::new();
        for status in self.statuses.all() {
            let rows = status.tasks.iter().filter(|task| is_obsolete(task.job));
            obsolete.extend(rows.map(|task| (status.partition, task.job)));
        }
        if obsolete.is_empty() {
            return Ok(());
        }
        self.statuses.invalidate();
        // A row may belong to a job that is newer than this gateway's documents.
        store.view.refresh().await?;
        if store.view.documents().revision() == self.documents.revision() {
            for (partition, id) in obsolete.into_iter().take(16) {
                let removed = store.metadata.work().task(partition, id, TaskOp::Remove);
                drop(removed.await?);
            }
        }
        Ok(())
    }

    /// Deletes the documents of old jobs.
    async fn purge(&self, now_ms: u64) -> Result<(), JobError> {
        let ended = self.jobs.iter();
        let mut ended: Vec<_> = ended
            .filter_map(|j| Some((j.record.ended_ms?, j)))
            .collect();
        ended.sort_by_key(|(at, _)| *at);
        let expired = ended.partition_point(|(at, _)| at + ENDED_KEPT_MS < now_ms);
        let count = expired.max(ended.len().saturating_sub(ENDED_MAX)).min(16);
        if count > 0 && self.shared.extractor.is_none() {
            let edits = ended[..count].iter().map(|(_, job)| job.delete()).collect();
            let Store { metadata, env, .. } = &self.shared.store;
            // A refusal means that another gateway was first.
            drop(catalog::edit(&**metadata, env, edits).await?);
        }
        Ok(())
    }
}

/// The inputs of a job's schedule; `None` if this release has no handler for it.
fn shape_and_timing(job: &Job, documents: &Documents, tight: bool) -> Option<(Shape, Timing)> {
    let shape = job.record.spec.shape()?;
    let min_age = match shape {
        Shape::Drain(queue) => drain::min_age(queue, documents),
        Shape::Scan | Shape::Single => None,
    };
    let (day, min_age) = (day(documents), min_age.unwrap_or(Duration::MAX));
    Some((
        shape,
        Timing {
            day,
            min_age,
            tight,
        },
    ))
}

fn has_room(slots: &HashMap<task::Id, Slot>, job: JobId, claim: Claim, limited: bool) -> bool {
    let count = |test: &dyn Fn(&Slot) -> bool| slots.values().filter(|slot| test(slot)).count();
    count(&|slot| (slot.claim.id, slot.claim.partition) == (claim.id, claim.partition)) == 0
        && count(&|slot| slot.job == job) < JOB_TASKS_MAX
        && (!limited || count(&|slot| slot.limited) < SUBMITTED_TASKS_MAX)
}
