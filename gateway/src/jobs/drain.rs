//! Delivers the entries of a partition's queue.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use enfilade_core::api::document::Documents;
use enfilade_core::api::work::{OutboxEntry, Queue};

use super::task::Lease;
use super::{JobError, Shape, TaskContext, lanes, schedule};
use crate::store::remotes;
use crate::store::rules::day;

/// An unreadable version is tried this often per day: every 30 seconds.
const RETRIES_PER_DAY: u32 = 2880;

/// The most entries that are read and acknowledged together.
const BATCH: u32 = 256;

/// The time after which a task makes way for the same queue in other partitions.
const TURN: Duration = Duration::from_secs(30);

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

impl TaskContext {
    /// Delivers the entries that are at least `min_age` old: at least once, and in order per key.
    /// An entry whose visit returns `Failed` is counted and acknowledged.
    ///
    /// # Errors
    /// The first other error. Its entry and all later ones stay in the queue.
    pub(crate) async fn drain<F: Future<Output = Result<(), JobError>> + Send>(
        &self,
        min_age: Duration,
        visit: impl Fn(OutboxEntry) -> F + Send + Sync,
    ) -> Result<(), JobError> {
        let Shape::Drain(queue) = self.shape else {
            return Err(JobError::Failed("the job has no queue".to_owned()));
        };
        let clock = &self.store().env.clock;
        let (began, mut after) = (clock.now(), 0);
        while clock.now().saturating_sub(began) < TURN {
            let entries = self.due_entries(queue, after, min_age).await?;
            if entries.is_empty() {
                break;
            }
            let sequences: Vec<_> = entries.iter().map(|entry| entry.sequence).collect();
            let mut delivered = 0;
            let result = self.deliver(entries, &visit, &mut delivered).await;
            if let Some(last) = sequences[..delivered].last() {
                after = *last;
                self.position.lock().state.clear_error();
                self.progress(|progress| progress.scanned += delivered as u64);
                self.persist(Lease::Renew, Some((queue, after))).await?;
            }
            result?;
        }
        Ok(())
    }

    async fn due_entries(
        &self,
        queue: Queue,
        after: u64,
        wanted: Duration,
    ) -> Result<Vec<OutboxEntry>, JobError> {
        let (store, work) = (self.store(), self.store().metadata.work());
        let mut entries = work.outbox(self.partition, queue, after, BATCH).await?;
        if entries.is_empty() {
            return Ok(entries);
        }
        // Read second, so that it includes everything that was queued with the entries.
        let status = work.partition_status(self.partition).await?;
        store.view.wait_fresh().await?;
        let age = min_age(queue, &store.view.documents());
        let age = age.unwrap_or(Duration::MAX).max(wanted);
        let is_due =
            |entry: &&OutboxEntry| schedule::is_entry_due(queue, entry.since, age, &status);
        entries.truncate(entries.iter().take_while(is_due).count());
        Ok(entries)
    }

    /// Visits a batch, and counts its finished prefix in `delivered`.
    async fn deliver<F: Future<Output = Result<(), JobError>> + Send>(
        &self,
        entries: Vec<OutboxEntry>,
        visit: &(impl Fn(OutboxEntry) -> F + Send + Sync),
        delivered: &mut usize,
    ) -> Result<(), JobError> {
        let len = entries.len();
        let (mut keys, mut lane_of) = (Vec::<VecDeque<_>>::new(), BTreeMap::new());
        for (index, entry) in entries.into_iter().enumerate() {
            let lane = lane_of.entry((entry.bucket, entry.key.clone()));
            let lane = *lane.or_insert_with(|| {
                keys.push(VecDeque::new());
                keys.len() - 1
            });
            keys[lane].push_back((index, entry));
        }
        let step = |entry: OutboxEntry| {
            let (bucket, key) = (entry.bucket, entry.key.clone());
            let work = visit(entry);
            async move {
                let object = || {
                    let root = self.store().view.root();
                    let found = root.buckets.values().find(|one| one.id == bucket);
                    let name = found.map_or("(deleted bucket)", |one| &one.name);
                    format!("{name}/{key}")
                };
                match work.await {
                    Err(JobError::Retry(cause)) => {
                        Err(JobError::Retry(format!("{}: {cause}", object())))
                    }
                    Err(JobError::Failed(cause)) => {
                        self.count_failure(&object(), &cause);
                        Ok(())
                    }
                    result => result,
                }
            }
        };
        let reached = |index| *delivered = index;
        lanes::run(keys, len, lanes::LANES_MAX, &self.stop, step, reached).await
    }
}

/// The age at which the entries of [`Queue::ExtractionRetries`] are due.
fn retry_delay(documents: &Documents) -> Duration {
    day(documents) / RETRIES_PER_DAY
}
