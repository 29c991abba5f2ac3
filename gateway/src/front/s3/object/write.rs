//! `PutObject`, and the steps that every request that creates an object shares.

use enfilade_meta::api::command::{Conditions, KeyOp, KeyReply, NewObject, Versioning};
use enfilade_meta::api::extension::{Acl, Encryption, Extension, Extensions, ReplicaOrigin};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Attributes, Checksum, ChecksumAlgorithm};
use enfilade_meta::api::root::Bucket;
use enfilade_storage_node::api::Owner;
use http::{HeaderMap, HeaderValue};
use s3s::dto::{Metadata, PutObjectInput, PutObjectOutput, StreamingBlob};
use s3s::{S3Response, S3Result};

use super::conditions::{Preconditions, strong};
use super::incoming::Destination;
use super::{attributes, class};
use crate::front::request::RequestContext;
use crate::front::s3::backend::checked_key;
use crate::front::s3::body::upload_len;
use crate::front::s3::checksum::{Claims, scope_type, set_checksum};
use crate::front::s3::quota::check_body;
use crate::front::s3::sse::{self, Cipher, Mode};
use crate::front::s3::{Backend, acl, lifecycle, lock, replica, tagging};
use crate::store::class::Storage;
use crate::store::object_io::StoredBlob;
use crate::store::quota::Addition;
use crate::store::replication::origin::METADATA;
use crate::store::text::NULL;
use crate::store::text::tags::Tags;
use crate::store::{Change, Creation, Write};

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    input: PutObjectInput,
) -> S3Result<S3Response<PutObjectOutput>> {
    let (bucket, key) = (context.bucket()?, &input.key);
    let len = upload_len(&context.extras.headers)?;
    store(
        backend,
        context,
        bucket,
        key,
        input.metadata,
        input.body,
        len,
    )
    .await
}

/// Stores a body as an object, as the request's headers describe it. Without `len`, the body may
/// have any length up to the limit of one put.
pub(crate) async fn store(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    key: &str,
    metadata: Option<Metadata>,
    body: Option<StreamingBlob>,
    len: Option<u64>,
) -> S3Result<S3Response<PutObjectOutput>> {
    let target = Target::new(backend, context, bucket, key)?;
    let claims = Claims::of(&context.extras.headers)?;
    let mut properties = target.properties(metadata).await?;
    properties.attributes.tags = tagging::of_request(backend, context, bucket, key)?;
    let mode = Mode::of_new_object(backend, context, bucket)?;
    let cipher = Cipher::generate(backend, mode).await?;
    let destination = target.destination(&properties, claims.algorithm(), cipher.as_ref());
    let request = (&context.extras, &claims);
    let body = check_body(backend, (bucket, key), Addition::Object, body, len).await?;
    let stored = destination.receive(backend, request, body, len).await?;
    let created = target.commit(properties, &destination, stored).await?;
    let mut output = PutObjectOutput {
        e_tag: Some(strong(created.etag)),
        version_id: created.version_id,
        ..PutObjectOutput::default()
    };
    if let Some(checksum) = created.checksum {
        output.checksum_type = Some(scope_type(checksum.scope));
        set_checksum!(output, checksum.algorithm, checksum.value);
    }
    Ok(S3Response::with_headers(output, created.headers))
}

/// The key that a request writes.
pub(crate) struct Target<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) context: &'a RequestContext,
    pub(crate) bucket: &'a Bucket,
    pub(crate) key: &'a str,
}

/// The fields of a new object's record besides its bytes and their key.
#[derive(Clone)]
pub(crate) struct Properties {
    pub(crate) attributes: Attributes,
    /// `None` for a private object of the bucket's owner.
    pub(crate) acl: Option<Acl>,
    /// Set if another cluster sends the object as a replica.
    pub(crate) origin: Option<ReplicaOrigin>,
    /// The time of a replica's tags.
    tagged_ms: Option<u64>,
    pub(crate) storage: Storage,
}

impl Properties {
    /// The extensions of the new record.
    pub(crate) fn extensions(&self, encryption: Option<&Encryption>) -> Extensions {
        let mut extensions = Extensions::default();
        extensions.set_class(self.storage.class.clone());
        if let Some(acl) = &self.acl {
            extensions.set(Extension::Acl(acl.clone()));
        }
        if let Some(origin) = &self.origin {
            extensions.set(Extension::Replica(origin.clone()));
        }
        extensions.set_tagged_ms(self.tagged_ms);
        if let Some(encryption) = encryption {
            extensions.set(Extension::Encryption(encryption.clone()));
        }
        extensions
    }
}

/// The response fields of a committed object.
pub(crate) struct Created {
    pub(crate) etag: String,
    pub(crate) checksum: Option<Checksum>,
    pub(crate) modified_ms: u64,
    pub(crate) version_id: Option<String>,
    pub(crate) headers: HeaderMap,
}

impl<'a> Target<'a> {
    /// # Errors
    /// As [`checked_key`].
    pub(crate) fn new(
        backend: &'a Backend,
        context: &'a RequestContext,
        bucket: &'a Bucket,
        key: &'a str,
    ) -> S3Result<Self> {
        checked_key(key)?;
        Ok(Self {
            backend,
            context,
            bucket,
            key,
        })
    }

    pub(crate) fn at(&self) -> ObjectKey {
        ObjectKey::new(self.bucket.id, self.key)
    }

