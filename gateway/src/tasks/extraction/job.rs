//! The jobs that drain the extraction queues, and those that scan a bucket.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Item, OutboxEntry, Queue, ScannedVersion, TaskOp};
use enfilade_placement::BucketId;

use super::version::settle;
use crate::jobs::{self, DynHandler, Handler, JobError, JobSpec, ScanOptions, TaskContext};
use crate::store::rules::extraction::{KIND, Setting, Step};
use crate::tasks::tiering::find_bucket;

/// The most keys that a scan visits at once. They are read in turn, so more would only delay new
/// writes, which wait for the same turn.
const SCAN_LANES: usize = 4;

/// The length of a queue below which backfills make up for its dropped entries.
const SHORT_QUEUE: u64 = 100_000;

/// The pause after a retry that was queued again, which bounds the writes of a long outage.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The handler of a job for which [`JobSpec::is_extraction`] holds.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    let scan = |bucket, step| Box::new(BucketScan { bucket, step });
    match *spec {
        JobSpec::Extract { bucket } => Some(scan(bucket, Step::Extract)),
        JobSpec::RemoveFields { bucket } => Some(scan(bucket, Step::Remove)),
        JobSpec::Queue(queue) if spec.is_extraction() => Some(Box::new(Drainer(queue))),
        _ => None,
    }
}

/// Visits the versions of a bucket that need one kind of step.
struct BucketScan {
    bucket: BucketId,
    step: Step,
}

impl Handler for BucketScan {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        let bucket = find_bucket(store, self.bucket).await?;
        let Some(bucket) = bucket.filter(|bucket| task.covers(bucket)) else {
            return Ok(());
        };
        if task.checkpoint().is_empty() {
            task.outlast_writes(self.bucket).await?;
            task.save(Bytes::from_static(b"waited")).await?;
        }
        store.view.refresh().await?;
        let setting = Setting::of(&store.view.documents(), self.bucket)?;
        // Skips are counted by the visit, because a page that is repeated is selected again.
        let select = |_: &Bucket, version: &ScannedVersion| {
            let is_left =
                self.step == Step::Extract && !setting.permits(version.record.extensions());
            (is_left || setting.step(&version.record) == Some(self.step)).then_some(is_left)
        };
        let visit = |bucket: Bucket, version: ScannedVersion, is_left: bool| async move {
            if is_left {
                task.skip(
                    "encrypted: SSE-S3 and SSE-KMS need `--extract-encrypted on`, and SSE-C is \
                     never extracted",
                );
                return Ok(());
            }
            let at = ObjectKey::new(bucket.id, version.key);
            Box::pin(settle(task, &bucket, (&at, version.record.stamp), false)).await
        };
        let options = ScanOptions {
            inline_min: 0,
            lanes: SCAN_LANES,
        };
        task.scan_with(options, vec![(bucket, String::new())], select, visit)
            .await
    }
}

/// Delivers the queue of new versions, or that of the versions that could not be read.
struct Drainer(Queue);

impl Handler for Drainer {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        self.repair_overflow(task).await?;
        let visit = |entry| Box::pin(self.visit(task, entry));
        task.drain(Duration::ZERO, visit).await?;
        self.repair_overflow(task).await
    }
}

impl Drainer {
    async fn visit(&self, task: &TaskContext, entry: OutboxEntry) -> Result<(), JobError> {
        let Item::Message { version, .. } = entry.item else {
            return Ok(());
        };
        let (store, at) = (task.store(), ObjectKey::new(entry.bucket, entry.key));
        let Some(bucket) = find_bucket(store, at.bucket).await? else {
            return Ok(());
        };
        let retries = self.0 == Queue::ExtractionRetries;
        // An entry that is set aside costs no write, and is tried less and less often.
        let result = settle(task, &bucket, (&at, version.stamp), retries).await;
        if retries && matches!(result, Err(JobError::Failed(_))) {
            store.env.clock.sleep(RETRY_PAUSE).await;
        }
        result
    }

    /// Starts backfills for the versions whose messages a full queue dropped, once it has room.
    async fn repair_overflow(&self, task: &TaskContext) -> Result<(), JobError> {
        let (store, queue) = (task.store(), self.0);
        let work = store.metadata.work();
        let status = work.partition_status(task.partition()).await?;
        let found = status.queue(queue);
        let Some(found) = found.filter(|one| one.dropped > 0 && one.len < SHORT_QUEUE) else {
            return Ok(());
        };
        store.view.refresh().await?;
        let documents = store.view.documents();
        let buckets = Vec::from_iter(documents.of_buckets(KIND).map(|(bucket, _)| bucket));
        for bucket in buckets {
            if Setting::of(&documents, bucket).map_or(true, |it| it.enabled) {
                let spec = JobSpec::Extract { bucket };
                jobs::submit(&*store.metadata, &store.env, spec).await?;
            }
        }
        let count = found.dropped;
        let clear = TaskOp::ClearDropped { queue, count };
        let outcome = work.task(task.partition(), task.id(), clear).await?;
        (outcome.map(drop)).map_err(|refusal| JobError::Retry(refusal.to_string()))
    }
}
