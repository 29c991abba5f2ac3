//! Scans the records of a bucket to find the space that its versions take.
//!
//! A survey is a sequence of pages of bounded time and memory, and the server keeps no state
//! between them. It is not a snapshot: concurrent writes and deletes may or may not be counted.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_gateway::remotes;
use enfilade_meta::api::key::{ObjectKey, RowPrefix};
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_meta::api::record::{Blob, ObjectRecord, Place, VersionKind};
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::work::{ScanCursor, ScanQuery};
use enfilade_meta::api::{MetadataClient, Result as MetadataResult};
use enfilade_meta::env::Env;
use enfilade_placement::BucketId;
use enfilade_storage_node::api::shape::Shape;
use http::Uri;
use tokio::time::timeout;

use super::catalog::bucket_id;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param, query_value};
use crate::health::FACTS_TIMEOUT;
use crate::model::survey::{Breakdown, Sizes, SurveyPage};
use enfilade_meta::api::content::blobs_of;

/// A page ends with the first version after this time.
const PAGE_TIME: Duration = Duration::from_secs(2);

/// The timeout of a page, which covers an election.
pub(super) const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A cursor holds an object key, which `admin:Read` must not reveal, so it is sealed.
const CURSOR_CONTEXT: &[u8] = b"survey-cursor";

/// `GET /buckets/NAME/survey`.
pub(super) async fn sizes(
    Param(name): Param<String>,
    uri: Uri,
    cluster: Cluster,
) -> Reply<SurveyPage> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let (bucket, replicas) = (bucket_id(&view, &name)?, replicas(&view));
    drop(view);
    let after = query_value(&uri, "after").map(|text| open_cursor(&cluster, bucket, &text));
    let after = after.transpose()?;
    let tiers = remotes::all(&*cluster.documents().await?).into_iter();
    let tiers: BTreeMap<_, _> = tiers.map(|remote| (remote.id, remote.name)).collect();
    let mut breakdown = Breakdown::default();
    let tally = |record: &ObjectRecord, blobs: &[Blob]| {
        let entry = if record.is_local() {
            breakdown.class(record.extensions().class_name())
        } else {
            let residency = record.residency();
            let first = residency.copies.first().map(|copy| copy.remote);
            let tier = residency.class.or(first).and_then(|id| tiers.get(&id));
            breakdown.tier(tier.map_or("(unknown)", String::as_str))
        };
        *entry += sizes_of(record, blobs, replicas);
    };
    let next = timeout(PAGE_TIMEOUT, page(&*cluster.metadata, bucket, after, tally)).await??;
    let next = next.map(|next| seal_cursor(&cluster, &next)).transpose()?;
    Ok(Json(SurveyPage { breakdown, next }))
}

pub(super) fn seal_cursor(cluster: &Cluster, cursor: &ScanCursor) -> Result<String, AdminError> {
    let json = serde_json::to_vec(cursor).map_err(AdminError::internal)?;
    let sealed = cluster.admin.keyring.seal(CURSOR_CONTEXT, &json);
    sealed.map(hex::encode).map_err(AdminError::unavailable)
}

pub(super) fn open_cursor(
    cluster: &Cluster,
    bucket: BucketId,
    text: &str,
) -> Result<ScanCursor, AdminError> {
    let sealed = hex::decode(text).ok();
    let json = sealed.and_then(|sealed| cluster.admin.keyring.open(CURSOR_CONTEXT, &sealed).ok());
    let cursor = json.and_then(|json| serde_json::from_slice::<ScanCursor>(&json).ok());
    cursor.filter(|at| at.bucket == bucket).ok_or_else(|| {
        AdminError::bad_request("the position is not in this bucket; start again without it")
    })
}

fn sizes_of(record: &ObjectRecord, blobs: &[Blob], replicas: u64) -> Sizes {
    let inline = blobs.iter().filter(|blob| blob.place == Place::Inline);
    Sizes {
        versions: 1,
        logical_bytes: record.len,
        stored_bytes: record.stored_len(),
        raw_bytes: blobs.iter().map(|blob| raw_len(blob, replicas)).sum(),
        inline_bytes: inline.map(|blob| raw_len(blob, replicas)).sum(),
    }
}

/// The number of copies of an inline blob.
pub(super) fn replicas(view: &RootView) -> u64 {
    let counts = view.partitions.values().map(|one| one.replicas.len());
    counts.max().unwrap_or(1) as u64
}

/// The size of all fragments of a blob, or of all its replicas if it is inline. It leaves out the
/// headers and block padding of the logs.
pub(super) fn raw_len(blob: &Blob, replicas: u64) -> u64 {
    Shape::of(blob).map_or(blob.len * replicas, |shape| shape.raw_len(blob.len))
}

/// Visits the object versions after a position, each with its local blobs, for [`PAGE_TIME`].
/// Returns the position to continue from; `None` at the end of the bucket.
///
/// # Errors
/// When the metadata service is unavailable.
pub(super) async fn page(
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    after: Option<ScanCursor>,
    visit: impl FnMut(&ObjectRecord, &[Blob]) + Send,
) -> MetadataResult<Option<ScanCursor>> {
    page_within(PAGE_TIME, metadata, bucket, after, visit).await
}

async fn page_within(
    time: Duration,
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    after: Option<ScanCursor>,
    mut visit: impl FnMut(&ObjectRecord, &[Blob]) + Send,
) -> MetadataResult<Option<ScanCursor>> {
    let (work, clock) = (metadata.work(), Env::real().clock);
    let deadline = clock.now() + time;
    let mut cursor = after.unwrap_or_else(|| ScanCursor::before(bucket, ""));
    let first = ObjectKey::new(bucket, cursor.key.clone()).row_prefix();
    let last = RowPrefix::of_bucket(bucket).after();
    let mut partitions = work.status().await?;
    partitions.retain(|one| {
        one.end.as_ref().is_none_or(|end| first < *end)
            && last
                .as_deref()
                .is_none_or(|last| one.start.as_bytes() < last)
    });
    for partition in partitions {
        loop {
            let query = ScanQuery {
                bucket,
                prefix: String::new(),
                after: Some(cursor.clone()),
                limit: PAGE_MAX,
                inline_min: 0,
            };
            let scanned = work.scan(partition.partition, query).await?;
            for version in &scanned.versions {
                let (key, record) = (&version.key, &version.record);
                if record.kind == VersionKind::Object {
                    visit(record, &blobs_of(metadata, bucket, key, record).await?);
                }
                cursor = version.cursor(bucket);
                if clock.now() >= deadline {
                    return Ok(Some(cursor));
                }
            }
            match scanned.next {
                Some(next) if clock.now() >= deadline => return Ok(Some(next)),
                Some(next) => cursor = next,
                None => break,
            }
        }
        // A split shortens a scan silently. The next page finds the new partition.
        if work.partition_status(partition.partition).await?.end != partition.end {
            return Ok(Some(cursor));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests;