    /// The properties that the request gives the object, except tags, which a copy may inherit.
    ///
    /// # Errors
    /// When a header is malformed, or the caller may not set it.
    pub(crate) async fn properties(&self, mut metadata: Option<Metadata>) -> S3Result<Properties> {
        let (backend, context) = (self.backend, self.context);
        let origin = replica::of_request(backend, context, self.key, "s3:ReplicateObject")?;
        let origin = origin.filter(|_| !context.operation.is_copy());
        if let (Some(_), Some(metadata)) = (&origin, &mut metadata) {
            metadata.remove(METADATA);
        }
        let tagged_ms = match &origin {
            Some(_) => replica::tagged_ms(context)?,
            None => None,
        };
        let mut attributes = attributes::of_request(&context.extras.headers, metadata)?;
        attributes.lock = lock::of_request(backend, context, self.bucket, self.key)?;
        let acl = acl::of_new_object(backend, context, self.bucket, self.key)?;
        let storage = class::of_request(backend, self.bucket, &context.extras.headers).await?;
        Ok(Properties {
            attributes,
            acl,
            origin,
            tagged_ms,
            storage,
        })
    }

    /// The conditions for writing an object with these extensions.
    ///
    /// # Errors
    /// As [`Preconditions::on_write`] and [`replica::admit`].
    pub(crate) async fn conditions(&self, extensions: &Extensions) -> S3Result<Conditions> {
        let (backend, context, at) = (self.backend, self.context, self.at());
        let requested = Preconditions::of(&context.extras.headers);
        let requested = requested.on_write(backend, &at, None).await?;
        match extensions.replica() {
            None => Ok(requested),
            Some(origin) => replica::admit(backend, context, &at, origin, &requested).await,
        }
    }

    /// The command `op`, which creates an object with these tags and extensions.
    pub(crate) fn creation<'c>(
        &'c self,
        op: KeyOp,
        tags: &'c Tags,
        extensions: &'c Extensions,
    ) -> Write<'c> {
        let creation = match self.context.operation.name {
            "PostObject" => Creation::Form,
            "CopyObject" => Creation::Copy,
            "CompleteMultipartUpload" => Creation::Multipart,
            _ => Creation::Put,
        };
        let change = Change::Created(creation, tags, extensions);
        self.context.write(self.bucket, self.key, op, change)
    }

    /// How the bytes of the whole object are stored.
    pub(crate) fn destination<'c>(
        &self,
        properties: &Properties,
        algorithm: Option<ChecksumAlgorithm>,
        cipher: Option<&'c Cipher>,
    ) -> Destination<'c> {
        Destination {
            owner: Owner {
                at: self.at(),
                upload: None,
            },
            algorithm,
            etag: self.bucket.etag,
            storage: properties.storage.clone(),
            cipher,
        }
    }

    /// Makes a blob that was written to `destination` the current object of the key.
    ///
    /// # Errors
    /// As [`Backend::apply`].
    pub(crate) async fn commit(
        &self,
        properties: Properties,
        destination: &Destination<'_>,
        stored: StoredBlob,
    ) -> S3Result<Created> {
        let backend = self.backend;
        let etag = destination.etag_of(&stored)?;
        let checksum = destination.checksum_of(&stored)?;
        let modified_ms = backend.env.clock.wall_ms();
        let encryption = destination.cipher.map(|cipher| &cipher.encryption);
        let mut extensions = properties.extensions(encryption);
        extensions.merge(&stored.extensions(None));
        let attributes = properties.attributes;
        let headers = self.headers(encryption, &attributes, stored.len, modified_ms);
        let tags = attributes.tags.clone();
        let object = NewObject {
            etag: etag.clone(),
            modified_ms,
            attributes,
            checksum: checksum.clone(),
            blob: stored.blob.clone(),
            inline: stored.inline,
        };
        let conditions = self.conditions(&extensions).await?;
        let op = KeyOp::Put { object, conditions }.with(extensions.clone());
        let write = Write {
            request: Some(stored.blob.id.into()),
            added: Some((Addition::Object, stored.len)),
            ..self.creation(op, &tags, &extensions)
        };
        let reply = backend.apply(write).await?;
        backend.path.committed(&stored.blob);
        Ok(Created {
            etag,
            checksum,
            modified_ms,
            version_id: put_version(self.bucket, &reply),
            headers,
        })
    }

    /// The response headers that report the encryption and expiration of the key's current object.
    pub(crate) fn headers(
        &self,
        encryption: Option<&Encryption>,
        attributes: &Attributes,
        len: u64,
        modified_ms: u64,
    ) -> HeaderMap {
        let mut headers = HeaderMap::new();
        sse::add_headers(encryption, &self.context.extras.headers, &mut headers);
        let (bucket, tags) = (self.bucket, &attributes.tags);
        let expiration =
            lifecycle::expiration(self.backend, bucket, self.key, len, modified_ms, tags);
        add_expiration(expiration, &mut headers);
        headers
    }
}

/// Adds `x-amz-expiration` if a lifecycle rule expires the object.
pub(super) fn add_expiration(expiration: Option<String>, headers: &mut HeaderMap) {
    if let Some(Ok(value)) = expiration.map(|text| HeaderValue::from_bytes(text.as_bytes())) {
        headers.insert("x-amz-expiration", value);
    }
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
