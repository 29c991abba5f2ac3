//! Authorized changes to the tags and the lock of a stored version.

use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::record::ObjectRecord;
use http::HeaderValue;
use s3s::{S3Error, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::backend::response_version_id;
use crate::front::s3::{Backend, errors};

/// The context with the headers that express the same change as the request's body. Policy
/// conditions read the headers.
pub(super) fn described_by<const N: usize>(
    context: &RequestContext,
    headers: [(&'static str, &str); N],
) -> S3Result<RequestContext> {
    let mut context = context.clone();
    for (name, value) in headers {
        let value = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|cause| errors::internal("failed to encode a policy condition", cause))?;
        context.extras.headers.insert(name, value);
    }
    Ok(context)
}

/// Changes a version if the caller may perform the request's action on the very record that is
/// changed. Returns the version ID for the response.
pub(super) async fn amend(
    backend: &Backend,
    context: &RequestContext,
    key: &str,
    version: Option<&str>,
    change: impl Fn(&ObjectRecord) -> Amendment + Send + Sync,
) -> S3Result<Option<String>> {
    let (bucket, action) = (context.bucket()?, context.operation.action.name(version));
    let amended = backend.amend(context, key, version, |record| {
        context.authorize(backend, action, bucket, Some(key), version, Some(record))?;
        Ok(change(record))
    });
    match amended.await {
        Ok(record) => Ok(response_version_id(bucket, &record)),
        Err(error) => Err(context.conceal(backend, bucket, key, error)),
    }
}

/// The error for an invalid request to change a version. Only a caller who is authorized for that
/// version learns what is wrong.
pub(super) async fn unless_denied(
    backend: &Backend,
    context: &RequestContext,
    key: &str,
    version: Option<&str>,
    error: S3Error,
) -> S3Error {
    let authorized = async {
        let (bucket, action) = (context.bucket()?, context.operation.action);
        context
            .readable(backend, action, bucket, key, version)
            .await
    };
    authorized.await.err().unwrap_or(error)
}
