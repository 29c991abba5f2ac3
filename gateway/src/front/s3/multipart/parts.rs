//! `UploadPart` and `ListParts`.

use enfilade_meta::api::command::KeyOp;
use enfilade_meta::api::extension::Extensions;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{PartsPage, PartsQuery, StoredParts};
use enfilade_meta::api::record::{ChecksumAlgorithm, PartRecord, UploadRecord};
use enfilade_storage_node::api::Owner;
use http::HeaderMap;
use s3s::dto::{self, ListPartsInput, ListPartsOutput, Part, UploadPartInput, UploadPartOutput};
use s3s::{S3Response, S3Result};

use super::{PARTS_MAX, find, initiator, upload_id};
use crate::front::request::RequestContext;
use crate::front::s3::body::upload_len;
use crate::front::s3::checksum::{self, Claims, scope_type, set_checksum};
use crate::front::s3::object::attributes::signed;
use crate::front::s3::object::class::writable;
use crate::front::s3::object::conditions::{strong, timestamp};
use crate::front::s3::object::incoming::Destination;
use crate::front::s3::object::write::Target;
use crate::front::s3::quota::check_body;
use crate::front::s3::sse::{self, Cipher, CustomerKey};
use crate::front::s3::{Backend, acl, document, errors};
use crate::store::Write;
use crate::store::class::{self, Storage};
use crate::store::object_io::StoredBlob;
use crate::store::quota::Addition;

/// A part of an open upload that is about to be written.
pub(crate) struct OpenPart<'a> {
    target: Target<'a>,
    upload: UploadRecord,
    number: u16,
    cipher: Option<Cipher>,
    /// The class of the upload.
    storage: Storage,
}

impl<'a> OpenPart<'a> {
    /// Looks up the upload and recovers its key, before any byte of the part is read.
    ///
    /// # Errors
    /// `NoSuchUpload`; `InvalidArgument` for a `number` out of range; `InvalidStorageClass` if
    /// the class of the upload was removed; as [`Cipher::unlock`].
    pub(crate) async fn find(
        backend: &'a Backend,
        context: &'a RequestContext,
        key: &'a str,
        upload: &str,
        number: i32,
    ) -> S3Result<Self> {
        let target = Target::new(backend, context, context.bucket()?, key)?;
        let (upload, number) = (upload_id(upload)?, part_number(number)?);
        let customer = CustomerKey::of_target(context)?;
        let found = find(backend, &target.at(), upload).await?;
        let (upload, extensions) = found.ok_or_else(errors::no_such_upload)?;
        sse::check_repeated(&context.extras.headers, extensions.encryption())?;
        let cipher = Cipher::unlock(backend, extensions.encryption(), customer.as_ref()).await?;
        let storage = || class::of_stored(backend, target.bucket, &extensions);
        let storage = writable(backend, storage).await?;
        Ok(Self {
            target,
            upload,
            number,
            cipher,
            storage,
        })
    }

    /// How the part is stored, if the request declares a checksum in the `claimed` algorithm.
    ///
    /// # Errors
    /// `InvalidRequest` when the upload uses another algorithm.
    pub(crate) fn destination(
        &self,
        claimed: Option<ChecksumAlgorithm>,
    ) -> S3Result<Destination<'_>> {
        let chosen = self.upload.checksum.map(|(algorithm, _)| algorithm);
        if let (Some(chosen), Some(claimed)) = (chosen, claimed)
            && chosen != claimed
        {
            let text = format!(
                "Checksum type mismatch occurred, expected checksum type: {}, actual checksum \
                 type: {}",
                checksum::name(chosen),
                checksum::name(claimed)
            );
            return Err(errors::invalid_request(text));
        }
        Ok(Destination {
            owner: Owner {
                at: self.target.at(),
                upload: Some((self.upload.id, self.number)),
            },
            algorithm: chosen.or(claimed),
            etag: self.target.bucket.etag,
            storage: self.storage.clone(),
            cipher: self.cipher.as_ref(),
        })
    }

    /// Proposes the part once its bytes are written to `destination`.
    pub(crate) async fn commit(
        &self,
        destination: &Destination<'_>,
        stored: StoredBlob,
    ) -> S3Result<PartRecord> {
        let (target, backend) = (&self.target, self.target.backend);
        // The blob's own CRC is the default checksum, unless it covers ciphertext.
        let needed = destination.algorithm.is_some() || self.cipher.is_some();
        let compression = stored.extensions(stored.digests.crc64.filter(|_| self.cipher.is_none()));
        let record = PartRecord {
            number: self.number,
            etag: destination.etag_of(&stored)?,
            modified_ms: backend.env.clock.wall_ms(),
            checksum: destination.checksum_of(&stored)?.filter(|_| needed),
            blob: stored.blob,
        };
        let op = KeyOp::PutPart {
            upload: self.upload.id,
            part: record.clone(),
            inline: stored.inline,
        };
        let op = op.with(compression);
        let write = Write {
            request: Some(record.blob.id.into()),
            added: Some((self.addition(), stored.len)),
            ..target.context.upload_write(target.bucket, target.key, op)
        };
        backend.apply(write).await?;
        backend.path.committed(&record.blob);
        Ok(record)
    }

    /// The part as quotas see it.
    pub(crate) const fn addition(&self) -> Addition {
        Addition::Part(self.upload.id, self.number)
    }

    /// The response headers that report the upload's encryption.
    pub(crate) fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let encryption = self.cipher.as_ref().map(|cipher| &cipher.encryption);
        let request = &self.target.context.extras.headers;
        sse::add_headers(encryption, request, &mut headers);
        headers
    }
}

