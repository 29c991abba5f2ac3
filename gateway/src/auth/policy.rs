//! Authorization: decides whether a principal may perform an action on a resource.
//!
//! [`authorize`] is the only place that decides. The service calls it for every operation before
//! the body is read. Handlers call it for resources that the request path does not name: the
//! source of a copy and each key of `DeleteObjects`.

use std::fmt;

use s3s::{S3Error, S3Result};

use crate::auth::denied;

/// The identity that a request acts as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Principal {
    /// The request has no signature.
    Anonymous,
    /// The request is signed with the root user's key.
    Root,
    /// A user who is denied one action on one ARN and allowed everything else.
    #[cfg(test)]
    AllExcept {
        action: &'static str,
        arn: &'static str,
    },
}

/// The IAM action of an operation. IAM has separate actions for requests with a version ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Action {
    current: &'static str,
    version: &'static str,
}

impl Action {
    /// Reading an object, directly or as the source of a copy.
    pub(crate) const GET_OBJECT: Self = Self::versioned("s3:GetObject", "s3:GetObjectVersion");

    /// An action that does not depend on a version ID.
    pub(crate) const fn new(name: &'static str) -> Self {
        Self::versioned(name, name)
    }

    /// An action that is `version` for a request with a version ID, and `current` otherwise.
    pub(crate) const fn versioned(current: &'static str, version: &'static str) -> Self {
        Self { current, version }
    }

    /// The name that policies use for a request with this version ID.
    pub(crate) fn name(self, version_id: Option<&str>) -> &'static str {
        version_id.map_or(self.current, |_| self.version)
    }
}

/// The subject of an action. Displayed as its ARN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource<'a> {
    /// The list of all buckets.
    Service,
    Bucket(&'a str),
    Object {
        bucket: &'a str,
        key: &'a str,
    },
    /// Objects of this bucket that the unread body names. The handler authorizes each of them, so
    /// a policy should deny this only to a principal that may act on none.
    ObjectsIn(&'a str),
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("arn:aws:s3:::")?;
        match self {
            Self::Service => f.write_str("*"),
            Self::Bucket(bucket) => f.write_str(bucket),
            Self::Object { bucket, key } => write!(f, "{bucket}/{key}"),
            Self::ObjectsIn(bucket) => write!(f, "{bucket}/*"),
        }
    }
}

/// Allows the root user everything and other principals nothing.
///
/// # Errors
/// `AccessDenied` when `principal` may not perform `action` on `resource`.
pub(crate) fn authorize(
    principal: &Principal,
    action: &str,
    resource: Resource<'_>,
) -> S3Result<()> {
    let error = match principal {
        Principal::Root => return Ok(()),
        Principal::Anonymous => signature_required(),
        #[cfg(test)]
        Principal::AllExcept { action: name, arn } => {
            if action != *name || resource.to_string() != *arn {
                return Ok(());
            }
            denied("Access Denied")
        }
    };
    tracing::debug!(?principal, action, arn = ?resource.to_string(), "access denied");
    Err(error)
}

/// The error for an anonymous request.
pub(crate) fn signature_required() -> S3Error {
    denied("A signature is required")
}
