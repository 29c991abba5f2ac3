//! Frees the blobs of recalls that were interrupted and never resumed.

use enfilade_meta::api::command::KeyOp;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{ListedUpload, PAGE_MAX, PartsQuery};
use enfilade_meta::api::root::Bucket;

use super::buckets;
use super::goal::Calendar;
use crate::jobs::{JobError, TaskContext};
use crate::store::Change;

/// Aborts the staging uploads in the task's partition that have stopped growing. A pass handles
/// one page per bucket, far more than the recalls that run at once.
pub(super) async fn abort_abandoned(
    task: &TaskContext,
    calendar: Calendar,
) -> Result<(), JobError> {
    let work = task.store().metadata.work();
    let mut buckets = buckets(task.store());
    buckets.retain(|bucket| task.covers(bucket));
    for bucket in buckets {
        for listed in work.staging(task.partition(), bucket.id, PAGE_MAX).await? {
            if is_abandoned(task, &bucket, &listed, calendar).await? {
                let op = KeyOp::AbortUpload {
                    upload: listed.upload,
                };
                // A refusal means that the upload has ended meanwhile.
                let abort = task.write(&bucket, &listed.key, None, op, Change::Internal);
                abort.await.map(drop)?;
            }
        }
    }
    Ok(())
}

async fn is_abandoned(
    task: &TaskContext,
    bucket: &Bucket,
    listed: &ListedUpload,
    calendar: Calendar,
) -> Result<bool, JobError> {
    if !calendar.is_abandoned(listed.created_ms, 0) {
        return Ok(false);
    }
    let at = ObjectKey::new(bucket.id, &listed.key);
    let mut after = 0;
    loop {
        let query = PartsQuery {
            upload: listed.upload,
            after,
            limit: PAGE_MAX,
        };
        let Some(page) = task.store().metadata.parts(&at, query).await? else {
            return Ok(false);
        };
        let mut parts = page.parts.iter();
        if !parts.all(|part| calendar.is_abandoned(part.modified_ms, part.blob.len)) {
            return Ok(false);
        }
        match page.parts.last().filter(|_| page.more) {
            Some(last) => after = last.number,
            None => return Ok(true),
        }
    }
}
