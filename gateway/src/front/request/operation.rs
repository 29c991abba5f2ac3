//! Selects the operation of a request and decides what happens to each query parameter.
//!
//! S3 selects operations by subresources: parameters without a value. An unknown one is refused,
//! because `DELETE /bucket?something-new` would otherwise delete the bucket, and a GET list it.

use http::header::AUTHORIZATION;
use s3s::{S3Error, S3Result};

use crate::front::auth::Action;
use crate::front::request::{Head, Target};
use crate::front::s3::{OPERATIONS, errors};
use crate::store::text::xml::is_forbidden;

const COPY_SOURCE: &str = "x-amz-copy-source";

/// Parameters that select an operation on the service other than ListBuckets.
const OF_SERVICE: [&str; 2] = ["events", "max-directory-buckets"];

/// Subresources of buckets that some operation does not implement.
const OF_BUCKETS: [&str; 34] = [
    "abac",
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "default-storage-class",
    "encryption",
    "events",
    "intelligent-tiering",
    "inventory",
    "lifecycle",
    "logging",
    "metadataAnnotationTable",
    "metadataConfiguration",
    "metadataInventoryTable",
    "metadataJournalTable",
    "metadataTable",
    "metrics",
    "notification",
    "object-lock",
    "ownershipControls",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "replication",
    "replication-check",
    "replication-metrics",
    "replication-reset",
    "replication-reset-status",
    "requestPayment",
    "session",
    "tagging",
    "versioning",
    "website",
];

/// Subresources of objects that some operation does not implement.
const OF_OBJECTS: [&str; 11] = [
    "acl",
    "annotation",
    "encryption",
    "lambdaArn",
    "legal-hold",
    "renameObject",
    "restore",
    "retention",
    "select",
    "tagging",
    "torrent",
];

/// Parameters of other operations. A write that ignored one would not do what the client means:
/// `PUT /bucket/key?partNumber=1` would replace the object with a part.
const SELECTORS: [&str; 10] = [
    "append",
    "attributes",
    "delete",
    "location",
    "partNumber",
    "position",
    "uploadId",
    "uploads",
    "versionId",
    "versions",
];

/// Numbers and flags for which an empty value means the default.
const DEFAULTED: [&str; 6] = [
    "fetch-owner",
    "max-buckets",
    "max-keys",
    "max-parts",
    "max-uploads",
    "part-number-marker",
];

/// Customary cache busters and link decorations that look like subresources. Case and hyphens
/// do not count.
const DECORATIONS: [&str; 13] = [
    "bust",
    "cachebust",
    "cachebuster",
    "download",
    "fbclid",
    "gclid",
    "inline",
    "nocache",
    "rand",
    "random",
    "raw",
    "ref",
    "timestamp",
];

/// A condition on a request that distinguishes operations with the same method and target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Selector {
    /// The query has this parameter.
    Query(&'static str),
    /// The query has this parameter with this value.
    QueryValue(&'static str, &'static str),
    /// The request has `x-amz-copy-source`, as a header or as a query parameter.
    CopySource,
}

impl Selector {
    fn matches(self, head: &Head) -> bool {
        match self {
            Self::Query(name) => head.parameter(name).is_some(),
            Self::QueryValue(name, value) => head.parameter(name) == Some(value),
            Self::CopySource => {
                head.headers.contains_key(COPY_SOURCE)
                    || head.header_or_parameter(COPY_SOURCE).is_some()
            }
        }
    }
}

/// How the service passes the request body to s3s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyKind {
    /// The body is ignored. s3s receives an empty one, so it cannot buffer outside the XML budget.
    Empty,
    /// An XML document, buffered under the XML budget.
    Xml,
    /// A policy, buffered under the XML budget.
    Json,
    /// Object data, streamed to the handler.
    Stream,
}

