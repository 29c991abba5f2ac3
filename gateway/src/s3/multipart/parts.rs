//! `UploadPart` and `ListParts`.

use enfilade_cluster::api::command::KeyOp;
use enfilade_cluster::api::key::ObjectKey;
use enfilade_cluster::api::query::{PartsPage, PartsQuery};
use enfilade_cluster::api::record::{ChecksumAlgorithm, PartRecord};
use enfilade_cluster::api::root::Bucket;
use enfilade_placement::UploadId;
use enfilade_storage_node::api::Owner;
use s3s::dto::{
    self, Initiator, ListPartsInput, ListPartsOutput, Part, UploadPartInput, UploadPartOutput,
};
use s3s::{S3Response, S3Result};

use crate::path::types::Written;
use crate::request::{Extras, RequestContext};
use crate::s3::backend::IncomingUpload;
use crate::s3::checksum::{self, Claims, of_body, scope_type, set_checksum};
use crate::s3::multipart::{PARTS_MAX, upload_id};
use crate::s3::object::attributes::{signed, standard};
use crate::s3::object::conditions::{strong, timestamp};
use crate::s3::{Backend, errors};

/// Identifies a part of a multipart upload.
pub(crate) struct PartLocation<'a> {
    pub(crate) bucket: &'a Bucket,
    pub(crate) key: &'a str,
    pub(crate) upload: UploadId,
    pub(crate) number: u16,
}

impl PartLocation<'_> {
    /// The owner of the part's blob.
    pub(crate) fn owner(&self) -> Owner {
        let at = ObjectKey::new(self.bucket.id, self.key);
        Owner {
            at,
            upload: Some((self.upload, self.number)),
        }
    }
}

/// Validates a part number.
///
/// # Errors
/// `InvalidArgument` when it is out of range.
pub(crate) fn part_number(number: i32) -> S3Result<u16> {
    let number = u16::try_from(number).ok();
    let number = number.filter(|number| (1..=PARTS_MAX).contains(&usize::from(*number)));
    let text = "Part number must be an integer between 1 and 10000, inclusive";
    number.ok_or_else(|| errors::invalid_argument(text))
}

/// The checksum algorithm chosen for an open upload, if any.
///
/// # Errors
/// `NoSuchUpload`, before any byte of the part is read.
pub(crate) async fn algorithm_of(
    backend: &Backend,
    part: &PartLocation<'_>,
) -> S3Result<Option<ChecksumAlgorithm>> {
    let at = ObjectKey::new(part.bucket.id, part.key);
    let page = page_of(
        backend,
        &at,
        PartsQuery {
            upload: part.upload,
            after: 0,
            limit: 0,
        },
    )
    .await?;
    Ok(page.checksum.map(|(algorithm, _)| algorithm))
}

async fn page_of(backend: &Backend, at: &ObjectKey, query: PartsQuery) -> S3Result<PartsPage> {
    let page = backend
        .metadata
        .parts(at, query)
        .await
        .map_err(errors::metadata)?;
    page.ok_or_else(errors::no_such_upload)
}

