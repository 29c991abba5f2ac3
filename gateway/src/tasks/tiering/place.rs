//! Brings one version to a goal, one compare-and-set at a time.
//!
//! Every step is chosen from the latest record, so a placement can be interrupted anywhere and can
//! run beside clients and other jobs.

use enfilade_meta::api::command::{KeyOp, Outcome, Refusal};
use enfilade_meta::api::extension::{Amendment, Extension, NewContent};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId, Restore};
use enfilade_meta::api::root::Bucket;
use enfilade_placement::{RequestId, Stamp};
use enfilade_remote::{Seal, TierStore};

use super::archive::{await_online, needs_restore, restore_any};
use super::check::Check;
use super::inventory::insist;
use super::manifest::{BucketDescription, Manifest};
use super::members::read_together;
use super::recall::recall;
use super::rules::{self, Requirement};
use super::upload::upload;
use super::{contended, copy_in, describe_bucket, estimate, fetch, reload, sync_manifest};
use crate::jobs::{self, JobError, JobSpec, TaskContext};
use crate::path::types::TierError;
use crate::store::rules::day;
use crate::store::tier::read::{first_copy, report};
use crate::store::tier::{name_of, pack};
use crate::store::{AMENDMENTS_MAX, Change, Store};
use crate::tasks::reencode::check_redundancy;

/// The most steps for one version: one for each of its 16 copies, and attempts that lose a race.
const STEPS_MAX: usize = 48;

/// The places where a version's bytes should be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Goal {
    /// Tiers that must have a verified copy. A damaged one is replaced.
    pub(crate) copies: Vec<RemoteId>,
    pub(crate) local: Local,
}

/// The goal for a version's local data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Local {
    Unchanged,
    /// Migrate to the tier `class`. The copy on the tier of an earlier migration is released.
    Drop {
        class: RemoteId,
    },
    /// Keep local data until this time, or for good.
    Recall {
        until_ms: Option<u64>,
    },
}

impl Goal {
    /// The goal of a `RestoreObject` request. Zero days is a permanent recall.
    pub(crate) fn restore(store: &Store, days: u32) -> Self {
        Self {
            copies: Vec::new(),
            local: Local::Recall {
                until_ms: Self::restore_end(store, days),
            },
        }
    }

    /// Gives up a copy on `tier`, or else the migration that needs one.
    fn forgo(&mut self, tier: RemoteId) {
        match self.copies.contains(&tier) {
            true => self.copies.retain(|other| *other != tier),
            false => self.local = Local::Unchanged,
        }
    }

    /// The end of a restore for `days` that completes now.
    pub(crate) fn restore_end(store: &Store, days: u32) -> Option<u64> {
        let time = day(&store.view.documents()).saturating_mul(days);
        let time = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        (days > 0).then(|| store.env.clock.wall_ms().saturating_add(time))
    }
}

/// The result of a placement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PlaceOutcome {
    Changed,
    /// The version was at its goal, or was deleted.
    Unchanged,
    /// The version must not migrate, or lacks a copy on a read-only tier, for this reason. It has
    /// the other copies that the goal lists.
    Kept(String),
}

/// The reason why a version does not migrate if [`Requirement::local`] is set.
pub(super) const REQUIRED_LOCALLY: &str = "a pin or a tiering rule keeps the data local";

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Writes a copy to any of these tiers, which all lack one.
    Upload(Vec<RemoteId>),
    DropLocal(RemoteId),
    Recall(Option<u64>),
    /// Changes how long local data stays.
    Keep(Option<Restore>),
    Done,
}

/// Whether a version has yet to come to depend on the tier `class`.
pub(super) fn migrates(record: &ObjectRecord, class: RemoteId) -> bool {
    record.is_local() || record.residency().class != Some(class)
}