/// A property of an operation that changes how its requests are validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flag {
    /// Reads an object's content or attributes, and accepts `response-*` parameters.
    ReadsObject,
    /// A write that evaluates preconditions. Other writes reject them.
    Conditional,
    /// Ignores `If-None-Match: *` instead of rejecting it.
    IgnoresIfAbsent,
    /// Accepts `x-amz-copy-source-range`.
    CopiesRange,
    /// Rejects unknown query parameters even when they have a value.
    StrictQuery,
    /// The checksum headers describe the object, not the request body.
    ObjectChecksum,
    /// The body names the objects to act on, and the handler authorizes each.
    KeysInBody,
    /// The decision can depend on the object's record, so the handler authorizes with it.
    ObjectAccess,
    /// Acts on the caller's account, not on an existing bucket.
    OfAccount,
    /// Adds to an upload, whose creation carried the headers that policies test.
    ContinuesUpload,
    /// The response contains the object's URL.
    ReturnsUrl,
}

/// An implemented operation: one row of [`OPERATIONS`].
#[derive(Debug)]
pub(crate) struct Operation {
    /// The name in the S3 API, and the `operation` label of request metrics.
    pub(crate) name: &'static str,
    pub(crate) method: &'static str,
    pub(crate) target: Target,
    /// The conditions that a request must all meet.
    pub(crate) selectors: &'static [Selector],
    /// The query parameters that s3s parses, in addition to those in `selectors`.
    pub(crate) parameters: &'static [&'static str],
    /// The groups of [`headers`](super::headers) that the handler acts on.
    pub(crate) headers: &'static [&'static [&'static str]],
    pub(crate) body: BodyKind,
    pub(crate) action: Action,
    pub(crate) flags: &'static [Flag],
}

