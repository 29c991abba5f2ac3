//! Tells a destination's final refusal of one object from a condition that may pass.

use enfilade_remote::{RemoteError, RemoteFailure};
use http::StatusCode;

use crate::jobs::JobError;

/// The cause of a write that would replace newer data.
pub(super) const SUPERSEDED: &str = "the destination has a newer version of the key";

/// The cause of a write to the bucket that the version came from.
pub(super) const RETURNED: &str =
    "the version came from the destination; only `backfill --recheck` sends it back";

/// The cause of a delete marker that would erase data instead of hiding it.
pub(super) const WOULD_ERASE: &str = "a delete marker would erase the replica, because the \
    destination's versioning is not enabled; enable it, or give the rule --permanent-deletes";

/// The error codes that concern the object or its attributes. Stores also answer 400 to an expired
/// token or an exceeded quota, with codes of their own, so an unknown code is never final.
const FINAL_CODES: &str = "\
    EntityTooLarge EntityTooSmall InvalidArgument InvalidBucketState \
    InvalidEncryptionAlgorithmError InvalidObjectName InvalidRequest InvalidRetentionPeriod \
    InvalidStorageClass InvalidTag InvalidURI KeyTooLong KeyTooLongError MalformedXML \
    MetadataTooLarge ObjectLocked ObjectLockConfigurationNotFoundError \
    RequestHeaderSectionTooLarge XMinioInvalidObjectName XMinioObjectExistsAsDirectory \
    XMinioParentIsObject";

/// The statuses that are final without a code.
const FINAL_STATUSES: [u16; 4] = [413, 414, 431, 501];

/// Whether the remote's own message holds `words`. It is only for refusals that have no code of
/// their own, in AWS or in a release of Enfilade.
fn says(error: &RemoteFailure, words: &str) -> bool {
    (error.response.as_ref()).is_some_and(|response| response.detail.contains(words))
}

/// The failure of the object, if repeating the request cannot help.
pub(super) fn failure(error: &RemoteFailure) -> Option<JobError> {
    let RemoteError::Rejected(text) = &error.error else {
        return None;
    };
    let text = text.as_str();
    let cause = match &error.response {
        // The request could not be built.
        None => text,
        Some(response) if response.code == "ReplicaSuperseded" => SUPERSEDED,
        Some(_) if says(error, "replicated into itself") => RETURNED,
        Some(response) if FINAL_STATUSES.contains(&response.status.as_u16()) => text,
        Some(response) => {
            let mut codes = FINAL_CODES.split_ascii_whitespace();
            codes.find(|code| *code == response.code).map(|_| text)?
        }
    };
    Some(JobError::Failed(cause.to_owned()))
}

/// Whether the store does not implement an optional request.
pub(super) fn lacks_feature(error: &RemoteFailure) -> bool {
    failure(error).is_some() || error.has_status(StatusCode::METHOD_NOT_ALLOWED)
}

/// Whether the store does not implement the preconditions of a write.
pub(super) fn rejects_preconditions(error: &RemoteFailure) -> bool {
    matches!(error.error, RemoteError::Rejected(_)) && error.has_status(StatusCode::NOT_IMPLEMENTED)
}

/// Whether the store denies a delete because of Object Lock.
pub(super) fn names_lock(error: &RemoteFailure) -> bool {
    says(error, "is locked") || says(error, "object lock")
}

#[cfg(test)]
mod tests {
    use enfilade_remote::ErrorResponse;

    use super::*;

    #[test]
    fn only_a_refusal_of_the_object_is_final() {
        for (key, response, expected) in [
            ("a", Some((400, "")), false),
            ("a", Some((400, "ExpiredToken")), false),
            ("a", Some((400, "XMinioAdminBucketQuotaExceeded")), false),
            ("a", Some((301, "PermanentRedirect")), false),
            ("a: 400 Bad Request: InvalidTag", Some((400, "")), false),
            ("replicated into itself", Some((400, "")), false),
            ("a: 301 Moved", Some((400, "InvalidTag")), true),
            ("a", Some((414, "")), true),
            ("a: 400 Bad Request", None, true),
        ] {
            let error = RemoteFailure {
                error: RemoteError::Rejected(format!("cannot PUT s3://b/{key}")),
                response: response.map(|(status, code)| ErrorResponse {
                    status: StatusCode::from_u16(status).unwrap(),
                    code: code.to_owned(),
                    detail: code.to_owned(),
                }),
            };
            assert_eq!(failure(&error).is_some(), expected, "{error:?}");
        }
    }
}
