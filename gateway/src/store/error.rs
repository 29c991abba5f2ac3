//! The errors of the store. `front` maps them to S3 errors, and `jobs` to the next step of a job.

use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::error::MetadataError;

use super::kms::KmsError;
use super::targets::Obstacle;
use crate::path::types::ReadError;

pub(crate) type StoreResult<T> = Result<T, StoreError>;

/// A failure to read or change an object.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("cannot use the object's key: {0}")]
    Kms(#[from] KmsError),
    /// No volume has the redundancy that a relocation requires.
    #[error(transparent)]
    Blocked(#[from] Obstacle),
    #[error("The bucket was deleted")]
    BucketDeleted,
    /// A blob's owner is a key of the old bucket, so the write cannot go to the new one.
    #[error("The bucket was deleted and recreated during the request. Retry the request")]
    BucketReplaced,
    #[error("{0}")]
    QuotaExceeded(String),
    /// Only the bucket's NAS volume may do this.
    #[error("{0}")]
    Attached(&'static str),
    /// Nothing has changed, and another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// Stored bytes differ from their record.
    #[error("{0}")]
    Damaged(&'static str),
    /// A bug or a corrupt document; see [`Self::internal`].
    #[error("{0}")]
    Internal(&'static str),
}

impl From<Unreadable> for StoreError {
    fn from(error: Unreadable) -> Self {
        Self::internal(
            "failed to read a stored setting; see `enfilade doctor`",
            error,
        )
    }
}

impl StoreError {
    /// Logs the cause, which only administrators may see.
    pub(super) fn internal(message: &'static str, cause: impl std::fmt::Display) -> Self {
        tracing::error!(%cause, "{message}");
        Self::Internal(message)
    }
}
