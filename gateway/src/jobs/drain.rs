//! Delivers the entries of a partition's queue.
//!
//! Two loops run side by side: one delivers new entries, and one those that were [set
//! aside](super::aside).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_meta::api::work::{Item, OutboxEntry, Queue, TaskOp};
use enfilade_meta::env;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::aside::{self, Aside, Count, Pass};
use super::state::printable;
use super::task::Lease;
use super::{JobError, Shape, TaskContext, batch, lanes, schedule};
use crate::store::remotes;
use crate::store::rules::day;
use crate::store::tier::format::crc64;
use crate::store::tier::pack::{self, PACKED_MAX, SLOTS};

/// An unreadable version is tried this often per day: every 30 seconds.
const RETRIES_PER_DAY: u32 = 2880;

/// The most entries that are read and acknowledged together.
const BATCH: u32 = 256;

/// The time after which a task makes way for the same queue in other partitions.
const TURN: Duration = Duration::from_secs(30);

/// The interval at which an idle loop looks for work while the other one is busy.
const POLL: Duration = Duration::from_millis(250);

/// New small versions wait for others to share their pack for at most this part of a day: five
/// minutes.
const GATHERS_PER_DAY: u32 = 288;

/// They wait only while another arrives within this time. A slower trickle costs a partition at
/// most 17,280 packs a day.
const GATHER_STEP: Duration = Duration::from_secs(5);

/// After this many failures in a row, the queue of a remote that does not respond waits as a whole.
const FAILURES_MAX: u32 = 32;

/// The age at which the entries of a queue are due; `None` if that is unknown.
pub(super) fn min_age(queue: Queue, documents: &Documents) -> Option<Duration> {
    match queue {
        Queue::Garbage(tier) => {
            remotes::by_id(documents, tier).map(|tier| Duration::from_millis(tier.keep_deleted_ms))
        }
        Queue::ExtractionRetries => Some(retry_delay(documents)),
        _ => Some(Duration::ZERO),
    }
}

type Visit<'a> = dyn Fn(OutboxEntry) -> BoxFuture<'a, Result<(), JobError>> + Send + Sync + 'a;

impl TaskContext {
    /// Delivers the entries that are at least `min_age` old: at least once, and in order per key
    /// where that matters. An entry whose visit returns `Failed` is counted and acknowledged; after
    /// `Retry` or `Waiting` it is set aside.
    ///
    /// # Errors
    /// If the queue as a whole must wait.
    pub(crate) async fn drain<F: Future<Output = Result<(), JobError>> + Send>(
        &self,
        min_age: Duration,
        visit: impl Fn(OutboxEntry) -> F + Send + Sync,
    ) -> Result<(), JobError> {
        let Shape::Drain(queue) = self.shape else {
            return Err(JobError::Failed("the job has no queue".to_owned()));
        };
        let drain = Drain {
            task: self,
            queue,
            min_age,
            visit: &|entry| visit(entry).boxed(),
            began: self.store().env.clock.now(),
            blocked: Mutex::default(),
            is_retrying: AtomicBool::new(false),
            over: CancellationToken::new(),
        };
        drain.run().boxed().await
    }
}

/// One run of a queue's task.
struct Drain<'a> {
    task: &'a TaskContext,
    queue: Queue,
    min_age: Duration,
    visit: &'a Visit<'a>,
    began: Duration,
    /// The hashed key and the sequence number of each entry that later ones must not overtake.
    blocked: Mutex<BTreeSet<(u64, u64)>>,
    is_retrying: AtomicBool,
    /// Cancelled when a loop has ended.
    over: CancellationToken,
}

/// The result of a visit that left its entry in the queue.
enum Left {
    Failed(String),
    Waiting(String),
    /// An earlier entry of its key is still there.
    Blocked,
}

/// The results of one batch.
#[derive(Default)]
struct Round {
    delivered: Vec<u64>,
    left: BTreeMap<u64, Left>,
    /// The failures since the last success.
    failures: u32,
    /// The object and the cause of the first failure.
    failure: Option<String>,
    /// The last entry up to which all were tried.
    reached: Option<(u64, u64)>,
}

impl Round {
    /// Records the results, and returns what was set aside.
    fn record(&self, aside: &mut Aside) -> Count {
        let (last, _) = self.reached.unwrap_or_default();
        let mut count = Count::default();
        if let Some(failure) = &self.failure {
            aside.latest = Some(printable(failure));
        }
        for sequence in &self.delivered {
            aside.causes.remove(sequence);
        }
        for (sequence, left) in self.left.range(..=last) {
            count.entries += 1;
            count.failing += u64::from(matches!(left, Left::Failed(_)));
            if let Left::Failed(cause) | Left::Waiting(cause) = left {
                aside.note(*sequence, cause);
            }
        }
        count
    }
}

