//! Finds the objects on a tier that no record references, and deletes those that are garbage.
//!
//! A whole copy that is inherited may be the only copy of a version that the metadata lacks.
//! Unless it has a tombstone, it is reported and never deleted.

use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::residency::RemoteId;
use enfilade_placement::Stamp;
use enfilade_remote::TierStore;
use futures::future;

use super::erase::{erase, release};
use super::inventory::{self, Descriptions, ListedCopy, Releases, Verdict, insist};
use super::manifest::{BucketDescription, Manifest};
use super::undone;
use crate::jobs::{Handler, JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::tier::format::{self, Component};
use crate::store::tier::is_ours;

pub(super) struct Sweep {
    pub(super) tier: RemoteId,
    pub(super) repair: bool,
}

impl Handler for Sweep {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        match self.repair {
            true => inventory::require_owner(store, self.tier).await?,
            false => drop(store.remotes.confirm_owner(self.tier).await?),
        }
        let tier_store = store.remotes.tier(self.tier).await?;
        tier_store.expected_marker().await?;
        let pass = Pass {
            job: self,
            task,
            began_ms: task.agreed_ms().await?,
            descriptions: Descriptions::load(&tier_store).await?,
            tier_store: &tier_store,
            releases: Releases::new(self.tier),
        };
        inventory::walk(task, &tier_store, future::ok, |copy| pass.visit(copy)).await
    }
}

/// The version that a copy was written for.
struct Subject {
    /// The name of the bucket's description.
    description: String,
    key: String,
    stamp: Stamp,
}

/// One run of a sweep's task.
struct Pass<'a> {
    job: &'a Sweep,
    task: &'a TaskContext,
    began_ms: u64,
    tier_store: &'a TierStore,
    descriptions: Descriptions,
    releases: Releases,
}

