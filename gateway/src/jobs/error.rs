//! The errors of jobs.

use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::error::MetadataError;
use enfilade_remote::RemoteError;

use crate::path::types::{ReadError, TierError};
use crate::path::view::StaleView;
use crate::store::StoreError;
use crate::store::kms::KmsError;

/// A failure of a job, classified by how the job continues.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// The task lost its lease, or the job was paused, cancelled or suspended.
    #[error("the job was interrupted")]
    Interrupted,
    /// The cause may pass: the task backs off, and resumes at its cursor.
    #[error("{0}")]
    Retry(String),
    /// Repeating does not help. A visit is counted and passed; a task fails its job.
    #[error("{0}")]
    Failed(String),
    /// A provider is restoring the data. The job goes on with other versions, and returns later.
    #[error("{0}")]
    Waiting(String),
}

impl From<MetadataError> for JobError {
    fn from(error: MetadataError) -> Self {
        match error {
            MetadataError::Recovering => Self::Interrupted,
            // Even an invalid request must not end a job, or drop a queue's entry.
            error => Self::Retry(error.to_string()),
        }
    }
}

/// An administrator can replace the document.
impl From<Unreadable> for JobError {
    fn from(error: Unreadable) -> Self {
        Self::Retry(error.to_string())
    }
}

impl From<StaleView> for JobError {
    fn from(error: StaleView) -> Self {
        Self::Retry(error.to_string())
    }
}

impl From<RemoteError> for JobError {
    fn from(error: RemoteError) -> Self {
        Self::Retry(error.to_string())
    }
}

impl From<TierError> for JobError {
    fn from(error: TierError) -> Self {
        match error {
            TierError::Unavailable(_) => Self::Retry(error.to_string()),
            TierError::Damaged(_) => Self::Failed(error.to_string()),
            TierError::Offline(_) => Self::Waiting(error.to_string()),
        }
    }
}

impl From<ReadError> for JobError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Tier(error) => error.into(),
            ReadError::Metadata(error) => error.into(),
            ReadError::Gone(_) | ReadError::Busy => Self::Retry(error.to_string()),
            // One unreadable version must not hold up the others.
            ReadError::Lost { .. }
            | ReadError::Mismatch(_)
            | ReadError::Undecryptable(_)
            | ReadError::Undecodable(_) => Self::Failed(error.to_string()),
        }
    }
}

impl From<StoreError> for JobError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Metadata(error) => error.into(),
            StoreError::Read(error) => error.into(),
            // One version whose key is unusable must not hold up the others.
            StoreError::Kms(KmsError::NoSuchKey(_) | KmsError::Corrupt)
            | StoreError::Attached(_)
            | StoreError::Damaged(_) => Self::Failed(error.to_string()),
            StoreError::Kms(KmsError::Unavailable(_))
            | StoreError::Blocked(_)
            | StoreError::BucketDeleted
            | StoreError::BucketReplaced
            | StoreError::QuotaExceeded(_)
            | StoreError::Unavailable(_)
            | StoreError::Internal(_) => Self::Retry(error.to_string()),
        }
    }
}
