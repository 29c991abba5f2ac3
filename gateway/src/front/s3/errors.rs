//! Maps internal errors to S3 errors.
//!
//! The status tells the client what to do: 4xx is a final client error; 503 with `Retry-After`
//! means that nothing is known to have changed and the request may be retried. An unknown outcome
//! is 503, never success and never 412 (PROTOCOLS 2).

use std::sync::Arc;

use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::RootRefusal;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use parking_lot::Mutex;
use s3s::{S3Error, S3ErrorCode};

use crate::path::types::{
    BodyError, CLASS_UNAVAILABLE, ReadError, SPILLING, STORAGE_FULL, TierError, WriteError,
};
use crate::path::view::StaleView;
use crate::store::StoreError;
use crate::store::identity::IdentityError;
use crate::store::kms::KmsError;
use crate::store::qos::Throttled;
use crate::store::text::xml::is_forbidden;
use crate::store::text::{Code, Invalid};

/// The `Retry-After` value of a 503 response, in seconds.
const RETRY_AFTER: &str = "1";

/// An error with a code and a human-readable message.
pub(crate) fn error(code: S3ErrorCode, message: impl Into<String>) -> S3Error {
    S3Error::with_message(code, message.into())
}

/// An error with a code that s3s does not know.
pub(crate) fn custom(code: &str, status: StatusCode, message: impl Into<String>) -> S3Error {
    let mut error = error(S3ErrorCode::Custom(code.into()), message);
    error.set_status_code(status);
    error
}

/// Spells out the characters of an error's message that XML forbids. s3s would send no response at
/// all, and a reference would keep most clients from reading the code.
pub(crate) fn printable(mut error: S3Error) -> S3Error {
    let Some(message) = error.message().filter(|text| text.contains(is_forbidden)) else {
        return error;
    };
    let mut spelled = String::new();
    for character in message.chars() {
        match is_forbidden(character) {
            true => spelled.extend(character.escape_unicode()),
            false => spelled.push(character),
        }
    }
    error.set_message(spelled);
    error
}

/// 403 `AccessDenied`.
pub(crate) fn denied(message: impl Into<String>) -> S3Error {
    error(S3ErrorCode::AccessDenied, message)
}

/// 503: nothing is known to have changed; the client should retry.
pub(crate) fn unavailable(message: impl Into<String>) -> S3Error {
    retry(S3ErrorCode::ServiceUnavailable, message)
}

/// 503 `SlowDown`: a limit was reached; the client should retry.
pub(crate) fn slow_down(message: impl Into<String>) -> S3Error {
    retry(S3ErrorCode::SlowDown, message)
}

impl From<Throttled> for S3Error {
    /// Closes the connection, so that a refused tenant does not keep it from the others.
    fn from(throttled: Throttled) -> Self {
        let mut error = slow_down(throttled.to_string());
        let mut headers = error.headers().cloned().unwrap_or_default();
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        error.set_headers(headers);
        error
    }
}

impl From<IdentityError> for S3Error {
    fn from(error: IdentityError) -> Self {
        let code = match error {
            IdentityError::UnknownKey => S3ErrorCode::InvalidAccessKeyId,
            IdentityError::InvalidToken => S3ErrorCode::InvalidToken,
            IdentityError::ExpiredToken => S3ErrorCode::ExpiredToken,
            IdentityError::Unavailable(_) => return unavailable(error.to_string()),
        };
        self::error(code, error.to_string())
    }
}

impl From<Invalid> for S3Error {
    fn from(Invalid { code, message }: Invalid) -> Self {
        let code = match code {
            Code::InvalidArgument => S3ErrorCode::InvalidArgument,
            Code::InvalidRequest => S3ErrorCode::InvalidRequest,
            Code::InvalidRetentionPeriod => {
                return custom("InvalidRetentionPeriod", StatusCode::BAD_REQUEST, message);
            }
            Code::InvalidTag => S3ErrorCode::InvalidTag,
            Code::MalformedXML => S3ErrorCode::MalformedXML,
            Code::MaxMessageLengthExceeded => S3ErrorCode::MaxMessageLengthExceeded,
            Code::NotImplemented => S3ErrorCode::NotImplemented,
        };
        error(code, message)
    }
}

