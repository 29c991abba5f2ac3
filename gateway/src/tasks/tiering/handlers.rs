//! The jobs that drain the queues of tiers.

use std::time::Duration;

use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::residency::{RemoteId, Restore};
use enfilade_meta::api::work::{Item, OutboxEntry, Queue};
use enfilade_meta::bugs::Bug;

use super::erase::{delete_pack_if_empty, erase, erase_if_released, release};
use super::inventory::{has_lasting, outlives_release};
use super::locks::{apply_lift, is_locked_on_tier};
use super::repack::Repack;
use super::repair::Repair;
use super::{Goal, find_bucket, moves, place, reload, rules, sync_manifest};
use crate::jobs::{DynHandler, Handler, JobError, JobSpec, TaskContext};
use crate::store::tier::format::Component;
use crate::store::tier::pack;

/// The reason why a released copy stays on its tier.
const LOCKED_ON_TIER: &str =
    "kept under a former owner's retention or legal hold; run `enfilade tier recover`";

/// How often a tombstone is looked for with [`has_lasting`]. No listing backs the result, and a
/// false 404 would leave the copy on the tier until an audit.
const TOMBSTONE_CHECKS: u32 = 4;

/// The handler of a move, of repacking or repair, or of a queue of manifests, garbage or recalls.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    match spec.clone() {
        JobSpec::Queue(Queue::Manifests(tier)) => Some(Box::new(Manifests(tier))),
        JobSpec::Queue(Queue::Garbage(tier)) => Some(Box::new(Garbage(tier))),
        JobSpec::Queue(Queue::Recalls) => Some(Box::new(Recalls)),
        JobSpec::Repack { tier } => Some(Box::new(Repack(tier))),
        JobSpec::Repair => Some(Box::new(Repair)),
        _ => moves::handler(spec),
    }
}

/// Drains a queue of a tier. While the cluster does not own the tier, the entries are discarded.
///
/// A claim empties the queues before it changes the document, so an entry is applied only under
/// the document that was in force before the entry was read.
async fn drain_owned<F: Future<Output = Result<(), JobError>> + Send>(
    task: &TaskContext,
    tier: RemoteId,
    min_age: Duration,
    visit: impl Fn(OutboxEntry) -> F + Send + Sync,
) -> Result<(), JobError> {
    let store = task.store();
    let owns = store.remotes.confirm_owner(tier).await?;
    let document = &store.remotes.get(tier);
    let visit = |entry| {
        let work = visit(entry);
        async move {
            if !owns {
                store.view.refresh().await?;
            }
            if store.remotes.owns(tier) != owns || store.remotes.get(tier) != *document {
                // The next run reads the new document.
                return Err(JobError::Interrupted);
            }
            if owns {
                return work.await;
            }
            if Bug::RehearsalDeletes.is_on() {
                return Err(JobError::Retry("the tier has another owner".to_owned()));
            }
            tracing::trace!(target: "guard", "a tier with another owner is left alone");
            task.skip("discarded, because this cluster does not own the tier");
            Ok(())
        }
    };
    task.drain(min_age, visit).await
}

/// Rewrites the manifests of changed versions, and marks released copies.
struct Manifests(RemoteId);

impl Manifests {
    async fn visit(&self, task: &TaskContext, entry: OutboxEntry) -> Result<(), JobError> {
        let store = task.store();
        match entry.item.clone() {
            Item::Changed { stamp } => {
                let at = ObjectKey::new(entry.bucket, entry.key);
                sync_manifest(store, self.0, &at, stamp).await?;
            }
            Item::Released { name, confirmed }
                if outlives_release(store, self.0, &name, confirmed) => {}
            Item::Released { name, confirmed } => {
                if is_locked_on_tier(task, self.0, &entry, &name).await? {
                    tracing::trace!(target: "guard", "a copy locked on its tier is kept");
                    task.skip(LOCKED_ON_TIER);
                    return Ok(());
                }
                match confirmed {
                    true => release(task, self.0, &name).await?,
                    // No read depends on a copy that was never confirmed.
                    false => erase(task, self.0, &name).await?,
                }
            }
            Item::Message { .. } => apply_lift(task, self.0, &entry).await?,
        }
        task.progress(|progress| progress.objects += 1);
        Ok(())
    }
}

