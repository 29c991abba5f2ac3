//! The scan that finds cold small blobs, and the move of an inline one. Those with the shortened
//! code get the full code.

use enfilade_meta::api::extension::{Amendment, NewContent};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::BlobAt;
use enfilade_meta::api::record::{Blob, ObjectRecord, Place};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::ScannedVersion;
use enfilade_placement::BucketId;
use futures::{StreamExt as _, stream};

use super::MOVED_MIN;
use crate::jobs::relocation::{Redundancy, Relocation};
use crate::jobs::{DynHandler, Handler, JobError, JobSpec, ScanOptions, TaskContext};
use crate::path::digest::crc64::Crc64;
use crate::store::rules::inline::{cold_days, cutoff_ms};
use crate::store::targets::{Obstacle, Route};
use crate::store::{StoreError, StoreResult, class};
use crate::tasks::reencode::{shrink, would_shrink};
use crate::tasks::tiering::Version;
use crate::tasks::tiering::rules::last_use_ms;

/// Many blobs in flight share the syncs and the padding of commit groups.
const LANES: usize = 128;

/// A longer part is not looked up in content rows. This is far above the inline limit.
const INLINE_PART_MAX: u64 = 256 << 10;

/// The handler of the standing and the submitted job.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    let (bucket, days) = match spec {
        JobSpec::Inline => (None, None),
        JobSpec::MoveInline { bucket, days, .. } => (*bucket, Some(*days)),
        _ => return None,
    };
    Some(Box::new(InlineJob {
        bucket,
        days,
        dry_run: spec.is_dry_run(),
    }))
}

struct InlineJob {
    bucket: Option<BucketId>,
    /// The age that an operator gave; `None` in the standing job, which follows the setting.
    days: Option<u32>,
    dry_run: bool,
}

impl Handler for InlineJob {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let view = &task.store().view;
        let (root, documents) = (view.root(), view.documents());
        let days = match self.days {
            None => cold_days(&documents)?,
            given => given,
        };
        let Some(days) = days else {
            return Ok(());
        };
        let cutoff_ms = cutoff_ms(&documents, days, task.now_ms());
        let mut buckets = Vec::new();
        for bucket in root.buckets.values() {
            if self.bucket.is_none_or(|id| id == bucket.id) {
                buckets.push((bucket.clone(), String::new()));
            }
        }
        let is_urgent = || self.days.is_none() && view.root().tight;
        let select = |_: &Bucket, version: &ScannedVersion| {
            let record = &version.record;
            let is_cold = last_use_ms(record) <= cutoff_ms;
            ((may_be_movable(record) && (is_cold || is_urgent()))
                || (is_cold && shortened(record).is_some()))
            .then_some(())
        };
        // Only inline blobs relieve a metadata device, and the partitions find those quickly.
        let options = ScanOptions {
            inline_min: if root.tight { MOVED_MIN } else { 0 },
            lanes: LANES,
        };
        let visit = |bucket, version, ()| self.visit(task, bucket, version);
        task.scan_with(options, buckets, select, visit).await
    }
}

impl InlineJob {
    async fn visit(
        &self,
        task: &TaskContext,
        bucket: Bucket,
        scanned: ScannedVersion,
    ) -> Result<(), JobError> {
        if let Some(len) = shortened(&scanned.record) {
            let result = match self.dry_run {
                true => Ok(true),
                false => shrink(task, &bucket, &scanned.key, scanned.record).await,
            };
            return match result {
                Err(JobError::Retry(cause) | JobError::Failed(cause)) if self.days.is_none() => {
                    task.skip(cause);
                    Ok(())
                }
                result => self.count(task, Ok(result?), len),
            };
        }
        let version = Version::new(task, &bucket, &scanned.key, scanned.record.stamp);
        let last = last_blob(task, &version.at, &scanned.record).await?;
        let Some(old) = last.filter(|last| is_movable(&last.blob)) else {
            return Ok(());
        };
        let result = match self.dry_run {
            true => Ok(true),
            false => relocate(task, &bucket, &version, scanned.record, &old).await?,
        };
        self.count(task, result, old.blob.len)
    }

    /// Counts the move of a blob of `len` bytes.
    fn count(
        &self,
        task: &TaskContext,
        result: Result<bool, Obstacle>,
        len: u64,
    ) -> Result<(), JobError> {
        match result {
            Ok(true) => task.progress(|progress| {
                progress.objects += 1;
                progress.bytes += len;
            }),
            Ok(false) => task.skip("overwritten, deleted or moved meanwhile"),
            // The standing job tries again in its next pass.
            Err(obstacle) if self.days.is_none() => task.skip(obstacle),
            Err(obstacle) => return Err(JobError::Retry(obstacle.to_string())),
        }
        Ok(())
    }
}

