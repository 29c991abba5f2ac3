//! `ListObjects` and `ListObjectsV2`.

pub(super) mod encoding;
pub(super) mod versions;

use std::time::Duration;

use enfilade_meta::api::extension::OwnedBy;
use enfilade_meta::api::query::{ListEntry, ListQuery, ListedObject, PAGE_MAX};
use enfilade_meta::api::root::Bucket;
use s3s::dto::{
    ChecksumAlgorithm, CommonPrefix, ListObjectsInput, ListObjectsOutput, ListObjectsV2Input,
    ListObjectsV2Output, Object, Owner,
};
use s3s::{S3Response, S3Result};

use self::encoding::Encoding;
use crate::front::request::RequestContext;
use crate::front::s3::object::attributes::signed;
use crate::front::s3::object::class::{ListedClass, listed_classes};
use crate::front::s3::object::conditions::{strong, timestamp};
use crate::front::s3::{Backend, acl, checksum, document, errors};

/// The entries of one response, and the position where the next begins.
struct Listing {
    entries: Vec<ListEntry>,
    next: Option<String>,
    /// The [`ListQuery::inside`] of the next query.
    inside: bool,
}

/// How long a listing skips deleted keys to fill its page. Some clients take a short page for the
/// end of the listing; others time out after 30 seconds.
pub(crate) const FILL_TIME: Duration = Duration::from_secs(20);

/// The number of entries that a request allows, at most [`PAGE_MAX`].
///
/// # Errors
/// `InvalidArgument` when it is negative.
pub(crate) fn limit(max: Option<i32>) -> S3Result<u32> {
    let text = "Argument maxKeys must be an integer between 0 and 2147483647";
    let max = u32::try_from(max.unwrap_or(1000)).map_err(|_| errors::invalid_argument(text))?;
    Ok(max.min(PAGE_MAX))
}

