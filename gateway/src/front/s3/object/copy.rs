//! `CopyObject` and `UploadPartCopy`.
//!
//! A copy reads and rewrites the bytes, because a blob belongs to exactly one record (PROTOCOLS
//! 19). The exception is a copy of an object onto itself in an unversioned bucket, which amends the
//! record in place unless the encryption, the checksum or the storage class changes.

mod source;

pub(crate) use source::resolve_plus;

use enfilade_meta::api::command::{KeyOp, Refusal, Versioning};
use enfilade_meta::api::extension::{Amendment, Extension, KeySource, StoredClass};
use enfilade_meta::api::record::{ChecksumAlgorithm, ChecksumScope, ObjectRecord};
use http::HeaderMap;
use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopyPartResult, UploadPartCopyInput,
    UploadPartCopyOutput,
};
use s3s::{S3Response, S3Result};

use self::source::Source;
use super::class::HEADER as CLASS;
use super::conditions::{Preconditions, strong, timestamp};
use super::range::of_copy_source;
use super::write::{Created, Properties, Target};
use crate::front::request::RequestContext;
use crate::front::s3::amendment::described_by;
use crate::front::s3::backend::contended;
use crate::front::s3::checksum::{self, scope_type, set_checksum};
use crate::front::s3::multipart::parts::OpenPart;
use crate::front::s3::sse::{Cipher, Mode};
use crate::front::s3::{Backend, errors, tagging};
use crate::store::StoreError;
use crate::store::quota::{self, Addition};
use crate::store::text::tags;
use crate::store::{AMENDMENTS_MAX, class};

const REDIRECT: &str = "x-amz-website-redirect-location";

const ONTO_ITSELF: &str = "This copy request is illegal because it is trying to copy an object to \
                           itself without changing the object's metadata, storage class, website \
                           redirect location or encryption attributes";

/// Headers with which a copy onto itself asks for a change, even if their values change nothing.
const CHANGES: [&str; 5] = [
    REDIRECT,
    "x-amz-checksum-algorithm",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-customer-algorithm",
    CLASS,
];

pub(crate) async fn object(
    backend: &Backend,
    context: &RequestContext,
    input: CopyObjectInput,
) -> S3Result<S3Response<CopyObjectOutput>> {
    let copy = CopyRequest::parse(backend, context, &input).await?;
    let owner = input.expected_source_bucket_owner.as_deref();
    for _ in 0..AMENDMENTS_MAX {
        let source = Source::find(backend, context, &input.copy_source, owner).await?;
        let copy_source_version_id = source.version_id();
        // Boxed, because the future of a rewrite is large.
        let Some(created) = Box::pin(copy.attempt(source)).await? else {
            continue;
        };
        let mut result = CopyObjectResult {
            e_tag: Some(strong(created.etag)),
            last_modified: Some(timestamp(created.modified_ms)),
            ..CopyObjectResult::default()
        };
        if let Some(checksum) = created.checksum {
            result.checksum_type = Some(scope_type(checksum.scope));
            set_checksum!(result, checksum.algorithm, checksum.value);
        }
        let output = CopyObjectOutput {
            copy_object_result: Some(result),
            copy_source_version_id,
            version_id: created.version_id,
            ..CopyObjectOutput::default()
        };
        return Ok(S3Response::with_headers(output, created.headers));
    }
    Err(contended())
}

/// The options of a `CopyObject` request, apart from its source.
struct CopyRequest<'a> {
    target: Target<'a>,
    /// The properties that the request's headers give.
    requested: Properties,
    replaces_metadata: bool,
    replaces_tags: bool,
    algorithm: Option<ChecksumAlgorithm>,
}

impl<'a> CopyRequest<'a> {
    async fn parse(
        backend: &'a Backend,
        context: &'a RequestContext,
        input: &'a CopyObjectInput,
    ) -> S3Result<Self> {
        let target = Target::new(backend, context, context.bucket()?, &input.key)?;
        let headers = &context.extras.headers;
        let mut requested = target.properties(input.metadata.clone()).await?;
        let replaces_tags = replaces(headers, "x-amz-tagging-directive")?;
        if replaces_tags {
            let tags = tagging::of_request(backend, context, target.bucket, target.key)?;
            requested.attributes.tags = tags;
        }
        let algorithm = input.checksum_algorithm.as_ref();
        let algorithm = algorithm.map(|name| checksum::of_name(name.as_str()));
        Ok(Self {
            target,
            requested,
            replaces_metadata: replaces(headers, "x-amz-metadata-directive")?,
            replaces_tags,
            algorithm: algorithm.transpose()?,
        })
    }