/// The next step towards the goal.
fn next_step(record: &ObjectRecord, goal: &Goal, required: &Requirement) -> Step {
    let residency = record.residency();
    let lacks = |tier: &RemoteId| copy_in(record, *tier, CopyState::Verified).is_none();
    let mut needed = goal.copies.clone();
    let step = match goal.local {
        // First, so that further copies are made from local data.
        Local::Recall { until_ms } if !record.is_local() => return Step::Recall(until_ms),
        Local::Recall { until_ms } if residency.class.is_some() => {
            match (until_ms, residency.restore) {
                (Some(wanted), Some(Restore::Until(end))) if end >= wanted => Step::Done,
                _ => Step::Keep(until_ms.map(Restore::Until)),
            }
        }
        Local::Drop { class } if !required.local => {
            needed.extend(required.copies.iter().copied().chain([class]));
            match migrates(record, class) {
                true => Step::DropLocal(class),
                false => Step::Done,
            }
        }
        _ => Step::Done,
    };
    needed.retain(lacks);
    match needed.is_empty() {
        true => step,
        false => Step::Upload(needed),
    }
}

/// Brings a version to the goal, as far as the bucket's rules and the safeguards allow: pinned or
/// protected data and required copies are never dropped. Returns whether the version changed and is
/// at its goal.
///
/// # Errors
/// `Retry` when a tier or the cluster is unavailable; `Failed` when no intact copy can be read;
/// `Waiting` while a provider restores one.
pub(crate) async fn place(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    record: ObjectRecord,
    goal: &Goal,
) -> Result<bool, JobError> {
    place_publishing(task, bucket, key, record, goal, None).await
}

/// Like [`place`], with a [`Version::transition`].
pub(crate) async fn place_publishing(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    record: ObjectRecord,
    goal: &Goal,
    transition: Option<&str>,
) -> Result<bool, JobError> {
    let mut version = Version::new(task, bucket, key, record.stamp);
    version.transition = transition;
    Ok(version.bring_to(goal, &record).await? == PlaceOutcome::Changed)
}

/// Releases the copies of a version that `select` chooses, except those that a rule requires and
/// the last one. Returns whether any was released.
pub(crate) async fn drop_copies(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    stamp: Stamp,
    select: impl Fn(&ObjectRecord, &RemoteCopy) -> bool + Send + Sync,
) -> Result<bool, JobError> {
    Version::new(task, bucket, key, stamp)
        .drop_copies(select)
        .await
}

/// The results of one placement on each tier so far.
#[derive(Default)]
struct Visits {
    /// The tiers whose copies it has written or checked.
    checked: Vec<RemoteId>,
    /// The tiers to which it could not write, and the first cause.
    failed: Vec<RemoteId>,
    failure: Option<JobError>,
    /// The reason why it has given up a read-only tier.
    barred: Option<String>,
}

/// A version that a task works on.
pub(crate) struct Version<'a> {
    pub(super) task: &'a TaskContext,
    pub(super) bucket: &'a Bucket,
    pub(crate) at: ObjectKey,
    pub(super) stamp: Stamp,
    /// Whether the caller will release the remote copies after a recall.
    pub(super) leaves_tier: bool,
    /// The class or tier that a lifecycle rule names, if that moves the version.
    pub(crate) transition: Option<&'a str>,
}

impl<'a> Version<'a> {
    pub(crate) fn new(task: &'a TaskContext, bucket: &'a Bucket, key: &str, stamp: Stamp) -> Self {
        Self {
            task,
            bucket,
            at: ObjectKey::new(bucket.id, key),
            stamp,
            leaves_tier: false,
            transition: None,
        }
    }

