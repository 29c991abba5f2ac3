//! A claimed task, as its handler sees it.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::command::{KeyOp, Outcome, Refusal};
use enfilade_meta::api::key::{ObjectKey, RowPrefix};
use enfilade_meta::api::root::{Bucket, RootCommand, RootRefusal};
use enfilade_meta::api::work::{JobId, Queue, ScanCursor, TaskOp};
use enfilade_placement::{BucketId, PartitionId, RequestId};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::batch::Batches;
use super::catalog::Job;
use super::execution::WIND_DOWN;
use super::room::Rooms;
use super::runner::Shared;
use super::spending::Spending;
use super::state::{CHECKPOINT_MAX, TaskState};
use super::{JobError, JobSpec, Progress, Shape, changes};
use crate::jobs::extractor::Extractor;
use crate::store::remotes::Remote;
use crate::store::targets::Targets;
use crate::store::tier::shared::SharedReads;
use crate::store::{Change, Fence, Store, StoreError, Write};

/// The duration of a lease, in partition time.
pub(super) const LEASE: Duration = Duration::from_secs(10);

tokio::task_local! {
    /// The skips and failures of the visit that is running; see [`hold_counts`].
    static HELD: RefCell<Progress>;
}

/// Runs a visit, and returns its skips and failures instead of counting them. They count once the
/// cursor has passed the version, because a retry visits it again until then.
pub(super) async fn hold_counts<T>(visit: impl Future<Output = T>) -> (T, Progress) {
    let visit = async { (visit.await, HELD.with(RefCell::take)) };
    HELD.scope(RefCell::default(), visit).await
}

/// The part of a task that [`TaskContext::persist`] makes durable.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) cursor: Option<ScanCursor>,
    pub(super) state: TaskState,
}

/// The effect of [`TaskContext::persist`] on the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lease {
    Renew,
    Release,
    /// Releases it, and marks the task as done.
    Complete,
}

/// A task that this gateway holds under a lease.
pub(crate) struct TaskContext {
    pub(super) shared: Arc<Shared>,
    pub(super) job: Job,
    /// The id of the task's row.
    pub(super) row: JobId,
    pub(super) shape: Shape,
    pub(super) partition: PartitionId,
    /// The partition's range. A split changes it, but also ends the lease.
    pub(super) range: (RowPrefix, Option<RowPrefix>),
    pub(super) fence: u64,
    /// The revision of the rules when the task last began a pass.
    pub(super) known_rules: u64,
    /// Cancelled when no further step should begin.
    pub(super) stop: CancellationToken,
    pub(super) position: Mutex<Position>,
    /// Orders the updates of the row.
    pub(super) storing: tokio::sync::Mutex<()>,
    /// The volumes to which the task moves blobs.
    pub(super) targets: Targets,
    pub(super) batches: Batches,
    pub(super) spending: Spending,
    pub(super) rooms: Rooms,
    /// The requests that its visits share when they read from tiers.
    pub(crate) reads: SharedReads,
}

impl TaskContext {
    pub(crate) fn store(&self) -> &Store {
        &self.shared.store
    }

    pub(crate) const fn partition(&self) -> PartitionId {
        self.partition
    }

    pub(crate) const fn id(&self) -> JobId {
        self.job.id
    }

    pub(crate) const fn spec(&self) -> &JobSpec {
        &self.job.record.spec
    }

    /// Whether the task serves a queue that all tiers share.
    pub(crate) const fn shares_queue(&self) -> bool {
        matches!(self.shape, Shape::Drain(queue) if queue.remote().is_none())
    }

    /// Whether the task may use packs, for which it visits many small versions at once.
    pub(super) fn packs(&self) -> bool {
        let (store, spec) = (self.store(), &self.job.record.spec);
        let concerns = |tier: &Arc<Remote>| spec.remote().is_none_or(|id| id == tier.id);
        let mut tiers = store.remotes.all().into_iter().filter(concerns);
        let shares_requests = matches!(
            spec,
            JobSpec::Move { .. }
                | JobSpec::Rules { .. }
                | JobSpec::Audit { deep: true, .. }
                | JobSpec::Queue(Queue::Manifests(_))
        );
        (spec.writes_to_tiers() || shares_requests) && tiers.any(|tier| tier.is_cloud())
    }

