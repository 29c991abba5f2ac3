//! The source of a copy.

use std::ops::Range;

use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::Bucket;
use http::HeaderValue;
use s3s::dto::CopySource;
use s3s::{S3ErrorCode, S3Result};

use crate::front::access::{SOURCE_LEN_MAX, bounded};
use crate::front::auth::Action;
use crate::front::request::RequestContext;
use crate::front::s3::backend::{checked_key, response_version_id};
use crate::front::s3::body::BODY_LEN_MAX;
use crate::front::s3::object::conditions::{Preconditions, Verdict};
use crate::front::s3::object::incoming::Destination;
use crate::front::s3::sse::{self, Cipher, CustomerKey};
use crate::front::s3::{Backend, errors};
use crate::store::object_io::{self, StoredBlob};
use crate::store::qos::{Direction, Pass};

/// Rewrites each plus in the source of a copy to `target` as a space, unless no such object exists.
/// The request is admitted afterwards, so that policies see the key that is read.
pub(crate) async fn resolve_plus(
    backend: &Backend,
    context: &mut RequestContext,
    (target, target_key): (Option<&str>, Option<&str>),
) -> S3Result<Option<HeaderValue>> {
    let header = context.extras.headers.get("x-amz-copy-source");
    let text = header.and_then(|value| str::from_utf8(value.as_bytes()).ok());
    let text = text.filter(|text| text.contains('+'));
    let spaced = text
        .map(|text| text.replace('+', "%20"))
        .unwrap_or_default();
    let (
        Ok(CopySource::Bucket {
            bucket,
            key,
            version_id,
        }),
        Ok(value),
    ) = (
        CopySource::parse(&spaced),
        HeaderValue::from_bytes(spaced.as_bytes()),
    )
    else {
        return Ok(None);
    };
    let mut rewritten = context.clone();
    (rewritten.extras.headers).insert("x-amz-copy-source", value.clone());
    // Only a caller who is admitted with one of the two keys may cause a lookup.
    if rewritten.admit(backend, target, target_key).await.is_err() {
        context.admit(backend, target, target_key).await?;
    }
    let found = async {
        let bucket = context.other_bucket(backend, &bucket, None).await?;
        let (at, version) = (ObjectKey::new(bucket.id, &*key), version_id.as_deref());
        backend.found(&at, version, context.operation).await
    };
    match found.await {
        Ok(_) => *context = rewritten,
        Err(error) if error.status_code().is_some_and(|it| it.is_client_error()) => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    }
    let source = bounded(&spaced, SOURCE_LEN_MAX);
    context.trail.note(|it| it.copy_source = Some(source));
    Ok(Some(value))
}

/// An object that the caller may read, and whose preconditions hold.
pub(super) struct Source<'a> {
    backend: &'a Backend,
    context: &'a RequestContext,
    bucket: Bucket,
    key: &'a str,
    /// The version that the request names.
    version: Option<&'a str>,
    customer: Option<CustomerKey>,
    found: FetchedObject,
}

impl<'a> Source<'a> {
    /// Looks up the source, authorizes reading it, and checks its key and preconditions.
    pub(super) async fn find(
        backend: &'a Backend,
        context: &'a RequestContext,
        source: &'a CopySource,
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
        checked_key(key)?;
        let (customer, version) = (CustomerKey::of_source(context)?, version_id.as_deref());
        let bucket = context.other_bucket(backend, bucket, expected_owner);
        let bucket = bucket.await?;
        let found = context.readable(backend, Action::GET_OBJECT, &bucket, key, version);
        let found = found.await?;
        sse::check_customer_key(found.record.extensions().encryption(), customer.as_ref())?;
        let conditions = Preconditions::of_copy_source(&context.extras.headers);
        if conditions.decide(&found.record.etag, found.record.modified_ms) != Verdict::Pass {
            let text = "At least one of the pre-conditions on the source did not hold";
            return Err(errors::error(S3ErrorCode::PreconditionFailed, text));
        }
        Ok(Self {
            backend,
            context,
            bucket,
            key,
            version,
            customer,
            found,
        })
    }

    pub(super) fn at(&self) -> ObjectKey {
        ObjectKey::new(self.bucket.id, self.key)
    }

    pub(super) fn record(&self) -> &ObjectRecord {
        &self.found.record
    }

    /// Whether the request names a version.
    pub(super) fn is_named(&self) -> bool {
        self.version.is_some()
    }

    /// The version ID to return to the client.
    pub(super) fn version_id(&self) -> Option<String> {
        response_version_id(&self.bucket, self.record())
    }

    /// Authorizes reading the tags, which the copy would reveal.
    pub(super) fn authorize_tags(&self) -> S3Result<()> {
        let action = match self.version {
            Some(_) => "s3:GetObjectVersionTagging",
            None => "s3:GetObjectTagging",
        };
        let (key, record) = (Some(self.key), Some(self.record()));
        self.context.authorize(
            self.backend,
            action,
            &self.bucket,
            key,
            self.version,
            record,
        )
    }

    /// Writes a range of the source as a new blob.
    pub(super) async fn rewrite(
        self,
        range: Range<u64>,
        destination: &Destination<'_>,
    ) -> S3Result<StoredBlob> {
        let backend = self.backend;
        backend.check_writable()?;
        let len = range.end - range.start;
        if len > BODY_LEN_MAX {
            let text = "The specified copy source is larger than the maximum allowable size for a \
                        copy source: 5368709120";
            return Err(errors::invalid_request(text));
        }
        let encryption = self.record().extensions().encryption();
        let cipher = Cipher::unlock(backend, encryption, self.customer.as_ref()).await?;
        let (at, key) = (self.at(), cipher.map(|cipher| cipher.key));
        let pass = &self.context.extras.pass;
        let source_pass = match self.bucket.id == self.context.bucket()?.id {
            true => Pass::default(),
            false => backend.qos.source_pass(self.bucket.id),
        };
        futures::future::try_join(pass.prepay(len), source_pass.prepay(len)).await?;
        let bytes = object_io::read(backend, at, self.found, key, range).await;
        let bytes = source_pass.pace(Direction::Copy, bytes.map_err(errors::read)?, Some(len));
        let bytes = pass.pace(Direction::Copy, bytes, Some(len));
        destination.relay(backend, bytes, len).await
    }
}
