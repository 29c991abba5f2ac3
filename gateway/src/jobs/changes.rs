//! Limits the work that follows a change of a bucket's rules to that bucket.
//!
//! Only the partitions that hold the bucket become due. They extend their latest pass by a scan of
//! the changed buckets, so frequent changes do not postpone the next pass over all the others.

use enfilade_meta::api::document::TypedDocument as _;
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::work::WorkStatus;
use enfilade_placement::BucketId;

use super::catalog::Job;
use super::state::TaskState;
use super::{JobSpec, day, schedule};
use crate::store::Store;
use crate::store::nas::DataTiers;
use crate::store::rules::{lifecycle, tiering};

/// The kinds of the bucket documents that a standing scan executes.
const fn kinds(spec: &JobSpec) -> &'static [&'static str] {
    match spec {
        JobSpec::Lifecycle => &[lifecycle::KIND],
        JobSpec::Tiering => &[tiering::KIND, DataTiers::KIND],
        _ => &[],
    }
}

/// The revision of each bucket document that a job executes.
pub(super) fn revisions(spec: &JobSpec, documents: &Documents) -> Vec<(BucketId, u64)> {
    let all = kinds(spec).iter();
    all.flat_map(|kind| documents.of_buckets(kind))
        .map(|(bucket, document)| (bucket, document.revision))
        .collect()
}

/// Whether a job's rules for a bucket are newer than the revision `known`.
pub(super) fn has_changed(
    spec: &JobSpec,
    documents: &Documents,
    bucket: BucketId,
    known: u64,
) -> bool {
    let keys = kinds(spec).iter();
    keys.filter_map(|kind| documents.get(&DocumentKey::bucket(bucket, kind)))
        .any(|document| document.revision > known)
}

/// Whether a range of rows can hold keys of a bucket.
pub(super) fn overlaps(start: &RowPrefix, end: Option<&RowPrefix>, bucket: BucketId) -> bool {
    let first = RowPrefix::of_bucket(bucket);
    let after = first.after();
    end.is_none_or(|end| first < *end)
        && after.is_none_or(|after| start.as_bytes() < after.as_slice())
}

fn holds(partition: &WorkStatus, bucket: BucketId) -> bool {
    overlaps(&partition.start, partition.end.as_ref(), bucket)
}

/// Whether any rules that apply in a partition are newer than the revision `known`.
pub(super) fn are_pending(job: &Job, known: u64, partition: &WorkStatus) -> bool {
    let is_pending =
        |(bucket, revision): &(BucketId, u64)| *revision > known && holds(partition, *bucket);
    job.rules > known && (job.bucket_rules.is_empty() || job.bucket_rules.iter().any(is_pending))
}

/// Whether a task extends its `previous` pass, instead of beginning one over all buckets.
pub(super) fn extends_pass(
    store: &Store,
    spec: &JobSpec,
    previous: &TaskState,
    partition: &WorkStatus,
) -> bool {
    let root = store.view.root();
    let documents = store.view.documents();
    let period = schedule::period(spec, day(&documents), root.tight);
    let is_unchanged =
        |bucket| holds(partition, bucket) && !has_changed(spec, &documents, bucket, previous.rules);
    !kinds(spec).is_empty()
        && Level::new(root.level) >= Level::FIFTH
        && previous.error.is_none()
        && previous.age(partition.wall_ms) < period
        && root.buckets.values().any(|bucket| is_unchanged(bucket.id))
}