/// Proposes a part whose bytes are written.
pub(crate) async fn commit(
    backend: &Backend,
    part: &PartLocation<'_>,
    written: Written,
    algorithm: Option<ChecksumAlgorithm>,
) -> S3Result<PartRecord> {
    let record = PartRecord {
        number: part.number,
        etag: checksum::etag_of(&written, part.bucket.etag)?,
        modified_ms: backend.env.clock.wall_ms(),
        checksum: algorithm
            .map(|_| of_body(&written, algorithm))
            .transpose()?,
        blob: written.blob,
    };
    let op = KeyOp::PutPart {
        upload: part.upload,
        part: record.clone(),
        inline: written.inline,
    };
    backend
        .commit(part.bucket, part.key, record.blob.id.into(), op)
        .await?;
    backend.path.committed(&record.blob);
    Ok(record)
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    input: UploadPartInput,
) -> S3Result<S3Response<UploadPartOutput>> {
    let Extras {
        headers,
        trailers,
        sha256,
        ..
    } = &context.extras;
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let part = PartLocation {
        bucket: &bucket,
        key: &input.key,
        upload: upload_id(&input.upload_id)?,
        number: part_number(input.part_number)?,
    };
    let claims = Claims::of(headers)?;
    let chosen = algorithm_of(backend, &part).await?;
    if let (Some(chosen), Some(claimed)) = (chosen, claims.algorithm())
        && chosen != claimed
    {
        let text = format!(
            "Checksum type mismatch occurred, expected checksum type: {}, actual checksum type: {}",
            checksum::name(chosen),
            checksum::name(claimed)
        );
        return Err(errors::invalid_request(text));
    }
    let algorithm = chosen.or(claims.algorithm());
    let body = IncomingUpload {
        owner: part.owner(),
        body: input.body,
        headers,
        claims: &claims,
        algorithm,
        verified: *sha256,
        etag: bucket.etag,
    };
    let written = backend.receive(body).await?;
    claims.verify(&written, trailers.as_ref())?;
    let record = commit(backend, &part, written, algorithm).await?;
    let mut output = UploadPartOutput {
        e_tag: Some(strong(&record.etag)),
        ..UploadPartOutput::default()
    };
    // Only what was stored with the part: clients repeat it when they complete the upload.
    if let Some(dto) = record.checksum {
        set_checksum!(output, dto.algorithm, dto.value);
    }
    Ok(S3Response::new(output))
}

pub(crate) async fn list(
    backend: &Backend,
    _context: &RequestContext,
    input: ListPartsInput,
) -> S3Result<S3Response<ListPartsOutput>> {
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let upload = upload_id(&input.upload_id)?;
    let max = input.max_parts.unwrap_or(1000);
    let limit = u32::try_from(max)
        .map_err(|_| not_negative("max-parts"))?
        .min(1000);
    let marker = input.part_number_marker.unwrap_or(0);
    let after = u32::try_from(marker).map_err(|_| not_negative("part-number-marker"))?;
    let after = u16::try_from(after).unwrap_or(u16::MAX);
    let at = ObjectKey::new(bucket.id, &input.key);
    let page = page_of(
        backend,
        &at,
        PartsQuery {
            upload,
            after,
            limit,
        },
    )
    .await?;
    let owner = backend.owner();
    let next = page.parts.last().map(|part| i32::from(part.number));
    let algorithm = page
        .checksum
        .map(|(algorithm, _)| checksum::name(algorithm));
    Ok(S3Response::new(ListPartsOutput {
        bucket: Some(input.bucket),
        checksum_algorithm: algorithm.map(dto::ChecksumAlgorithm::from_static),
        checksum_type: page.checksum.map(|(_, scope)| scope_type(scope)),
        initiator: Some(Initiator {
            display_name: owner.display_name.clone(),
            id: owner.id.clone(),
        }),
        is_truncated: Some(page.more && limit > 0),
        key: Some(input.key),
        max_parts: Some(max),
        next_part_number_marker: Some(next.unwrap_or(marker)),
        owner: Some(owner),
        part_number_marker: Some(marker),
        parts: Some(page.parts.into_iter().map(to_dto).collect()),
        storage_class: Some(standard()),
        upload_id: Some(input.upload_id),
        ..ListPartsOutput::default()
    }))
}

fn not_negative(what: &str) -> s3s::S3Error {
    errors::invalid_argument(format!("{what} must not be negative"))
}

fn to_dto(part: PartRecord) -> Part {
    let mut dto = Part {
        e_tag: Some(strong(part.etag)),
        last_modified: Some(timestamp(part.modified_ms)),
        part_number: Some(i32::from(part.number)),
        size: Some(signed(part.blob.len)),
        ..Part::default()
    };
    if let Some(checksum) = part.checksum {
        set_checksum!(dto, checksum.algorithm, checksum.value);
    }
    dto
}