impl Operation {
    /// Selects the first row that matches a request. s3s selects the same operation, because it
    /// sees only this row's parameters.
    ///
    /// # Errors
    /// `NotImplemented` when the method has no operation on the target.
    pub(crate) fn of(head: &Head) -> S3Result<&'static Self> {
        let method = head.method.as_str();
        let matches = |row: &&Self| {
            (row.method, row.target) == (method, head.target)
                && row.selectors.iter().all(|selector| selector.matches(head))
        };
        let unknown = || errors::not_implemented(format!("this {method} request"));
        OPERATIONS.iter().find(matches).ok_or_else(unknown)
    }

    /// Whether the operation changes nothing.
    pub(crate) fn is_read(&self) -> bool {
        matches!(self.method, "GET" | "HEAD")
    }

    /// Whether the operation copies from another object.
    pub(crate) fn is_copy(&self) -> bool {
        self.selectors.contains(&Selector::CopySource)
    }

    /// Whether the operation reads the data of an object, and not just its record.
    pub(crate) fn reads_data(&self) -> bool {
        matches!(self.name, "GetObject" | "SelectObjectContent") || self.is_copy()
    }

    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// Whether the operation acts on a header that only some operations do.
    pub(super) fn honors(&self, header: &str) -> bool {
        self.headers.iter().any(|group| group.contains(&header))
    }

    fn accepts(&self, parameter: &str) -> bool {
        let selects = |selector: &Selector| match selector {
            Selector::Query(name) | Selector::QueryValue(name, _) => *name == parameter,
            Selector::CopySource => false,
        };
        self.parameters.contains(&parameter) || self.selectors.iter().any(selects)
    }

    /// The parameters to pass to s3s; the others are ignored.
    ///
    /// # Errors
    /// `NotImplemented` for a parameter that must not be ignored.
    pub(super) fn parameters(&self, head: &Head) -> S3Result<Vec<(String, String)>> {
        self.check_intended(head)?;
        let subresources: &[&str] = match head.target {
            Target::Service => &OF_SERVICE,
            Target::Bucket => &OF_BUCKETS,
            Target::Object => &OF_OBJECTS,
        };
        let mut kept: Vec<(String, String)> = Vec::new();
        for pair in &head.query {
            let (name, value) = (pair.0.as_str(), pair.1.as_str());
            if self.accepts(name) {
                // Authorization and the handler must not see different values.
                if kept.iter().any(|(other, _)| other == name) {
                    let text = format!("The query parameter {name} is repeated");
                    return Err(errors::invalid_request(text));
                }
                // s3s would repeat the value in its error, and then fail to serialize that.
                let is_typed = DEFAULTED.contains(&name) || name == "partNumber";
                if is_typed && value.contains(is_forbidden) {
                    let text =
                        format!("The query parameter {name} has the invalid value {value:?}");
                    return Err(errors::invalid_argument(text));
                }
                if !value.is_empty() || !DEFAULTED.contains(&name) {
                    kept.push(pair.clone());
                }
                continue;
            }
            let refused = match self.is_read() {
                true => subresources.contains(&name),
                false => self.changes_write(name, value),
            };
            if refused {
                return Err(self.unsupported(name));
            }
        }
        Ok(kept)
    }

    /// Checks that the client means this operation, and not an unknown one with the same method
    /// and target.
    ///
    /// # Errors
    /// `NotImplemented` when the query names another operation.
    pub(crate) fn check_intended(&self, head: &Head) -> S3Result<()> {
        // Pages append arbitrary words to public and presigned links; SDKs sign in the header.
        let is_link = matches!(self.name, "GetObject" | "HeadObject")
            && !head.headers.contains_key(AUTHORIZATION);
        for (name, value) in &head.query {
            let is_other = match (name.as_str(), value.as_str()) {
                (_, "") => !is_link && !self.accepts(name) && resembles_subresource(name),
                ("x-id", id) => resembles_operation(id) && !self.is_named(id),
                ("list-type", version) => self.name == "ListObjects" && version != "1",
                _ => false,
            };
            if is_other {
                let parameter = format!("{name}={value}");
                return Err(self.unsupported(parameter.trim_end_matches('=')));
            }
        }
        Ok(())
    }

    /// Whether `id` is this operation's name or its deprecated one. A download link also serves
    /// HEAD.
    fn is_named(&self, id: &str) -> bool {
        matches!(self.name.strip_prefix(id), Some("" | "Configuration"))
            || (self.name, id) == ("HeadObject", "GetObject")
    }

    fn unsupported(&self, parameter: &str) -> S3Error {
        let what = format!("the query parameter {}", parameter.escape_debug());
        let advice = format!("Remove the parameter only if you mean {}", self.name);
        errors::unsupported(self.method, &what, &advice)
    }

    /// Whether a parameter that this write does not take could ask for another operation.
    fn changes_write(&self, name: &str, value: &str) -> bool {
        // S3 reserves `x-` for applications; `x-amz-*` is examined as a header.
        let reserved = name.starts_with("x-") || name.starts_with("X-");
        let signing = ["AWSAccessKeyId", "Expires", "Signature"].contains(&name);
        let mut known = OF_BUCKETS.iter().chain(&OF_OBJECTS).chain(&SELECTORS);
        let suspect = value.is_empty()
            || self.has(Flag::StrictQuery)
            || known.any(|known| known.eq_ignore_ascii_case(name));
        suspect && !reserved && !signing
    }
}

/// Whether an `x-id` has the form of an operation's name, and not of an application's own id.
fn resembles_operation(id: &str) -> bool {
    matches!(id.as_bytes(), [b'A'..=b'Z', b'a'..=b'z', ..])
}

/// Whether a parameter without a value could select an operation. Subresources are words, unlike
/// timestamps, hashes and `utm_source`. Clients also send unset options with empty values.
fn resembles_subresource(name: &str) -> bool {
    let is_word = name.len() >= 3
        && name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && name.bytes().filter(u8::is_ascii_digit).count() <= 1;
    let lower = name.to_ascii_lowercase();
    let is_option = lower.starts_with("x-")
        || lower.starts_with("response-")
        || ["content-md5", "content-type"].contains(&lower.as_str())
        || OPERATIONS.iter().any(|row| row.parameters.contains(&name));
    is_word && !is_option && !DECORATIONS.contains(&lower.replace('-', "").as_str())
}
