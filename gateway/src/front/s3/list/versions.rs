//! `ListObjectVersions`.

use enfilade_meta::api::extension::OwnedBy;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{ListedVersion, VersionsPage, VersionsQuery};
use enfilade_meta::api::record::{VersionId, VersionKind};
use enfilade_meta::api::root::Bucket;
use enfilade_placement::Stamp;
use s3s::dto::{
    CommonPrefix, DeleteMarkerEntry, ListObjectVersionsInput, ListObjectVersionsOutput,
    ObjectVersion, Owner,
};
use s3s::xml::SerializeContent;
use s3s::{S3Response, S3Result};

use super::encoding::Encoding;
use crate::front::request::RequestContext;
use crate::front::s3::list::{FILL_TIME, limit, object_dto, some};
use crate::front::s3::object::class::{ListedClass, listed_classes};
use crate::front::s3::object::conditions::timestamp;
use crate::front::s3::{Backend, Document, acl, errors};
use crate::store::text::{NULL, version_text};

/// Where a listing begins: after a key, or after a version of it.
type VersionMarker = Option<(String, Option<Stamp>)>;

/// Resolves the markers of a request. The version marker is the previous page's
/// `NextVersionIdMarker` or a version ID.
async fn after(
    backend: &Backend,
    bucket: &Bucket,
    key: Option<String>,
    version: Option<String>,
) -> S3Result<VersionMarker> {
    let (key, version) = match (some(key), some(version)) {
        (None, None) => return Ok(None),
        (None, Some(_)) => {
            let text = "A version-id marker cannot be specified without a key marker";
            return Err(errors::invalid_argument(text));
        }
        (Some(key), None) => return Ok(Some((key, None))),
        (Some(key), Some(version)) => (key, version),
    };
    if version == NULL {
        let at = ObjectKey::new(bucket.id, key.as_str());
        let found = backend.metadata.object(&at, Some(VersionId::Null)).await;
        let null = found
            .map_err(errors::metadata)?
            .map(|found| found.record.stamp);
        return Ok(Some((key, null)));
    }
    match version.parse() {
        Ok(stamp) => Ok(Some((key, Some(stamp)))),
        Err(_) => Err(errors::invalid_argument("Invalid version id specified")),
    }
}

/// Fetches pages, which may be short or empty, until the response is full, the listing ends or
/// [`FILL_TIME`] elapses.
async fn gather(
    backend: &Backend,
    bucket: &Bucket,
    mut query: VersionsQuery,
) -> S3Result<VersionsPage> {
    let mut gathered = VersionsPage::default();
    if query.limit == 0 {
        return Ok(gathered);
    }
    let clock = &backend.env.clock;
    let began = clock.now();
    loop {
        let page = backend.metadata.versions(bucket.id, query.clone()).await;
        let page = page.map_err(errors::metadata)?;
        let got = page.versions.len() + page.prefixes.len();
        gathered.versions.extend(page.versions);
        gathered.prefixes.extend(page.prefixes);
        gathered.next = page.next;
        query.limit = query
            .limit
            .saturating_sub(u32::try_from(got).unwrap_or(u32::MAX));
        let late = clock.now().saturating_sub(began) >= FILL_TIME;
        if gathered.next.is_none() || query.limit == 0 || late {
            break;
        }
        query.after.clone_from(&gathered.next);
    }
    Ok(gathered)
}

fn version_dto(
    listed: ListedVersion,
    encoding: Encoding,
    owner: Owner,
    class: ListedClass,
) -> ObjectVersion {
    let version = version_text(listed.null_version, listed.object.stamp);
    let storage_class = Some(class.name.clone().into());
    let object = object_dto(listed.object, encoding, Some(owner), class);
    ObjectVersion {
        checksum_algorithm: object.checksum_algorithm,
        checksum_type: object.checksum_type,
        e_tag: object.e_tag,
        is_latest: Some(listed.current),
        key: object.key,
        last_modified: object.last_modified,
        owner: object.owner,
        restore_status: object.restore_status,
        size: object.size,
        storage_class,
        version_id: Some(version),
    }
}

fn marker_dto(listed: ListedVersion, encoding: Encoding, owner: Owner) -> DeleteMarkerEntry {
    DeleteMarkerEntry {
        is_latest: Some(listed.current),
        key: Some(encoding.write(&listed.object.key)),
        last_modified: Some(timestamp(listed.object.modified_ms)),
        owner: Some(owner),
        version_id: Some(version_text(listed.null_version, listed.object.stamp)),
    }
}

pub(crate) async fn list(
    backend: &Backend,
    context: &RequestContext,
    input: ListObjectVersionsInput,
) -> S3Result<S3Response<ListObjectVersionsOutput>> {
    let encoding = Encoding::of(input.encoding_type.as_ref())?;
    let limit = limit(input.max_keys)?;
    let bucket = context.bucket()?;
    let (delimiter, prefix) = (some(input.delimiter), input.prefix.unwrap_or_default());
    let (key, version) = (input.key_marker.clone(), input.version_id_marker.clone());
    let query = VersionsQuery {
        prefix: prefix.clone(),
        delimiter: delimiter.clone(),
        after: after(backend, bucket, key, version).await?,
        limit,
    };
    let page = gather(backend, bucket, query).await?;
    let objects = page.versions.iter().map(|listed| &listed.object);
    let entries = objects.map(|object| (object.key.clone(), OwnedBy::Version(object.stamp)));
    let owners = acl::owners(backend, bucket, entries.collect()).await?;
    let objects = page.versions.iter().map(|listed| &listed.object);
    let versions = objects.map(|object| (object.key.as_str(), OwnedBy::Version(object.stamp)));
    let classes = listed_classes(backend, bucket, versions.collect()).await?;
    let prefixes = page.prefixes.iter().map(|prefix| CommonPrefix {
        prefix: Some(encoding.write(prefix)),
    });
    let (next_key, next_version) = page.next.clone().unzip();
    let summary = ListObjectVersionsOutput {
        common_prefixes: Some(prefixes.collect()),
        delete_markers: None,
        delimiter: delimiter.map(|text| encoding.write(&text)),
        encoding_type: encoding.to_dto(),
        is_truncated: Some(page.next.is_some()),
        key_marker: Some(encoding.write(&input.key_marker.unwrap_or_default())),
        max_keys: Some(input.max_keys.unwrap_or(1000)),
        name: Some(input.bucket),
        next_key_marker: next_key.map(|text| encoding.write(&text)),
        next_version_id_marker: next_version.flatten().map(|stamp| stamp.to_string()),
        prefix: Some(encoding.write(&prefix)),
        request_charged: None,
        version_id_marker: Some(input.version_id_marker.unwrap_or_default()),
        versions: None,
    };
    // s3s would write all delete markers before all versions. Clients rely on one sequence, by key
    // and then newest first.
    let document = Document::new("ListVersionsResult", |xml| {
        summary.serialize_content(xml)?;
        page.versions
            .into_iter()
            .zip(owners.into_iter().zip(classes))
            .try_for_each(|(listed, (owner, class))| match listed.kind {
                VersionKind::Object => {
                    xml.content("Version", &version_dto(listed, encoding, owner, class))
                }
                VersionKind::DeleteMarker => {
                    xml.content("DeleteMarker", &marker_dto(listed, encoding, owner))
                }
            })
    })?;
    Ok(document.replacing(ListObjectVersionsOutput::default()))
}