/// Treats an empty string as absent.
pub(crate) fn some(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

/// Fetches pages, which may be short or empty, until the response is full, the listing ends or
/// [`FILL_TIME`] elapses. Without `tokens` it never stops inside a common prefix, because a key
/// marker cannot express that position.
async fn gather(
    backend: &Backend,
    bucket: &Bucket,
    mut query: ListQuery,
    tokens: bool,
) -> S3Result<Listing> {
    let mut listing = Listing {
        entries: Vec::new(),
        next: None,
        inside: false,
    };
    if query.limit == 0 {
        return Ok(listing);
    }
    let clock = &backend.env.clock;
    let began = clock.now();
    loop {
        let left = query.limit;
        let page = backend.metadata.list(bucket.id, query.clone()).await;
        let page = page.map_err(errors::metadata)?;
        let got = u32::try_from(page.entries.len()).unwrap_or(u32::MAX);
        listing.entries.extend(page.entries);
        (listing.next, listing.inside) = (page.next, page.inside);
        query.limit = left.saturating_sub(got);
        let late = clock.now().saturating_sub(began) >= FILL_TIME;
        let enough = late && (tokens || !listing.inside);
        if listing.next.is_none() || query.limit == 0 || enough {
            break;
        }
        // A page that began inside a prefix may end with the prefix itself, which sorts earlier.
        if listing.next <= query.after && (listing.inside || !query.inside) {
            return Err(errors::internal(
                "the listing made no progress",
                "repeated page",
            ));
        }
        query.after.clone_from(&listing.next);
        query.inside = listing.inside;
    }
    Ok(listing)
}

/// The owners of the objects among the entries.
async fn owners(backend: &Backend, bucket: &Bucket, entries: &[ListEntry]) -> S3Result<Vec<Owner>> {
    let objects = entries.iter().filter_map(|entry| match entry {
        ListEntry::Object(listed) => Some((listed.key.clone(), OwnedBy::Version(listed.stamp))),
        ListEntry::Prefix(_) => None,
    });
    acl::owners(backend, bucket, objects.collect()).await
}

/// Splits the entries into S3's lists of objects and common prefixes.
async fn to_dto(
    backend: &Backend,
    bucket: &Bucket,
    entries: Vec<ListEntry>,
    encoding: Encoding,
    owners: Vec<Owner>,
) -> S3Result<(Vec<Object>, Vec<CommonPrefix>)> {
    let (mut objects, mut prefixes) = (Vec::new(), Vec::new());
    for entry in entries {
        match entry {
            ListEntry::Object(listed) => objects.push(listed),
            ListEntry::Prefix(prefix) => {
                prefixes.push(CommonPrefix {
                    prefix: Some(encoding.write(&prefix)),
                });
            }
        }
    }
    let versions = objects
        .iter()
        .map(|it| (it.key.as_str(), OwnedBy::Version(it.stamp)));
    let classes = listed_classes(backend, bucket, versions.collect()).await?;
    let mut owners = owners.into_iter();
    let objects = objects.into_iter().zip(classes);
    let objects = objects.map(|(listed, class)| object_dto(listed, encoding, owners.next(), class));
    Ok((objects.collect(), prefixes))
}

fn object_dto(
    listed: ListedObject,
    encoding: Encoding,
    owner: Option<Owner>,
    class: ListedClass,
) -> Object {
    let algorithm = listed
        .checksum
        .map(|(algorithm, _)| checksum::name(algorithm));
    Object {
        checksum_algorithm: algorithm.map(|name| vec![ChecksumAlgorithm::from_static(name)]),
        checksum_type: listed
            .checksum
            .map(|(_, scope)| checksum::scope_type(scope)),
        e_tag: Some(strong(listed.etag)),
        key: Some(encoding.write(&listed.key)),
        last_modified: Some(timestamp(listed.modified_ms)),
        owner,
        restore_status: class.restore,
        size: Some(signed(listed.len)),
        storage_class: Some(class.name.into()),
    }
}

pub(crate) async fn objects(
    backend: &Backend,
    context: &RequestContext,
    input: ListObjectsInput,
) -> S3Result<S3Response<ListObjectsOutput>> {
    let encoding = Encoding::of(input.encoding_type.as_ref())?;
    let limit = limit(input.max_keys)?;
    let bucket = context.bucket()?;
    let (delimiter, prefix) = (some(input.delimiter), input.prefix.unwrap_or_default());
    let query = ListQuery {
        prefix: prefix.clone(),
        delimiter: delimiter.clone(),
        after: some(input.marker.clone()),
        inside: false,
        limit,
    };
    let Listing { entries, next, .. } = gather(backend, bucket, query, false).await?;
    let owners = owners(backend, bucket, &entries).await?;
    let (contents, prefixes) = to_dto(backend, bucket, entries, encoding, owners).await?;
    document::respond(ListObjectsOutput {
        name: Some(input.bucket),
        prefix: Some(encoding.write(&prefix)),
        marker: Some(encoding.write(&input.marker.unwrap_or_default())),
        max_keys: Some(input.max_keys.unwrap_or(1000)),
        is_truncated: Some(next.is_some()),
        contents: Some(contents),
        common_prefixes: Some(prefixes),
        delimiter: delimiter.map(|text| encoding.write(&text)),
        next_marker: next.map(|text| encoding.write(&text)),
        encoding_type: encoding.to_dto(),
        request_charged: None,
    })
}

pub(crate) async fn objects_v2(
    backend: &Backend,
    context: &RequestContext,
    input: ListObjectsV2Input,
) -> S3Result<S3Response<ListObjectsV2Output>> {
    let encoding = Encoding::of(input.encoding_type.as_ref())?;
    let limit = limit(input.max_keys)?;
    let token = some(input.continuation_token.clone());
    let (after, inside) = match &token {
        Some(token) => encoding::place_inside(token)?,
        None => (some(input.start_after.clone()), false),
    };
    let bucket = context.bucket()?;
    let (delimiter, prefix) = (some(input.delimiter), input.prefix.unwrap_or_default());
    let query = ListQuery {
        prefix: prefix.clone(),
        delimiter: delimiter.clone(),
        after,
        inside,
        limit,
    };
    let Listing {
        entries,
        next,
        inside,
    } = gather(backend, bucket, query, true).await?;
    let count = i32::try_from(entries.len()).unwrap_or(i32::MAX);
    let owners = match input.fetch_owner {
        Some(true) => owners(backend, bucket, &entries).await?,
        _ => Vec::new(),
    };
    let (contents, prefixes) = to_dto(backend, bucket, entries, encoding, owners).await?;
    document::respond(ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: Some(encoding.write(&prefix)),
        max_keys: Some(input.max_keys.unwrap_or(1000)),
        key_count: Some(count),
        continuation_token: input.continuation_token,
        is_truncated: Some(next.is_some()),
        next_continuation_token: next
            .as_deref()
            .map(|next| encoding::token_inside(next, inside)),
        contents: Some(contents),
        common_prefixes: Some(prefixes),
        delimiter: delimiter.map(|text| encoding.write(&text)),
        encoding_type: encoding.to_dto(),
        start_after: input.start_after.map(|text| encoding.write(&text)),
        request_charged: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_never_negative_and_never_more_than_a_page() {
        assert_eq!(limit(None).unwrap(), 1000);
        assert_eq!(limit(Some(i32::MAX)).unwrap(), PAGE_MAX);
        assert_eq!(limit(Some(0)).unwrap(), 0);
        assert!(limit(Some(-1)).is_err());
    }
}
