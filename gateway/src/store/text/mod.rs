//! The text forms of metadata, which stored documents, clients and other stores have in common.

pub(crate) mod attributes;
pub(crate) mod iso8601;
pub(crate) mod tags;
pub(crate) mod xml;

use enfilade_placement::Stamp;

pub(crate) type Parsed<T> = Result<T, Invalid>;

/// A document or header that cannot be accepted.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Invalid {
    pub(crate) code: Code,
    pub(crate) message: String,
}

/// The kind of an [`Invalid`] text, under the name that clients know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    InvalidArgument,
    InvalidRequest,
    InvalidRetentionPeriod,
    InvalidTag,
    MalformedXML,
    MaxMessageLengthExceeded,
    NotImplemented,
}

impl Invalid {
    pub(crate) const fn argument(message: String) -> Self {
        let code = Code::InvalidArgument;
        Self { code, message }
    }
}

/// The S3 version id of what was written while versioning was not enabled.
pub(crate) const NULL: &str = "null";

/// The S3 version id of a version.
pub(crate) fn version_text(null: bool, stamp: Stamp) -> String {
    match null {
        true => NULL.to_owned(),
        false => stamp.to_string(),
    }
}
