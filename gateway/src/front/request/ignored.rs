//! Request headers that the operator has declared harmless.

use std::str::FromStr;

use http::HeaderName;
use serde::{Deserialize, Serialize};

use crate::front::request::headers;

/// Parts of the names of headers, also future ones, without which a request would expose, destroy
/// or misread data.
const PROTECTIVE: [&str; 13] = [
    "-checksum",
    "-copy-source",
    "-delete",
    "-encryption",
    "-expected-",
    "-extract",
    "-grant-",
    "-if-",
    "-mfa",
    "-object-lock",
    "-rename-",
    "-retention",
    "-write-offset",
];

/// The name of a request header that the gateway would refuse as unknown, and may drop instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct IgnoredHeader(String);

impl IgnoredHeader {
    pub(super) fn matches(&self, name: &HeaderName) -> bool {
        self.0 == name.as_str()
    }
}

impl FromStr for IgnoredHeader {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.to_ascii_lowercase();
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let cause = if !name.bytes().all(is_legal) || name.ends_with('-') {
            "it is not a header name; give one whole name, without a value or a wildcard"
        } else if !name.starts_with("x-amz-") && !name.starts_with("x-minio-") {
            "only x-amz-* and x-minio-* headers are refused as unknown; remove it from the list"
        } else if headers::is_implemented(&name) {
            "the gateway implements it; remove it from the list"
        } else if PROTECTIVE.iter().any(|part| name.contains(part)) {
            "it protects or selects data; configure the client not to send it"
        } else {
            return Ok(Self(name));
        };
        Err(format!("cannot ignore the header {text:?}: {cause}"))
    }
}

impl TryFrom<String> for IgnoredHeader {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_and_harmless_headers_can_be_ignored() {
        for name in ["X-Amz-New-Hint", "x-minio-source-mtime"] {
            assert_eq!(name.parse(), Ok(IgnoredHeader(name.to_lowercase())));
        }
        for (name, cause) in [
            ("x-amz-*", "not a header name"),
            ("x-amz-", "not a header name"),
            ("x-amz-a: b", "not a header name"),
            ("", "only x-amz-*"),
            ("If-Match", "only x-amz-*"),
            ("X-Amz-Acl", "implements"),
            ("x-amz-meta-colour", "implements"),
            ("x-amz-security-token", "implements"),
            ("x-amz-storage-class", "implements"),
            ("x-amz-checksum-sha512", "protects"),
            ("x-amz-if-match-size", "protects"),
            ("x-amz-object-lock-event-hold", "protects"),
            ("x-amz-server-side-encryption-new", "protects"),
            ("x-amz-write-offset-bytes", "protects"),
            ("x-minio-force-delete", "protects"),
        ] {
            let error = name.parse::<IgnoredHeader>().unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
