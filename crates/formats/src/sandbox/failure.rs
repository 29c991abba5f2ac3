//! The ways in which work in a child fails.

use std::fmt::Display;

/// The most characters of a child's text that an error repeats.
const TEXT_MAX: usize = 400;

/// The error of a [`Source`](super::Source), which [`Failure::Read`] returns unchanged.
pub type SourceError = Box<dyn std::error::Error + Send + Sync>;

/// The reason why a child gave no result.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The file is damaged, or made its parser crash or exceed a limit. A retry would fail too.
    #[error("{0}")]
    Fault(String),
    /// The query is invalid, or failed on a row.
    #[error(transparent)]
    Query(#[from] enfilade_query::Error),
    /// A range of the object could not be read.
    #[error("failed to read the object: {0}")]
    Read(SourceError),
    /// The child could not be started, or something else on the machine stopped it.
    #[error("failed to run a child process: {0}")]
    Unavailable(String),
}

impl Failure {
    /// Whether the failure says nothing about the file, so that a retry may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Read(_) | Self::Unavailable(_))
    }

    pub(crate) fn fault(cause: impl Display) -> Self {
        Self::Fault(one_line(&cause.to_string()))
    }

    pub(super) fn unavailable(cause: impl Display) -> Self {
        Self::Unavailable(one_line(&cause.to_string()))
    }

    pub(super) fn garbled(cause: impl Display) -> Self {
        Self::fault(format_args!("the parser sent an invalid message: {cause}"))
    }
}

/// Shortens text that may quote the file, and replaces its control characters.
fn one_line(text: &str) -> String {
    let characters = text.trim().chars().take(TEXT_MAX);
    characters
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}