    /// Copies `source`; `None` if it changed before it could be amended.
    async fn attempt(&self, source: Source<'_>) -> S3Result<Option<Created>> {
        let Target {
            backend,
            context,
            bucket,
            ..
        } = self.target;
        let record = source.record();
        let encryption = record.extensions().encryption();
        let onto_itself = source.at() == self.target.at();
        let mut mode = Mode::of_new_object(backend, context, bucket)?;
        if onto_itself && mode.is_none() {
            // Changing an object's metadata must not silently decrypt it.
            let kept = encryption.filter(|kept| kept.source != KeySource::Customer);
            mode = kept.map(|kept| Mode::Managed(kept.source.clone()));
        }
        let same_key = match (&mode, encryption) {
            (Some(mode), Some(encryption)) => mode.matches(encryption),
            (mode, encryption) => mode.is_none() && encryption.is_none(),
        };
        // Copying a named version onto its own key is how clients restore it.
        if onto_itself && same_key && !source.is_named() && !self.asks_for_change() {
            return Err(errors::invalid_request(ONTO_ITSELF));
        }
        let mut properties = self.properties(&source)?;
        let requested = self.names_class().then_some(&properties.storage.class);
        if onto_itself && same_key && self.can_amend(record, requested) {
            return self.amend(record, properties).await;
        }
        if onto_itself && !self.names_class() {
            properties.storage = class::of_rewrite(backend, bucket, record.extensions())
                .map_err(StoreError::from)?;
        }
        // As in S3, a copy inherits the checksum algorithm of its source. The default is left to
        // the destination, which has none with SSE-C.
        let inherited = record.checksum.as_ref().map(|checksum| checksum.algorithm);
        let inherited = checksum::wanted(inherited);
        let cipher = Cipher::generate(backend, mode).await?;
        let algorithm = self.algorithm.or(inherited);
        let destination = self
            .target
            .destination(&properties, algorithm, cipher.as_ref());
        let whole = 0..record.len;
        let added = (Addition::Object, record.len);
        quota::check(backend, (bucket, self.target.key), added).await?;
        let stored = source.rewrite(whole, &destination).await?;
        let created = self.target.commit(properties, &destination, stored).await?;
        Ok(Some(created))
    }

    /// Whether the request names a class. Otherwise a copy onto itself keeps the object's.
    fn names_class(&self) -> bool {
        self.target.context.extras.headers.contains_key(CLASS)
    }

    fn asks_for_change(&self) -> bool {
        let headers = &self.target.context.extras.headers;
        let named = CHANGES.iter().any(|name| headers.contains_key(*name));
        self.replaces_metadata || self.replaces_tags || named
    }

    /// The properties of the copy. Its ACL, lock and redirect come only from the request.
    fn properties(&self, source: &Source<'_>) -> S3Result<Properties> {
        let mut properties = self.requested.clone();
        let (new, old) = (&mut properties.attributes, &source.record().attributes);
        if !self.replaces_metadata {
            let redirect = new.headers.remove_entry(REDIRECT);
            new.headers.clone_from(&old.headers);
            new.headers.remove(REDIRECT);
            new.headers.extend(redirect);
            new.metadata.clone_from(&old.metadata);
        }
        if !self.replaces_tags && !old.tags.is_empty() {
            source.authorize_tags()?;
            // Conditions on the tags of a new object also apply to inherited ones.
            let (to, tags) = (&self.target, tags::to_header(&old.tags));
            let context = described_by(to.context, [("x-amz-tagging", &tags)])?;
            for action in ["s3:PutObject", "s3:PutObjectTagging"] {
                context.authorize(to.backend, action, to.bucket, Some(to.key), None, None)?;
            }
            new.tags.clone_from(&old.tags);
        }
        Ok(properties)
    }

