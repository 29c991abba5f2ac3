//! Multipart uploads: create, abort and list. See also [`parts`] and [`complete`].

pub(super) mod complete;
pub(super) mod parts;
mod restored;

use std::sync::atomic::{AtomicU16, Ordering};

use enfilade_meta::api::command::KeyOp;
use enfilade_meta::api::extension::{Extensions, OwnedBy};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{UploadsPage, UploadsQuery};
use enfilade_meta::api::record::{ChecksumAlgorithm, ChecksumScope, UploadRecord};
use enfilade_placement::UploadId;
use s3s::dto::{
    self, AbortMultipartUploadInput, AbortMultipartUploadOutput, ChecksumType, CommonPrefix,
    CreateMultipartUploadInput, CreateMultipartUploadOutput, Initiator, ListMultipartUploadsInput,
    ListMultipartUploadsOutput, MultipartUpload,
};
use s3s::{S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::checksum::{self, scope_type};
use crate::front::s3::list::encoding::Encoding;
use crate::front::s3::list::{limit, some};
use crate::front::s3::object::class::listed_classes;
use crate::front::s3::object::conditions::{Preconditions, timestamp};
use crate::front::s3::object::write::Target;
use crate::front::s3::sse::{self, Cipher, Mode};
use crate::front::s3::{Backend, Document, acl, document, errors, tagging};
use crate::store::Write;
use crate::store::quota::Addition;

/// The most parts of an upload, as in S3.
pub(crate) const PARTS_MAX: usize = 10_000;

/// The checksum algorithm of an upload's parts, and the scope of its object's checksum.
pub(crate) type UploadChecksum = (ChecksumAlgorithm, ChecksumScope);

pub(crate) async fn create(
    backend: &Backend,
    context: &RequestContext,
    input: CreateMultipartUploadInput,
) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
    let headers = &context.extras.headers;
    let bucket = context.bucket()?;
    let target = Target::new(backend, context, bucket, &input.key)?;
    let chosen = upload_checksum(
        input
            .checksum_algorithm
            .as_ref()
            .map(dto::ChecksumAlgorithm::as_str),
        input.checksum_type.as_ref().map(ChecksumType::as_str),
    )?;
    let mut properties = target.properties(input.metadata).await?;
    properties.attributes.tags = tagging::of_request(backend, context, bucket, &input.key)?;
    let mode = Mode::of_new_object(backend, context, bucket)?;
    let at = target.at();
    Preconditions::of(headers).check_now(backend, &at).await?;
    let cipher = Cipher::generate(backend, mode).await?;
    let encryption = cipher.as_ref().map(|cipher| &cipher.encryption);
    let extensions = properties.extensions(encryption);
    let created_ms = backend.env.clock.wall_ms();
    let upload = new_upload_id(created_ms, backend.env.random.next_u64());
    let op = KeyOp::CreateUpload {
        upload,
        created_ms,
        attributes: properties.attributes,
        checksum: chosen,
    };
    let write = Write {
        added: Some((Addition::Upload, 0)),
        ..context.upload_write(bucket, &input.key, op.with(extensions))
    };
    backend.apply(write).await?;
    let algorithm = chosen.map(|(algorithm, _)| checksum::name(algorithm));
    let mut output = CreateMultipartUploadOutput {
        bucket: Some(input.bucket),
        checksum_algorithm: algorithm.map(dto::ChecksumAlgorithm::from_static),
        checksum_type: chosen.map(|(_, scope)| scope_type(scope)),
        key: Some(input.key),
        upload_id: Some(upload.to_string()),
        ..CreateMultipartUploadOutput::default()
    };
    let document = Document::of(&output)?;
    // s3s serializes the output again, for its headers.
    output.key = None;
    let mut response = document.replacing(output);
    sse::add_headers(encryption, headers, &mut response.headers);
    Ok(response)
}

