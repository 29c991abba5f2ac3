//! The jobs that bring versions to their goals.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::document::TypedDocument as _;
use enfilade_meta::api::key::{ObjectKey, RowPrefix};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, Restore};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Item, OutboxEntry, Queue, ScannedVersion};
use enfilade_placement::{BucketId, Stamp};

use super::goal::{Calendar, class_after_read, class_goal, goal, last_use_ms, spill_tier};
use super::{buckets, nas, objection, policy_of, staging};
use crate::jobs::{self, Handler, JobError, JobSpec, TaskContext};
use crate::path::watermarks::{Shortage, Watermarks};
use crate::store::class;
use crate::store::rules::day;
use crate::store::rules::tiering::Policy;
use crate::tasks::reencode;
use crate::tasks::tiering::estimate::estimate;
use crate::tasks::tiering::place::PlaceOutcome;
use crate::tasks::tiering::{
    Goal, Local, Version, drop_copies, find_bucket, is_abandoned, refresh_descriptions, reload,
};

/// Enforces the rules of all buckets, ends restores, and cleans up after abandoned transfers.
pub(super) struct StandingPass;

impl Handler for StandingPass {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let select = |bucket: &Bucket, version: &ScannedVersion| {
            let (key, record) = (&version.key, &version.record);
            let is_placed = policy_of(task.store(), bucket)
                .is_ok_and(|policy| !has_work(task, &policy, key, record));
            let mut pending = record.residency().in_state(CopyState::Pending);
            let is_news = !nas::unrecorded(task.store(), bucket, key, record).is_empty();
            (!is_placed || pending.next().is_some() || is_news).then_some(())
        };
        let visit = |bucket: Bucket, version: ScannedVersion, ()| async move {
            let ScannedVersion { key, record, .. } = version;
            record_nas_tiers(task, &bucket, &key, &record).await?;
            drop_abandoned_copies(task, &bucket, &key, &record).await?;
            if has_own_job(task, &bucket, &key) || has_queued_restore(task, &record).await? {
                return Ok(());
            }
            let policy = policy_of(task.store(), &bucket)?;
            if skips(task, goal(&policy, &key, &record, calendar(task)), &record) {
                return Ok(());
            }
            enforce(task, &bucket, &key, record.stamp).await
        };
        task.scan(whole_buckets(task), select, visit).await?;
        if task.is_slice() {
            return Ok(());
        }
        staging::abort_abandoned(task, calendar(task)).await?;
        if task.locate(&RowPrefix::from_bytes(Vec::new())).is_eq() && !task.follows_change() {
            refresh_descriptions(task.store()).await;
        }
        Ok(())
    }
}

/// Enforces or previews the rules under one prefix.
pub(super) struct BucketPass {
    pub(super) bucket: BucketId,
    pub(super) prefix: String,
    /// The policy as JSON, for a dry run of rules that are not stored.
    pub(super) rules: Option<String>,
    pub(super) dry_run: bool,
}

impl Handler for BucketPass {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let Some(bucket) = find_bucket(task.store(), self.bucket).await? else {
            return Err(JobError::Failed("the bucket was deleted".to_owned()));
        };
        let proposed = self
            .rules
            .as_ref()
            .map(|json| Policy::parse(json.as_bytes()));
        let proposed = proposed
            .transpose()
            .map_err(JobError::Failed)?
            .map(Arc::new);
        let select = |bucket: &Bucket, version: &ScannedVersion| {
            let stored = || policy_of(task.store(), bucket);
            let policy = proposed.clone().map_or_else(stored, Ok);
            let (key, record) = (&version.key, &version.record);
            let wanted = |policy: Arc<Policy>| {
                let has_work = has_work(task, &policy, key, record);
                has_work.then(|| goal(&policy, key, record, calendar(task)))
            };
            policy.map(wanted).transpose()
        };
        let visit = |bucket: Bucket,
                     version: ScannedVersion,
                     goal: Result<Option<Goal>, JobError>| async move {
            let goal = goal?;
            if skips(task, goal.clone(), &version.record) {
                return Ok(());
            }
            if self.dry_run {
                count(task, version.record.len);
                let subject = (&bucket, version.key.as_str());
                return match goal {
                    Some(goal) => estimate(task, subject, &version.record, &goal).await,
                    None => Ok(()),
                };
            }
            enforce(task, &bucket, &version.key, version.record.stamp).await
        };
        let range = vec![(bucket, self.prefix.clone())];
        task.scan(range, select, visit).await
    }
}