    /// As [`place`], with the reason why a version stays. `known` is the record from which the goal
    /// was chosen.
    pub(crate) async fn bring_to(
        &self,
        goal: &Goal,
        known: &ObjectRecord,
    ) -> Result<PlaceOutcome, JobError> {
        if known.kind != VersionKind::Object {
            return Ok(PlaceOutcome::Unchanged);
        }
        // Boxed, because scans hold many of these futures.
        match Box::pin(self.place(goal, known.residency().restore)).await {
            Err(JobError::Failed(_)) if self.reload().await?.is_none() => {
                Ok(PlaceOutcome::Unchanged)
            }
            Err(error @ JobError::Waiting(_)) => {
                let (task, found) = (self.task, self.reload().await?);
                if let Some((record, _)) = found.filter(|(it, _)| !needs_restore(task, it)) {
                    Box::pin(restore_any(task, &record)).await?;
                }
                Err(error)
            }
            result => result,
        }
    }

    /// `restore` is the state from which the goal was chosen. A client that has restored the
    /// version since keeps its local data.
    async fn place(&self, goal: &Goal, restore: Option<Restore>) -> Result<PlaceOutcome, JobError> {
        let store = self.task.store();
        let (mut visits, mut changed) = (Visits::default(), false);
        let (mut goal, mut expiries) = (goal.clone(), None);
        for _ in 0..STEPS_MAX {
            let Some((found, _)) = fetch(store, &self.at, self.stamp).await? else {
                return Ok(PlaceOutcome::Unchanged);
            };
            let (record, mut required) = (&found.record, self.requirement()?);
            let kept = match goal.local {
                Local::Drop { class } if migrates(record, class) => match required.local {
                    true => Some(REQUIRED_LOCALLY.to_owned()),
                    false => self.objection(record, class, &mut expiries).await?,
                },
                _ => None,
            };
            required.local |= kept.is_some();
            changed |= match next_step(record, &goal, &required) {
                Step::Upload(tiers) => self.copy(found, tiers, &mut goal, &mut visits).await?,
                Step::DropLocal(_)
                    if record.is_local() && record.residency().restore != restore =>
                {
                    return Ok(PlaceOutcome::Kept("restored meanwhile".to_owned()));
                }
                Step::DropLocal(_) if record.is_local() && self.yields_to_recall() => {
                    return Ok(PlaceOutcome::Kept("a recall has not ended".to_owned()));
                }
                Step::DropLocal(class) if !visits.checked.contains(&class) => {
                    let intact = self.check_copy(record, class).await?;
                    visits.checked.extend(intact.then_some(class));
                    false
                }
                Step::DropLocal(class) => {
                    let old = record.residency().class;
                    let leaves = old.is_some_and(|old| old != class && !goal.copies.contains(&old));
                    let keep = required.copies;

                    let change = match leaves {
                        true => Amendment::ChangeTier { class, keep },
                        false => Amendment::Migrate { class, keep },
                    };
                    self.amend(record, change).await?
                }
                Step::Recall(until_ms) => recall(self, found, until_ms).await?,
                Step::Keep(restore) => self.amend(record, Amendment::Restore(restore)).await?,
                Step::Done => {
                    let mut copies = record.residency().copies.iter();
                    let any = copies.any(|copy| is_superseded(record, copy));
                    changed |= any && self.drop_copies(is_superseded).await?;
                    return Ok(match visits.barred.or(kept) {
                        Some(reason) => PlaceOutcome::Kept(reason),
                        None if changed => PlaceOutcome::Changed,
                        None => PlaceOutcome::Unchanged,
                    });
                }
            };
        }
        Err(contended(&self.at.key))
    }