impl From<StoreError> for S3Error {
    fn from(cause: StoreError) -> Self {
        match cause {
            StoreError::Metadata(cause) => metadata(cause),
            StoreError::Read(cause) => read(cause),
            StoreError::Kms(cause) => kms(cause),
            StoreError::BucketDeleted => no_such_bucket(),
            StoreError::Attached(text) => error(S3ErrorCode::AccessDenied, text),
            StoreError::QuotaExceeded(text) => custom("QuotaExceeded", StatusCode::FORBIDDEN, text),
            StoreError::Blocked(_) | StoreError::BucketReplaced | StoreError::Unavailable(_) => {
                unavailable(cause.to_string())
            }
            StoreError::Damaged(text) => internal("an object is damaged", text),
            StoreError::Internal(text) => error(S3ErrorCode::InternalError, text),
        }
    }
}

fn retry(code: S3ErrorCode, message: impl Into<String>) -> S3Error {
    let mut error = error(code, message);
    // These replace all response headers, including the content type.
    let mut headers = HeaderMap::new();
    headers.insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER));
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/xml"),
    );
    error.set_headers(headers);
    error
}

/// 500: a bug or corruption. Logged as an error because it needs investigation.
pub(crate) fn internal(message: &'static str, cause: impl std::fmt::Display) -> S3Error {
    tracing::error!(%cause, "{message}");
    error(S3ErrorCode::InternalError, message)
}

/// 501 for an unsupported feature, in S3's wording.
pub(crate) fn not_implemented(what: impl std::fmt::Display) -> S3Error {
    let text = format!("{what} implies functionality that is not implemented");
    error(S3ErrorCode::NotImplemented, text)
}

/// `NotImplemented` for a part of a request whose operation is otherwise served.
pub(crate) fn unsupported(operation: &str, what: &str, advice: &str) -> S3Error {
    let text = format!("{operation} with {what} is not implemented. {advice}");
    error(S3ErrorCode::NotImplemented, text)
}

pub(crate) fn metadata(cause: MetadataError) -> S3Error {
    match cause {
        _ if cause.is_abandoned() => unavailable(
            "The client closed the connection before the request could take effect. Retry it, and \
             keep the connection open until the response arrives",
        ),
        MetadataError::Unavailable(_)
        | MetadataError::UnknownOutcome(_)
        | MetadataError::NotLeader { .. }
        | MetadataError::StaleRoute(_)
        | MetadataError::Full(_) => {
            tracing::debug!(%cause, "metadata request failed");
            unavailable("The metadata service is unavailable. Retry the request")
        }
        MetadataError::Recovering => recovering(),
        MetadataError::Forbidden(_) | MetadataError::Invalid(_) | MetadataError::Undecodable(_) => {
            internal("the metadata service rejected the gateway's request", cause)
        }
    }
}

/// 503: the cluster was restored from a backup of its metadata (PROTOCOLS 9).
pub(crate) fn recovering() -> S3Error {
    unavailable(
        "The cluster is recovering from a metadata restore. Objects can be read, but not written \
         or deleted, until an operator ends the recovery",
    )
}

pub(crate) fn stale_view(cause: StaleView) -> S3Error {
    tracing::debug!(%cause, "request rejected: the cluster view is stale");
    unavailable("The gateway cannot reach the metadata service. Retry the request")
}

/// Maps refusals that mean the same for every operation.
/// `Store::commit` handles stale revisions and fenced buckets.
pub(crate) fn refusal(cause: Refusal) -> S3Error {
    let text = cause.to_string();
    match cause {
        Refusal::PreconditionFailed => precondition_failed(),
        Refusal::NoSuchKey => no_such_key(),
        Refusal::NoSuchUpload => no_such_upload(),
        Refusal::InvalidPart(_) => error(S3ErrorCode::InvalidPart, text),
        Refusal::InvalidPartOrder => error(S3ErrorCode::InvalidPartOrder, text),
        Refusal::PartTooSmall(_) => error(S3ErrorCode::EntityTooSmall, text),
        Refusal::Locked => error(S3ErrorCode::AccessDenied, text),
        Refusal::BlobCondemned
        | Refusal::Expired
        | Refusal::BucketFenced
        | Refusal::StaleRevision(_)
        | Refusal::StaleVersion
        | Refusal::LeaseLost
        | Refusal::LastCopy
        | Refusal::ReplicationPending
        | Refusal::StaleRoute(_) => unavailable(text),
        Refusal::InvalidExtension => internal("the metadata service rejected an extension", text),
        Refusal::BlobReferenced => {
            internal("the blob is already referenced by another record", text)
        }
    }
}

