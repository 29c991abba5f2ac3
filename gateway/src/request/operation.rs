//! Selects the operation of a request and decides what happens to each query parameter.
//!
//! S3 selects operations by subresources: parameters without a value. An unknown one on a write is
//! refused, because `DELETE /bucket?something-new` would otherwise delete the bucket.

use s3s::S3Result;

use crate::request::{Head, Target};
use crate::s3::errors;

/// Subresources of buckets that some operation does not implement.
const OF_BUCKETS: [&str; 28] = [
    "abac",
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "encryption",
    "events",
    "intelligent-tiering",
    "inventory",
    "lifecycle",
    "logging",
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
    "requestPayment",
    "session",
    "tagging",
    "versioning",
    "website",
];

/// The same for objects.
const OF_OBJECTS: [&str; 10] = [
    "acl",
    "annotation",
    "encryption",
    "legal-hold",
    "renameObject",
    "restore",
    "retention",
    "select",
    "tagging",
    "torrent",
];

/// Parameters of other operations. A write that ignored one would act on something else than the
/// client means: `PUT /bucket/key?partNumber=1` would replace the object with a part.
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

const BUCKETS: &[&str] = &[
    "bucket-region",
    "continuation-token",
    "max-buckets",
    "prefix",
];
const OBJECTS: &[&str] = &[
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "list-type",
    "marker",
    "max-keys",
    "prefix",
    "start-after",
];
const UPLOADS: &[&str] = &[
    "delimiter",
    "encoding-type",
    "key-marker",
    "max-uploads",
    "prefix",
    "upload-id-marker",
    "uploads",
];
const VERSIONS: &[&str] = &[
    "delimiter",
    "encoding-type",
    "key-marker",
    "max-keys",
    "prefix",
    "version-id-marker",
    "versions",
];
const PARTS: &[&str] = &["max-parts", "part-number-marker", "uploadId"];
const PART: &[&str] = &["partNumber", "uploadId"];
const READ: &[&str] = &["partNumber", "versionId"];
const ATTRIBUTES: &[&str] = &["attributes", "versionId"];

/// An implemented operation.
pub(crate) struct Operation {
    /// The name in the S3 API.
    pub(crate) name: &'static str,
    /// Whether the operation changes nothing.
    pub(crate) is_read: bool,
    /// The query parameters that s3s parses.
    parameters: &'static [&'static str],
}

impl Operation {
    /// Selects the operation. s3s selects the same one, because it sees only this one's parameters.
    ///
    /// # Errors
    /// `NotImplemented` when the method has no operation on the target.
    pub(crate) fn of(head: &Head) -> S3Result<Self> {
        use Target::{Bucket, Object, Service};
        let has = |name| head.parameter(name).is_some();
        let copy = head.headers.contains_key("x-amz-copy-source")
            || head.header_or_parameter("x-amz-copy-source").is_some();
        let part = has("partNumber") && has("uploadId");
        let second = head.parameter("list-type") == Some("2");
        let method = head.method.as_str();
        let (name, parameters): (_, &[&str]) = match (method, head.target) {
            ("GET", Service) => ("ListBuckets", BUCKETS),
            ("GET", Bucket) if has("location") => ("GetBucketLocation", &["location"]),
            ("GET", Bucket) if has("versioning") => ("GetBucketVersioning", &["versioning"]),
            ("GET", Bucket) if has("uploads") => ("ListMultipartUploads", UPLOADS),
            ("GET", Bucket) if has("versions") => ("ListObjectVersions", VERSIONS),
            ("GET", Bucket) if second => ("ListObjectsV2", OBJECTS),
            ("GET", Bucket) => ("ListObjects", OBJECTS),
            ("HEAD", Bucket) => ("HeadBucket", &[]),
            ("PUT", Bucket) if has("versioning") => ("PutBucketVersioning", &["versioning"]),
            ("PUT", Bucket) => ("CreateBucket", &[]),
            ("POST", Bucket) if has("delete") => ("DeleteObjects", &["delete"]),
            ("DELETE", Bucket) => ("DeleteBucket", &[]),
            ("GET", Object) if has("attributes") => ("GetObjectAttributes", ATTRIBUTES),
            ("GET", Object) if has("tagging") => ("GetObjectTagging", &["tagging", "versionId"]),
            ("GET", Object) if has("uploadId") => ("ListParts", PARTS),
            ("GET", Object) => ("GetObject", READ),
            ("HEAD", Object) => ("HeadObject", READ),
            ("PUT", Object) if part && copy => ("UploadPartCopy", PART),
            ("PUT", Object) if part => ("UploadPart", PART),
            ("PUT", Object) if copy => ("CopyObject", &[]),
            ("PUT", Object) => ("PutObject", &[]),
            ("POST", Object) if has("uploads") => ("CreateMultipartUpload", &["uploads"]),
            ("POST", Object) if has("uploadId") => ("CompleteMultipartUpload", &["uploadId"]),
            ("DELETE", Object) if has("uploadId") => ("AbortMultipartUpload", &["uploadId"]),
            ("DELETE", Object) => ("DeleteObject", &["versionId"]),
            _ => return Err(errors::not_implemented(format!("this {method} request"))),
        };
        let is_read = matches!(method, "GET" | "HEAD");
        Ok(Self {
            name,
            is_read,
            parameters,
        })
    }

