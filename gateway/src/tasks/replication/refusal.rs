//! Tells a destination's final refusal of one object from a condition that may pass.

use enfilade_remote::RemoteError;
use http::StatusCode;

use crate::jobs::JobError;

/// The cause of a write that would replace newer data.
pub(super) const SUPERSEDED: &str = "the destination has a newer version of the key";

/// The cause of a write to the bucket that the version came from.
pub(super) const RETURNED: &str =
    "the version came from the destination; only `backfill --recheck` sends it back";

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

/// The response in the text of an error.
pub(crate) struct Response<'a> {
    pub(crate) status: u16,
    /// The error code and the message; empty for a response without a body.
    pub(crate) detail: &'a str,
}

impl<'a> Response<'a> {
    /// The key, which precedes the status in the text, is ignored: otherwise the name of an object
    /// could decide its fate.
    pub(crate) fn of(text: &'a str) -> Option<Self> {
        text.rmatch_indices(": ").find_map(|(at, _)| {
            let (status, rest) = text[at + 2..].split_once(' ')?;
            let status: StatusCode = status.parse().ok()?;
            let reason = status.canonical_reason().unwrap_or("<unknown status code>");
            Some(Self {
                status: status.as_u16(),
                detail: rest.strip_prefix(reason)?.trim_start_matches(": "),
            })
        })
    }

    fn code(&self) -> &str {
        self.detail.split(' ').next().unwrap_or_default()
    }
}

/// The failure of the object, if repeating the request cannot help.
pub(super) fn failure(error: &RemoteError) -> Option<JobError> {
    let RemoteError::Rejected(text) = error else {
        return None;
    };
    let text = text.as_str();
    let cause = match Response::of(text) {
        // The request could not be built.
        None => text,
        Some(response) if response.code() == "ReplicaSuperseded" => SUPERSEDED,
        Some(response) if response.detail.contains("replicated into itself") => RETURNED,
        Some(response) if FINAL_STATUSES.contains(&response.status) => text,
        Some(response) => {
            let mut codes = FINAL_CODES.split_ascii_whitespace();
            codes.find(|code| *code == response.code()).map(|_| text)?
        }
    };
    Some(JobError::Failed(cause.to_owned()))
}

/// Whether the store does not implement an optional request.
pub(super) fn lacks_feature(error: &RemoteError) -> bool {
    let is_method = |text: &str| Response::of(text).is_some_and(|one| one.status == 405);
    failure(error).is_some() || matches!(error, RemoteError::Rejected(text) if is_method(text))
}

/// Whether the store does not implement the preconditions of a write. Version 2 of Enfilade
/// refuses them for replicas.
pub(super) fn rejects_preconditions(error: &RemoteError) -> bool {
    let RemoteError::Rejected(text) = error else {
        return false;
    };
    Response::of(text).is_some_and(|response| {
        response.status == 501 || response.detail.contains("cannot have preconditions")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_of_the_object_is_final() {
        for (key, response, expected) in [
            ("a", "400 Bad Request", false),
            ("a", "400 Bad Request: ExpiredToken (It expired)", false),
            (
                "a",
                "400 Bad Request: XMinioAdminBucketQuotaExceeded",
                false,
            ),
            ("a", "301 Moved Permanently: use another region", false),
            ("a: 400 Bad Request: InvalidTag", "400 Bad Request", false),
            ("a: 301 Moved", "400 Bad Request: InvalidTag (No)", true),
            ("a", "414 URI Too Long", true),
            ("a", "the request is invalid", true),
        ] {
            let error = RemoteError::Rejected(format!("cannot PUT s3://b/{key}: {response}"));
            assert_eq!(failure(&error).is_some(), expected, "{error}");
        }
    }
}
