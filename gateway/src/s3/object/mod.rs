//! Handlers that write and read single objects.

pub(super) mod attributes;
pub(super) mod conditions;
pub(super) mod copy;
pub(super) mod delete;
pub(super) mod range;
pub(super) mod response_body;

use enfilade_cluster::api::command::{KeyOp, KeyReply, NewObject, Versioning};
use enfilade_cluster::api::key::ObjectKey;
use enfilade_cluster::api::query::FetchedObject;
use enfilade_cluster::api::record::{Checksum, ObjectRecord};
use enfilade_cluster::api::root::Bucket;
use enfilade_storage_node::api::Owner;
use http::{HeaderMap, HeaderValue, header};
use s3s::dto::{
    ChecksumMode, GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectAttributesParts,
    GetObjectInput, GetObjectOutput, GetObjectTaggingInput, GetObjectTaggingOutput,
    HeadObjectInput, HeadObjectOutput, ObjectAttributes, ObjectPart, PutObjectInput,
    PutObjectOutput, Tag, TimestampFormat,
};
use s3s::xml::SerializeContent;
use s3s::{S3Error, S3ErrorCode, S3Response, S3Result};

use self::attributes::{signed, standard};
use self::conditions::{Preconditions, Verdict, strong, timestamp};
use self::range::{Selection, select};
use crate::path::types::ReadContent;
use crate::request::{Extras, RequestContext};
use crate::s3::backend::{IncomingUpload, NULL, checked_key, response_version_id};
use crate::s3::checksum::{Claims, etag_of, of_body, scope_type, set_checksum};
use crate::s3::object::response_body::outgoing;
use crate::s3::{Backend, Document, errors};

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    input: PutObjectInput,
) -> S3Result<S3Response<PutObjectOutput>> {
    let Extras {
        headers,
        trailers,
        sha256,
        ..
    } = &context.extras;
    checked_key(&input.key)?;
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let claims = Claims::of(headers)?;
    let attributes = attributes::of_request(headers, input.metadata)?;
    let at = ObjectKey::new(bucket.id, &input.key);
    let body = IncomingUpload {
        owner: Owner {
            at: at.clone(),
            upload: None,
        },
        body: input.body,
        headers,
        claims: &claims,
        algorithm: claims.algorithm(),
        verified: *sha256,
        etag: bucket.etag,
    };
    let written = backend.receive(body).await?;
    claims.verify(&written, trailers.as_ref())?;
    let checksum = of_body(&written, claims.algorithm())?;
    let etag = etag_of(&written, bucket.etag)?;
    let object = NewObject {
        etag: etag.clone(),
        modified_ms: backend.env.clock.wall_ms(),
        attributes,
        checksum: Some(checksum.clone()),
        blob: written.blob.clone(),
        inline: written.inline,
    };
    let conditions = Preconditions::of(headers)
        .on_write(backend, &at, None)
        .await?;
    let op = KeyOp::Put { object, conditions };
    let reply = backend
        .commit(&bucket, &input.key, written.blob.id.into(), op)
        .await?;
    backend.path.committed(&written.blob);
    let mut output = PutObjectOutput {
        checksum_type: Some(scope_type(checksum.scope)),
        e_tag: Some(strong(etag)),
        version_id: put_version(&bucket, &reply),
        ..PutObjectOutput::default()
    };
    set_checksum!(output, checksum.algorithm, checksum.value);
    Ok(S3Response::new(output))
}

/// The version ID to return after a write; `None` if versioning was never enabled.
pub(crate) fn put_version(bucket: &Bucket, reply: &KeyReply) -> Option<String> {
    match reply {
        KeyReply::Put {
            versioned: false, ..
        }
        | KeyReply::Completed {
            versioned: false, ..
        } => (bucket.versioning == Versioning::Suspended).then(|| NULL.to_owned()),
        KeyReply::Put {
            stamp,
            versioned: true,
        } => Some(stamp.to_string()),
        KeyReply::Completed {
            stamp,
            versioned: true,
            ..
        } => Some(stamp.to_string()),
        _ => None,
    }
}

