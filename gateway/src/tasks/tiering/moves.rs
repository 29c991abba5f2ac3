//! The job that premigrates, migrates or recalls versions on request.

use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::search::Condition;
use enfilade_meta::api::work::ScannedVersion;
use enfilade_placement::BucketId;
use futures::TryStreamExt as _;

use super::estimate::estimate;
use super::place::{PlaceOutcome, REQUIRED_LOCALLY, migrates};
use super::{Goal, Local, Version, copy_in, fetch, find_bucket, rules};
use crate::jobs::{DynHandler, Handler, JobError, JobSpec, MoveAction, Selection, TaskContext};
use crate::store::rules::tiering::is_resident;
use crate::tasks::reencode::check_redundancy;

/// The reason why `--drop-remote` leaves a copy.
const REQUIRED_REMOTELY: &str = "a tiering rule requires the copy on the tier";

/// The handler of a move.
pub(super) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    match spec.clone() {
        JobSpec::Move {
            bucket,
            prefix,
            condition,
            action,
            tier,
            dry_run,
            drop_remote,
        } => Some(Box::new(Move {
            bucket,
            prefix,
            condition,
            action,
            tier,
            dry_run,
            drop_remote,
        })),
        _ => None,
    }
}

/// Premigrates, migrates or recalls all versions under a prefix, or those that a search finds.
struct Move {
    bucket: BucketId,
    prefix: String,
    condition: Option<Condition>,
    action: MoveAction,
    tier: Option<RemoteId>,
    dry_run: bool,
    drop_remote: bool,
}

impl Move {
    fn goal(&self) -> Result<Goal, JobError> {
        let (copies, local) = match (self.action, self.tier) {
            (MoveAction::Recall, _) => (Vec::new(), Local::Recall { until_ms: None }),
            (MoveAction::Premigrate, Some(tier)) => (vec![tier], Local::Unchanged),
            (MoveAction::Migrate, Some(class)) => (Vec::new(), Local::Drop { class }),
            (_, None) => return Err(JobError::Failed("the move names no tier".to_owned())),
        };
        Ok(Goal { copies, local })
    }

    fn has_work(&self, record: &ObjectRecord) -> bool {
        let residency = record.residency();
        let copied = |tier| copy_in(record, tier, CopyState::Verified).is_some();
        if record.kind != VersionKind::Object {
            return false;
        }
        match self.action {
            MoveAction::Premigrate => !self.tier.is_some_and(copied),
            MoveAction::Migrate => {
                record.is_local() || residency.class != self.tier || !self.tier.is_some_and(copied)
            }
            MoveAction::Recall => {
                let away = !record.is_local() || residency.class.is_some();
                let mut copies = residency.copies.iter().filter(|copy| self.concerns(copy));
                copies.any(|copy| away || self.drop_remote || copy.state == CopyState::Source)
            }
        }
    }

    /// Whether a recall applies to versions with this copy: one that names a tier leaves the
    /// others alone.
    fn concerns(&self, copy: &RemoteCopy) -> bool {
        copy.state != CopyState::Pending && self.tier.is_none_or(|tier| tier == copy.remote)
    }

    async fn visit(
        &self,
        task: &TaskContext,
        bucket: Bucket,
        ScannedVersion { key, record, .. }: ScannedVersion,
        goal: &Goal,
    ) -> Result<(), JobError> {
        let required = rules::requirement(task.store(), &bucket, &key)?;
        let mut version = Version::new(task, &bucket, &key, record.stamp);
        let is_required = |copy: &RemoteCopy| required.copies.contains(&copy.remote);
        let mut copies = record.residency().copies.iter();
        let drops = self.drop_remote && self.action == MoveAction::Recall;
        version.leaves_tier = drops && copies.any(|it| self.concerns(it) && !is_required(it));
        let mut outcome = match goal.local {
            _ if !self.dry_run => version.bring_to(goal, &record).await?,
            Local::Drop { class } if migrates(&record, class) => {
                let pinned = required.local.then(|| REQUIRED_LOCALLY.to_owned());
                let now_ms = task.now_ms();
                let kept =
                    pinned.or_else(|| rules::objection(task.store(), class, &record, now_ms));
                kept.map_or(PlaceOutcome::Changed, PlaceOutcome::Kept)
            }
            _ => PlaceOutcome::Changed,
        };
        if self.dry_run && outcome == PlaceOutcome::Changed {
            estimate(task, (&bucket, &key), &record, goal).await?;
        }
        if version.leaves_tier && !self.dry_run {
            if record.is_local() {
                check_local(&version).await?;
            }
            let spare = |record: &ObjectRecord, copy: &RemoteCopy| {
                is_resident(record) && self.concerns(copy)
            };
            if version.drop_copies(spare).await? {
                outcome = PlaceOutcome::Changed;
            }
        }
        let mut copies = record.residency().copies.iter();
        let keeps_copy = drops && copies.any(|it| self.concerns(it) && is_required(it));
        let was_done = keeps_copy && !version.leaves_tier && is_resident(&record);
        match outcome {
            _ if was_done => {}
            PlaceOutcome::Changed => task.progress(|progress| {
                progress.objects += 1;
                progress.bytes += record.len;
            }),
            PlaceOutcome::Unchanged if keeps_copy => {}
            PlaceOutcome::Unchanged => task.skip("deleted, or moved by another job meanwhile"),
            PlaceOutcome::Kept(reason) => task.skip(reason),
        }
        if keeps_copy {
            task.skip(REQUIRED_REMOTELY);
        }
        Ok(())
    }
}

/// Reads the local data of a version in full, before it becomes the only copy.
async fn check_local(version: &Version<'_>) -> Result<(), JobError> {
    let (task, at) = (version.task, &version.at);
    let found = fetch(task.store(), at, version.stamp).await?;
    let Some((found, _)) = found.filter(|(found, _)| found.record.is_local()) else {
        return Ok(());
    };
    // First, so that a job that waits for a repair does not read the data in each attempt.
    check_redundancy(task, at, &found.record).await?;
    let len = found.record.stored_len();
    task.pace(len).await;
    let bytes = task.store().path.read(at.clone(), found.into(), 0..len);
    let mut bytes = bytes.await?;
    while bytes.try_next().await?.is_some() {}
    Ok(())
}

impl Handler for Move {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let goal = self.goal()?;
        // Rules that were set before the job was submitted apply to it.
        task.store().view.refresh().await?;
        let Some(bucket) = find_bucket(task.store(), self.bucket).await? else {
            return Err(JobError::Failed("the bucket was deleted".to_owned()));
        };
        let is_whole = self.prefix.is_empty() && self.condition.is_none();
        if is_whole && self.drop_remote && self.action == MoveAction::Recall && !self.dry_run {
            rules::nas::leave(task.store(), &bucket, self.tier).await?;
        }
        let selection = match &self.condition {
            Some(condition) => Some(Selection::resume(task, condition).await?),
            None => None,
        };
        let (selection, goal) = (&selection, &goal);
        task.scan(
            vec![(bucket, self.prefix.clone())],
            |_, version| self.has_work(&version.record).then_some(()),
            |bucket, version, ()| async move {
                let visit = |version| self.visit(task, bucket, version, goal);
                match selection {
                    Some(selection) => selection.visit(task, version, visit).await,
                    None => visit(version).await,
                }
            },
        )
        .await
    }
}
