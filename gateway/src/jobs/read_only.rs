//! Refuses S3 writes to a bucket that an import or a recovery has not listed completely.

use enfilade_core::api::document::{DocumentKey, Documents};
use enfilade_core::api::root::Bucket;
use http::StatusCode;
use s3s::S3Result;

use super::{JobSpec, READ_ONLY, catalog};
use crate::front::request::Operation;
use crate::front::s3::errors;

/// The operations that remove a bucket whose job was cancelled or has failed.
const REMOVALS: [&str; 3] = ["DeleteBucket", "DeleteObject", "DeleteObjects"];

/// Whether a bucket is read-only.
pub(crate) fn applies(documents: &Documents, bucket: &Bucket) -> bool {
    (documents.get(&DocumentKey::bucket(bucket.id, READ_ONLY))).is_some()
}

/// Checks an operation against the bucket's [`READ_ONLY`] document.
///
/// # Errors
/// 409 `InvalidBucketState` for a write.
pub(crate) fn check(documents: &Documents, bucket: &Bucket, operation: &Operation) -> S3Result<()> {
    if matches!(operation.method, "GET" | "HEAD") || !applies(documents, bucket) {
        return Ok(());
    }
    let fills = |(_, spec): &(_, JobSpec)| {
        let is_import = matches!(spec, JobSpec::Import { .. }) && spec.bucket() == Some(bucket.id);
        !spec.is_dry_run() && (is_import || matches!(spec, JobSpec::Recover { .. }))
    };
    let text = match catalog::unfinished(documents).into_iter().find(fills) {
        Some((id, spec)) => format!(
            "The bucket is read-only until the {} job has listed its objects. See `enfilade job \
             show {}`",
            spec.kind(),
            catalog::key(id).name
        ),
        None if REMOVALS.contains(&operation.name) => return Ok(()),
        None => "The bucket is read-only because its import or recovery did not finish. Run it \
                 again, or delete the bucket"
            .to_owned(),
    };
    Err(errors::custom(
        "InvalidBucketState",
        StatusCode::CONFLICT,
        text,
    ))
}
