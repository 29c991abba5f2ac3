//! The job that queues the versions of a bucket that were never replicated, or failed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{RemoteId, ReplicationState};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Queue, ScannedVersion};
use enfilade_placement::BucketId;

use super::local::LocalKey;
use super::queue::{SHORT_QUEUE, rules_of};
use super::{rule_for, state_of};
use crate::jobs::{Handler, JobError, TaskContext};
use crate::store::remotes::Remote;
use crate::store::replication::Intent;
use crate::store::rules::replication::Rules;

/// The number of versions that are queued between two checks of the queue's length.
const CHECK_EVERY: u64 = 1000;

pub(super) struct Backfill {
    pub(super) bucket: BucketId,
    /// Whether replicated versions are compared with the destination too.
    pub(super) recheck: bool,
    pub(super) dry_run: bool,
}

/// The work on one version.
struct Plan {
    queued: Vec<RemoteId>,
    /// The remotes that no rule names any longer. An unfinished state would block expiration.
    cleared: Vec<RemoteId>,
}

impl Handler for Backfill {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        if !self.dry_run {
            task.outlast_writes(self.bucket).await?;
        }
        store.view.refresh().await?;
        let deleted = || JobError::Failed("the bucket was deleted".to_owned());
        let bucket = store.view.bucket(self.bucket).ok_or_else(deleted)?;
        let rules = rules_of(store, &bucket)?;
        let names = rules.remotes().into_iter();
        let remotes: Vec<_> = names.filter_map(|one| store.remotes.named(one)).collect();
        let visited = AtomicU64::new(0);
        task.scan(
            vec![(bucket, String::new())],
            |_, version| self.plan(&rules, &remotes, version),
            |bucket, version, plan| self.visit(task, &visited, bucket, version, plan),
        )
        .await
    }
}

impl Backfill {
    fn plan(
        &self,
        rules: &Rules,
        remotes: &[Arc<Remote>],
        version: &ScannedVersion,
    ) -> Option<Plan> {
        let (key, record) = (version.key.as_str(), &version.record);
        let applies = |remote: &Remote| rule_for(rules, remote, key, record).is_some();
        let is_due = |remote: &&Arc<Remote>| match self.recheck {
            // One message covers all versions of the key.
            true => version.current && rules.covering(&remote.name, key).next().is_some(),
            false => {
                applies(remote) && state_of(record, remote.id) != Some(ReplicationState::Completed)
            }
        };
        let queued: Vec<_> = remotes.iter().filter(is_due).map(|one| one.id).collect();
        let is_obsolete = |(id, state): &&(RemoteId, ReplicationState)| {
            *state != ReplicationState::Completed
                && !queued.contains(id)
                && !remotes.iter().any(|one| one.id == *id && applies(one))
        };
        let obsolete = record.residency().replication.iter().filter(is_obsolete);
        let cleared: Vec<_> = obsolete.map(|(id, _)| *id).collect();
        (!queued.is_empty() || !cleared.is_empty()).then_some(Plan { queued, cleared })
    }

    async fn visit(
        &self,
        task: &TaskContext,
        visited: &AtomicU64,
        bucket: Bucket,
        version: ScannedVersion,
        plan: Plan,
    ) -> Result<(), JobError> {
        let (bucket, key, record) = (&bucket, version.key.as_str(), &version.record);
        let local = LocalKey { task, bucket, key };
        if !self.dry_run {
            if visited.load(Ordering::Relaxed) >= CHECK_EVERY {
                wait_for_room(task, &plan.queued).await?;
                visited.store(0, Ordering::Relaxed);
            }
            visited.fetch_add(1, Ordering::Relaxed);
            for remote in &plan.cleared {
                let is_unchanged = |now: &ObjectRecord| now.attributes == record.attributes;
                (local.set_state(record, (*remote, None), None, is_unchanged)).await?;
            }
            let intent = match self.recheck {
                true => Intent::Recheck,
                false => Intent::Backfill,
            };
            for remote in &plan.queued {
                local.enqueue(record, *remote, intent).await?;
            }
        }
        let states = &record.residency().replication;
        let has_failed = states.iter().any(|one| one.1 == ReplicationState::Failed);
        task.progress(|progress| {
            if self.dry_run && has_failed {
                progress.note(format!("version {} of {key:?} has failed", record.stamp));
            }
            if !plan.queued.is_empty() {
                if !self.dry_run {
                    progress.note("the objects were queued; see `enfilade replication status`");
                }
                progress.objects += 1;
                progress.bytes += record.len;
            }
        });
        Ok(())
    }
}

/// Waits until the queues are short, so that a backfill neither overflows them nor delays new
/// writes for long.
async fn wait_for_room(task: &TaskContext, remotes: &[RemoteId]) -> Result<(), JobError> {
    let store = task.store();
    loop {
        let status = (store.metadata.work().partition_status(task.partition())).await?;
        let mut queues = remotes
            .iter()
            .map(|id| status.queue(Queue::Replication(*id)));
        if queues.all(|queue| queue.is_none_or(|queue| queue.len < SHORT_QUEUE)) {
            return Ok(());
        }
        store.env.clock.sleep(Duration::from_secs(1)).await;
    }
}