/// Evaluates the headers of a GET or HEAD, and decides what of the object to send.
fn decide(
    record: &ObjectRecord,
    extras: &Extras,
    part: Option<i32>,
    checksum: Option<ChecksumMode>,
) -> S3Result<(Selection, S3Response<GetObjectOutput>)> {
    let mut headers = attributes::headers(record);
    headers.extend(extras.overrides.clone());
    check_preconditions(record, &extras.headers, &headers)?;
    let range = extras.headers.get(header::RANGE);
    let range = range.and_then(|range| range::parse(range.to_str().ok()?));
    let range = range.filter(|_| conditions::if_range_holds(&extras.headers, record));
    let selection = select(record.len, &record.parts, range, part)?;
    let mut output = attributes::output(record);
    output.content_length = Some(signed(selection.bytes.end - selection.bytes.start));
    output.content_range.clone_from(&selection.content_range);
    output.parts_count = selection.parts;
    let whole = selection.bytes == (0..record.len);
    let wanted = checksum.is_some_and(|mode| mode.as_str().eq_ignore_ascii_case("ENABLED"));
    if let Some(checksum) = record.checksum.as_ref().filter(|_| wanted && whole) {
        attributes::add_checksum(&mut output, checksum);
    }
    Ok((selection, S3Response::with_headers(output, headers)))
}

fn check_preconditions(
    record: &ObjectRecord,
    request: &HeaderMap,
    stored: &HeaderMap,
) -> S3Result<()> {
    match Preconditions::of(request).decide(&record.etag, record.modified_ms) {
        Verdict::Pass => Ok(()),
        Verdict::NotModified => Err(not_modified(record, stored)),
        Verdict::Failed => Err(errors::precondition_failed()),
    }
}

/// A 304 response with the headers that a cache needs to revalidate its copy.
fn not_modified(record: &ObjectRecord, stored: &HeaderMap) -> S3Error {
    let mut error = S3Error::new(S3ErrorCode::NotModified);
    let mut headers = HeaderMap::new();
    for name in [header::CACHE_CONTROL, header::EXPIRES] {
        if let Some(value) = stored.get(&name) {
            headers.insert(name, value.clone());
        }
    }
    if let Ok(etag) = HeaderValue::try_from(format!("\"{}\"", record.etag)) {
        headers.insert(header::ETAG, etag);
    }
    let mut text = Vec::new();
    let modified = timestamp(record.modified_ms);
    if modified
        .format(TimestampFormat::HttpDate, &mut text)
        .is_ok()
        && let Ok(modified) = HeaderValue::from_bytes(&text)
    {
        headers.insert(header::LAST_MODIFIED, modified);
    }
    error.set_headers(headers);
    error
}

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    input: GetObjectInput,
) -> S3Result<S3Response<GetObjectOutput>> {
    let extras = &context.extras;
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let at = ObjectKey::new(bucket.id, input.key);
    let found = backend.found(&at, input.version_id.as_deref()).await?;
    let (selection, mut response) = decide(
        &found.record,
        extras,
        input.part_number,
        input.checksum_mode,
    )?;
    let output = &mut response.output;
    output.version_id = response_version_id(&bucket, &found.record);
    let len = selection.bytes.end - selection.bytes.start;
    let bytes = backend
        .path
        .read(at, ReadContent::from(found), selection.bytes)
        .await;
    let bytes = bytes.map_err(errors::read)?;
    let untaken = backend.settings.body.untaken;
    output.body = Some(outgoing(bytes, len, &backend.env, untaken));
    Ok(response)
}

pub(crate) async fn head(
    backend: &Backend,
    context: &RequestContext,
    input: HeadObjectInput,
) -> S3Result<S3Response<HeadObjectOutput>> {
    let extras = &context.extras;
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let at = ObjectKey::new(bucket.id, input.key);
    let found = backend.found(&at, input.version_id.as_deref()).await?;
    let (_, mut response) = decide(
        &found.record,
        extras,
        input.part_number,
        input.checksum_mode,
    )?;
    response.output.version_id = response_version_id(&bucket, &found.record);
    Ok(response.map_output(attributes::head))
}