    /// Whether the request body is an XML document.
    pub(crate) fn has_xml_body(&self) -> bool {
        matches!(
            self.name,
            "CompleteMultipartUpload" | "CreateBucket" | "DeleteObjects" | "PutBucketVersioning"
        )
    }

    /// Whether the operation reads the content or the attributes of an object.
    pub(super) fn reads_object(&self) -> bool {
        matches!(
            self.name,
            "GetObject" | "GetObjectAttributes" | "HeadObject"
        )
    }

    /// Whether the operation is a write that evaluates preconditions.
    pub(super) fn is_conditional_write(&self) -> bool {
        matches!(
            self.name,
            "CompleteMultipartUpload"
                | "CopyObject"
                | "CreateMultipartUpload"
                | "DeleteObject"
                | "PutObject"
        )
    }

    /// The parameters to pass to s3s; the others are ignored.
    ///
    /// # Errors
    /// `NotImplemented` for a parameter that must not be ignored.
    pub(super) fn parameters<'h>(&self, head: &'h Head) -> S3Result<Vec<&'h (String, String)>> {
        let subresources: &[&str] = match head.target {
            Target::Service => &[],
            Target::Bucket => &OF_BUCKETS,
            Target::Object => &OF_OBJECTS,
        };
        let mut kept = Vec::new();
        for pair in &head.query {
            let (name, value) = (pair.0.as_str(), pair.1.as_str());
            if self.parameters.contains(&name) {
                if !value.is_empty() || !DEFAULTED.contains(&name) {
                    kept.push(pair);
                }
                continue;
            }
            let refused = match self.is_read {
                true => subresources.contains(&name),
                false => self.changes_write(name, value),
            };
            if refused {
                return Err(errors::not_implemented(format!(
                    "the query parameter {name}"
                )));
            }
        }
        Ok(kept)
    }

    /// Whether a parameter that this write does not take could ask for another operation.
    fn changes_write(&self, name: &str, value: &str) -> bool {
        // S3 reserves `x-` for applications; `x-amz-*` is examined as a header.
        let reserved = name.starts_with("x-") || name.starts_with("X-");
        let signing = ["AWSAccessKeyId", "Expires", "Signature"].contains(&name);
        let mut known = OF_BUCKETS.iter().chain(&OF_OBJECTS).chain(&SELECTORS);
        let suspect = value.is_empty()
            || self.name == "DeleteBucket"
            || known.any(|known| known.eq_ignore_ascii_case(name));
        suspect && !reserved && !signing
    }
}
