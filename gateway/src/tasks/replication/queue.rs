//! The job that drains the replication queue of one destination.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::record::VersionKind;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Item, OutboxEntry, Queue, TaskOp, VersionSummary};
use enfilade_placement::BucketId;

use super::delivery::Delivery;
use super::destination::Destination;
use super::sources;
use crate::jobs::{self, Handler, JobError, JobSpec, TaskContext};
use crate::store::replication::Intent;
use crate::store::rules::replication::Rules;
use crate::store::text::tags::Tags;
use crate::store::{Store, remotes};

/// The length of a partition's queue below which a backfill may add to it.
pub(super) const SHORT_QUEUE: u64 = 10_000;

const INHERITED: &str = "this cluster is a copy, and the rule is its original's; if the copy \
     replaces the original, set the rule again and run `enfilade replication backfill`";

pub(super) struct Drainer(pub(super) RemoteId);

impl Handler for Drainer {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        self.repair_overflow(task).await?;
        let visit = |entry| Box::pin(self.deliver(task, entry));
        task.drain(Duration::ZERO, visit).await?;
        super::multipart::abort_forgotten(task, self.0).await?;
        self.repair_overflow(task).await
    }
}

impl Drainer {
    /// Starts backfills for the versions whose messages a full queue dropped, once it has room.
    async fn repair_overflow(&self, task: &TaskContext) -> Result<(), JobError> {
        let (store, queue) = (task.store(), Queue::Replication(self.0));
        let work = store.metadata.work();
        let status = work.partition_status(task.partition()).await?;
        let overflowed = status.queue(queue);
        let Some(found) = overflowed.filter(|one| one.dropped > 0 && one.len < SHORT_QUEUE) else {
            return Ok(());
        };
        store.view.refresh().await?;
        for bucket in sources(&store.view.documents(), self.0) {
            let spec = JobSpec::Backfill {
                bucket,
                recheck: false,
                dry_run: false,
            };
            jobs::submit(&*store.metadata, &store.env, spec).await?;
        }
        let count = found.dropped;
        let reason =
            "a full queue dropped the change; a backfill repeats all but permanent deletes";
        let clear = TaskOp::ClearDropped { queue, count };
        let outcome = work.task(task.partition(), task.id(), clear).await?;
        outcome.map_err(refused)?;
        task.progress(|progress| progress.skip(count, reason));
        Ok(())
    }

    async fn deliver(&self, task: &TaskContext, entry: OutboxEntry) -> Result<(), JobError> {
        let (store, key) = (task.store(), entry.key.as_str());
        let unknown = || JobError::Retry("the message has an unknown format".to_owned());
        let Item::Message { version, body } = &entry.item else {
            return Err(unknown());
        };
        let (intent, removal) = Intent::parse(body).ok_or_else(unknown)?;
        // Another gateway may have written under a configuration that this one has yet to see.
        let inherits = || is_inherited(&store.view.documents(), entry.bucket);
        if !self.is_expected(store, &entry, version) || inherits() {
            store.view.refresh().await?;
        }
        // If the entry waited, setting the rule again would deliver the deletes of a rehearsal.
        if inherits() {
            return Err(JobError::Failed(INHERITED.to_owned()));
        }
        let found = (store.view.bucket(entry.bucket), store.remotes.get(self.0));
        let (Some(bucket), Some(remote)) = found else {
            remotes::check_all(&store.view.documents())?;
            task.skip("the bucket or the remote was deleted");
            return Ok(());
        };
        let rules = rules_of(store, &bucket)?;
        let client = store.remotes.bucket(self.0).await?;
        let destination = Destination::new(store, self.0, client, key);
        let mut delivery = Delivery::new(task, &bucket, key, &remote, &rules, destination);
        delivery.run(intent, version, removal).await
    }

    /// Whether the cached configuration certainly asks for an entry's delivery.
    fn is_expected(&self, store: &Store, entry: &OutboxEntry, version: &VersionSummary) -> bool {
        let expected = || {
            let rules = rules_of(store, &store.view.bucket(entry.bucket)?).ok()?;
            let remote = store.remotes.get(self.0)?;
            let rule = rules.find(&remote.name, &entry.key, &Tags::new())?;
            Some(match (version.removed, version.kind) {
                (true, _) => rule.permanent_deletes,
                (false, VersionKind::Object) => true,
                (false, _) => rule.delete_markers,
            })
        };
        expected().unwrap_or(false)
    }
}

/// Whether the bucket's rules were copied with the cluster's folder. The destination cannot tell
/// such a copy from its original, whose replicas it would replace and delete.
fn is_inherited(documents: &Documents, bucket: BucketId) -> bool {
    let revision = |key: DocumentKey| documents.get(&key).map(|document| document.revision);
    let rules = revision(DocumentKey::bucket(bucket, Rules::KIND));
    let both = rules.zip(revision(remotes::copy_key()));
    both.is_some_and(|(rules, copy)| rules < copy)
}

/// The rules of a bucket; none if it has no configuration.
pub(super) fn rules_of(store: &Store, bucket: &Bucket) -> Result<Arc<Rules>, JobError> {
    let unreadable = |_| {
        let name = &bucket.name;
        JobError::Retry(format!(
            "the replication rules of bucket {name} are unreadable; set them again"
        ))
    };
    let rules = store.config(bucket).map_err(unreadable)?;
    Ok(rules.unwrap_or_else(|| Arc::new(Rules(Vec::new()))))
}

pub(super) fn refused(refusal: Refusal) -> JobError {
    JobError::Retry(format!("failed to record the replication state: {refusal}"))
}