    /// Whether the bucket keeps no versions and the record already has the requested checksum and
    /// `class`.
    fn can_amend(&self, record: &ObjectRecord, class: Option<&StoredClass>) -> bool {
        let Target {
            backend, bucket, ..
        } = self.target;
        let stored = record.checksum.as_ref();
        let stored = stored.map(|checksum| (checksum.algorithm, checksum.scope));
        let wanted = self.algorithm.map(|name| (name, ChecksumScope::FullObject));
        // A copy to STANDARD is how S3 clients bring a migrated object back for good.
        let is_stored_in = |class: &StoredClass| {
            record.residency().class.is_none() && record.extensions().class_name() == class.name
        };
        // Not `bucket`: versioning may have been enabled since an earlier attempt.
        let root = backend.view.root();
        let current = root.buckets.get(&bucket.name);
        current.is_some_and(|bucket| bucket.versioning == Versioning::Off)
            && (wanted.is_none() || wanted == stored)
            && class.is_none_or(is_stored_in)
    }

    /// Replaces the properties of `record`; `None` if it was overwritten or amended meanwhile.
    async fn amend(
        &self,
        record: &ObjectRecord,
        properties: Properties,
    ) -> S3Result<Option<Created>> {
        let (target, backend) = (&self.target, self.target.backend);
        let encryption = record.extensions().encryption();
        let mut extensions = properties.extensions(encryption);
        if !self.names_class() {
            let kept = record.extensions().class().cloned();
            extensions.set_class(kept.unwrap_or_else(StoredClass::standard));
        }
        if let Some(checksums) = record.extensions().part_checksums() {
            extensions.set(Extension::PartChecksums(checksums.to_vec()));
        }
        let conditions = Preconditions::of(&target.context.extras.headers)
            .on_write(backend, &target.at(), None)
            .await?;
        let (attributes, at_ms) = (properties.attributes, backend.env.clock.wall_ms());
        let created = Created {
            etag: record.etag.clone(),
            checksum: record.checksum.clone(),
            modified_ms: at_ms,
            version_id: None,
            headers: target.headers(encryption, &attributes, record.len, at_ms),
        };
        let tags = attributes.tags.clone();
        let op = KeyOp::Amend {
            stamp: record.stamp,
            revision: record.revision(),
            at_ms,
            change: Amendment::Replace {
                attributes,
                extensions: extensions.clone(),
                conditions,
            },
        };
        match backend
            .commit(target.creation(op, &tags, &extensions))
            .await?
        {
            Ok(_) => Ok(Some(created)),
            Err(Refusal::StaleVersion) => Ok(None),
            Err(refusal) => Err(errors::refusal(refusal)),
        }
    }
}

/// Whether a directive header says `REPLACE`.
fn replaces(headers: &HeaderMap, name: &str) -> S3Result<bool> {
    match headers.get(name).map(|value| value.as_bytes()) {
        None | Some(b"COPY") => Ok(false),
        Some(b"REPLACE") => Ok(true),
        Some(_) => {
            let text = format!("The header {name} must be COPY or REPLACE");
            Err(errors::invalid_argument(text))
        }
    }
}

pub(crate) async fn part(
    backend: &Backend,
    context: &RequestContext,
    input: UploadPartCopyInput,
) -> S3Result<S3Response<UploadPartCopyOutput>> {
    let (key, upload) = (&input.key, &input.upload_id);
    let part = OpenPart::find(backend, context, key, upload, input.part_number).await?;
    let owner = input.expected_source_bucket_owner.as_deref();
    let source = Source::find(backend, context, &input.copy_source, owner).await?;
    let copy_source_version_id = source.version_id();
    let range = of_copy_source(input.copy_source_range.as_deref(), source.record().len)?;
    let destination = part.destination(None)?;
    let added = (part.addition(), range.end - range.start);
    quota::check(backend, (context.bucket()?, key), added).await?;
    let stored = source.rewrite(range, &destination).await?;
    let record = part.commit(&destination, stored).await?;
    let mut result = CopyPartResult {
        e_tag: Some(strong(&record.etag)),
        last_modified: Some(timestamp(record.modified_ms)),
        ..CopyPartResult::default()
    };
    if let Some(checksum) = record.checksum {
        set_checksum!(result, checksum.algorithm, checksum.value);
    }
    let output = UploadPartCopyOutput {
        copy_part_result: Some(result),
        copy_source_version_id,
        ..UploadPartCopyOutput::default()
    };
    Ok(S3Response::with_headers(output, part.headers()))
}