/// Migrates the versions that the watermark controller has found to be the coldest.
pub(super) struct SpillPass;

impl Handler for SpillPass {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let documents = task.store().view.documents();
        let cutoff = Shortage::load(&documents).and_then(|shortage| shortage.colder_than_ms);
        let (Some(marks), Some(cutoff)) = (Watermarks::load(&documents)?, cutoff) else {
            return Ok(());
        };
        let decide = |policy: &Policy, key: &str, record: &ObjectRecord, _: Calendar| {
            let class = spill_tier(marks, policy, key, record)?;
            (last_use_ms(record) < cutoff).then_some(Goal {
                copies: Vec::new(),
                local: Local::Drop { class },
            })
        };
        let select = |bucket: &Bucket, version: &ScannedVersion| {
            let policy = policy_of(task.store(), bucket).ok()?;
            decide(&policy, &version.key, &version.record, calendar(task))
        };
        let visit = |bucket: Bucket, version: ScannedVersion, goal: Goal| async move {
            let ScannedVersion { key, record, .. } = version;
            if skips(task, Some(goal), &record) {
                return Ok(());
            }
            if let Some(len) = place_by(task, &bucket, &key, record.stamp, decide).await? {
                count(task, len);
            }
            Ok(())
        };
        task.scan(whole_buckets(task), select, visit).await
    }
}

/// Enforces the rules on new versions.
pub(super) struct Placement;

impl Handler for Placement {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let visit = |entry: OutboxEntry| async move {
            let Item::Message { version, .. } = entry.item else {
                return Ok(());
            };
            match find_bucket(task.store(), entry.bucket).await? {
                Some(bucket) => enforce(task, &bucket, &entry.key, version.stamp).await,
                None => Ok(()),
            }
        };
        task.drain(Duration::ZERO, visit).await
    }
}

fn calendar(task: &TaskContext) -> Calendar {
    Calendar {
        now_ms: task.now_ms(),
        day: day(&task.store().view.documents()),
    }
}

fn whole_buckets(task: &TaskContext) -> Vec<(Bucket, String)> {
    let buckets = buckets(task.store()).into_iter();
    buckets.map(|bucket| (bucket, String::new())).collect()
}

/// Whether a submitted job enforces the rules on a key. Its progress then covers all the work.
fn has_own_job(task: &TaskContext, of: &Bucket, key: &str) -> bool {
    let jobs = jobs::unfinished(&task.store().view.documents());
    jobs.iter().any(|(_, spec)| {
        matches!(spec, JobSpec::Rules { bucket, prefix, dry_run: false, .. }
            if *bucket == of.id && key.starts_with(prefix))
    })
}

/// Whether the recall queue may still deliver a version's restore. The scan only picks up the
/// restores that the queue has dropped or failed.
async fn has_queued_restore(task: &TaskContext, record: &ObjectRecord) -> Result<bool, JobError> {
    if !matches!(record.residency().restore, Some(Restore::Requested { .. })) {
        return Ok(false);
    }
    let work = task.store().metadata.work();
    let status = work.partition_status(task.partition()).await?;
    let recalls = status.queue(Queue::Recalls);
    Ok(recalls.is_some_and(|queue| queue.len > 0))
}

/// Records the tiers on which a NAS volume has data from before it was attached, or upgraded.
async fn record_nas_tiers(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    scanned: &ObjectRecord,
) -> Result<(), JobError> {
    let store = task.store();
    if nas::unrecorded(store, bucket, key, scanned).is_empty() {
        return Ok(());
    }
    // A recall may have emptied the tier since the scan.
    let found = reload(store, &ObjectKey::new(bucket.id, key), scanned.stamp).await?;
    let tiers = found.map(|(record, _)| nas::unrecorded(store, bucket, key, &record));
    for tier in tiers.unwrap_or_default() {
        nas::enter(store, bucket, key, tier).await?;
    }
    Ok(())
}