/// The length of the version's last blob, if the full code would store it in less space.
fn shortened(record: &ObjectRecord) -> Option<u64> {
    let last = record.content.in_record()?.last()?;
    would_shrink(last).then_some(last.len)
}

fn is_movable(blob: &Blob) -> bool {
    blob.place == Place::Inline && blob.len >= MOVED_MIN
}

/// Whether the last blob may be movable. No other is inline, because of the minimum part size.
fn may_be_movable(record: &ObjectRecord) -> bool {
    match record.content.in_record() {
        Some(blobs) => blobs.last().is_some_and(is_movable),
        None => (record.stored_parts().last()).is_some_and(|len| *len <= INLINE_PART_MAX),
    }
}

async fn last_blob(
    task: &TaskContext,
    at: &ObjectKey,
    record: &ObjectRecord,
) -> Result<Option<BlobAt>, JobError> {
    let len = record.stored_len();
    if let Some(blobs) = record.content.in_record() {
        return Ok(blobs.last().map(|blob| BlobAt {
            offset: len.saturating_sub(blob.len),
            blob: blob.clone(),
        }));
    }
    let (metadata, last_byte) = (&task.store().metadata, len.saturating_sub(1));
    let mut blobs = (metadata.blobs(at, record.content_stamp(), last_byte, 1)).await?;
    Ok(blobs.pop())
}

/// Moves the inline blob `old` of a version. `false` if the version no longer has it; a blob that
/// was written meanwhile is then an orphan (PROTOCOLS 19).
async fn relocate(
    task: &TaskContext,
    bucket: &Bucket,
    version: &Version<'_>,
    record: ObjectRecord,
    old: &BlobAt,
) -> Result<Result<bool, Obstacle>, JobError> {
    let store = task.store();
    let (catalog, class) = (task.catalog()?, record.extensions().class().cloned());
    // A removed class has no open volumes, so the blob goes to the bucket's class instead.
    let own = catalog.storing(record.extensions().class_name());
    let own = own.filter(|class| !class.removed);
    let other = own.is_none().then(|| class::of_bucket(store, bucket));
    let other = other.transpose()?.map(|storage| storage.class);
    let to = own.or_else(|| catalog.storing(&other.as_ref()?.name));
    let route = Route {
        from: None,
        to: to.unwrap_or(catalog.default_class()).kind(),
    };
    let content = match copy(task, &version.at, &old.blob, route).await {
        Ok(Some(content)) => content,
        Ok(None) => return Ok(Ok(false)),
        Err(StoreError::Blocked(obstacle)) => return Ok(Err(obstacle)),
        Err(error) => return Err(error.into()),
    };
    let generation = record.content_stamp();
    let op = |latest: &ObjectRecord| {
        let (offset, content) = (old.offset, content.clone());
        let change = match other.clone().filter(|_| latest.content.blob_count() == 1) {
            Some(class) => Amendment::Reclassify {
                class,
                offset,
                content,
            },
            None => Amendment::Relocate { offset, content },
        };
        let has_blob = latest.is_local() && latest.content_stamp() == generation;
        let has_class = latest.extensions().class() == class.as_ref();
        (has_blob && has_class).then_some(change)
    };
    version.install(&content, Some(record), op).await.map(Ok)
}

/// Writes an inline blob to a volume. `None` if the version no longer has it.
async fn copy(
    task: &TaskContext,
    at: &ObjectKey,
    old: &Blob,
    route: Route,
) -> StoreResult<Option<NewContent>> {
    let mut relocation = Relocation::begin(task, at, Redundancy::Full(route), old.len).await?;
    let Some(bytes) = task.store().metadata.inline(at, old.id).await? else {
        return Ok(None);
    };
    if (bytes.len() as u64, Crc64::of(&bytes)) != (old.len, old.crc64) {
        let text = "its inline data does not match its checksum; upload the object again";
        return Err(StoreError::Damaged(text));
    }
    let mut source = stream::iter([Ok(bytes)]).boxed();
    let (blob, inline) = relocation.write(&mut source, old.len, None).await?;
    Ok(Some(NewContent::Blob { blob, inline }))
}
