//! Lists the committed extents of a bucket, as its records reference them.
//!
//! Operators use the list to see which objects a volume holds, and checkers compare it with the
//! contents of drives (PROTOCOLS 13, 22). Each page is linearizable, but the list is not a
//! snapshot: concurrent writes and deletes may or may not appear.

use enfilade_meta::api::content::blobs_of;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{
    ListedUpload, ListedVersion, PAGE_MAX, PartsQuery, UploadsQuery, VersionsQuery,
};
use enfilade_meta::api::record::{Blob, Layout, ObjectRecord, Place, VersionKind};
use enfilade_meta::api::residency::CopyState;
use enfilade_meta::api::{MetadataClient, Result as MetadataResult};
use enfilade_placement::{BucketId, Stamp};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};

use crate::model::extents::{BlobPlace, Cursor, ExtentPlace, ExtentsRequest, Page};

/// Concurrent record reads.
const CONCURRENCY: usize = 16;
/// Keys per page; few enough to finish within the timeout.
const KEYS: u32 = 500;
/// Upload parts per metadata request.
const PARTS: u32 = 1000;

/// A version's key and record.
pub type Keyed = (String, ObjectRecord);

/// Returns one page of the bucket's blobs that are stored in volumes, and the versions that it
/// covers.
///
/// # Errors
/// When the metadata service is unavailable.
pub async fn page(
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    request: ExtentsRequest,
) -> MetadataResult<(Page, Vec<Keyed>)> {
    match request.after.unwrap_or_default() {
        Cursor::Versions(after) => versions(metadata, bucket, after).await,
        Cursor::Uploads(after) => Ok((uploads(metadata, bucket, after).await?, Vec::new())),
    }
}

async fn versions(
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    after: Option<(String, Option<Stamp>)>,
) -> MetadataResult<(Page, Vec<Keyed>)> {
    let query = VersionsQuery {
        after,
        limit: KEYS,
        ..VersionsQuery::default()
    };
    let listed = metadata.versions(bucket, query).await?;
    let objects = listed.versions.into_iter();
    let objects = objects.filter(|version| version.kind == VersionKind::Object);
    let found: Vec<_> = stream::iter(objects)
        .map(|version| of_version(metadata, bucket, version))
        .buffered(CONCURRENCY)
        .try_collect()
        .await?;
    let (blobs, versions): (Vec<_>, _) = found.into_iter().flatten().unzip();
    let page = Page {
        blobs: blobs.into_iter().flatten().collect(),
        next: Some(match listed.next {
            Some(next) => Cursor::Versions(Some(next)),
            None => Cursor::Uploads(None),
        }),
    };
    Ok((page, versions))
}

async fn of_version(
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    listed: ListedVersion,
) -> MetadataResult<Option<(Vec<BlobPlace>, Keyed)>> {
    let (key, stamp) = (listed.object.key, listed.object.stamp);
    let at = ObjectKey::new(bucket, key.clone());
    let Some(found) = metadata.object(&at, Some(stamp.into())).await? else {
        // Deleted since it was listed.
        return Ok(None);
    };
    let blobs = blobs_of(metadata, bucket, &key, &found.record).await?;
    let on_tier = found
        .record
        .residency()
        .in_state(CopyState::Verified)
        .count()
        > 0;
    let places = blobs.iter().filter_map(|blob| place(&key, blob));
    let places = Vec::from_iter(places.map(|place| BlobPlace {
        on_tier,
        version_id: Some(version_id(&found.record)),
        ..place
    }));
    Ok(Some((places, (key, found.record))))
}

/// The id by which clients name a version.
pub(crate) fn version_id(record: &ObjectRecord) -> String {
    match record.null_version {
        true => "null".to_owned(),
        false => record.stamp.to_string(),
    }
}

async fn uploads(
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    after: Option<(String, Option<enfilade_placement::UploadId>)>,
) -> MetadataResult<Page> {
    let query = UploadsQuery {
        after,
        limit: PAGE_MAX,
        ..UploadsQuery::default()
    };
    let listed = metadata.uploads(bucket, query).await?;
    let mut blobs = Vec::new();
    for upload in listed.uploads {
        blobs.extend(parts(metadata, bucket, &upload).await?);
    }
    Ok(Page {
        blobs,
        next: listed.next.map(|next| Cursor::Uploads(Some(next))),
    })
}

/// The locations of an upload's parts.
pub(crate) async fn parts(
    metadata: &dyn MetadataClient,
    bucket: BucketId,
    upload: &ListedUpload,
) -> MetadataResult<Vec<BlobPlace>> {
    let at = ObjectKey::new(bucket, upload.key.clone());
    let (mut blobs, mut after) = (Vec::new(), 0);
    loop {
        let query = PartsQuery {
            upload: upload.upload,
            after,
            limit: PARTS,
        };
        let Some(page) = metadata.parts(&at, query).await? else {
            // Completed or aborted since it was listed.
            return Ok(blobs);
        };
        let parts = page.parts.iter();
        blobs.extend(parts.filter_map(|part| place(&upload.key, &part.blob)));
        match page.parts.last() {
            Some(last) if page.more => after = last.number,
            _ => return Ok(blobs),
        }
    }
}

/// The location of a blob, or `None` if it is stored inline.
pub(crate) fn place(key: &str, blob: &Blob) -> Option<BlobPlace> {
    let Place::Striped {
        profile,
        layout,
        extents,
    } = &blob.place
    else {
        return None;
    };
    let extent = |extent: &enfilade_meta::api::record::Extent| ExtentPlace {
        volume: extent.volume.get(),
        first_stripe: extent.first_stripe,
        stripes: extent.stripes,
    };
    Some(BlobPlace {
        key: key.to_owned(),
        blob: blob.id.to_string(),
        bytes: blob.len,
        k: profile.k(),
        m: profile.m(),
        unit: profile.unit(),
        shortened: *layout == Layout::Shortened,
        extents: extents.iter().map(extent).collect(),
        on_tier: false,
        version_id: None,
    })
}
