//! Metadata service errors, classified by how the caller should react.

use serde::{Deserialize, Serialize};

/// A failed metadata request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MetadataError {
    /// The request had no effect: retry later (S3: 503).
    #[error("metadata service unavailable: {0}")]
    Unavailable(String),
    /// The write may or may not be committed. Retry with the same request id, or return 503; never
    /// delete the blob that it references (PROTOCOLS 2).
    #[error("outcome of the write unknown: {0}")]
    UnknownOutcome(String),
    /// This replica is not the group's leader. Clients follow the redirect internally and do not
    /// return this error.
    #[error("not the leader of the group (leader: {leader:?})")]
    NotLeader {
        /// Raft id (enclosure id) of the leader, if known.
        leader: Option<u64>,
    },
    /// The route is stale: refresh the root state. Clients do so automatically.
    #[error("stale route: {0}")]
    StaleRoute(String),
    /// The caller belongs to another cluster or incarnation, or lacks the cluster's credential: do
    /// not retry.
    #[error("refused: {0}")]
    Forbidden(String),
    /// The metadata device has reached a fill limit (PROTOCOLS 8): return 503 until space is freed.
    #[error("metadata device full: {0}")]
    Full(String),
    /// The request is invalid: do not retry.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// A row or message could not be decoded, due to a bug or a newer format: do not retry.
    #[error("undecodable: {0}")]
    Undecodable(String),
    /// The cluster was restored and is read-only until an operator ends the recovery (PROTOCOLS 9):
    /// return 503.
    #[error("the cluster is read-only while it recovers from a restore")]
    Recovering,
}

/// The error for a write that was given up before any attempt could have been applied.
pub(crate) fn abandoned() -> MetadataError {
    MetadataError::Unavailable(ABANDONED.to_owned())
}

const ABANDONED: &str = "the caller gave up the write before it was sent";

impl MetadataError {
    /// Whether a command was withheld, and had no effect, because its caller had given it up.
    pub fn is_abandoned(&self) -> bool {
        matches!(self, Self::Unavailable(text) if text == ABANDONED)
    }
}

/// Whether and how to retry a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// The request had no effect: retry with any id.
    Later,
    /// Retry only with the same request id.
    SameRequest,
    /// Retrying does not help.
    Never,
}

impl MetadataError {
    /// The retry policy for this error.
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Unavailable(_) | Self::NotLeader { .. } | Self::StaleRoute(_) => Retry::Later,
            Self::UnknownOutcome(_) => Retry::SameRequest,
            Self::Forbidden(_)
            | Self::Full(_)
            | Self::Invalid(_)
            | Self::Undecodable(_)
            | Self::Recovering => Retry::Never,
        }
    }
}