    /// The storage classes and pools.
    ///
    /// # Errors
    /// `Retry` until the gateway has a root state.
    pub(crate) fn catalog(&self) -> Result<Arc<ClassCatalog>, JobError> {
        let unknown = || JobError::Retry("the storage classes are not known yet".to_owned());
        self.store().view.catalog().ok_or_else(unknown)
    }

    /// The extractor of this process.
    ///
    /// # Errors
    /// `Interrupted` in a runner that has none, and therefore claims no task that needs one.
    pub(crate) fn extractor(&self) -> Result<&Extractor, JobError> {
        self.shared.extractor.as_ref().ok_or(JobError::Interrupted)
    }

    /// Runs a step, but ends it early enough after a pause or at shutdown that the caller can still
    /// commit its earlier steps.
    ///
    /// # Errors
    /// `Interrupted` in that case, or the step's error.
    pub(crate) async fn unless_stopped<T>(
        &self,
        step: impl Future<Output = Result<T, JobError>>,
    ) -> Result<T, JobError> {
        if self.stop.is_cancelled() {
            return Err(JobError::Interrupted);
        }
        let stopped = async {
            self.stop.cancelled().await;
            self.store().env.clock.sleep(WIND_DOWN / 2).await;
        };
        tokio::select! {
            biased;
            result = step => result,
            () = stopped => Err(JobError::Interrupted),
        }
    }

    /// This gateway's Unix time.
    pub(crate) fn now_ms(&self) -> u64 {
        self.store().env.clock.wall_ms()
    }

    /// The Unix time by which data may be erased (PROTOCOLS 3).
    pub(crate) async fn agreed_ms(&self) -> Result<u64, JobError> {
        Ok(self.store().metadata.agreed_ms().await?)
    }

    /// Waits until no process can commit a write that it prepared under the bucket's earlier
    /// settings. Such a write queues nothing, and could commit behind a scan.
    ///
    /// # Errors
    /// `Retry` while the bucket is being changed or deleted.
    pub(crate) async fn outlast_writes(&self, bucket: BucketId) -> Result<(), JobError> {
        let store = self.store();
        store.view.refresh().await?;
        let known = store.view.bucket(bucket);
        store.env.clock.sleep(store.view.lease()).await;
        // A command may stay in flight for minutes, so it is fenced.
        let Some(revision) = known.map(|known| known.revision) else {
            return Ok(());
        };
        let renew = RootCommand::RenewBucket { bucket, revision };
        match store.metadata.root(store.request(), renew).await? {
            Ok(_) | Err(RootRefusal::NotFound(_)) => Ok(()),
            Err(refusal) => Err(JobError::Retry(refusal.to_string())),
        }
    }

    /// Whether a document of rules has changed since the previous pass of this standing task.
    pub(crate) const fn is_new(&self, revision: u64) -> bool {
        revision > self.known_rules
    }

    /// Whether the task must look at a bucket: its partition holds keys of it, and the task does
    /// not only follow a change to the rules of others.
    pub(crate) fn covers(&self, bucket: &Bucket) -> bool {
        let (start, end) = &self.range;
        let changed_after = self.position.lock().state.changed_after;
        let has_changed = |known| {
            let documents = self.store().view.documents();
            changes::has_changed(self.spec(), &documents, bucket.id, known)
        };
        changes::overlaps(start, end.as_ref(), bucket.id) && changed_after.is_none_or(has_changed)
    }

    /// Whether the task only follows a change to the rules of some buckets.
    pub(crate) fn follows_change(&self) -> bool {
        self.position.lock().state.changed_after.is_some()
    }

