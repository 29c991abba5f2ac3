//! `CopyObject` and `UploadPartCopy`.
//!
//! A copy reads and rewrites the bytes, because a blob belongs to exactly one record (PROTOCOLS
//! 19).

use std::ops::Range;

use enfilade_cluster::api::command::{KeyOp, NewObject};
use enfilade_cluster::api::key::ObjectKey;
use enfilade_cluster::api::query::FetchedObject;
use enfilade_cluster::api::record::{ChecksumAlgorithm, ChecksumScope};
use enfilade_cluster::api::root::EtagKind;
use enfilade_storage_node::api::Owner;
use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopyPartResult, CopySource,
    MetadataDirective, UploadPartCopyInput, UploadPartCopyOutput,
};
use s3s::{S3ErrorCode, S3Response, S3Result};

use super::attributes;
use super::conditions::{Preconditions, Verdict, strong, timestamp};
use super::range::of_copy_source;
use crate::auth::{Action, Resource, authorize};
use crate::path::types::{ReadContent, WriteBody, Written};
use crate::request::RequestContext;
use crate::s3::backend::{BODY_LEN_MAX, checked_key, response_version_id};
use crate::s3::checksum::{self, of_body, scope_type, set_checksum};
use crate::s3::errors::BodyErrorSlot;
use crate::s3::multipart::parts;
use crate::s3::multipart::parts::{PartLocation, part_number};
use crate::s3::multipart::upload_id;
use crate::s3::{Backend, body, errors, object};

const REDIRECT: &str = "x-amz-website-redirect-location";

const ONTO_ITSELF: &str = "This copy request is illegal because it is trying to copy an object to \
                           itself without changing the object's metadata, storage class, website \
                           redirect location or encryption attributes";

/// The resolved source of a copy.
struct Source {
    at: ObjectKey,
    found: FetchedObject,
    /// The version ID to return to the client.
    version: Option<String>,
    /// Whether the request names that version.
    named: bool,
}

impl Source {
    /// Authorizes reading the source, looks it up and evaluates its preconditions.
    async fn find(
        backend: &Backend,
        context: &RequestContext,
        source: &CopySource,
        expected_owner: Option<&str>,
    ) -> S3Result<Self> {
        let CopySource::Bucket {
            bucket,
            key,
            version_id,
        } = source
        else {
            return Err(errors::not_implemented(
                "a copy source that is an access point",
            ));
        };
        let action = Action::GET_OBJECT.name(version_id.as_deref());
        authorize(&context.principal, action, Resource::Object { bucket, key })?;
        checked_key(key)?;
        let bucket = backend.bucket(bucket, expected_owner).await?;
        let at = ObjectKey::new(bucket.id, &**key);
        let found = backend.found(&at, version_id.as_deref()).await?;
        let conditions = Preconditions::of_copy_source(&context.extras.headers);
        match conditions.decide(&found.record.etag, found.record.modified_ms) {
            Verdict::Pass => {
                let version = response_version_id(&bucket, &found.record);
                let named = version_id.is_some();
                Ok(Self {
                    at,
                    found,
                    version,
                    named,
                })
            }
            Verdict::NotModified | Verdict::Failed => {
                let text = "At least one of the pre-conditions on the source did not hold";
                Err(errors::error(S3ErrorCode::PreconditionFailed, text))
            }
        }
    }

    /// Writes a range of the source as a new blob.
    async fn rewrite(
        self,
        backend: &Backend,
        range: Range<u64>,
        owner: Owner,
        (algorithm, etag): (Option<ChecksumAlgorithm>, EtagKind),
    ) -> S3Result<Written> {
        backend.check_writable()?;
        let len = range.end - range.start;
        if len > BODY_LEN_MAX {
            let text = "The specified copy source is larger than the maximum allowable size for a \
                        copy source: 5368709120";
            return Err(errors::invalid_request(text));
        }
        let content = ReadContent::from(self.found);
        let bytes = backend
            .path
            .read(self.at, content, range)
            .await
            .map_err(errors::read)?;
        let fault = BodyErrorSlot::default();
        let body = WriteBody {
            owner,
            body: body::relay(bytes, &fault),
            len: Some(len),
            len_max: BODY_LEN_MAX,
            digest: checksum::wanted(algorithm),
            md5: etag == EtagKind::Md5,
        };
        backend
            .path
            .write(body)
            .await
            .map_err(|error| fault.explain(error))
    }
}