fn key_hash(entry: &OutboxEntry) -> u64 {
    crc64(&[&entry.bucket.get().to_be_bytes(), entry.key.as_bytes()])
}

impl Drain<'_> {
    async fn run(&self) -> Result<(), JobError> {
        self.load().await?;
        let ending = async |work: BoxFuture<'_, Result<(), JobError>>| {
            let result = work.await;
            self.over.cancel();
            result
        };
        let (new, old) = (self.deliver_new().boxed(), self.retry_old().boxed());
        // The retries go first, so that the other loop sees them.
        let (old, new) = futures::join!(ending(old), ending(new));
        new.and(old)
    }

    /// The other queues only ask for a look at a version, which finds its latest state.
    const fn is_ordered(&self) -> bool {
        matches!(
            self.queue,
            Queue::Manifests(_) | Queue::Replication(_) | Queue::Notifications(_)
        )
    }

    fn with_aside<T>(&self, change: impl FnOnce(&mut Option<Aside>) -> T) -> T {
        change(&mut self.task.position.lock().state.aside)
    }

    /// Finds the entries that were set aside, here and before this partition was split off.
    async fn load(&self) -> Result<(), JobError> {
        let (work, queue) = (self.task.store().metadata.work(), self.queue);
        let own = work.partition_status(self.task.partition).await?;
        let found = Aside::of(queue, &own);
        self.with_aside(|aside| aside.clone_from(&found));
        if !self.is_ordered() {
            return Ok(());
        }
        let mut holders = Vec::new();
        if own.queue(queue).is_some_and(|it| it.after.is_some()) {
            holders = work.status().await?;
            holders.retain(|other| other.start < own.start);
        }
        holders.push(own);
        for holder in holders {
            let (mut after, is_own) = (0, holder.partition == self.task.partition);
            let frontier = Aside::of(queue, &holder).map_or(0, |aside| aside.frontier);
            while after < frontier {
                let entries = work
                    .outbox(holder.partition, queue, after, PAGE_MAX)
                    .await?;
                after = entries.last().map_or(frontier, |last| last.sequence);
                let entries = entries.iter().filter(|entry| entry.sequence <= frontier);
                let place = |entry| (key_hash(entry), entry.sequence * u64::from(is_own));
                self.blocked.lock().extend(entries.map(place));
            }
        }
        Ok(())
    }

    fn has_time(&self) -> bool {
        let now = self.task.store().env.clock.now();
        now.saturating_sub(self.began) < TURN && !self.over.is_cancelled()
    }

    async fn pause(&self, time: Duration) -> Result<(), JobError> {
        let pause = self.task.store().env.clock.sleep(time);
        let paused = self.task.stop.run_until_cancelled(pause).await;
        paused.ok_or(JobError::Interrupted)
    }

    async fn deliver_new(&self) -> Result<(), JobError> {
        let task = self.task;
        let mut after = self.with_aside(|aside| aside.as_ref().map_or(0, |it| it.frontier));
        while self.has_time() || self.is_retrying.load(Ordering::Relaxed) {
            let entries = self.due_entries(after).await?;
            if entries.is_empty() && !self.is_retrying.load(Ordering::Relaxed) {
                break;
            } else if entries.is_empty() {
                self.pause(POLL).await?;
                continue;
            }
            let (round, result) = self.deliver(entries).await;
            let Some((last, since)) = round.reached else {
                return result;
            };
            after = last;
            let is_clear = self.with_aside(|aside| aside.is_none());
            if is_clear && round.left.range(..=last).next().is_none() {
                let passed = round.delivered.iter().filter(|it| **it <= last).count();
                task.position.lock().state.clear_error();
                task.progress(|progress| progress.scanned += passed as u64);
                task.persist(Lease::Renew, Some((self.queue, last))).await?;
            } else {
                self.acknowledge(&round).await?;
                let requested = self.requested();
                self.with_aside(|aside| {
                    let aside = aside.get_or_insert_with(|| Aside {
                        requested,
                        ..Aside::default()
                    });
                    (aside.frontier, aside.since) = (last, since);
                    let more = round.record(aside);
                    if more.entries > 0 {
                        aside.add(more, task.now_ms());
                    }
                });
                task.persist(Lease::Renew, None).await?;
            }
            result?;
        }
        Ok(())
    }

    fn requested(&self) -> u64 {
        aside::requested(&self.task.store().view.documents(), self.queue)
    }

    async fn retry_old(&self) -> Result<(), JobError> {
        while self.has_time() {
            let documents = self.task.store().view.documents();
            let requested = aside::requested(&documents, self.queue);
            let discards = aside::is_discard_requested(&documents, self.task.id());
            let now_ms = self.task.now_ms();
            let next = self.with_aside(|aside| {
                let is_due = |it: &&mut Aside| it.rest(requested, now_ms).is_zero();
                let aside = aside.as_mut().filter(is_due)?;
                if std::mem::replace(&mut aside.requested, requested) < requested {
                    aside.pass = Some(Pass {
                        discards_to: discards.then_some(aside.frontier),
                        ..Pass::default()
                    });
                }
                Some((aside.pass.get_or_insert_default().after, aside.frontier))
            });
            match next {
                Some((after, frontier)) => {
                    self.is_retrying.store(true, Ordering::Relaxed);
                    let result = self.retry_batch(after, frontier).await;
                    self.is_retrying.store(false, Ordering::Relaxed);
                    result?;
                }
                None => {
                    let pause = self.task.store().env.clock.sleep(POLL);
                    self.over.run_until_cancelled(pause).await;
                }
            }
        }
        Ok(())
    }

    async fn retry_batch(&self, after: u64, frontier: u64) -> Result<(), JobError> {
        let (task, work) = (self.task, self.task.store().metadata.work());
        let mut entries =
            (work.outbox(task.partition, self.queue, after, env::page(BATCH))).await?;
        entries.retain(|entry| entry.sequence <= frontier);
        let is_end = entries.is_empty();
        let (round, result) = self.deliver(entries).await;
        self.acknowledge(&round).await?;
        self.with_aside(|aside| {
            let Some(aside) = aside else {
                return;
            };
            let (mut pass, delivered) = (aside.pass.unwrap_or_default(), round.delivered.len());
            pass.left += round.record(aside);
            pass.after = round.reached.map_or(after, |(last, _)| last);
            pass.delivered += delivered as u64;
            aside.count.entries = aside.count.entries.saturating_sub(delivered as u64);
            aside.count.failing = aside.count.failing.min(aside.count.entries);
            aside.pass = Some(pass);
            if is_end && aside.frontier == frontier {
                aside.conclude(pass, task.now_ms());
            }
        });
        task.persist(Lease::Renew, None).await?;
        result
    }

    /// Removes the delivered entries of a batch, and no others.
    async fn acknowledge(&self, round: &Round) -> Result<(), JobError> {
        let (task, count) = (self.task, round.delivered.len() as u64);
        if count == 0 {
            return Ok(());
        }
        let op = TaskOp::Acknowledge {
            fence: task.fence,
            queue: self.queue,
            sequences: round.delivered.clone(),
        };
        let work = task.store().metadata.work();
        let outcome = work.task(task.partition, task.row, op).await?;
        outcome.map_err(|_| JobError::Interrupted)?;
        task.position.lock().state.clear_error();
        task.progress(|progress| progress.scanned += count);
        Ok(())
    }

    /// Whether an entry's visit shares its requests with others, and so waits for them.
    fn is_batched(&self, entry: &OutboxEntry) -> bool {
        match (&entry.item, self.queue) {
            (Item::Message { version, .. }, Queue::Placement) => version.len < PACKED_MAX,
            (Item::Released { name, .. }, _) => pack::member(name).is_some(),
            _ => false,
        }
    }

    async fn due_entries(&self, after: u64) -> Result<Vec<OutboxEntry>, JobError> {
        let (task, queue) = (self.task, self.queue);
        let (store, work) = (task.store(), task.store().metadata.work());
        let mut entries = work
            .outbox(task.partition, queue, after, env::page(BATCH))
            .await?;
        if entries.is_empty() {
            return Ok(entries);
        }
        let is_short = |entries: &[OutboxEntry]| entries.len() < env::page(BATCH) as usize;
        let is_small = |entry: &OutboxEntry| self.is_batched(entry);
        let longest = (day(&store.view.documents()) / GATHERS_PER_DAY).max(batch::OPEN_MAX);
        let mut is_filling = false;
        if queue == Queue::Placement
            && is_short(&entries)
            && task.packs()
            && entries.iter().any(is_small)
        {
            // A trickle of small objects then shares a pack too.
            self.pause(GATHER_STEP.min(longest)).await?;
            let before = entries.len();
            entries = work
                .outbox(task.partition, queue, after, env::page(BATCH))
                .await?;
            is_filling =
                entries.len() > before && is_short(&entries) && entries.iter().all(is_small);
        }
        // Read second, so that it includes everything that was queued with the entries.
        let status = work.partition_status(task.partition).await?;
        let waited =
            |entry: &OutboxEntry| Duration::from_millis(status.now.0.saturating_sub(entry.since.0));
        if is_filling && waited(&entries[0]) + GATHER_STEP < longest {
            // The task makes way for other partitions, and is due again at once.
            return Ok(Vec::new());
        }
        store.view.wait_fresh().await?;
        let age = min_age(queue, &store.view.documents());
        let age = age.unwrap_or(Duration::MAX).max(self.min_age);
        let is_due =
            |entry: &&OutboxEntry| schedule::is_entry_due(queue, entry.since, age, &status);
        let due = entries.iter().take_while(is_due).count();
        if let Some(first) = entries.first().filter(|_| due == 0) {
            self.with_aside(|aside| aside.iter_mut().for_each(|it| it.since = first.since.0));
        }
        entries.truncate(due);
        Ok(entries)
    }

    /// Visits a batch.
    async fn deliver(&self, entries: Vec<OutboxEntry>) -> (Round, Result<(), JobError>) {
        let places = Vec::from_iter(entries.iter().map(|entry| (entry.sequence, entry.since.0)));
        let (mut keys, mut lane_of) = (Vec::<VecDeque<_>>::new(), BTreeMap::new());
        for (index, entry) in entries.into_iter().enumerate() {
            let lane = lane_of.entry((entry.bucket, entry.key.clone()));
            let lane = *lane.or_insert_with(|| {
                keys.push(VecDeque::new());
                keys.len() - 1
            });
            keys[lane].push_back((index, entry));
        }
        let (round, packs) = (Mutex::new(Round::default()), self.task.packs());
        let step = |entry| self.step(entry, &round);
        let reached = |index: usize| round.lock().reached = places[..index].last().copied();
        let width = |entry: &OutboxEntry| match packs && self.is_batched(entry) {
            true => SLOTS,
            false => lanes::LANES_MAX,
        };
        let result = lanes::run(keys, places.len(), width, &self.task.stop, step, reached).await;
        (round.into_inner(), result)
    }

    async fn step(&self, entry: OutboxEntry, round: &Mutex<Round>) -> Result<(), JobError> {
        let (task, sequence, hash) = (self.task, entry.sequence, key_hash(&entry));
        let (bucket, key) = (entry.bucket, entry.key.clone());
        let object = || {
            format!(
                "{}/{key}",
                aside::bucket_name(&task.store().view.root(), bucket)
            )
        };
        let is_blocked = (self
            .blocked
            .lock()
            .range((hash, 0)..(hash, sequence))
            .next())
        .is_some();
        let left = match is_blocked {
            true => Some(Left::Blocked),
            false => match (self.visit)(entry).await {
                Ok(()) => None,
                Err(JobError::Interrupted) => return Err(JobError::Interrupted),
                Err(JobError::Failed(cause)) => {
                    task.count_failure(&object(), &cause);
                    None
                }
                Err(JobError::Retry(cause)) if self.discards(sequence) => {
                    task.count_failure(&object(), &format!("discarded on request: {cause}"));
                    None
                }
                Err(JobError::Waiting(cause)) => Some(Left::Waiting(cause)),
                Err(JobError::Retry(cause)) => Some(Left::Failed(cause)),
            },
        };
        let Some(left) = left else {
            self.blocked.lock().remove(&(hash, sequence));
            let mut round = round.lock();
            round.delivered.push(sequence);
            round.failures = 0;
            return Ok(());
        };
        if let Left::Failed(cause) | Left::Waiting(cause) = &left {
            let is_failure = matches!(left, Left::Failed(_));
            if is_failure && self.is_down(round).await {
                return Err(JobError::Retry(format!("{}: {cause}", object())));
            }
            if is_failure && round.lock().failure.is_none() {
                round.lock().failure = Some(format!("{}: {cause}", object()));
                let kind = task.job.record.spec.kind();
                tracing::warn!(kind, object = ?object(), ?cause, "set an entry of a queue aside");
                task.shared.metrics.retries.with_label_values(&[kind]).inc();
            }
        }
        if self.is_ordered() {
            self.blocked.lock().insert((hash, sequence));
        }
        round.lock().left.insert(sequence, left);
        Ok(())
    }

    /// Whether an operator has asked to drop an entry if it fails again.
    fn discards(&self, sequence: u64) -> bool {
        let last = self.with_aside(|aside| aside.as_ref()?.pass?.discards_to);
        last.is_some_and(|last| sequence <= last)
    }

    /// Counts a failure, and returns whether the queue's remote fails as a whole.
    async fn is_down(&self, round: &Mutex<Round>) -> bool {
        let failures = {
            let mut round = round.lock();
            round.failures += 1;
            round.failures
        };
        match self.queue.remote().filter(|_| failures == FAILURES_MAX) {
            Some(remote) => !self.task.store().remotes.responds(remote).await,
            None => false,
        }
    }
}

/// The age at which the entries of [`Queue::ExtractionRetries`] are due.
fn retry_delay(documents: &Documents) -> Duration {
    day(documents) / RETRIES_PER_DAY
}
