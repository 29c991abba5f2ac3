//! The bucket or user that a quota or a QoS policy names.

use std::fmt;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A bucket or a user.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase", try_from = "Fields")]
pub enum SubjectName {
    Bucket(String),
    User(String),
}

#[derive(Deserialize)]
struct Fields {
    bucket: Option<String>,
    user: Option<String>,
}

impl TryFrom<Fields> for SubjectName {
    type Error = &'static str;

    fn try_from(fields: Fields) -> Result<Self, Self::Error> {
        Self::new(fields.bucket, fields.user)
    }
}

impl SubjectName {
    /// # Errors
    /// Unless exactly one of the two is given.
    pub fn new(bucket: Option<String>, user: Option<String>) -> Result<Self, &'static str> {
        match (bucket, user) {
            (Some(name), None) => Ok(Self::Bucket(name)),
            (None, Some(name)) => Ok(Self::User(name)),
            _ => Err("name either a bucket or a user"),
        }
    }

    /// `bucket` or `user`.
    pub const fn scope(&self) -> &'static str {
        match self {
            Self::Bucket(_) => "bucket",
            Self::User(_) => "user",
        }
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Bucket(name) | Self::User(name) => name,
        }
    }

    /// The subject as the query of a URL.
    pub fn query(&self) -> String {
        let name = utf8_percent_encode(self.name(), NON_ALPHANUMERIC);
        format!("{}={name}", self.scope())
    }
}

impl fmt::Display for SubjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.scope(), self.name().escape_debug())
    }
}