impl Pass<'_> {
    async fn visit(&self, copy: ListedCopy) -> Result<Verdict, JobError> {
        let store = self.task.store();
        let keep_ms = store
            .remotes
            .get(self.job.tier)
            .map(|tier| tier.keep_deleted_ms);
        let age_ms = self.began_ms.saturating_sub(copy.modified_ms);
        let is_old = keep_ms.is_some_and(|keep_ms| age_ms >= keep_ms);
        if !copy.is_complete() && !is_old {
            tracing::trace!(target: "guard", "an audit keeps a recent incomplete copy");
            return Ok(Verdict::Passed);
        }
        let subject = match self.identify(&copy).await {
            Ok(subject) => subject,
            // Garbage collection has removed it since the listing.
            Err(TierError::Damaged(_)) if self.has_vanished(&copy).await? => {
                return Ok(Verdict::Passed);
            }
            Err(TierError::Offline(_)) => return Ok(Verdict::Skipped(inventory::ARCHIVED)),
            Err(error) => return Err(error.into()),
        };
        if let Some(subject) = &subject
            && self.is_referenced(subject, &copy).await?
        {
            return Ok(Verdict::Passed);
        }
        match subject.filter(|_| copy.is_complete()) {
            Some(subject) => self.stray(&copy, &subject).await,
            None => self.garbage(&copy).await,
        }
    }

    async fn manifest(&self, copy: &ListedCopy) -> Result<Manifest, TierError> {
        match copy.indexed.as_deref() {
            Some(indexed) => Ok(indexed.clone()),
            None => insist(|| Manifest::read(self.tier_store, &copy.name)).await,
        }
    }

    /// `None` for a tombstone that is all that remains of a copy.
    async fn identify(&self, copy: &ListedCopy) -> Result<Option<Subject>, TierError> {
        if copy.has_manifest {
            match self.manifest(copy).await {
                Err(TierError::Damaged(_)) if copy.chunk.is_some() => {}
                result => {
                    let Manifest {
                        bucket, key, stamp, ..
                    } = result?;
                    let description = bucket;
                    return Ok(Some(Subject {
                        description,
                        key,
                        stamp,
                    }));
                }
            }
        }
        let Some(chunk) = &copy.chunk else {
            return Ok(None);
        };
        let trailer = insist(|| format::read_trailer(self.tier_store, &copy.name, chunk)).await?;
        Ok(Some(Subject {
            description: BucketDescription::name_of(copy.id.cluster, trailer.bucket),
            key: trailer.key,
            stamp: trailer.stamp,
        }))
    }

    async fn has_vanished(&self, copy: &ListedCopy) -> Result<bool, JobError> {
        let chunk = copy
            .chunk
            .as_ref()
            .and_then(|it| Component::parse(&it.name));
        let shared = copy.chunk.as_ref().map(|_| Component::Chunk(0));
        let witness = chunk.map(|(_, component)| component).or(shared);
        let witness = witness.unwrap_or(Component::Manifest);
        Ok(!inventory::exists(self.tier_store, &copy.name, witness).await?)
    }

    /// Before a foreign copy can be deleted, every bucket is asked: a recovered version keeps its
    /// key and stamp, but the description that led to its bucket may be lost.
    async fn is_referenced(&self, subject: &Subject, copy: &ListedCopy) -> Result<bool, JobError> {
        let store = self.task.store();
        let is_in = |bucket| {
            let at = ObjectKey::new(bucket, subject.key.as_str());
            async move { inventory::reference(store, &at, subject.stamp, &copy.name).await }
        };
        let root = store.view.root();
        let likely = self.descriptions.bucket(&root, &subject.description);
        if let Some(bucket) = likely
            && is_in(bucket.id).await?.is_some()
        {
            return Ok(true);
        }
        let root = store.view.refresh().await?;
        let anywhere = !is_ours(store, self.job.tier, &copy.name) && !copy.is_complete();
        for bucket in root.buckets.values() {
            let own = BucketDescription::name_of(root.cluster, bucket.id) == subject.description;
            if (own || anywhere) && is_in(bucket.id).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Handles an unreferenced copy that a recovery would import. The time of its release is
    /// unknown, so a repair only writes its tombstone, and a later one deletes it.
    async fn stray(&self, copy: &ListedCopy, subject: &Subject) -> Result<Verdict, JobError> {
        let (store, key) = (self.task.store(), &subject.key);
        if self.releases.explain(store, self.tier_store, copy).await? {
            return Ok(Verdict::Passed);
        }
        if !is_ours(store, self.job.tier, &copy.name) {
            tracing::trace!(target: "guard", "an audit keeps an inherited copy");
            if self.was_overwritten(copy, subject).await? {
                let reason = "kept an inherited copy whose key was overwritten";
                return Ok(Verdict::Skipped(reason));
            }
            if let Some(until_ms) = undone::until_ms(store, &copy.name)? {
                let manifest = self.manifest(copy).await?;
                if manifest.modified_ms > until_ms {
                    return Ok(Verdict::Skipped(undone::UNDONE));
                }
            }
            return Err(JobError::Failed(format!(
                "it holds {key:?}, which this cluster has no record of; run `enfilade tier recover`"
            )));
        }
        if !self.job.repair {
            return Err(JobError::Failed(format!(
                "it holds a deleted version of {key:?} but has no tombstone; run with --repair"
            )));
        }
        release(self.task, self.job.tier, &copy.name).await?;
        Ok(Verdict::Counted(copy.bytes))
    }

    /// Whether a newer `null` version keeps a recovery from importing an inherited copy.
    async fn was_overwritten(
        &self,
        copy: &ListedCopy,
        subject: &Subject,
    ) -> Result<bool, JobError> {
        let (store, stamp) = (self.task.store(), subject.stamp);
        let root = store.view.root();
        let Some(bucket) = self.descriptions.bucket(&root, &subject.description) else {
            return Ok(false);
        };
        let at = ObjectKey::new(bucket.id, subject.key.as_str());
        let rival = inventory::rival(store, &at, stamp).await?;
        Ok(rival.is_some_and(|rival| rival.stamp > stamp)
            && self.manifest(copy).await?.null_version)
    }

    /// Handles an old unreferenced copy that has a tombstone, or was never completed.
    async fn garbage(&self, copy: &ListedCopy) -> Result<Verdict, JobError> {
        // A listing may have missed the manifest.
        if !copy.has_tombstone
            && inventory::has_lasting(self.tier_store, &copy.name, Component::Manifest).await?
        {
            return Ok(Verdict::Skipped("finished while the tier was listed"));
        }
        let is_whole = !copy.has_tombstone && copy.chunks >= copy.id.chunks;
        if is_whole && !is_ours(self.task.store(), self.job.tier, &copy.name) {
            let note = format!("kept copy {}: it lacks only its manifest", copy.name);
            self.task.progress(|progress| progress.note(note));
            return Ok(Verdict::Skipped(
                "kept an inherited copy without a manifest",
            ));
        }
        if self.job.repair {
            erase(self.task, self.job.tier, &copy.name).await?;
        }
        if copy.id.slot.is_some() && copy.has_tombstone && copy.has_manifest {
            return Ok(Verdict::Skipped(
                "deleted, and erased when its pack is rewritten",
            ));
        }
        Ok(Verdict::Counted(copy.bytes))
    }
}