/// An open upload and its extensions; `None` when it does not exist.
///
/// # Errors
/// `NoSuchUpload` for an internal upload, which no client may change.
async fn find(
    backend: &Backend,
    at: &ObjectKey,
    upload: UploadId,
) -> S3Result<Option<(UploadRecord, Extensions)>> {
    let found = backend.metadata.upload(at, upload).await;
    match found.map_err(errors::metadata)? {
        Some((_, extensions)) if extensions.is_staging() => Err(errors::no_such_upload()),
        found => Ok(found),
    }
}

/// An upload is initiated by the account that will own its object.
fn initiator(owner: &dto::Owner) -> Initiator {
    Initiator {
        display_name: owner.display_name.clone(),
        id: owner.id.clone(),
    }
}

/// A key's uploads are listed in the order of their ids, so an id begins with the creation time (48
/// bits) and a counter that orders uploads within a millisecond (16 bits).
fn new_upload_id(created_ms: u64, random: u64) -> UploadId {
    static COUNTER: AtomicU16 = AtomicU16::new(0);
    let order = created_ms << 16 | u64::from(COUNTER.fetch_add(1, Ordering::Relaxed));
    UploadId::new(u128::from(order) << 64 | u128::from(random))
}

/// The client's checksum settings, with S3's defaults. `None` means full-object CRC-64/NVME.
fn upload_checksum(
    algorithm: Option<&str>,
    scope: Option<&str>,
) -> S3Result<Option<UploadChecksum>> {
    let Some(algorithm) = algorithm.map(checksum::of_name).transpose()? else {
        return match scope {
            None => Ok(None),
            Some(_) => Err(errors::invalid_request(
                "The x-amz-checksum-type header can only be used with the \
                 x-amz-checksum-algorithm header",
            )),
        };
    };
    let sha = matches!(
        algorithm,
        ChecksumAlgorithm::Sha1 | ChecksumAlgorithm::Sha256
    );
    let scope = match scope {
        None if algorithm == ChecksumAlgorithm::Crc64Nvme => ChecksumScope::FullObject,
        None => ChecksumScope::Composite,
        Some(ChecksumType::FULL_OBJECT) if !sha => ChecksumScope::FullObject,
        Some(ChecksumType::COMPOSITE) if algorithm != ChecksumAlgorithm::Crc64Nvme => {
            ChecksumScope::Composite
        }
        Some(other) => {
            let name = checksum::name(algorithm);
            let text = format!("The {other} checksum type cannot be used with {name}");
            return Err(errors::invalid_request(text));
        }
    };
    Ok(Some((algorithm, scope)))
}

/// Parses an upload ID.
///
/// # Errors
/// `NoSuchUpload` when it is malformed.
pub(crate) fn upload_id(text: &str) -> S3Result<UploadId> {
    text.parse().map_err(|_| errors::no_such_upload())
}

pub(crate) async fn abort(
    backend: &Backend,
    context: &RequestContext,
    input: AbortMultipartUploadInput,
) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
    let bucket = context.bucket()?;
    let upload = upload_id(&input.upload_id)?;
    find(backend, &ObjectKey::new(bucket.id, &input.key), upload).await?;
    let op = KeyOp::AbortUpload { upload };
    let write = context.upload_write(bucket, &input.key, op);
    backend.apply(write).await?;
    Ok(S3Response::new(AbortMultipartUploadOutput::default()))
}

