//! The error of a query, with the code that S3 Select reports for it.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// The result of parsing or evaluating a query.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A fault in a query or in the data that it reads. Running the query again gives the same error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", .0.message)]
pub struct Error(Box<Detail>);

/// Boxed, so that results stay small in the loop over records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Detail {
    code: Cow<'static, str>,
    message: String,
}

impl Error {
    /// Creates an error with one of AWS's codes, such as `CSVParsingError`.
    #[cold]
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self(Box::new(Detail {
            code: code.into(),
            message: message.into(),
        }))
    }

    /// The S3 error code.
    pub fn code(&self) -> &str {
        &self.0.code
    }

    /// The explanation for the user.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Whether a limit on the work or the memory for one record caused the error.
    pub(super) fn is_limit(&self) -> bool {
        matches!(self.code(), "UnsupportedSqlStructure" | "OverMaxRecordSize")
    }

    /// Replaces the message and keeps the code.
    pub(crate) fn with_message(mut self, message: String) -> Self {
        self.0.message = message;
        self
    }

    /// Names the record in which the error occurred.
    #[must_use]
    pub fn in_record(mut self, number: u64) -> Self {
        self.0.message = format!("record {number}: {}", self.0.message);
        self
    }
}

/// Quotes the start of a user's text for a message, with control characters escaped.
pub(super) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}