pub(crate) fn root_refusal(cause: RootRefusal) -> S3Error {
    match cause {
        RootRefusal::BucketExists(_) => error(
            S3ErrorCode::BucketAlreadyOwnedByYou,
            "The bucket already exists, and you own it",
        ),
        RootRefusal::BucketNotEmpty => error(
            S3ErrorCode::BucketNotEmpty,
            "The bucket you tried to delete is not empty",
        ),
        RootRefusal::BucketBusy | RootRefusal::Expired | RootRefusal::NotBorn => {
            unavailable(cause.to_string())
        }
        RootRefusal::StaleDocument => error(
            S3ErrorCode::OperationAborted,
            "The configuration changed during the request. Retry the request",
        ),
        RootRefusal::DocumentLimit(_) => invalid_request(cause.to_string()),
        RootRefusal::ObjectLockNeedsVersioning | RootRefusal::Unfit(_) => {
            error(S3ErrorCode::InvalidBucketState, cause.to_string())
        }
        RootRefusal::Recovering => recovering(),
        RootRefusal::NotFound(_) => no_such_bucket(),
        other => internal("the root group rejected the gateway's command", other),
    }
}

pub(crate) fn write(cause: WriteError) -> S3Error {
    match cause {
        WriteError::Body(BodyError::Incomplete(text)) => error(
            S3ErrorCode::IncompleteBody,
            format!("The body is incomplete: {text}"),
        ),
        WriteError::Body(BodyError::Mismatch(text)) => error(S3ErrorCode::BadDigest, text),
        WriteError::TooLong(_) => too_large(),
        WriteError::NoVolume(text) if text.starts_with(STORAGE_FULL) => custom(
            "InsufficientStorage",
            StatusCode::INSUFFICIENT_STORAGE,
            text,
        ),
        WriteError::NoVolume(text) if text == SPILLING => error(S3ErrorCode::SlowDown, text),
        WriteError::NoVolume(text) if text.starts_with(CLASS_UNAVAILABLE) => unavailable(&text),
        WriteError::NoVolume(text) => {
            tracing::debug!(text, "write failed: no volume is available");
            unavailable("Too few healthy drives are accepting writes. Retry the request")
        }
        WriteError::Busy => {
            slow_down("The gateway's memory budget is exhausted. Retry the request")
        }
        WriteError::Metadata(cause) => metadata(cause),
    }
}

pub(crate) fn read(cause: ReadError) -> S3Error {
    match cause {
        ReadError::Busy => slow_down("The gateway's memory budget is exhausted. Retry the request"),
        ReadError::Metadata(cause) => metadata(cause),
        ReadError::Gone(_) => {
            unavailable("The object was replaced during the read. Retry the request")
        }
        ReadError::Lost { .. } => {
            // Members may return, so the loss is not known to be permanent.
            tracing::warn!(%cause, "failed to read an object: too few fragments are available");
            unavailable("Too few of the object's fragments are available. Retry the request")
        }
        // The cause names endpoints and paths, which only administrators may see. It is logged.
        ReadError::Tier(TierError::Unavailable(_)) => {
            tracing::warn!(%cause, "failed to read an object: its remote store is unavailable");
            unavailable("The object's data is on a tier or remote that is unavailable. Retry later")
        }
        ReadError::Tier(TierError::Damaged(_)) => {
            tracing::warn!(%cause, "failed to read an object: its remote copy is damaged");
            unavailable(
                "The object's copy on its tier or remote is missing or damaged. Retry later, or \
                 ask an administrator to audit the tier",
            )
        }
        ReadError::Tier(TierError::Offline(_)) => custom(
            "InvalidObjectState",
            http::StatusCode::FORBIDDEN,
            "The object is archived. Restore it with RestoreObject, and read it when the restore \
             has finished",
        ),
        ReadError::Undecryptable(_) => internal("an encrypted object failed authentication", cause),
        ReadError::Undecodable(_) => internal("a compressed object is damaged", cause),
        ReadError::Mismatch(_) => internal("an object does not match its checksum", cause),
    }
}

