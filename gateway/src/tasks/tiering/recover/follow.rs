//! Brings a version that the cluster already holds up to date with the manifest of its copy.

use enfilade_meta::api::command::{Conditions, ImportAs, KeyOp, Refusal, Versioning};
use enfilade_meta::api::extension::{Amendment, Extension, Extensions};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::VersionsQuery;
use enfilade_meta::api::record::{Attributes, Content, Lock, ObjectRecord, VersionKind};
use enfilade_meta::api::residency::{RemoteCopy, RemoteId, Residency};
use enfilade_meta::api::root::Bucket;
use enfilade_placement::Stamp;
use enfilade_remote::TierStore;

use crate::jobs::{JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::{AMENDMENTS_MAX, Change};
use crate::tasks::tiering::inventory::{Releases, has_inherited_copy, insist, predates_restore};
use crate::tasks::tiering::locks::stronger;
use crate::tasks::tiering::manifest::Manifest;
use crate::tasks::tiering::{contended, place, reload, undone};

/// The most delete markers in a row that a recovery looks through.
const MARKERS_MAX: u32 = 100;

/// Applies the state of a tier to this cluster's records.
pub(in crate::tasks::tiering) struct Follower<'a> {
    pub(in crate::tasks::tiering) task: &'a TaskContext,
    pub(in crate::tasks::tiering) tier: RemoteId,
    pub(in crate::tasks::tiering) tier_store: &'a TierStore,
    pub(in crate::tasks::tiering) dry_run: bool,
    /// The time by which locks are judged.
    pub(in crate::tasks::tiering) agreed_ms: u64,
}

