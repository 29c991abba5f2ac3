//! The errors of jobs.

use enfilade_core::api::error::MetadataError;
use enfilade_remote::RemoteError;

use crate::path::types::TierError;
use crate::path::view::StaleView;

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
        }
    }
}
