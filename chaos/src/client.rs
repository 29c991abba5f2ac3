//! The client interface of the store. Each request is attempted once.
//!
//! A retry would hide the effect of the first attempt. An ambiguous response is reported as an
//! unknown outcome.

mod connector;
pub(crate) mod keep_alive;
#[cfg(test)]
pub(crate) mod memory;
pub(crate) mod raw;
mod s3;
#[cfg(test)]
mod tests;

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

use crate::history::{Entry, Outcome, Value};
use crate::workload::body::Body;

pub(crate) use s3::{S3, Version};

/// The reason why an operation did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The condition did not hold; nothing was written.
    Conflict,
    /// The request was definitely refused; nothing was written.
    Refused(String),
    /// The outcome is unknown.
    Unknown(String),
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Outcome {
        match failure {
            Failure::Conflict => Outcome::Conflict,
            Failure::Refused(why) => Outcome::Refused { why },
            Failure::Unknown(why) => Outcome::Unknown { why },
        }
    }
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    None,
    /// `If-None-Match: *`
    Absent,
}

/// A bucket of objects. `Ok` of a write means that it was acked.
#[async_trait]
pub(crate) trait Store: Send + Sync {
    /// Writes an object and returns its ETag, without quotes.
    async fn put(&self, key: &str, body: Body, condition: Condition) -> Result<String, Failure>;

    /// Deletes an object. Deleting a missing key succeeds.
    async fn delete(&self, key: &str) -> Result<(), Failure>;

    /// Reads a whole object, to its last byte; `None` when there is no such key.
    async fn get(&self, key: &str) -> Result<Option<Value>, Failure>;

    /// Reads some bytes of an object.
    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, Failure>;

    /// Returns all pages of a listing, in the order received.
    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Failure>;
}
