//! The job that premigrates, migrates or recalls versions on request.

use async_trait::async_trait;
use enfilade_cluster::api::key::ObjectKey;
use enfilade_cluster::api::record::{ObjectRecord, VersionKind};
use enfilade_cluster::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_cluster::api::root::Bucket;
use enfilade_cluster::api::search::Condition;
use enfilade_cluster::api::work::ScannedVersion;
use enfilade_placement::BucketId;

use super::place::check_local;
use super::{Goal, Local, copy_in, drop_copies, find_bucket, place, rules};
use crate::jobs::{Handler, JobError, JobSpec, MoveAction, Selection, Shape, TaskContext};

/// The handler of a move.
pub(super) fn handler(spec: &JobSpec) -> Option<Box<dyn Handler>> {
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
        let (len, stamp, was_local) = (record.len, record.stamp, record.is_local());
        let required = rules::requirement(task.backend(), &bucket, &key)?;
        let moved = if self.action == MoveAction::Migrate && required.local {
            false
        } else if self.dry_run {
            true
        } else {
            let placed = place(task, &bucket, &key, record, goal).await?;
            let spare = |record: &ObjectRecord, copy: &RemoteCopy| {
                record.is_local() && record.residency().class.is_none() && self.concerns(copy)
            };
            let drops = self.drop_remote && self.action == MoveAction::Recall;
            if drops && was_local {
                check_local(task, &ObjectKey::new(bucket.id, &key), stamp).await?;
            }
            (drops && drop_copies(task, &bucket, &key, stamp, spare).await?) || placed
        };
        task.progress(|progress| match moved {
            true => {
                progress.objects += 1;
                progress.bytes += len;
            }
            false => progress.skipped += 1,
        });
        Ok(())
    }
}

#[async_trait]
impl Handler for Move {
    fn shape(&self) -> Shape {
        Shape::Scan
    }

    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let goal = self.goal()?;
        // Rules that were set before the job was submitted apply to it.
        task.backend().view.refresh().await?;
        let Some(bucket) = find_bucket(task.backend(), self.bucket).await? else {
            return Ok(());
        };
        let selection = self.condition.as_ref();
        let selection = selection.map(|condition| Selection::resume(task, condition));
        let (selection, goal) = (&selection.transpose()?, &goal);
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
