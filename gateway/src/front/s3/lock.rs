//! Object lock: retention periods and legal holds.
//!
//! The handlers validate and authorize. The partition's state machine enforces the lock, atomically
//! with the delete or change that it may forbid.

use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Lock, ObjectRecord};
use enfilade_meta::api::root::Bucket;
use http::{HeaderMap, HeaderValue, StatusCode};
use s3s::dto::{
    GetObjectLegalHoldInput, GetObjectLegalHoldOutput, GetObjectLockConfigurationInput,
    GetObjectLockConfigurationOutput, GetObjectRetentionInput, GetObjectRetentionOutput,
    PutObjectLegalHoldInput, PutObjectLegalHoldOutput, PutObjectLockConfigurationInput,
    PutObjectLockConfigurationOutput, PutObjectRetentionInput, PutObjectRetentionOutput,
};
use s3s::{S3Error, S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::amendment::{amend, described_by, unless_denied};
use crate::front::s3::backend::version_of;
use crate::front::s3::{Backend, Document, errors};
use crate::store::rules::lock::{
    COMPLIANCE, Configuration, GOVERNANCE, LEGAL_HOLD, MODE, RETAIN_UNTIL, Retention,
    hold_document, hold_name, keyword, mode_name, retention_document, retention_of_headers,
};
use crate::store::text::xml::Element;
use crate::store::text::{Code, iso8601};

const BYPASS: &str = "x-amz-bypass-governance-retention";

const BYPASS_ACTION: &str = "s3:BypassGovernanceRetention";

fn not_enabled() -> S3Error {
    errors::invalid_request(
        "The bucket is missing an Object Lock configuration. Enable versioning, then call \
         PutObjectLockConfiguration",
    )
}

async fn check_enabled(backend: &Backend, bucket: &Bucket) -> S3Result<()> {
    // Object lock cannot be disabled, so only its absence can be out of date.
    if backend.config::<Configuration>(bucket)?.is_some() {
        return Ok(());
    }
    let latest = backend.latest_config::<Configuration>(bucket).await?;
    latest.map(|_| ()).ok_or_else(not_enabled)
}

/// Parses a `Retention` document. An empty one removes the retention.
fn retention_of_body(xml: &[u8], now_ms: u64) -> S3Result<Option<Retention>> {
    let root = Element::parse(xml, "Retention")?;
    if root.only(&["Mode", "RetainUntilDate"])?.child_count() == 0 {
        return Ok(None);
    }
    let mode = root.required("Mode")?.one_of(&[GOVERNANCE, COMPLIANCE])?;
    let until = root.required("RetainUntilDate")?;
    match until.date()? {
        ms if ms > now_ms => Ok(Some((ms, mode == COMPLIANCE))),
        _ => Err(until
            .error(Code::InvalidArgument, "must be in the future")
            .into()),
    }
}

/// The lock of a new version: what the request asks for, or else the bucket's default retention.
///
/// # Errors
/// 400 for invalid headers or a bucket without object lock; `AccessDenied` without
/// `s3:PutObjectRetention` or `s3:PutObjectLegalHold`.
pub(crate) fn of_request(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    key: &str,
) -> S3Result<Lock> {
    let (headers, now_ms) = (&context.extras.headers, backend.env.clock.wall_ms());
    let retention = retention_of_headers(headers, now_ms)?;
    let legal_hold = keyword(headers, LEGAL_HOLD, "ON", "OFF")? == Some(true);
    let authorize = |action| context.authorize(backend, action, bucket, Some(key), None, None);
    if retention.is_some() {
        authorize("s3:PutObjectRetention")?;
    }
    if legal_hold {
        authorize("s3:PutObjectLegalHold")?;
    }
    match backend.config::<Configuration>(bucket)? {
        Some(configuration) => Ok(Lock {
            retain_until: retention.or_else(|| configuration.default_retention(now_ms)),
            legal_hold,
        }),
        None if retention.is_none() && !legal_hold => Ok(Lock::default()),
        None => Err(not_enabled()),
    }
}

/// Adds the parts of a version's lock that the caller may see to the response to a read.
pub(crate) fn add_headers(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    key: &str,
    record: &ObjectRecord,
    headers: &mut HeaderMap,
) {
    let allows = |action| context.allows(backend, action, bucket, Some(key), None, Some(record));
    let lock = &record.attributes.lock;
    if let Some((until_ms, compliance)) = lock.retain_until
        && allows("s3:GetObjectRetention")
        && let Ok(until) = HeaderValue::try_from(iso8601::format(until_ms))
    {
        headers.insert(MODE, HeaderValue::from_static(mode_name(compliance)));
        headers.insert(RETAIN_UNTIL, until);
    }
    if lock.legal_hold && allows("s3:GetObjectLegalHold") {
        headers.insert(LEGAL_HOLD, HeaderValue::from_static("ON"));
    }
}

/// Whether the request asks to bypass governance retention. Without the permission to do so the
/// header has no effect, so the request fails exactly if the version is retained.
fn asks_to_bypass(context: &RequestContext) -> bool {
    let header = context.extras.headers.get(BYPASS);
    header.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

/// Whether the delete of a version bypasses governance retention.
///
/// # Errors
/// 503 when the version, whose tags a policy may test, cannot be read.
pub(crate) async fn delete_bypasses_governance(
    backend: &Backend,
    context: &RequestContext,
    key: &str,
    version: &str,
) -> S3Result<bool> {
    let bucket = context.bucket()?;
    if !asks_to_bypass(context) || backend.config::<Configuration>(bucket)?.is_none() {
        return Ok(false);
    }
    let at = ObjectKey::new(bucket.id, key);
    let found = backend.metadata.object(&at, Some(version_of(version)?));
    Ok(found.await.map_err(errors::metadata)?.is_some_and(|found| {
        let (version, record) = (Some(version), Some(&found.record));
        context.allows(backend, BYPASS_ACTION, bucket, Some(key), version, record)
    }))
}

pub(crate) async fn get_configuration(
    backend: &Backend,
    context: &RequestContext,
    _input: GetObjectLockConfigurationInput,
) -> S3Result<S3Response<GetObjectLockConfigurationOutput>> {
    let Some(configuration) = backend
        .latest_config::<Configuration>(context.bucket()?)
        .await?
    else {
        let text = "The bucket has no Object Lock configuration";
        let code = "ObjectLockConfigurationNotFoundError";
        return Err(errors::custom(code, StatusCode::NOT_FOUND, text));
    };
    Ok(Document(configuration.to_xml()).replacing(Default::default()))
}

pub(crate) async fn put_configuration(
    backend: &Backend,
    context: &RequestContext,
    _input: PutObjectLockConfigurationInput,
) -> S3Result<S3Response<PutObjectLockConfigurationOutput>> {
    let document = Configuration::from_xml(&context.extras.body)?.to_xml();
    // The root group refuses the document unless versioning is enabled.
    backend
        .put_config(context, Configuration::KIND, document)
        .await?;
    Ok(S3Response::new(Default::default()))
}

/// The lock of a version that the caller may perform the request's action on.
async fn read(
    backend: &Backend,
    context: &RequestContext,
    key: &str,
    version: Option<&str>,
) -> S3Result<Lock> {
    let (bucket, action) = (context.bucket()?, context.operation.action);
    let found = context
        .readable(backend, action, bucket, key, version)
        .await?;
    check_enabled(backend, bucket).await?;
    Ok(found.record.attributes.lock)
}

pub(crate) async fn get_retention(
    backend: &Backend,
    context: &RequestContext,
    input: GetObjectRetentionInput,
) -> S3Result<S3Response<GetObjectRetentionOutput>> {
    let lock = read(backend, context, &input.key, input.version_id.as_deref()).await?;
    let Some(retention) = lock.retain_until else {
        let (code, text) = (
            "NoSuchObjectLockConfiguration",
            "The object has no retention",
        );
        return Err(errors::custom(code, StatusCode::NOT_FOUND, text));
    };
    Ok(Document(retention_document(retention)).replacing(Default::default()))
}

pub(crate) async fn put_retention(
    backend: &Backend,
    context: &RequestContext,
    input: PutObjectRetentionInput,
) -> S3Result<S3Response<PutObjectRetentionOutput>> {
    let (bucket, key, version) = (context.bucket()?, &input.key, input.version_id.as_deref());
    let now_ms = backend.env.clock.wall_ms();
    let enabled = check_enabled(backend, bucket).await;
    let retain_until = match enabled.and(retention_of_body(&context.extras.body, now_ms)) {
        Ok(retention) => retention,
        Err(error) => return Err(unless_denied(backend, context, key, version, error).await),
    };
    let described = retain_until.map(|(until_ms, compliance)| {
        let (mode, until) = (mode_name(compliance), iso8601::format(until_ms));
        described_by(context, [(MODE, mode), (RETAIN_UNTIL, &until)])
    });
    let described = described.transpose()?;
    let context = described.as_ref().unwrap_or(context);
    amend(backend, context, key, version, |record| {
        let bypass_governance = asks_to_bypass(context)
            && context.allows(
                backend,
                BYPASS_ACTION,
                bucket,
                Some(key),
                version,
                Some(record),
            );
        Amendment::Retention {
            retain_until,
            bypass_governance,
        }
    })
    .await?;
    Ok(S3Response::new(Default::default()))
}

pub(crate) async fn get_legal_hold(
    backend: &Backend,
    context: &RequestContext,
    input: GetObjectLegalHoldInput,
) -> S3Result<S3Response<GetObjectLegalHoldOutput>> {
    let lock = read(backend, context, &input.key, input.version_id.as_deref()).await?;
    Ok(Document(hold_document(lock.legal_hold)).replacing(Default::default()))
}

fn hold_of_body(xml: &[u8]) -> S3Result<bool> {
    let root = Element::parse(xml, "LegalHold")?;
    let status = root.only(&["Status"])?.required("Status")?;
    Ok(status.one_of(&["ON", "OFF"])? == "ON")
}

pub(crate) async fn put_legal_hold(
    backend: &Backend,
    context: &RequestContext,
    input: PutObjectLegalHoldInput,
) -> S3Result<S3Response<PutObjectLegalHoldOutput>> {
    let (key, version) = (&input.key, input.version_id.as_deref());
    let enabled = check_enabled(backend, context.bucket()?).await;
    let on = match enabled.and(hold_of_body(&context.extras.body)) {
        Ok(on) => on,
        Err(error) => return Err(unless_denied(backend, context, key, version, error).await),
    };
    let context = described_by(context, [(LEGAL_HOLD, hold_name(on))])?;
    amend(backend, &context, key, version, |_| {
        Amendment::LegalHold(on)
    })
    .await?;
    Ok(S3Response::new(Default::default()))
}