impl Follower<'_> {
    /// Takes over a manifest's lock, tags and position. Returns whether the version differed.
    pub(super) async fn update(
        &self,
        bucket: &Bucket,
        manifest: &Manifest,
        releases: &Releases,
    ) -> Result<bool, JobError> {
        let store = self.task.store();
        let at = ObjectKey::new(bucket.id, manifest.key.as_str());
        for _ in 0..AMENDMENTS_MAX {
            let Some((record, current)) = reload(store, &at, manifest.stamp).await? else {
                return Ok(false);
            };
            let mut plan = self.plan(bucket, &record, current, manifest).await?;
            if plan.is_empty() {
                return Ok(false);
            }
            // An owner's change is in the queue until the manifest has it, so this order tells it
            // from a change by a former owner.
            if releases.has_change(store, &at, record.stamp).await? {
                self.task.skip("changed by this cluster since its claim");
                return Ok(false);
            }
            let latest = read_manifest(self.tier_store, &manifest.name, false).await?;
            if latest != *manifest {
                plan = self.plan(bucket, &record, current, &latest).await?;
            }
            let differs = !plan.is_empty();
            if self.apply(bucket, &at.key, plan).await? {
                return Ok(differs);
            }
        }
        Err(contended(&at.key))
    }

    /// Prepares a copy that the owner is about to add to a version that it holds. The manifest has
    /// missed the owner's changes, so both take the [`merged`] state before any recovery follows
    /// it. Returns whether the cluster holds the version.
    pub(super) async fn reconcile(
        &self,
        bucket: &Bucket,
        manifest: &Manifest,
    ) -> Result<bool, JobError> {
        let store = self.task.store();
        let at = ObjectKey::new(bucket.id, manifest.key.as_str());
        for _ in 0..AMENDMENTS_MAX {
            let found = reload(store, &at, manifest.stamp).await?;
            let Some((record, current)) = found.filter(|(it, _)| it.etag == manifest.etag) else {
                return Ok(false);
            };
            let merged = merged(&record, current, manifest, self.agreed_ms);
            let plan = self.plan(bucket, &record, current, &merged).await?;
            if self.apply(bucket, &at.key, plan).await? {
                if merged != *manifest {
                    let tier_store = store.remotes.owned_tier(self.tier).await?;
                    merged.write(&tier_store).await?;
                }
                return Ok(true);
            }
        }
        Err(contended(&at.key))
    }

    /// Whether rewriting an inherited manifest would undo what a recovery takes from it. A restored
    /// cluster continues its own history, and only defers to a stronger lock.
    pub(in crate::tasks::tiering) async fn is_behind(
        &self,
        bucket: &Bucket,
        record: &ObjectRecord,
        current: bool,
        manifest: &Manifest,
    ) -> Result<bool, JobError> {
        if predates_restore(self.task.store(), self.tier, &manifest.name) {
            return Ok(self.lock(record, manifest).await != record.attributes.lock);
        }
        let plan = self.plan(bucket, record, current, manifest).await?;
        Ok(!plan.is_empty())
    }

    /// Runs the operations in order. `false` if the version has changed since they were chosen.
    pub(super) async fn apply(
        &self,
        bucket: &Bucket,
        key: &str,
        plan: Vec<KeyOp>,
    ) -> Result<bool, JobError> {
        if self.dry_run {
            return Ok(true);
        }
        for op in plan {
            // The former owner has published these changes.
            match self
                .task
                .write(bucket, key, None, op, Change::Internal)
                .await?
            {
                Ok(_) => {}
                Err(Refusal::StaleVersion | Refusal::PreconditionFailed) => return Ok(false),
                Err(refusal) => return Err(place::refused(refusal)),
            }
        }
        Ok(true)
    }

    async fn plan(
        &self,
        bucket: &Bucket,
        record: &ObjectRecord,
        current: bool,
        manifest: &Manifest,
    ) -> Result<Vec<KeyOp>, JobError> {
        let store = self.task.store();
        let mut plan = self.relock(record, &self.lock(record, manifest).await);
        // The metadata has the last word on a version that it describes on another tier, and after
        // it was set back on purpose.
        if (self.other_copies(record)).any(|copy| store.remotes.owns(copy.remote))
            || undone::until_ms(store, &manifest.name)?.is_some()
        {
            return Ok(plan);
        }
        let is_versioned = bucket.versioning != Versioning::Off;
        let was_replaced = !is_versioned && manifest.modified_ms > record.modified_ms;
        let at_ms = match was_replaced {
            true => manifest.modified_ms,
            false => self.task.now_ms(),
        };
        for change in changes(record, manifest, was_replaced) {
            plan.push(amend(record, plan.len(), at_ms, change));
        }
        if !is_versioned
            || current == manifest.current
            || predates_restore(store, self.tier, &manifest.name)
        {
            return Ok(plan);
        }
        let at = ObjectKey::new(bucket.id, manifest.key.as_str());
        if current {
            plan.push(cover(record));
        } else if let (markers, Some(newest)) = self.top(&at).await?
            && newest == record.stamp
        {
            plan.extend(markers.into_iter().map(|marker| self.delete(marker)));
        }
        Ok(plan)
    }

    /// The lock that a version should have. It is weakened only if the manifests on all tiers
    /// agree, and never after a restore, because the record may be the newer of the two.
    pub(super) async fn lock(&self, record: &ObjectRecord, manifest: &Manifest) -> Lock {
        let (store, now_ms) = (self.task.store(), self.agreed_ms);
        let (own, mut lock) = (&record.attributes.lock, manifest.attributes.lock.clone());
        if stronger(&lock, own, now_ms) == lock {
            return lock;
        }
        if predates_restore(store, self.tier, &manifest.name) {
            return stronger(&lock, own, now_ms);
        }
        let others: Vec<_> = self.other_copies(record).collect();
        for copy in others {
            let tier_store = store.remotes.tier(copy.remote).await;
            let theirs = match tier_store {
                Ok(tier_store) if !store.remotes.owns(copy.remote) => {
                    Manifest::read(&tier_store, &copy.name).await.ok()
                }
                _ => None,
            };
            let theirs = theirs.as_ref().map_or(own, |it| &it.attributes.lock);
            lock = stronger(&lock, theirs, now_ms);
        }
        lock
    }

    /// The amendments that give a version this lock. Nothing shortens compliance retention.
    pub(super) fn relock(&self, record: &ObjectRecord, lock: &Lock) -> Vec<KeyOp> {
        let (own, now_ms) = (&record.attributes.lock, self.agreed_ms);
        let mut plan = Vec::new();
        let is_allowed = match own.retain_until {
            Some((until_ms, true)) if until_ms > now_ms => {
                (lock.retain_until).is_some_and(|(new, compliance)| compliance && new >= until_ms)
            }
            _ => true,
        };
        if own.retain_until != lock.retain_until && is_allowed {
            let retention = Amendment::Retention {
                retain_until: lock.retain_until,
                bypass_governance: true,
            };
            plan.push(amend(record, 0, now_ms, retention));
        }
        if own.legal_hold != lock.legal_hold {
            let hold = Amendment::LegalHold(lock.legal_hold);
            plan.push(amend(record, plan.len(), now_ms, hold));
        }
        plan
    }

    fn other_copies<'r>(
        &self,
        record: &'r ObjectRecord,
    ) -> impl Iterator<Item = &'r RemoteCopy> + use<'r> {
        let (tier, copies) = (self.tier, record.residency().copies.iter());
        copies.filter(move |copy| copy.remote != tier && copy.state.is_confirmed())
    }

    /// The delete markers above a key's newest object, oldest first, and that object.
    pub(super) async fn top(
        &self,
        at: &ObjectKey,
    ) -> Result<(Vec<Stamp>, Option<Stamp>), JobError> {
        let query = VersionsQuery {
            prefix: at.key.clone(),
            delimiter: None,
            after: None,
            limit: MARKERS_MAX,
        };
        let metadata = &self.task.store().metadata;
        let (page, mut markers) = (metadata.versions(at.bucket, query).await?, Vec::new());
        for version in page.versions.iter().filter(|it| it.object.key == at.key) {
            match version.kind {
                VersionKind::Object => return Ok((markers, Some(version.object.stamp))),
                VersionKind::DeleteMarker => markers.insert(0, version.object.stamp),
            }
        }
        Ok((markers, None))
    }

    /// Whether this cluster has written a version above the one that is current on the tier.
    pub(super) async fn is_overwritten(
        &self,
        bucket: &Bucket,
        manifest: &Manifest,
    ) -> Result<bool, JobError> {
        if !manifest.current || bucket.versioning == Versioning::Off {
            return Ok(false);
        }
        let store = self.task.store();
        let at = ObjectKey::new(bucket.id, manifest.key.as_str());
        Ok(store.metadata.record(&at, None).await?.is_some_and(|it| {
            it.stamp > manifest.stamp
                && it.kind == VersionKind::Object
                && !has_inherited_copy(store, &it)
        }))
    }

    pub(super) fn delete(&self, stamp: Stamp) -> KeyOp {
        KeyOp::DeleteBypassingGovernance {
            version: stamp.into(),
            conditions: Conditions::default(),
            modified_ms: self.task.now_ms(),
        }
    }

    /// The manifest of a copy, unless it is missing or corrupt.
    pub(super) async fn manifest(&self, name: &str) -> Result<Option<Manifest>, JobError> {
        match read_manifest(self.tier_store, name, false).await {
            Err(TierError::Damaged(_)) => Ok(None),
            result => Ok(Some(result?)),
        }
    }
}