pub(crate) async fn list(
    backend: &Backend,
    context: &RequestContext,
    input: ListMultipartUploadsInput,
) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
    let encoding = Encoding::of(input.encoding_type.as_ref())?;
    let limit = limit(input.max_uploads)?;
    let bucket = context.bucket()?;
    let key_marker = some(input.key_marker);
    // As in S3, an upload marker without a key marker is ignored.
    let upload_marker = some(input.upload_id_marker).filter(|_| key_marker.is_some());
    let upload = upload_marker
        .as_deref()
        .map(str::parse::<UploadId>)
        .transpose();
    let upload = upload.map_err(|_| errors::invalid_argument("Invalid uploadId marker"))?;
    let query = UploadsQuery {
        prefix: input.prefix.clone().unwrap_or_default(),
        delimiter: some(input.delimiter.clone()),
        after: key_marker.clone().map(|key| (key, upload)),
        limit,
    };
    let page = gather(backend, bucket, query).await?;
    let (next_key, next_upload) = page.next.unzip();
    let truncated = next_key.is_some();
    let owned = page.uploads.iter();
    let owned = owned.map(|upload| (upload.key.clone(), OwnedBy::Upload(upload.upload)));
    let owners = acl::owners(backend, bucket, owned.collect()).await?;
    let entries = page.uploads.iter();
    let entries = entries.map(|upload| (upload.key.as_str(), OwnedBy::Upload(upload.upload)));
    let classes = listed_classes(backend, bucket, entries.collect()).await?;
    let uploads = page.uploads.into_iter().zip(owners).zip(classes);
    let uploads = uploads.map(|((upload, owner), class)| MultipartUpload {
        checksum_algorithm: upload
            .checksum
            .map(|(algorithm, _)| dto::ChecksumAlgorithm::from_static(checksum::name(algorithm))),
        checksum_type: upload.checksum.map(|(_, scope)| scope_type(scope)),
        initiated: Some(timestamp(upload.created_ms)),
        initiator: Some(initiator(&owner)),
        key: Some(encoding.write(&upload.key)),
        owner: Some(owner),
        storage_class: Some(class.name.into()),
        upload_id: Some(upload.upload.to_string()),
    });
    let prefixes = page.prefixes.iter();
    let prefixes = prefixes.map(|prefix| CommonPrefix {
        prefix: Some(encoding.write(prefix)),
    });
    document::respond(ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        common_prefixes: Some(prefixes.collect()),
        delimiter: some(input.delimiter).map(|text| encoding.write(&text)),
        encoding_type: encoding.to_dto(),
        is_truncated: Some(truncated),
        key_marker: Some(encoding.write(&key_marker.unwrap_or_default())),
        max_uploads: Some(input.max_uploads.unwrap_or(1000)),
        next_key_marker: next_key.map(|key| encoding.write(&key)),
        next_upload_id_marker: next_upload.flatten().map(|upload| upload.to_string()),
        prefix: Some(encoding.write(&input.prefix.unwrap_or_default())),
        request_charged: None,
        upload_id_marker: Some(upload_marker.unwrap_or_default()),
        uploads: Some(uploads.collect()),
    })
}

/// Fetches pages until the response is full or the listing ends.
async fn gather(
    backend: &Backend,
    bucket: &enfilade_meta::api::root::Bucket,
    mut query: UploadsQuery,
) -> S3Result<UploadsPage> {
    let mut all = UploadsPage::default();
    if query.limit == 0 {
        return Ok(all);
    }
    loop {
        let page = backend.metadata.uploads(bucket.id, query.clone()).await;
        let page = page.map_err(errors::metadata)?;
        let got = u32::try_from(page.uploads.len() + page.prefixes.len()).unwrap_or(u32::MAX);
        all.uploads.extend(page.uploads);
        all.prefixes.extend(page.prefixes);
        all.next = page.next;
        query.limit = query.limit.saturating_sub(got);
        if all.next.is_none() || query.limit == 0 {
            return Ok(all);
        }
        if all.next == query.after {
            return Err(errors::internal(
                "the listing made no progress",
                "repeated page",
            ));
        }
        query.after.clone_from(&all.next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kinds_of_checksums_are_those_of_s3() {
        let full = Some(ChecksumType::FULL_OBJECT);
        let composite = Some(ChecksumType::COMPOSITE);
        assert_eq!(upload_checksum(None, None).unwrap(), None);
        for (name, scope, expected) in [
            ("CRC64NVME", None, Some(ChecksumScope::FullObject)),
            ("CRC32", None, Some(ChecksumScope::Composite)),
            ("CRC32", full, Some(ChecksumScope::FullObject)),
            ("SHA256", composite, Some(ChecksumScope::Composite)),
            ("SHA256", full, None),
            ("CRC64NVME", composite, None),
            ("MD4", None, None),
        ] {
            let found = upload_checksum(Some(name), scope).ok().flatten();
            assert_eq!(found.map(|(_, scope)| scope), expected, "{name} {scope:?}");
        }
        assert!(upload_checksum(None, full).is_err());
    }
}
