//! The jobs that convert buckets to their class, and the one that converts late writes.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::class::BucketStorage;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::extension::StoredClass;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Item, OutboxEntry, Queue, ScannedVersion};
use enfilade_placement::{BucketId, VolumeKind};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};

use super::merge::Merge;
use super::{class_of, is_convertible, move_to_class, needs_rewrite};
use crate::jobs::{DynHandler, Handler, JobError, JobSpec, TaskContext};
use crate::tasks::tiering::{find_bucket, reload};

/// The most moves of one version whose class keeps changing.
const ATTEMPTS_MAX: usize = 4;

/// The buckets whose earlier writes are awaited at once. Each takes one lease.
const BUCKETS_AT_ONCE: usize = 256;

/// The handler of a conversion, a merge, or the queue of late writes.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    match spec.clone() {
        JobSpec::Reencode { bucket, class, all } => {
            let class = StoredClass {
                name: class,
                chosen: false,
            };
            let bucket = Some(bucket);
            Some(Box::new(Conversion { bucket, class, all }))
        }
        JobSpec::Widen { .. } => Some(Box::new(Conversion {
            bucket: None,
            class: StoredClass::standard(),
            all: false,
        })),
        JobSpec::Merge { volumes } => Some(Box::new(Merge(volumes))),
        JobSpec::Queue(Queue::Reencoding) => Some(Box::new(LateWrites)),
        _ => None,
    }
}

/// Moves the versions of a bucket to the class that the bucket was given.
struct Conversion {
    /// `None` for all buckets that follow the default class.
    bucket: Option<BucketId>,
    class: StoredClass,
    /// Whether versions with a chosen class move too.
    all: bool,
}

impl Handler for Conversion {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        store.view.refresh().await?;
        let mut buckets = Vec::from_iter(store.view.root().buckets.values().cloned());
        buckets.retain(|bucket| {
            let follows = || self.may_be_class_of(task, bucket.id);
            self.bucket.map_or_else(follows, |id| id == bucket.id) && task.covers(bucket)
        });
        if buckets.is_empty() {
            return Ok(());
        }
        if task.checkpoint().is_empty() {
            let waits = Vec::from_iter(buckets.iter().map(|it| task.outlast_writes(it.id)));
            let waits = stream::iter(waits).buffer_unordered(BUCKETS_AT_ONCE);
            waits.try_collect::<()>().await?;
            task.save(Bytes::from_static(b"waited")).await?;
        }
        store.view.refresh().await?;
        let catalog = task.catalog()?;
        let class = catalog.storing(&self.class.name);
        let Some(class) = class.filter(|class| !class.removed && self.is_current(task)) else {
            let text = "the bucket was given another class; see `enfilade job list`";
            return Err(JobError::Failed(text.to_owned()));
        };
        let kind = class.kind();
        task.scan(
            buckets.into_iter().map(|it| (it, String::new())).collect(),
            |_, version| self.may_have_work(&version.record, kind).then_some(()),
            |bucket, version, ()| self.visit(task, bucket, version),
        )
        .await
    }
}

impl Conversion {
    fn is_current(&self, task: &TaskContext) -> bool {
        (self.bucket).is_none_or(|bucket| self.may_be_class_of(task, bucket))
    }

    /// True for unreadable settings, on which the conversion of a version then fails.
    fn may_be_class_of(&self, task: &TaskContext, bucket: BucketId) -> bool {
        bucket_class(task, bucket).map_or(true, |class| class == self.class)
    }

    /// The blobs count too, because a conversion that was superseded may have moved some of them.
    fn may_have_work(&self, record: &ObjectRecord, kind: VolumeKind) -> bool {
        if !is_convertible(record, self.all) {
            // The visit reports the skip.
            return record.kind == VersionKind::Object && class_of(record).name != self.class.name;
        }
        let blobs = record.content.in_record();
        class_of(record) != self.class
            || blobs.is_none_or(|blobs| blobs.iter().any(|blob| needs_rewrite(blob, kind)))
    }

    async fn visit(
        &self,
        task: &TaskContext,
        bucket: Bucket,
        version: ScannedVersion,
    ) -> Result<(), JobError> {
        if !self.is_current(task) {
            return Err(JobError::Interrupted);
        }
        convert(task, &bucket, &version.key, version.record, self.all).await
    }
}

/// Converts the versions that were committed in a class that their bucket had left.
struct LateWrites;

impl Handler for LateWrites {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        task.store().view.refresh().await?;
        let visit = |entry| Self::visit(task, entry);
        task.drain(Duration::ZERO, visit).await
    }
}

impl LateWrites {
    async fn visit(task: &TaskContext, entry: OutboxEntry) -> Result<(), JobError> {
        let Item::Message { version, .. } = entry.item else {
            return Ok(());
        };
        let (store, at) = (task.store(), ObjectKey::new(entry.bucket, entry.key));
        let Some(bucket) = find_bucket(store, at.bucket).await? else {
            return Ok(());
        };
        match reload(store, &at, version.stamp).await? {
            Some((record, _)) => convert(task, &bucket, &at.key, record, false).await,
            None => Ok(()),
        }
    }
}

/// The class of the versions that follow their bucket.
fn bucket_class(task: &TaskContext, bucket: BucketId) -> Result<StoredClass, Unreadable> {
    let settings = BucketStorage::of(&task.store().view.documents(), bucket)?;
    Ok(StoredClass {
        name: settings.class_name().to_owned(),
        chosen: false,
    })
}

/// Moves a version to the class of its bucket, and counts it. Another job may move the version
/// meanwhile, and an operator may change the class again.
async fn convert(
    task: &TaskContext,
    bucket: &Bucket,
    key: &str,
    mut record: ObjectRecord,
    all: bool,
) -> Result<(), JobError> {
    let (at, stamp, len) = (ObjectKey::new(bucket.id, key), record.stamp, record.len);
    for _ in 0..ATTEMPTS_MAX {
        if !is_convertible(&record, all) {
            task.skip(match record.is_local() {
                true => "a request or a rule chose the class; `--all` converts these too",
                false => "no local data; recall these, then convert the bucket again",
            });
            return Ok(());
        }
        let class = bucket_class(task, bucket.id)?;
        let is_labelled = class_of(&record) == class;
        let moved = move_to_class(task, bucket, key, record, &class, None).await?;
        if (moved || is_labelled) && bucket_class(task, bucket.id)? == class {
            task.progress(|progress| {
                progress.objects += u64::from(moved);
                progress.bytes += u64::from(moved) * len;
            });
            return Ok(());
        }
        match reload(task.store(), &at, stamp).await? {
            Some((latest, _)) => record = latest,
            None => return Ok(()),
        }
    }
    let text = "its class changed repeatedly while it was moved";
    Err(JobError::Retry(text.to_owned()))
}