    /// Whether a row lies before, within or after the task's partition.
    pub(crate) fn locate(&self, row: &RowPrefix) -> Ordering {
        match &self.range {
            (start, _) if row < start => Ordering::Less,
            (_, Some(end)) if row >= end => Ordering::Greater,
            _ => Ordering::Equal,
        }
    }

    /// Whether the task's scan has yet to pass a key.
    pub(crate) fn is_ahead(&self, at: &ObjectKey) -> bool {
        let compare = |cursor: &ScanCursor| (at.bucket, &at.key).cmp(&(cursor.bucket, &cursor.key));
        let position = self.position.lock();
        self.locate(&at.row_prefix()).is_eq()
            && position
                .cursor
                .as_ref()
                .is_none_or(|it| compare(it).is_ge())
            && position
                .state
                .end
                .as_ref()
                .is_none_or(|it| compare(it).is_lt())
    }

    /// A key that precedes the bucket's keys in the task's partition, as the marker of a listing.
    pub(crate) fn key_before(&self, bucket: &Bucket) -> Option<String> {
        let (_, mut key) = self.range.0.parts().filter(|(id, _)| *id == bucket.id)?;
        // A boundary may end within a character.
        key.truncate(key.find(char::REPLACEMENT_CHARACTER).unwrap_or(key.len()));
        key.pop();
        Some(key).filter(|key| !key.is_empty())
    }

    /// Commits a command under the task's fence. `request` is the blob's id if the command
    /// references one. A deleted bucket is [`Refusal::BucketFenced`].
    ///
    /// # Errors
    /// `Interrupted` when the lease is lost; `Retry` when the outcome is unknown.
    pub(crate) async fn write(
        &self,
        bucket: &Bucket,
        key: &str,
        request: Option<RequestId>,
        op: KeyOp,
        change: Change<'_>,
    ) -> Result<Outcome, JobError> {
        let write = Write {
            request,
            ..Write::new(bucket, key, op, change)
        };
        self.commit(write).await
    }

    /// Like [`Self::write`], with all options.
    pub(crate) async fn commit(&self, mut write: Write<'_>) -> Result<Outcome, JobError> {
        write.fence = Some(Fence {
            job: if self.is_slice() {
                self.row
            } else {
                self.job.id
            },
            // Only a scan stays within the partition that holds its lease.
            lease: (self.shape == Shape::Scan).then_some(self.fence),
        });
        match self.store().commit(write).await {
            Err(StoreError::BucketDeleted | StoreError::BucketReplaced) => {
                Ok(Err(Refusal::BucketFenced))
            }
            Ok(Err(Refusal::LeaseLost)) => Err(JobError::Interrupted),
            Ok(Err(refusal @ (Refusal::Expired | Refusal::StaleRoute(_)))) => {
                Err(JobError::Retry(refusal.to_string()))
            }
            result => Ok(result?),
        }
    }

    /// The last value passed to [`Self::save`], by any holder of the task.
    pub(crate) fn checkpoint(&self) -> Bytes {
        let decoded = hex::decode(&self.position.lock().state.checkpoint);
        decoded.unwrap_or_default().into()
    }

    /// Durably stores a checkpoint of at most 8 KiB, with the progress.
    ///
    /// # Errors
    /// `Interrupted` when the lease is lost.
    pub(crate) async fn save(&self, checkpoint: Bytes) -> Result<(), JobError> {
        if checkpoint.len() > CHECKPOINT_MAX {
            let text = format!("a checkpoint of {} bytes is too large", checkpoint.len());
            return Err(JobError::Failed(text));
        }
        self.mark(&checkpoint);
        self.persist(Lease::Renew, None).await
    }

    /// Sets a short checkpoint, which becomes durable with the next renewal of the lease.
    pub(crate) fn mark(&self, checkpoint: &[u8]) {
        let (state, checkpoint) = (&mut self.position.lock().state, hex::encode(checkpoint));
        if state.checkpoint != checkpoint {
            state.checkpoint = checkpoint;
            state.clear_error();
        }
    }

