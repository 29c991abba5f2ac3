//! Moves one version to a storage class, in batches of blobs.
//!
//! Each batch is chosen from the latest record and committed by compare-and-set, so a move can be
//! interrupted anywhere and continues with the blobs that are left.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::extension::{Amendment, Extension, NewContent, StoredClass};
use enfilade_meta::api::query::BlobAt;
use enfilade_meta::api::record::{Blob, ObjectRecord, Place, VersionKind};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::bugs::Bug;
use enfilade_placement::{VolumeId, VolumeKind};

use super::redundancy::blobs_of;
use super::{class_of, kind_of, needs_rewrite, would_shrink};
use crate::jobs::relocation::{Redundancy, Relocation, relocation_failed};
use crate::jobs::{JobError, TaskContext};
use crate::path::types::ReadContent;
use crate::store::targets::Route;
use crate::tasks::tiering::Version;

/// The number of batches of a version with many blobs. Each commit rewrites all its location rows,
/// and the old ones are kept for a day.
const BATCHES: usize = 8;

/// A batch ends after this time, which bounds the work that a crash loses.
const BATCH_TIME_MAX: Duration = Duration::from_secs(300);

/// The most batches of one move that lose a race with other jobs.
const RACES_MAX: usize = 4;

/// Moves a version to a class, as a lifecycle `transition` if that names one. Returns `false` if
/// the version is there already, has no local bytes, or was deleted or moved to another class
/// meanwhile.
///
/// # Errors
/// `Retry` while the class has no volume with full redundancy and free space; `Failed` when the
/// class does not exist or a blob cannot be read. The version stays readable.
pub(crate) async fn move_to_class(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    record: ObjectRecord,
    class: &StoredClass,
    transition: Option<&str>,
) -> Result<bool, JobError> {
    let kind = kind_of_class(task, class)?;
    let mut version = Version::new(task, bucket, key, record.stamp);
    version.transition = transition;
    let transition = Transition {
        task,
        version,
        from: class_of(&record),
        to: class,
        kind,
        selection: Selection::OtherKinds,
    };
    // Boxed, because scans hold many of these futures.
    Box::pin(transition.run(record)).await
}

/// Like [`move_to_class`], for the blobs that have an extent in one of `volumes`. The class stays.
pub(super) async fn move_out_of(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    record: ObjectRecord,
    volumes: &BTreeSet<VolumeId>,
) -> Result<bool, JobError> {
    rewrite(task, bucket, key, record, Selection::In(volumes)).await
}

/// Like [`move_to_class`], for the small blobs that the full code stores in less space. The class
/// stays.
pub(crate) async fn shrink(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    record: ObjectRecord,
) -> Result<bool, JobError> {
    rewrite(task, bucket, key, record, Selection::Shortened).await
}

async fn rewrite(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    record: ObjectRecord,
    selection: Selection<'_>,
) -> Result<bool, JobError> {
    let class = class_of(&record);
    let kind = match Bug::MergeIntoStandard.is_on() {
        true => kind_of_class(task, &StoredClass::standard())?,
        false => kind_of_class(task, &class)?,
    };
    let transition = Transition {
        task,
        version: Version::new(task, bucket, key, record.stamp),
        from: class.clone(),
        to: &class,
        kind,
        selection,
    };
    Box::pin(transition.run(record)).await
}

fn kind_of_class(task: &TaskContext, class: &StoredClass) -> Result<VolumeKind, JobError> {
    let catalog = task.catalog()?;
    let storing = catalog.storing(&class.name).filter(|class| !class.removed);
    let kind = storing.map(|class| class.kind());
    kind.ok_or_else(|| JobError::Failed(format!("storage class {} does not exist", class.name)))
}

/// The blobs of a version that move.
#[derive(Clone, Copy)]
enum Selection<'a> {
    /// Those that are not in volumes of the class.
    OtherKinds,
    /// Those with an extent in these volumes.
    In(&'a BTreeSet<VolumeId>),
    Shortened,
}

/// The move of one version.
struct Transition<'a> {
    task: &'a TaskContext,
    version: Version<'a>,
    from: StoredClass,
    to: &'a StoredClass,
    /// The kind of the volumes of `to`.
    kind: VolumeKind,
    selection: Selection<'a>,
}