    /// Tries to write a copy to the most promising of `tiers`, and returns whether it did. A tier
    /// that fails ends the placement only after the others have been tried.
    async fn copy(
        &self,
        found: FetchedObject,
        mut tiers: Vec<RemoteId>,
        goal: &mut Goal,
        visits: &mut Visits,
    ) -> Result<bool, JobError> {
        let store = self.task.store();
        tiers.retain(|tier| !visits.failed.contains(tier));
        tiers.sort_by_key(|tier| store.remotes.is_failing(*tier));
        let Some(&tier) = tiers.first() else {
            let failure = visits.failure.take();
            return Err(failure.unwrap_or_else(|| contended(&self.at.key)));
        };
        if let Some(reason) = rules::read_only(store, tier) {
            goal.forgo(tier);
            visits.barred = Some(reason);
            return Ok(false);
        }
        let uploaded = match self.skips(tier) {
            Some(error) => Err(error),
            None => self.pay_and_upload(found, tier).await,
        };
        match uploaded {
            Ok(written) => {
                visits.checked.extend(written.then_some(tier));
                Ok(written)
            }
            Err(error @ JobError::Retry(_)) if tiers.iter().any(|other| *other != tier) => {
                visits.failed.push(tier);
                visits.failure.get_or_insert(error);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    async fn pay_and_upload(&self, found: FetchedObject, tier: RemoteId) -> Result<bool, JobError> {
        let (task, record) = (self.task, &found.record);
        if let Some(source) = first_copy(task.store(), record) {
            // No restore is paid for while the target is down.
            task.store().remotes.owned_tier(tier).await?;
            await_online(task, record).await?;
            let download = |_: &_| estimate::download(&source, record.stored_len());
            task.afford(source.remote, download).await?.finish();
        }
        let charge = |tier: &_| estimate::upload(task, tier, &self.at.key, record);
        let hold = task.afford(tier, charge).await?;
        let is_written = upload(self, found, tier).await?;
        if is_written {
            hold.finish();
        }
        Ok(is_written)
    }

    /// Whether a rule must leave the local data to a recall, which would otherwise download it
    /// again. A command may migrate it, and so may a spill, for which clients wait.
    fn yields_to_recall(&self) -> bool {
        let jobs = || jobs::unfinished(&self.task.store().view.documents());
        !matches!(self.task.spec(), JobSpec::Move { .. } | JobSpec::Spill)
            && jobs().iter().any(|(_, spec)| {
                spec.recall().is_some_and(|(bucket, prefix)| {
                    bucket == self.bucket.id && self.at.key.starts_with(prefix)
                })
            })
    }

    /// The error with which a shared queue passes over a tier that is failing, so that its timeouts
    /// delay no other tier. The gateway's checks notice when the tier is back.
    pub(super) fn skips(&self, tier: RemoteId) -> Option<JobError> {
        let store = self.task.store();
        let fault = store
            .remotes
            .fault(tier)
            .filter(|_| self.task.shares_queue())?;
        let tier = name_of(store, tier);
        Some(JobError::Retry(format!("tier {tier} is failing: {fault}")))
    }

    /// Asks the safeguards about the very `record` that the next step amends, so that a later lock
    /// makes that step stale. `expiries` is the tier's client and its count of announcements before
    /// the previous step.
    async fn objection(
        &self,
        record: &ObjectRecord,
        tier: RemoteId,
        expiries: &mut Option<(TierStore, u64)>,
    ) -> Result<Option<String>, JobError> {
        let store = self.task.store();
        let tier_store = store.remotes.tier(tier).await?;
        let count = tier_store.expiry_count();
        if let Some((tier_store, before)) = expiries.replace((tier_store, count))
            && tier_store.expiry_count() > before
            && let Some(expiry) = tier_store.last_expiry()
        {
            rules::record_expiry(store, tier, &expiry).await?;
        }
        let mut now_ms = self.task.now_ms();
        let retention = record.attributes.lock.retain_until;
        // One wrong clock must not end a retention.
        if retention.is_some_and(|(end, _)| end <= now_ms) {
            now_ms = self.task.agreed_ms().await?;
        }
        Ok(rules::objection(store, tier, record, now_ms))
    }

    /// Checks an existing copy before the version comes to depend on it, and brings its manifest up
    /// to date. A damaged copy is marked, so that the next step replaces it.
    async fn check_copy(&self, record: &ObjectRecord, tier: RemoteId) -> Result<bool, JobError> {
        let Some(copy) = copy_in(record, tier, CopyState::Verified) else {
            return Ok(false);
        };
        let store = self.task.store();
        let tier_store = &store.remotes.owned_tier(tier).await?;
        let charge = estimate::check(self.task, copy, record.stored_len()).await?;
        let hold = self.task.afford(tier, |_| charge).await?;
        let together = read_together(self.task, (tier, tier_store), &copy.name).await?;
        let member = together.as_deref().zip(pack::member(&copy.name));
        let (shared, indexed) = member
            .and_then(|((reading, data), (_, slot))| {
                let is_covered = data.covers(slot, &self.at.key, record.stored_len());
                Some((
                    data.state(),
                    reading.unchanged(slot).filter(|_| is_covered)?,
                ))
            })
            .unzip();
        let check = Check {
            task: self.task,
            tier,
            tier_store,
            name: &copy.name,
            key: &self.at.key,
            len: record.stored_len(),
            downloads: &|seal| seal != Seal::Intact || !tier_store.trusts_checksums(),
            shared,
        };
        let checked = insist(|| check.run()).await.inspect(|_| hold.finish());
        match checked.map_err(|error| report(store, tier, &self.at, error)) {
            Ok(_) if self.is_described_by(indexed).await? => {
                describe_bucket(store, (tier, tier_store), self.bucket).await??;
                Ok(true)
            }
            Ok(_) => sync_manifest(store, tier, &self.at, self.stamp)
                .await
                .map(|_| true),
            Err(TierError::Damaged(_)) => {
                let (name, damaged) = (copy.name.clone(), true);
                self.amend(record, Amendment::MarkCopy { name, damaged })
                    .await?;
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Whether a manifest is the one that this cluster would write now.
    async fn is_described_by(&self, found: Option<&Manifest>) -> Result<bool, JobError> {
        let Some(found) = found else {
            return Ok(false);
        };
        let cluster = self.task.store().view.root().cluster;
        let bucket = BucketDescription::name_of(cluster, self.bucket.id);
        Ok(self.reload().await?.is_some_and(|(record, current)| {
            *found == Manifest::of(bucket, &self.at.key, &record, current, &found.name)
        }))
    }

    pub(super) async fn drop_copies(
        &self,
        select: impl Fn(&ObjectRecord, &RemoteCopy) -> bool + Send + Sync,
    ) -> Result<bool, JobError> {
        let mut changed = false;
        for _ in 0..STEPS_MAX {
            let Some((record, _)) = self.reload().await? else {
                return Ok(changed);
            };
            let is_required = |copy: &RemoteCopy| -> Result<bool, JobError> {
                let counts = matches!(copy.state, CopyState::Verified | CopyState::Damaged);
                Ok(counts && self.requirement()?.copies.contains(&copy.remote))
            };
            let mut chosen = None;
            for copy in &record.residency().copies {
                if select(&record, copy) && !is_required(copy)? {
                    chosen = Some(copy);
                }
            }
            let Some(copy) = chosen else {
                return Ok(changed);
            };
            if copy.state != CopyState::Pending {
                check_redundancy(self.task, &self.at, &record).await?;
            }
            let (remote, name) = (copy.remote, copy.name.clone());
            let keep = Vec::new();
            let change = Amendment::DropCopy { remote, name, keep };
            match self.propose(None, &record, change).await? {
                Ok(_) => changed = true,
                Err(Refusal::StaleVersion) => {}
                Err(Refusal::LastCopy) => return Ok(changed),
                Err(refusal) => return Err(refused(refusal)),
            }
        }
        Err(contended(&self.at.key))
    }

    fn requirement(&self) -> Result<Requirement, JobError> {
        rules::requirement(self.task.store(), self.bucket, &self.at.key)
    }

    pub(crate) async fn reload(&self) -> Result<Option<(ObjectRecord, bool)>, JobError> {
        Ok(reload(self.task.store(), &self.at, self.stamp).await?)
    }

    /// As [`Self::reload`], but `None` unless the copy `name` is still pending.
    pub(super) async fn while_pending(
        &self,
        tier: RemoteId,
        name: &str,
    ) -> Result<Option<(ObjectRecord, bool)>, JobError> {
        Ok(self.reload().await?.filter(|(record, _)| {
            copy_in(record, tier, CopyState::Pending).is_some_and(|copy| copy.name == name)
        }))
    }

    /// Applies a change to the very `record`. `false` if the version has changed since.
    pub(super) async fn amend(
        &self,
        record: &ObjectRecord,
        change: Amendment,
    ) -> Result<bool, JobError> {
        match self.propose(None, record, change).await? {
            Ok(_) => Ok(true),
            Err(Refusal::StaleVersion) => Ok(false),
            Err(refusal) => Err(refused(refusal)),
        }
    }

    /// Commits new blobs with the amendment that `op` derives from the latest record, which is
    /// first assumed to be `known`. `false` if the version was deleted or `op` returns `None`.
    pub(crate) async fn install(
        &self,
        content: &NewContent,
        mut known: Option<ObjectRecord>,
        op: impl Fn(&ObjectRecord) -> Option<Amendment> + Send + Sync,
    ) -> Result<bool, JobError> {
        let blobs = match content {
            NewContent::Blob { blob, .. } => std::slice::from_ref(blob),
            NewContent::Blobs(blobs) => blobs,
            NewContent::Staged(_) => &[],
        };
        // A refusal is final for a request id, so only the first attempt uses the blob's (PROTOCOLS
        // 2).
        let mut request = blobs.first().map(|blob| RequestId::new(blob.id.get()));
        for _ in 0..AMENDMENTS_MAX {
            let record = match known.take() {
                Some(record) => Some(record),
                None => self.reload().await?.map(|(record, _)| record),
            };
            let Some((change, record)) = record.as_ref().and_then(&op).zip(record) else {
                return Ok(false);
            };
            match self.propose(request.take(), &record, change).await? {
                Ok(_) => {
                    for blob in blobs {
                        self.task.store().path.committed(blob);
                    }
                    return Ok(true);
                }
                Err(Refusal::StaleVersion) => {}
                Err(refusal) => return Err(refused(refusal)),
            }
        }
        Err(contended(&self.at.key))
    }

    async fn propose(
        &self,
        request: Option<RequestId>,
        record: &ObjectRecord,
        amendment: Amendment,
    ) -> Result<Outcome, JobError> {
        let sets_class = matches!(
            amendment,
            Amendment::DropLocal { .. }
                | Amendment::Migrate { .. }
                | Amendment::ChangeTier { .. }
                | Amendment::Reclassify { .. }
                | Amendment::Extension(Extension::Class(_))
        );
        let change = match self.transition.filter(|_| sets_class) {
            Some(class) => Change::Transitioned(class),
            None => Change::Amended(record, &amendment),
        };
        let (task, key) = (self.task, &self.at.key);
        let op = task.store().amendment(record, amendment.clone());
        task.write(self.bucket, key, request, op, change).await
    }

    /// Commits a command for the upload in which a recall stages its blobs.
    pub(super) async fn write(
        &self,
        request: Option<RequestId>,
        op: KeyOp,
    ) -> Result<Outcome, JobError> {
        self.task
            .write(self.bucket, &self.at.key, request, op, Change::Internal)
            .await
    }
}

/// Whether a copy is in an adopted bucket that the version no longer depends on.
fn is_superseded(record: &ObjectRecord, copy: &RemoteCopy) -> bool {
    matches!(copy.state, CopyState::Source)
        && (record.is_local() || record.residency().class.is_some())
}

pub(super) fn refused(refusal: Refusal) -> JobError {
    let text = format!("failed to update the version: {refusal}");
    match refusal {
        Refusal::InvalidExtension | Refusal::LastCopy => JobError::Failed(text),
        _ => JobError::Retry(text),
    }
}