pub(crate) async fn object(
    backend: &Backend,
    context: &RequestContext,
    input: CopyObjectInput,
) -> S3Result<S3Response<CopyObjectOutput>> {
    let headers = &context.extras.headers;
    checked_key(&input.key)?;
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let replace = replaces(input.metadata_directive.as_ref())?;
    let asked = input.checksum_algorithm.as_ref();
    let asked = asked
        .map(|name| checksum::of_name(name.as_str()))
        .transpose()?;
    let owner = input.expected_source_bucket_owner.as_deref();
    let source = Source::find(backend, context, &input.copy_source, owner).await?;
    let at = ObjectKey::new(bucket.id, &input.key);
    let redirect = headers.contains_key(REDIRECT);
    // Copying a named version onto its own key is how clients restore it.
    let same = source.at == at && !source.named;
    if same && !replace && !redirect && asked.is_none() {
        return Err(errors::invalid_request(ONTO_ITSELF));
    }
    let record = &source.found.record;
    let from_request = attributes::of_request(headers, input.metadata)?;
    let attributes = match replace {
        true => from_request,
        false => kept(record.attributes.clone(), &from_request),
    };
    // As in S3, a copy inherits the checksum algorithm of its source.
    let carried = record.checksum.as_ref().map(|checksum| checksum.algorithm);
    let algorithm = asked.or(carried);
    let (whole, digests) = (0..record.len, (algorithm, bucket.etag));
    let owner = Owner {
        at: at.clone(),
        upload: None,
    };
    let copy_source_version_id = source.version.clone();
    let written = source.rewrite(backend, whole, owner, digests).await?;
    let checksum = of_body(&written, algorithm)?;
    let etag = checksum::etag_of(&written, bucket.etag)?;
    let modified_ms = backend.env.clock.wall_ms();
    let blob = written.blob;
    let object = NewObject {
        etag: etag.clone(),
        modified_ms,
        attributes,
        checksum: Some(checksum.clone()),
        blob: blob.clone(),
        inline: written.inline,
    };
    let preconditions = Preconditions::of(headers);
    let conditions = preconditions.on_write(backend, &at, None).await?;
    let op = KeyOp::Put { object, conditions };
    let reply = backend
        .commit(&bucket, &input.key, blob.id.into(), op)
        .await?;
    backend.path.committed(&blob);
    let mut result = CopyObjectResult {
        checksum_type: Some(scope_type(ChecksumScope::FullObject)),
        e_tag: Some(strong(etag)),
        last_modified: Some(timestamp(modified_ms)),
        ..CopyObjectResult::default()
    };
    set_checksum!(result, checksum.algorithm, checksum.value);
    Ok(S3Response::new(CopyObjectOutput {
        copy_object_result: Some(result),
        copy_source_version_id,
        version_id: object::put_version(&bucket, &reply),
        ..CopyObjectOutput::default()
    }))
}

/// The source's attributes. A redirect is never copied; it comes only from the request.
fn kept(
    mut source: enfilade_cluster::api::record::Attributes,
    request: &enfilade_cluster::api::record::Attributes,
) -> enfilade_cluster::api::record::Attributes {
    source.headers.remove(REDIRECT);
    if let Some(value) = request.headers.get(REDIRECT) {
        source.headers.insert(REDIRECT.to_owned(), value.clone());
    }
    source.lock = Default::default();
    source
}

fn replaces(directive: Option<&MetadataDirective>) -> S3Result<bool> {
    match directive.map(MetadataDirective::as_str) {
        None | Some(MetadataDirective::COPY) => Ok(false),
        Some(MetadataDirective::REPLACE) => Ok(true),
        Some(_) => Err(errors::invalid_argument("Unknown metadata directive")),
    }
}

pub(crate) async fn part(
    backend: &Backend,
    context: &RequestContext,
    input: UploadPartCopyInput,
) -> S3Result<S3Response<UploadPartCopyOutput>> {
    let bucket = backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let part = PartLocation {
        bucket: &bucket,
        key: &input.key,
        upload: upload_id(&input.upload_id)?,
        number: part_number(input.part_number)?,
    };
    let algorithm = parts::algorithm_of(backend, &part).await?;
    let owner = input.expected_source_bucket_owner.as_deref();
    let source = Source::find(backend, context, &input.copy_source, owner).await?;
    let copy_source_version_id = source.version.clone();
    let range = of_copy_source(input.copy_source_range.as_deref(), source.found.record.len)?;
    let written = source
        .rewrite(backend, range, part.owner(), (algorithm, bucket.etag))
        .await?;
    let record = parts::commit(backend, &part, written, algorithm).await?;
    let mut result = CopyPartResult {
        e_tag: Some(strong(&record.etag)),
        last_modified: Some(timestamp(record.modified_ms)),
        ..CopyPartResult::default()
    };
    if let Some(checksum) = record.checksum {
        set_checksum!(result, checksum.algorithm, checksum.value);
    }
    Ok(S3Response::new(UploadPartCopyOutput {
        copy_part_result: Some(result),
        copy_source_version_id,
        ..UploadPartCopyOutput::default()
    }))
}