pub(crate) async fn attributes(
    backend: &Backend,
    context: &RequestContext,
    input: GetObjectAttributesInput,
) -> S3Result<S3Response<GetObjectAttributesOutput>> {
    let headers = &context.extras.headers;
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let at = ObjectKey::new(bucket.id, input.key);
    let FetchedObject { record, .. } = backend.found(&at, input.version_id.as_deref()).await?;
    check_preconditions(&record, headers, &HeaderMap::new())?;
    let mut output = GetObjectAttributesOutput {
        last_modified: Some(timestamp(record.modified_ms)),
        version_id: response_version_id(&bucket, &record),
        ..GetObjectAttributesOutput::default()
    };
    let mut etag = None;
    // One header may hold a comma-separated list.
    let names = input
        .object_attributes
        .iter()
        .flat_map(|names| names.as_str().split(','));
    for name in names.map(str::trim) {
        match name {
            ObjectAttributes::ETAG => etag = Some(&record.etag),
            ObjectAttributes::OBJECT_SIZE => output.object_size = Some(signed(record.len)),
            ObjectAttributes::STORAGE_CLASS => output.storage_class = Some(standard()),
            ObjectAttributes::CHECKSUM => {
                output.checksum = record.checksum.as_ref().map(checksum_dto);
            }
            ObjectAttributes::OBJECT_PARTS => {
                output.object_parts =
                    parts_dto(&record.parts, input.part_number_marker, input.max_parts)?;
            }
            _ => return Err(errors::invalid_argument("Invalid attribute name specified")),
        }
    }
    // s3s would quote the ETag, which S3 does not do here.
    let document = Document::new("GetObjectAttributesResponse", |xml| {
        etag.map_or(Ok(()), |etag| xml.content("ETag", etag))?;
        output.serialize_content(xml)
    })?;
    Ok(document.replacing(output))
}

fn checksum_dto(checksum: &Checksum) -> s3s::dto::Checksum {
    let mut dto = s3s::dto::Checksum {
        checksum_type: Some(scope_type(checksum.scope)),
        ..s3s::dto::Checksum::default()
    };
    set_checksum!(dto, checksum.algorithm, checksum.value.clone());
    dto
}

fn parts_dto(
    lens: &[u64],
    after: Option<i32>,
    max: Option<i32>,
) -> S3Result<Option<GetObjectAttributesParts>> {
    if lens.is_empty() {
        return Ok(None);
    }
    let (after, max) = (after.unwrap_or(0), max.unwrap_or(1000).min(1000));
    if after < 0 || max < 0 {
        return Err(errors::invalid_argument(
            "part-number-marker and max-parts must not be negative",
        ));
    }
    let parts: Vec<ObjectPart> = (1..)
        .zip(lens)
        .filter(|(number, _)| *number > after)
        .take(usize::try_from(max).unwrap_or(0))
        .map(|(number, len)| ObjectPart {
            part_number: Some(number),
            size: Some(signed(*len)),
            ..ObjectPart::default()
        })
        .collect();
    let count = i32::try_from(lens.len()).unwrap_or(i32::MAX);
    let last = parts
        .last()
        .and_then(|part| part.part_number)
        .unwrap_or(after);
    Ok(Some(GetObjectAttributesParts {
        is_truncated: Some(last < count),
        max_parts: Some(max),
        next_part_number_marker: Some(last),
        part_number_marker: Some(after),
        parts: Some(parts),
        total_parts_count: Some(count),
    }))
}

/// Returns an object's tags. They are empty until tagging is implemented, but clients request them
/// before a copy.
pub(crate) async fn tagging(
    backend: &Backend,
    _context: &RequestContext,
    input: GetObjectTaggingInput,
) -> S3Result<S3Response<GetObjectTaggingOutput>> {
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let at = ObjectKey::new(bucket.id, input.key);
    let found = backend.found(&at, input.version_id.as_deref()).await?;
    let version_id = response_version_id(&bucket, &found.record);
    let tags = found.record.attributes.tags.into_iter();
    let tag_set = tags
        .map(|(key, value)| Tag {
            key: Some(key),
            value: Some(value),
        })
        .collect();
    Ok(S3Response::new(GetObjectTaggingOutput {
        tag_set,
        version_id,
    }))
}