impl Handler for Manifests {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        // A failed entry would be acknowledged, and leave the tier with a stale description.
        let visit = |entry| async move {
            self.visit(task, entry).await.map_err(|error| match error {
                JobError::Failed(text) => JobError::Retry(text),
                error => error,
            })
        };
        drain_owned(task, self.0, Duration::ZERO, visit).await
    }
}

/// Deletes released copies once no read or metadata backup can need them.
struct Garbage(RemoteId);

impl Garbage {
    /// Fails while the queue of manifests holds the same release, which precedes `sequence`. It
    /// could write the tombstone again after the copy is gone.
    async fn await_tombstone(&self, task: &TaskContext, sequence: u64) -> Result<(), JobError> {
        let (work, queue) = (task.store().metadata.work(), Queue::Manifests(self.0));
        let after = sequence.saturating_sub(2);
        let next = work.outbox(task.partition(), queue, after, 1).await?;
        match next.iter().any(|entry| entry.sequence < sequence) {
            true => Err(JobError::Waiting("its tombstone is queued".to_owned())),
            false => Ok(()),
        }
    }
}

impl Handler for Garbage {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let remotes = &task.store().remotes;
        let unknown = || JobError::Retry(format!("tier {} is not registered", self.0));
        let keep = remotes.get(self.0).ok_or_else(unknown)?.keep_deleted_ms;
        let visit = |entry: OutboxEntry| async move {
            let Item::Released { name, confirmed } = entry.item else {
                return Ok(());
            };
            self.await_tombstone(task, entry.sequence).await?;
            if confirmed && erase_if_released(task, self.0, &name).await? {
                task.progress(|progress| progress.objects += 1);
                return Ok(());
            }
            let tier_store = remotes.tier(self.0).await?;
            // Without a tombstone, the release was discarded, or a sweep has deleted the copy.
            let mut is_garbage = !confirmed;
            for _ in 0..TOMBSTONE_CHECKS {
                is_garbage =
                    is_garbage || has_lasting(&tier_store, &name, Component::Tombstone).await?;
            }
            let is_kept = outlives_release(task.store(), self.0, &name, confirmed);
            if !is_garbage || is_kept {
                tracing::trace!(target: "guard", "a released copy not proven garbage is kept");
                if let Some((pack, _)) = pack::member(&name).filter(|_| !is_kept) {
                    // An earlier attempt may have failed after it had deleted this tombstone.
                    delete_pack_if_empty(task, self.0, pack).await?;
                }
                task.skip("the copy is not this cluster's to delete, or is gone already");
                return Ok(());
            }
            erase(task, self.0, &name).await?;
            task.progress(|progress| progress.objects += 1);
            Ok(())
        };
        drain_owned(task, self.0, Duration::from_millis(keep), visit).await
    }
}

/// Recalls versions for `RestoreObject`, whose messages have an empty body, and for rules.
struct Recalls;

impl Recalls {
    async fn visit(task: &TaskContext, entry: OutboxEntry) -> Result<(), JobError> {
        let store = task.store();
        let Item::Message { version, body } = entry.item else {
            return Ok(());
        };
        let at = ObjectKey::new(entry.bucket, entry.key);
        let Some(bucket) = find_bucket(store, at.bucket).await? else {
            return Ok(());
        };
        let Some((record, _)) = reload(store, &at, version.stamp).await? else {
            return Ok(());
        };
        let days = match record.residency().restore {
            _ if !body.is_empty() => 0,
            Some(Restore::Requested { days }) => days,
            _ => return Ok(()),
        };
        let (len, goal) = (record.len, Goal::restore(store, days));
        let recalled = place(task, &bucket, &at.key, record, &goal).await?;
        let promoted =
            !body.is_empty() && rules::promote(task, &bucket, &at.key, version.stamp).await?;
        if recalled || promoted {
            task.progress(|progress| {
                progress.objects += 1;
                progress.bytes += len;
            });
        }
        Ok(())
    }
}

impl Handler for Recalls {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let visit = |entry| Self::visit(task, entry);
        task.drain(Duration::ZERO, visit).await
    }
}