fn part_number(number: i32) -> S3Result<u16> {
    let number = u16::try_from(number).ok();
    let number = number.filter(|number| (1..=PARTS_MAX).contains(&usize::from(*number)));
    let text = "Part number must be an integer between 1 and 10000, inclusive";
    number.ok_or_else(|| errors::invalid_argument(text))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    input: UploadPartInput,
) -> S3Result<S3Response<UploadPartOutput>> {
    let (key, upload) = (&input.key, &input.upload_id);
    let claims = Claims::of(&context.extras.headers)?;
    let part = OpenPart::find(backend, context, key, upload, input.part_number).await?;
    let destination = part.destination(claims.algorithm())?;
    let len = upload_len(&context.extras.headers)?;
    let request = (&context.extras, &claims);
    let at = (context.bucket()?, key.as_str());
    let body = check_body(backend, at, part.addition(), input.body, len).await?;
    let stored = destination.receive(backend, request, body, len);
    let record = part.commit(&destination, stored.await?).await?;
    let mut output = UploadPartOutput {
        e_tag: Some(strong(&record.etag)),
        ..UploadPartOutput::default()
    };
    // Only what was stored with the part: clients repeat it when they complete the upload.
    if let Some(dto) = record.checksum {
        set_checksum!(output, dto.algorithm, dto.value);
    }
    Ok(S3Response::with_headers(output, part.headers()))
}

pub(crate) async fn list(
    backend: &Backend,
    context: &RequestContext,
    input: ListPartsInput,
) -> S3Result<S3Response<ListPartsOutput>> {
    let bucket = context.bucket()?;
    let upload = upload_id(&input.upload_id)?;
    let max = input.max_parts.unwrap_or(1000);
    let limit = u32::try_from(max)
        .map_err(|_| not_negative("max-parts"))?
        .min(1000);
    let marker = input.part_number_marker.unwrap_or(0);
    let after = u32::try_from(marker).map_err(|_| not_negative("part-number-marker"))?;
    let after = u16::try_from(after).unwrap_or(u16::MAX);
    let at = ObjectKey::new(bucket.id, &input.key);
    let found = find(backend, &at, upload).await?;
    let (_, extensions) = found.ok_or_else(errors::no_such_upload)?;
    let query = PartsQuery {
        upload,
        after,
        limit,
    };
    let page = client_parts(backend, &at, query, &extensions).await?;
    let page = page.ok_or_else(errors::no_such_upload)?;
    let account = extensions.acl().map(|acl| acl.owner.as_str());
    let owner = acl::owner_dto(backend, bucket, account);
    let next = page.parts.last().map(|part| i32::from(part.number));
    let algorithm = page
        .checksum
        .map(|(algorithm, _)| checksum::name(algorithm));
    let parts = page.parts.into_iter().map(to_dto);
    document::respond(ListPartsOutput {
        bucket: Some(input.bucket),
        checksum_algorithm: algorithm.map(dto::ChecksumAlgorithm::from_static),
        checksum_type: page.checksum.map(|(_, scope)| scope_type(scope)),
        initiator: Some(initiator(&owner)),
        is_truncated: Some(page.more && limit > 0),
        key: Some(input.key),
        max_parts: Some(max),
        next_part_number_marker: Some(next.unwrap_or(marker)),
        owner: Some(owner),
        part_number_marker: Some(marker),
        parts: Some(parts.collect()),
        storage_class: Some(extensions.class_name().to_owned().into()),
        upload_id: Some(input.upload_id),
        ..ListPartsOutput::default()
    })
}

/// A page of the parts of an upload with these extensions; `None` if the upload does not exist.
/// The lengths of the blobs are those of the client's bytes, and so are their CRCs unless the
/// upload is encrypted.
pub(super) async fn client_parts(
    backend: &Backend,
    at: &ObjectKey,
    query: PartsQuery,
    upload: &Extensions,
) -> S3Result<Option<PartsPage>> {
    let parts = backend.metadata.stored_parts(at, query).await;
    let Some(StoredParts {
        mut page,
        compressed,
    }) = parts.map_err(errors::metadata)?
    else {
        return Ok(None);
    };
    for (part, compressed) in page.parts.iter_mut().zip(compressed) {
        let blob = &mut part.blob;
        (blob.len, blob.crc64) = match compressed {
            Some(client) => (client.len, client.crc64.unwrap_or(blob.crc64)),
            None => (upload.decrypted_len(blob.len), blob.crc64),
        };
    }
    Ok(Some(page))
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