    /// Like [`Self::save`], for visits that share the checkpoint.
    pub(crate) async fn revise(
        &self,
        change: impl FnOnce(&[u8]) -> Vec<u8>,
    ) -> Result<(), JobError> {
        {
            let checkpoint = &mut self.position.lock().state.checkpoint;
            *checkpoint = hex::encode(change(&hex::decode(&checkpoint).unwrap_or_default()));
        }
        self.persist(Lease::Renew, None).await
    }

    /// Changes the task's counters. They become durable with the next renewal of the lease.
    pub(crate) fn progress(&self, change: impl FnOnce(&mut Progress)) {
        let progress = &mut self.position.lock().state.progress;
        let before = [progress.scanned, progress.objects, progress.failed];
        change(progress);
        let after = [progress.scanned, progress.objects, progress.failed];
        let (metrics, spec) = (&self.shared.metrics, &self.job.record.spec);
        let counters = [&metrics.scanned, &metrics.objects, &metrics.failures];
        for (index, counter) in counters.into_iter().enumerate() {
            if after[index] > before[index] && !spec.is_dry_run() {
                let counter = counter.with_label_values(&[spec.kind()]);
                counter.inc_by(after[index] - before[index]);
            }
        }
    }

    /// Waits for the QoS limits of jobs, and behind client requests. Call it before each step, with
    /// the bytes that it transfers.
    pub(crate) async fn pace(&self, bytes: u64) {
        let Shared { pacer, metrics, .. } = &*self.shared;
        // A spill that waited for writers would let them fill the cluster.
        if self.job.record.spec != JobSpec::Spill {
            let Store { env, qos, .. } = self.store();
            let step = async { qos.job_pass().step(bytes).await };
            self.stop.run_until_cancelled(step).await;
            let waited = pacer.wait(&*env.clock, qos.job_share()).await;
            metrics.paced.inc_by(waited.as_secs_f64());
        }
        if bytes > 0 {
            let kind = [self.job.record.spec.kind()];
            metrics.bytes.with_label_values(&kind).inc_by(bytes);
        }
    }

    /// Counts an object that the job had to leave; see [`Progress::skip`].
    pub(crate) fn skip(&self, reason: impl std::fmt::Display) {
        self.count(|progress| progress.skip(1, &reason));
    }

    fn count(&self, change: impl Fn(&mut Progress)) {
        if HELD
            .try_with(|held| change(&mut held.borrow_mut()))
            .is_err()
        {
            self.progress(change);
        }
    }

    /// Counts and notes an object on which the job failed.
    pub(crate) fn count_failure(&self, object: &str, cause: &str) {
        let kind = self.job.record.spec.kind();
        tracing::warn!(kind, ?object, ?cause, "a job failed on an object");
        self.count(|progress| {
            progress.failed += 1;
            let text = format!("{object}: {cause}");
            match self.shape {
                Shape::Drain(_) => progress.note_latest(text),
                Shape::Scan | Shape::Single => progress.note(text),
            }
        });
    }

    /// Stores the cursor and the progress, and removes a queue's entries up to a sequence number.
    pub(super) async fn persist(
        &self,
        lease: Lease,
        ack: Option<(Queue, u64)>,
    ) -> Result<(), JobError> {
        let _storing = self.storing.lock().await;
        self.book_traffic();
        let op = {
            let position = self.position.lock();
            TaskOp::Advance {
                fence: self.fence,
                lease_ms: match lease {
                    Lease::Renew => LEASE.as_millis() as u64,
                    Lease::Release | Lease::Complete => 0,
                },
                cursor: position.cursor.clone(),
                state: position.state.encode(),
                done: lease == Lease::Complete,
                ack,
            }
        };
        let work = self.store().metadata.work();
        match work.task(self.partition, self.row, op).await? {
            Ok(_) => Ok(()),
            Err(Refusal::LeaseLost) => Err(JobError::Interrupted),
            Err(refusal) => Err(JobError::Retry(refusal.to_string())),
        }
    }
}
