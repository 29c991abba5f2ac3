//! The error of every request to a remote.

use std::error::Error;
use std::io;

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
}

/// A response with an error status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorResponse {
    /// The HTTP status.
    pub status: StatusCode,
    /// The remote's error code, such as `SlowDown`; empty if it sent none.
    pub code: String,
    /// The code with the remote's message, as an error quotes them.
    pub detail: String,
}

impl ErrorResponse {
    pub(crate) fn text(&self) -> String {
        match self.detail.as_str() {
            "" => self.status.to_string(),
            detail => format!("{}: {detail}", self.status),
        }
    }

    /// The failure of the given kind, which is a variant of [`RemoteError`].
    pub(crate) fn failure(self, kind: fn(String) -> RemoteError) -> RemoteFailure {
        RemoteFailure {
            error: kind(self.text()),
            response: Some(self),
        }
    }
}

/// An error with the response that caused it. Decisions use these values, never the error's text,
/// which also holds the names of objects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct RemoteFailure {
    /// The kind and the text.
    pub error: RemoteError,
    /// `None` if the remote did not respond with an error status.
    pub response: Option<ErrorResponse>,
}

impl RemoteFailure {
    /// Whether the remote responded with this status.
    #[must_use]
    pub fn has_status(&self, status: StatusCode) -> bool {
        (self.response.as_ref()).is_some_and(|response| response.status == status)
    }

    /// The remote's error code; empty without one.
    #[must_use]
    pub fn code(&self) -> &str {
        self.response.as_ref().map_or("", |response| &response.code)
    }

    /// Whether it is a [`RemoteError::NotFound`].
    #[must_use]
    pub const fn is_not_found(&self) -> bool {
        matches!(self.error, RemoteError::NotFound(_))
    }

    /// Whether it is a [`RemoteError::Unavailable`].
    #[must_use]
    pub const fn is_unavailable(&self) -> bool {
        matches!(self.error, RemoteError::Unavailable(_))
    }

    pub(crate) fn context(self, context: impl std::fmt::Display) -> Self {
        let error = self.error.context(context);
        Self { error, ..self }
    }
}

impl From<ErrorResponse> for RemoteFailure {
    /// Classifies the response by its status.
    fn from(response: ErrorResponse) -> Self {
        let kind = match response.status.as_u16() {
            401 | 403 => RemoteError::Denied,
            404 => RemoteError::NotFound,
            412 | 416 => RemoteError::Changed,
            408 | 409 | 429 => RemoteError::Unavailable,
            300..=499 | 501 => RemoteError::Rejected,
            _ => RemoteError::Unavailable,
        };
        response.failure(kind)
    }
}

/// For callers that decide by the kind alone.
impl From<RemoteFailure> for RemoteError {
    fn from(failure: RemoteFailure) -> Self {
        failure.error
    }
}

impl From<RemoteError> for RemoteFailure {
    fn from(error: RemoteError) -> Self {
        let response = None;
        Self { error, response }
    }
}

/// The first error of type `E` in a chain of sources, also within an [`io::Error`].
pub fn find_cause<'e, E: Error + 'static>(error: &'e (dyn Error + 'static)) -> Option<&'e E> {
    let below = |error: &&'e (dyn Error + 'static)| match error.downcast_ref::<io::Error>() {
        // Its `source` skips the error that it wraps.
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => (*error).source(),
    };
    std::iter::successors(Some(error), below).find_map(|error| error.downcast_ref())
}

/// Makes a remote's text safe for one line of a log or a terminal.
pub(crate) fn printable(text: &str) -> String {
    let characters = text.trim().chars().take(QUOTE_MAX);
    characters
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

/// The last error in the chain of sources. The outer ones repeat it, with URLs that may be signed.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    printable(&chain.last().unwrap_or(error).to_string())
}
