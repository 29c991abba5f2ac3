//! Headers with which MinIO's clients turn an S3 request into another operation.

use http::HeaderMap;
use s3s::S3Result;

use crate::front::request::Operation;
use crate::front::s3::errors;
use crate::store::replication::origin;

/// Refuses a request that would succeed without doing what one of these headers asks for.
pub(super) fn check(headers: &HeaderMap, operation: &Operation) -> S3Result<()> {
    for (name, value) in headers {
        let is_off = value.is_empty() || value.as_bytes().eq_ignore_ascii_case(b"false");
        let advice = match (name.as_str(), operation.name) {
            _ if is_off => continue,
            // Without force, these operations have the same result or fail.
            ("x-minio-force-create", "CreateBucket") | ("x-minio-force-delete", "DeleteBucket") => {
                continue;
            }
            ("x-minio-force-delete", _) => "List the versions and delete each",
            ("x-minio-extract", _) => "Download the archive and unpack it",
            // A replica only repeats the metadata that its source has stored.
            (
                "x-amz-meta-snowball-auto-extract",
                "PutObject" | "PostObject" | "CreateMultipartUpload",
            ) if !headers.contains_key(origin::HEADER) => "Upload each file as an object",
            (other, _) if other.starts_with("x-minio-") && !operation.is_read() => "Remove it",
            _ => continue,
        };
        let what = format!("MinIO's header {name}");
        return Err(errors::unsupported(operation.name, &what, advice));
    }
    Ok(())
}
