//! The error of every request to a remote.

use http::StatusCode;

/// The longest text of a remote that an error repeats, in characters.
const QUOTE_MAX: usize = 400;

/// A request to a remote failed. The text never holds credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    /// The remote is reachable and does not have the object.
    #[error("{0}")]
    NotFound(String),
    /// The object is not the expected one: a precondition failed, or it is too short.
    #[error("{0}")]
    Changed(String),
    /// The remote refused the credentials; an administrator must update them.
    #[error("{0}")]
    Denied(String),
    /// The request or the configuration is invalid; a retry gives the same result.
    #[error("{0}")]
    Rejected(String),
    /// The remote is down, slow or throttling; retry later.
    #[error("{0}")]
    Unavailable(String),
    /// The object is in an offline class, and must be restored first.
    #[error("{0}")]
    Archived(String),
}

impl RemoteError {
    /// Puts `context` and a colon before the text.
    #[must_use]
    pub fn context(mut self, context: impl std::fmt::Display) -> Self {
        let (Self::NotFound(text)
        | Self::Changed(text)
        | Self::Denied(text)
        | Self::Rejected(text)
        | Self::Unavailable(text)
        | Self::Archived(text)) = &mut self;
        *text = format!("{context}: {text}");
        self
    }

    /// Classifies a response with an error status.
    pub(crate) fn from_status(status: StatusCode, detail: &str) -> Self {
        let text = match detail {
            "" => status.to_string(),
            _ => format!("{status}: {detail}"),
        };
        match status.as_u16() {
            401 | 403 => Self::Denied(text),
            404 => Self::NotFound(text),
            412 | 416 => Self::Changed(text),
            408 | 409 | 429 => Self::Unavailable(text),
            300..=499 | 501 => Self::Rejected(text),
            _ => Self::Unavailable(text),
        }
    }
}

/// Makes a remote's text safe for one line of a log or a terminal.
pub(crate) fn printable(text: &str) -> String {
    let characters = text.trim().chars().take(QUOTE_MAX);
    characters
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

/// The last error in the chain of sources. The outer ones repeat it, with URLs that may be signed.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    printable(&chain.last().unwrap_or(error).to_string())
}
