//! Removes the references to copies that another owner of the tier has deleted.
//!
//! It scans the records, because a copy that was collected leaves nothing to list on the tier.

use std::sync::atomic::Ordering;

use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::{ObjectKey, RowPrefix};
use enfilade_meta::api::record::{Lock, ObjectRecord};
use enfilade_meta::api::residency::CopyState;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{ScanCursor, ScanQuery, ScannedVersion};
use enfilade_placement::{PartitionId, Stamp};
use futures::{StreamExt, stream};

use super::Recovery;
use super::follow::amend;
use crate::jobs::JobError;
use crate::store::AMENDMENTS_MAX;
use crate::store::tier::format::{Component, CopyName};
use crate::store::tier::is_ours;
use crate::tasks::tiering::inventory::{
    CHECKPOINT_EVERY, IN_FLIGHT, exists, has_lasting, predates_restore,
};
use crate::tasks::tiering::{contended, reload};

const LOCKED: &str = "deleted on the tier, but locked; recall it";

impl Recovery<'_> {
    /// Checks every inherited copy from `after` on, except in the buckets that this run created.
    pub(super) async fn prune(&self, after: Option<ScanCursor>) -> Result<(), JobError> {
        let store = self.task.store();
        let root = store.view.refresh().await?;
        let created = self.created.lock().await.clone();
        let mut buckets: Vec<_> = root.buckets.values().collect();
        buckets.sort_by_key(|bucket| bucket.id);
        buckets.retain(|bucket| {
            !created.contains(&bucket.name)
                && after.as_ref().is_none_or(|at| at.bucket <= bucket.id)
        });
        let work = store.metadata.work();
        for bucket in buckets {
            let mut next = Some(RowPrefix::of_bucket(bucket.id));
            while let Some(from) = next {
                let holder = work.status().await?.into_iter().find(|status| {
                    status.start <= from && status.end.as_ref().is_none_or(|end| from < *end)
                });
                let splitting = || JobError::Retry("a partition is being split".to_owned());
                let partition = holder.ok_or_else(splitting)?.partition;
                self.prune_in(partition, bucket, after.clone()).await?;
                // Read again, because a split shortens the scan.
                let end = work.partition_status(partition).await?.end;
                next = end.filter(|end| end.parts().is_some_and(|(id, _)| id == bucket.id));
            }
        }
        Ok(())
    }

    async fn prune_in(
        &self,
        partition: PartitionId,
        bucket: &Bucket,
        mut after: Option<ScanCursor>,
    ) -> Result<(), JobError> {
        loop {
            let query = ScanQuery {
                bucket: bucket.id,
                prefix: String::new(),
                after,
                limit: CHECKPOINT_EVERY as u32,
                inline_min: 0,
            };
            let work = self.task.store().metadata.work();
            let page = work.scan(partition, query).await?;
            let visits = page.versions.iter().map(|it| self.check(bucket, it));
            let visits = stream::iter(Vec::from_iter(visits));
            let mut results = visits.buffer_unordered(IN_FLIGHT).boxed();
            while let Some(result) = results.next().await {
                result?;
            }
            let Some(next) = &page.next else {
                return Ok(());
            };
            let checkpoint = serde_json::to_vec(next).expect("strings and numbers serialize");
            self.task.save(checkpoint.into()).await?;
            after = Some(next.clone());
        }
    }

    async fn check(&self, bucket: &Bucket, version: &ScannedVersion) -> Result<(), JobError> {
        let (store, tier) = (self.task.store(), self.job.tier);
        for copy in &version.record.residency().copies {
            // A restore undoes the deletions after its backup; an audit replaces their copies.
            if copy.remote != tier
                || !copy.state.is_confirmed()
                || is_ours(store, tier, &copy.name)
                || predates_restore(store, tier, &copy.name)
                || !self.is_deleted(&copy.name).await?
            {
                continue;
            }
            let at = ObjectKey::new(bucket.id, version.key.as_str());
            let removal = self.remove(bucket, &at, version.record.stamp, &copy.name);
            match Box::pin(removal).await {
                Err(JobError::Failed(cause)) => {
                    let object = format!("{}/{}", bucket.name, at.key);
                    self.task.count_failure(&object, &cause);
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Whether a copy has a tombstone or was collected. For the owner, the latter is damage.
    async fn is_deleted(&self, name: &str) -> Result<bool, JobError> {
        self.task.pace(0).await;
        if Box::pin(self.is_live_member(name)).await? {
            return Ok(false);
        }
        if exists(self.tier_store, name, Component::Tombstone).await? {
            return Ok(true);
        }
        if self.task.store().remotes.owns(self.job.tier)
            || has_lasting(self.tier_store, name, Component::Manifest).await?
        {
            return Ok(false);
        }
        let has_chunks = CopyName::parse(name).is_some_and(|name| name.chunks > 0);
        Ok(!has_chunks || !has_lasting(self.tier_store, name, Component::Chunk(0)).await?)
    }

    /// Drops a deleted copy, or its version if that has no other data.
    async fn remove(
        &self,
        bucket: &Bucket,
        at: &ObjectKey,
        stamp: Stamp,
        name: &str,
    ) -> Result<(), JobError> {
        let _turn = self.turn(&at.key).lock().await;
        let (follower, remote) = (self.follower(), self.job.tier);
        for _ in 0..AMENDMENTS_MAX {
            let Some((record, _)) = reload(self.task.store(), at, stamp).await? else {
                return Ok(());
            };
            let copies = &record.residency().copies;
            if copies.iter().all(|copy| copy.name != name) {
                return Ok(());
            }
            let others = Vec::from_iter(copies.iter().filter(|copy| copy.name != name));
            let is_last = !record.is_local() && others.is_empty();
            let plan = if is_last {
                if self.is_owners_lock(&record.attributes.lock) {
                    self.task.skip(LOCKED);
                    return Ok(());
                }
                let lock = self.last_lock(&record, name).await?;
                let mut plan = follower.relock(&record, &lock);
                if self.protects(&lock) || self.is_retained(&record.attributes.lock) {
                    tracing::trace!(target: "guard", "a recovery keeps a locked version");
                    follower.apply(bucket, &at.key, plan).await?;
                    self.task.skip(LOCKED);
                    return Ok(());
                }
                plan.push(follower.delete(stamp));
                plan
            } else if record.is_local() || others.iter().any(|it| it.state == CopyState::Verified) {
                let (name, keep) = (name.to_owned(), Vec::new());
                let release = Amendment::DropCopy { remote, name, keep };
                vec![amend(&record, 0, self.task.now_ms(), release)]
            } else {
                tracing::trace!(target: "guard", "a recovery keeps a copy if no other is verified");
                let reason = "deleted on the tier, and no other copy is verified; run an audit";
                self.task.skip(reason);
                return Ok(());
            };
            if follower.apply(bucket, &at.key, plan).await? {
                self.removed[usize::from(is_last)].fetch_add(1, Ordering::Relaxed);
                return match is_last && !self.job.dry_run {
                    true => self.settle(bucket, at).await,
                    false => Ok(()),
                };
            }
        }
        Err(contended(&at.key))
    }

    /// The lock with which a copy was deleted. Without a manifest, the deletion shows that any
    /// legal hold was lifted.
    async fn last_lock(&self, record: &ObjectRecord, name: &str) -> Result<Lock, JobError> {
        Ok(match self.follower().manifest(name).await? {
            Some(manifest) => manifest.attributes.lock,
            None => Lock {
                retain_until: record.attributes.lock.retain_until,
                legal_hold: false,
            },
        })
    }

    /// Whether this cluster may have set a lock as the owner, and so after the copy's deletion.
    fn is_owners_lock(&self, lock: &Lock) -> bool {
        let is_retained = (lock.retain_until).is_some_and(|(end, _)| end > self.agreed_ms);
        (lock.legal_hold || is_retained) && self.task.store().remotes.owns(self.job.tier)
    }

    fn protects(&self, lock: &Lock) -> bool {
        lock.legal_hold || self.is_retained(lock)
    }

    /// Whether compliance retention applies. The owner may have bypassed governance mode.
    fn is_retained(&self, lock: &Lock) -> bool {
        let now_ms = self.agreed_ms;
        (lock.retain_until).is_some_and(|(until_ms, compliance)| compliance && until_ms > now_ms)
    }

    /// After a version's removal, lets the manifest of the next one decide whether it is current.
    async fn settle(&self, bucket: &Bucket, at: &ObjectKey) -> Result<(), JobError> {
        let (follower, store) = (self.follower(), self.task.store());
        let (markers, newest) = follower.top(at).await?;
        let Some(stamp) = newest.or(markers.first().copied()) else {
            return Ok(());
        };
        let Some((record, current)) = reload(store, at, stamp).await? else {
            return Ok(());
        };
        if current && record.extensions().is_placeholder() {
            let plan = vec![follower.delete(stamp)];
            follower.apply(bucket, &at.key, plan).await?;
        } else if let Some(copy) = record.residency().verified_on(self.job.tier)
            && !is_ours(store, self.job.tier, &copy.name)
            && let Some(manifest) = follower.manifest(&copy.name).await?
        {
            follower.update(bucket, &manifest, &self.releases).await?;
        }
        Ok(())
    }
}