impl Transition<'_> {
    async fn run(&self, mut record: ObjectRecord) -> Result<bool, JobError> {
        // The end of the blobs that this move has committed.
        let (mut moved, mut races) = (0, 0);
        while races < RACES_MAX {
            if record.kind != VersionKind::Object || !self.applies_to(&record) {
                return Ok(false);
            }
            let (left, total) = self.blobs_left(&record).await?;
            let offset = left.first().map_or(0, |first| first.offset);
            let (copies, error) = self.copy_batch(&record, &left, total).await;
            let is_last = copies.len() == left.len();
            let end = offset + copies.iter().map(|blob| blob.len).sum::<u64>();
            if left.is_empty() && self.from == *self.to {
                return Ok(moved > 0);
            }
            if is_last || !copies.is_empty() {
                match self.commit(&record, offset, copies, is_last).await? {
                    true if is_last => return Ok(true),
                    // An earlier blob is left only if another job has moved it elsewhere.
                    true if offset >= moved => moved = end,
                    _ => races += 1,
                }
            }
            if error == Some(JobError::Interrupted) {
                return Err(JobError::Interrupted);
            }
            let Some((latest, _)) = self.version.reload().await? else {
                return Ok(false);
            };
            if let Some(error) = error {
                return Err(error);
            }
            record = latest;
        }
        let text = "the version changed repeatedly while it was moved";
        Err(JobError::Retry(text.to_owned()))
    }

    fn applies_to(&self, record: &ObjectRecord) -> bool {
        record.is_local() && class_of(record) == self.from
    }

    /// The blobs that are not yet in the class, and the number of all blobs.
    async fn blobs_left(&self, record: &ObjectRecord) -> Result<(Vec<BlobAt>, usize), JobError> {
        let mut all = blobs_of(self.task, &self.version.at, record).await?;
        let total = all.len();
        all.retain(|one| match (self.selection, &one.blob.place) {
            (Selection::OtherKinds, _) => needs_rewrite(&one.blob, self.kind),
            (Selection::Shortened, _) => would_shrink(&one.blob),
            (Selection::In(leaving), Place::Striped { extents, .. }) => {
                extents.iter().any(|one| leaving.contains(&one.volume))
            }
            (Selection::In(_), Place::Inline) => false,
        });
        Ok((all, total))
    }

    /// Copies consecutive blobs from the start of `left`. Returns the complete copies, and the
    /// error that ended the batch early, if any.
    async fn copy_batch(
        &self,
        record: &ObjectRecord,
        left: &[BlobAt],
        total: usize,
    ) -> (Vec<Blob>, Option<JobError>) {
        let clock = &self.task.store().env.clock;
        let (mut copies, mut end, began) = (Vec::new(), None, clock.now());
        for old in left.iter().take(total.div_ceil(BATCHES)) {
            let is_late = clock.now().saturating_sub(began) >= BATCH_TIME_MAX;
            if end.is_some_and(|end| end != old.offset || is_late) {
                break;
            }
            // A pause leaves time for a commit, but not for the rest of a large blob.
            match self.task.unless_stopped(self.copy(record, old)).await {
                Ok(blob) => copies.push(blob),
                Err(error) => return (copies, Some(error)),
            }
            end = Some(old.offset + old.blob.len);
        }
        (copies, None)
    }

    /// Writes the stored bytes of a blob to the class, and compares their CRC-64.
    async fn copy(&self, record: &ObjectRecord, old: &BlobAt) -> Result<Blob, JobError> {
        let (at, len) = (&self.version.at, old.blob.len);
        let route = Route {
            from: kind_of(&old.blob),
            to: self.kind,
        };
        let catalog = self.task.catalog()?;
        let name = catalog
            .storing(&self.to.name)
            .map_or(&self.to.name, |class| &class.name);
        let failed = |error| relocation_failed(&format!("storage class {name}"), error);
        let relocation = Relocation::begin(self.task, at, Redundancy::Full(route), len).await;
        let mut relocation = relocation.map_err(failed)?;
        let content = ReadContent {
            stamp: record.stamp,
            content: record.content.clone(),
            inline: Bytes::new(),
        };
        let (path, range) = (&self.task.store().path, old.offset..old.offset + len);
        let mut source = path.read(at.clone(), content, range).await?;
        let (new, _) = (relocation.write(&mut source, len, None).await).map_err(failed)?;
        if (new.len, new.crc64) != (len, old.blob.crc64) {
            tracing::trace!(target: "guard", "a re-encoded blob fails its checksum");
            let text = format!("blob {} does not match its checksum", old.blob.id);
            return Err(JobError::Failed(text));
        }
        Ok(new)
    }

    /// Replaces the blobs at `offset`, and with the last ones the class. `false` if the blobs or
    /// the class of `record` have changed; the copies are then orphans (PROTOCOLS 19).
    async fn commit(
        &self,
        record: &ObjectRecord,
        offset: u64,
        copies: Vec<Blob>,
        is_last: bool,
    ) -> Result<bool, JobError> {
        let (class, is_empty) = (self.to.clone(), copies.is_empty());
        let blobs = NewContent::Blobs(copies);
        let content = blobs.clone();
        let change = match (is_empty, is_last && self.from != *self.to) {
            (true, _) => Amendment::Extension(Extension::Class(class)),
            (false, false) => Amendment::Relocate { offset, content },
            (false, true) => Amendment::Reclassify {
                class,
                offset,
                content,
            },
        };
        let op = |latest: &ObjectRecord| {
            let is_same =
                self.applies_to(latest) && latest.content_stamp() == record.content_stamp();
            is_same.then(|| change.clone())
        };
        self.version.install(&blobs, Some(record.clone()), op).await
    }
}