pub(crate) fn kms(cause: KmsError) -> S3Error {
    match cause {
        KmsError::NoSuchKey(_) => custom(
            "KMS.NotFoundException",
            StatusCode::BAD_REQUEST,
            cause.to_string(),
        ),
        KmsError::Unavailable(text) => unavailable(text),
        KmsError::Corrupt => internal("failed to unwrap the object's key", cause),
    }
}

pub(crate) fn no_such_bucket() -> S3Error {
    error(
        S3ErrorCode::NoSuchBucket,
        "The specified bucket does not exist",
    )
}

pub(crate) fn no_such_key() -> S3Error {
    error(S3ErrorCode::NoSuchKey, "The specified key does not exist")
}

pub(crate) fn no_such_upload() -> S3Error {
    let text = "The specified upload does not exist. It may have been aborted or completed";
    error(S3ErrorCode::NoSuchUpload, text)
}

pub(crate) fn too_large() -> S3Error {
    let text = "Your proposed upload exceeds the maximum allowed size";
    error(S3ErrorCode::EntityTooLarge, text)
}

pub(crate) fn key_too_long() -> S3Error {
    error(S3ErrorCode::KeyTooLongError, "Your key is too long")
}

pub(crate) fn precondition_failed() -> S3Error {
    let text = "At least one of the pre-conditions you specified did not hold";
    error(S3ErrorCode::PreconditionFailed, text)
}

pub(crate) fn incomplete(cause: &str) -> S3Error {
    let text = format!("You did not provide the declared number of bytes: {cause}");
    error(S3ErrorCode::IncompleteBody, text)
}

pub(crate) fn timed_out() -> S3Error {
    let text = "Your socket connection to the server was not read from or written to in time";
    error(S3ErrorCode::RequestTimeout, text)
}

pub(crate) fn invalid_argument(message: impl Into<String>) -> S3Error {
    error(S3ErrorCode::InvalidArgument, message)
}

pub(crate) fn invalid_request(message: impl Into<String>) -> S3Error {
    error(S3ErrorCode::InvalidRequest, message)
}

/// Preserves the S3 error that aborted a body; the data path sees only a generic body error.
#[derive(Clone, Default)]
pub(crate) struct BodyErrorSlot(Arc<Mutex<Option<S3Error>>>);

impl BodyErrorSlot {
    /// Stores the error unless one is already stored.
    pub(crate) fn set(&self, error: S3Error) {
        let mut kept = self.0.lock();
        kept.get_or_insert(error);
    }

    /// The S3 error for a failed write: the stored one if the body failed, otherwise `cause`
    /// mapped.
    pub(crate) fn explain(&self, cause: WriteError) -> S3Error {
        let kept = self.0.lock().take();
        match cause {
            WriteError::Body(_) => kept.unwrap_or_else(|| write(cause)),
            other => write(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_a_503_that_may_be_repeated() {
        let unknown = metadata(MetadataError::UnknownOutcome("leader lost".to_owned()));
        assert_eq!(unknown.status_code(), Some(StatusCode::SERVICE_UNAVAILABLE));
        let headers = unknown.headers().expect("it says when to come again");
        assert_eq!(headers[header::RETRY_AFTER], RETRY_AFTER);
    }

    #[test]
    fn a_kept_fault_explains_a_broken_body_but_no_other_failure() {
        let broken = || WriteError::Body(BodyError::Mismatch(String::new()));
        let fault = BodyErrorSlot::default();
        fault.set(error(S3ErrorCode::SignatureDoesNotMatch, "chunk"));
        fault.set(error(S3ErrorCode::InternalError, "later"));
        assert_eq!(
            fault.explain(WriteError::Busy).code(),
            &S3ErrorCode::SlowDown
        );

        let fault = BodyErrorSlot::default();
        fault.set(error(S3ErrorCode::SignatureDoesNotMatch, "chunk"));
        assert_eq!(
            fault.explain(broken()).code(),
            &S3ErrorCode::SignatureDoesNotMatch
        );
        assert_eq!(fault.explain(broken()).code(), &S3ErrorCode::BadDigest);
    }

    #[test]
    fn a_condemned_blob_is_never_told_as_a_failed_condition() {
        for refused in [Refusal::BlobCondemned, Refusal::Expired] {
            let status = refusal(refused).status_code();
            assert_eq!(status, Some(StatusCode::SERVICE_UNAVAILABLE));
        }
    }
}
