//! Uploads from HTML forms (`POST /bucket`).
//!
//! A form carries its signature in its fields, so a bounded part of the body is read before
//! authentication. The file is read only after authorization, and is stored as by PutObject.

pub(crate) mod parser;
pub(crate) mod policy;
mod response;
pub(crate) mod signature;

use std::ops::RangeInclusive;

use bytes::Bytes;
use enfilade_meta::connections::Call;
use futures::stream::{self, BoxStream};
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::Frame;
use http_body_util::StreamBody;
use s3s::dto::{Metadata, StreamingBlob};
use s3s::{HttpResponse, S3ErrorCode, S3Result};
use tracing::Instrument;

use self::parser::{FIELDS_LEN_MAX, Fields, File, Form};
use self::policy::PostPolicy;
use crate::front::access::{KEY_LEN_MAX, bounded};
use crate::front::auth;
use crate::front::request::{Head, RequestContext};
use crate::front::s3::backend::checked_key;
use crate::front::s3::{Backend, POST_OBJECT, errors, object, tagging};
use crate::front::service::Client;
use crate::store::Waiter;
use crate::store::text::tags;

/// Stands for the name of the file in any field.
const FILENAME: &str = "${filename}";

/// Fields that mean the same as the header of that name, besides `x-amz-*`.
const HEADERS: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
];

/// Headers that describe the framing of a request or select another operation.
const NOT_FIELDS: [&str; 3] = [
    "x-amz-copy-source",
    "x-amz-decoded-content-length",
    "x-amz-trailer",
];

/// Authenticates, authorizes and stores a form upload.
pub(crate) async fn serve(
    backend: &Backend,
    head: Head,
    bucket: &str,
    body: BoxStream<'static, S3Result<Bytes>>,
    client: Client,
    call: Option<Call>,
) -> S3Result<HttpResponse> {
    POST_OBJECT.check_intended(&head)?;
    let clock = &backend.env.clock;
    let waiter = Waiter::new(call.as_ref());
    let form = tokio::select! {
        form = Form::read(head.header("content-type").unwrap_or_default(), body) => form?,
        () = clock.sleep(backend.settings.head_time) => return Err(errors::timed_out()),
    };
    let fields = complete(form.fields, &form.filename, bucket)?;
    let key = fields.get("key").ok_or_else(|| {
        errors::invalid_argument("A form must have a field named key before its file")
    })?;
    let trail = &head.trail;
    trail.note(|record| record.key = Some(bounded(key, KEY_LEN_MAX)));
    checked_key(key)?;

    let fresh = backend.view.wait_fresh().await;
    fresh.map_err(errors::stale_view)?;
    let documents = backend.view.documents();
    let now = i64::try_from(clock.wall_ms() / 1000).unwrap_or_default();
    let resolve = |key: &str, token: Option<&str>| {
        head.claim(key);
        Ok(backend.identities.resolve(&documents, key, token, now)?)
    };
    let signer = auth::with_either_secret(&resolve, |resolve| signature::verify(&fields, resolve));
    let code = signer.as_ref().err().map(|error| error.code().as_str());
    auth::pace(backend, &head, code).await?;
    let signer = signer?;
    trail.verified(signer.as_ref().map(|signer| &signer.caller));
    let mut lengths = 0..=u64::MAX;
    if let Some(policy) = fields.get("policy") {
        let policy = PostPolicy::decode(policy)?;
        policy.check(&fields, now)?;
        lengths = policy.lengths;
    }
    let (caller, version) = signer.map(|one| (one.caller, one.version)).unzip();
    if let Some(call) = call.as_ref().filter(|_| caller.is_some()) {
        call.authenticated();
    }
    let (headers, metadata) = as_put(&fields)?;
    trail.note(|record| record.note_options(&headers));
    let (mut context, bucket) = RequestContext::for_form(
        backend,
        client,
        caller,
        version,
        &head.headers,
        bucket,
        key,
        headers,
    )
    .await?;

    context.trail = trail.clone();
    context.extras.waiter = waiter;
    let file = Some(within(form.file, lengths));
    let stored = object::store(backend, &context, &bucket, key, Some(metadata), file, None);
    let stored = stored.instrument(context.span.clone()).await?;
    response::success(&head, &fields, stored)
}

/// Substitutes the name of the file, and sets `bucket` to the bucket of the URL.
pub(crate) fn complete(mut fields: Fields, filename: &str, bucket: &str) -> S3Result<Fields> {
    let uses = fields.values().map(|value| value.matches(FILENAME).count());
    if uses.sum::<usize>() * filename.len() > FIELDS_LEN_MAX {
        let text = format!("The name of the file is too long to substitute for {FILENAME}");
        return Err(errors::invalid_argument(text));
    }
    for value in fields.values_mut() {
        *value = value.replace(FILENAME, filename);
    }
    fields.insert("bucket".to_owned(), bucket.to_owned());
    Ok(fields)
}

/// The headers and user metadata of the equivalent PutObject request.
pub(crate) fn as_put(fields: &Fields) -> S3Result<(HeaderMap, Metadata)> {
    let (mut headers, mut metadata) = (HeaderMap::new(), Metadata::default());
    for (field, value) in fields {
        let invalid = |what| errors::invalid_argument(format!("The form field {field:?} {what}"));
        let (name, value) = match field.as_str() {
            "acl" => ("x-amz-acl", value.clone()),
            "tagging" if !value.is_empty() => {
                let tags = tagging::parse_body(value.as_bytes())?;
                ("x-amz-tagging", tags::to_header(&tags))
            }
            name if NOT_FIELDS.contains(&name) => return Err(invalid("is not allowed")),
            // The date stays, for the condition key `s3:signatureAge`.
            name if signature::SIGNING.contains(&name) && name != "x-amz-date" => continue,
            name if HEADERS.contains(&name) || name.starts_with("x-amz-") => (name, value.clone()),
            _ => continue,
        };
        let header = HeaderName::try_from(name).map_err(|_| invalid("has an invalid name"))?;
        let text = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| invalid("has control characters"))?;
        if headers.insert(header, text).is_some() {
            return Err(invalid("repeats another field"));
        }
        if let Some(name) = name.strip_prefix("x-amz-meta-") {
            metadata.insert(name.to_owned(), value);
        }
    }
    Ok((headers, metadata))
}

/// The file as a body that ends with an error, and so is never committed, unless its length is in
/// `lengths`.
fn within(file: File, lengths: RangeInclusive<u64>) -> StreamingBlob {
    let (min, max) = lengths.into_inner();
    let frames = stream::try_unfold((file, 0), move |(mut file, len): (File, u64)| async move {
        let piece = file.next().await?;
        let len = len + piece.as_ref().map_or(0, Bytes::len) as u64;
        if len > max {
            let text = format!("The file exceeds the policy's maximum of {max} bytes");
            return Err(errors::error(S3ErrorCode::EntityTooLarge, text));
        }
        if piece.is_none() && len < min {
            let text = format!("The file is smaller than the policy's minimum of {min} bytes");
            return Err(errors::error(S3ErrorCode::EntityTooSmall, text));
        }
        Ok(piece.map(|piece| (Frame::data(piece), (file, len))))
    });
    s3s::Body::http_body_unsync(StreamBody::new(frames)).into()
}