/// Releases the unfinished copies that cancelled or failed jobs have left.
async fn drop_abandoned_copies(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    record: &ObjectRecord,
) -> Result<(), JobError> {
    for pending in record.residency().in_state(CopyState::Pending) {
        if is_abandoned(task, record, pending).await {
            drop_copies(task, bucket, key, record.stamp, |_, copy| copy == pending).await?;
        }
    }
    Ok(())
}

fn has_work(task: &TaskContext, policy: &Policy, key: &str, record: &ObjectRecord) -> bool {
    let calendar = calendar(task);
    goal(policy, key, record, calendar).is_some()
        || class_goal(policy, key, record, calendar).is_some()
}

/// Counts a skip if a scanned version only has to migrate, and a safeguard refuses that. Such
/// versions then cost a pass no request.
fn skips(task: &TaskContext, goal: Option<Goal>, record: &ObjectRecord) -> bool {
    let local = goal.filter(|goal| goal.copies.is_empty());
    let Some(Local::Drop { class }) = local.map(|goal| goal.local) else {
        return false;
    };
    let reason = objection(task.store(), class, record, task.now_ms());
    reason.map(|reason| task.skip(reason)).is_some()
}

/// Enforces the rules on a version. Its copies come first, so that a full class delays none.
async fn enforce(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    stamp: Stamp,
) -> Result<(), JobError> {
    let placed = place_by(task, bucket, key, stamp, goal).await?;
    let moved = reclassify_by(task, bucket, key, stamp, class_goal).await?;
    if let Some(len) = placed.or(moved) {
        count(task, len);
    }
    Ok(())
}

/// Moves a version that was read from the class of its rule to the bucket's class, and returns
/// whether it moved. A failure must not hold up the recalls in the same queue, so it is only
/// noted; the next read asks again.
pub(crate) async fn promote(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    stamp: Stamp,
) -> Result<bool, JobError> {
    match reclassify_by(task, bucket, key, stamp, class_after_read).await {
        Err(JobError::Retry(cause)) => {
            task.skip(format!("read, but left in its class: {cause}"));
            Ok(false)
        }
        result => result.map(|len| len.is_some()),
    }
}

/// Brings a version to the goal that `decide` derives from its latest record and rules. A scanned
/// record may be minutes old, and the version may have been read or restored since. Returns the
/// size of the version if it changed.
async fn place_by(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    stamp: Stamp,
    decide: impl Fn(&Policy, &str, &ObjectRecord, Calendar) -> Option<Goal> + Send,
) -> Result<Option<u64>, JobError> {
    let at = ObjectKey::new(bucket.id, key);
    let Some((record, _)) = reload(task.store(), &at, stamp).await? else {
        return Ok(None);
    };
    let (policy, len) = (policy_of(task.store(), bucket)?, record.len);
    let Some(goal) = decide(&policy, key, &record, calendar(task)) else {
        return Ok(None);
    };
    let version = Version::new(task, bucket, key, stamp);
    Ok(match version.bring_to(&goal, &record).await? {
        PlaceOutcome::Changed => Some(len),
        PlaceOutcome::Unchanged => None,
        PlaceOutcome::Kept(reason) => {
            task.skip(reason);
            None
        }
    })
}

/// As [`place_by`], for the storage class.
async fn reclassify_by(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    stamp: Stamp,
    decide: for<'a> fn(&'a Policy, &str, &ObjectRecord, Calendar) -> Option<&'a str>,
) -> Result<Option<u64>, JobError> {
    let (store, at) = (task.store(), ObjectKey::new(bucket.id, key));
    let policy = policy_of(store, bucket)?;
    if policy.rule_for(key).is_none_or(|rule| rule.class.is_none()) {
        return Ok(None);
    }
    let Some((record, _)) = reload(store, &at, stamp).await? else {
        return Ok(None);
    };
    let Some(name) = decide(&policy, key, &record, calendar(task)) else {
        return Ok(None);
    };
    let storage = class::resolve(store, bucket, Some(name))
        .map_err(|cause| JobError::Failed(format!("cannot apply the rule: {cause}")))?;
    let len = record.len;
    let moved = reencode::move_to_class(task, bucket, key, record, &storage.class, None);
    Ok(moved.await?.then_some(len))
}

fn count(task: &TaskContext, len: u64) {
    task.progress(|progress| {
        progress.objects += 1;
        progress.bytes = progress.bytes.saturating_add(len);
    });
}