/// The manifest of the copy `name`, as far as the cluster can store it.
pub(super) async fn read_manifest(
    tier_store: &TierStore,
    name: &str,
    is_listed: bool,
) -> Result<Manifest, TierError> {
    // If a listed manifest seems missing, the one in the index of its pack is still outdated.
    let manifest = match is_listed {
        true => insist(|| Manifest::read_own(tier_store, name)).await?,
        false => insist(|| Manifest::read(tier_store, name)).await?,
    };
    Ok(manifest)
}

/// A manifest with the state of the record, except for a stronger lock and later tags.
fn merged(record: &ObjectRecord, current: bool, manifest: &Manifest, now_ms: u64) -> Manifest {
    let (mut merged, own) = (manifest.clone(), record.extensions());
    merged.current = current;
    merged.attributes.lock = stronger(&manifest.attributes.lock, &record.attributes.lock, now_ms);
    let was_replaced = manifest.modified_ms > record.modified_ms;
    if !was_replaced && manifest.extensions.tagged_ms() <= own.tagged_ms() {
        merged.attributes.tags.clone_from(&record.attributes.tags);
        merged.extensions.set_tagged_ms(own.tagged_ms());
    }
    if let Some(acl) = own.acl() {
        merged.extensions.set(Extension::Acl(acl.clone()));
    }
    merged
}

/// An amendment that follows `earlier` others of the same record.
pub(super) fn amend(record: &ObjectRecord, earlier: usize, at_ms: u64, change: Amendment) -> KeyOp {
    KeyOp::Amend {
        stamp: record.stamp,
        revision: record.revision() + earlier as u64,
        at_ms,
        change,
    }
}

/// The amendments for everything but the lock. `was_replaced` is a copy of the key onto itself.
fn changes(record: &ObjectRecord, manifest: &Manifest, was_replaced: bool) -> Vec<Amendment> {
    let acl = manifest.extensions.acl();
    let acl = acl.filter(|acl| record.extensions().acl() != Some(*acl));
    let acl = acl.cloned().map(Extension::Acl);
    if was_replaced {
        let mut extensions = record.extensions().clone();
        let encryption = manifest.extensions.encryption().cloned();
        for extension in acl.into_iter().chain(encryption.map(Extension::Encryption)) {
            extensions.set(extension);
        }
        extensions.set_tagged_ms(manifest.extensions.tagged_ms());
        return vec![Amendment::Replace {
            attributes: manifest.attributes.clone(),
            extensions,
            conditions: Conditions::default(),
        }];
    }
    let tags = &manifest.attributes.tags;
    let tags = match manifest.extensions.tagged_ms() {
        Some(changed_ms) if record.extensions().tagged_ms() != Some(changed_ms) => {
            let tags = tags.clone();
            Some(Amendment::DatedTags { tags, changed_ms })
        }
        _ => (*tags != record.attributes.tags).then(|| Amendment::Tags(tags.clone())),
    };
    let acl = acl.map(Amendment::Extension);
    tags.into_iter().chain(acl).collect()
}

/// The placeholder that a first recovery puts above a version that is not current.
fn cover(record: &ObjectRecord) -> KeyOp {
    let marker = ObjectRecord {
        stamp: Stamp::new(record.stamp.get() + 1),
        kind: VersionKind::DeleteMarker,
        null_version: false,
        len: 0,
        etag: String::new(),
        modified_ms: record.modified_ms,
        attributes: Attributes::default(),
        checksum: None,
        parts: Vec::new(),
        content: Content::Remote,
    };
    let extensions = Extensions::from_iter([Extension::Placeholder]);
    KeyOp::Import {
        record: Box::new(marker.into_remote(extensions, Residency::default())),
        placement: ImportAs::Original { current: true },
    }
}
