//! Refuses writes to a bucket that an import or a recovery has not finished filling.

use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::root::Bucket;

use super::{JobSpec, READ_ONLY, catalog};

/// The kind of the document of a bucket that a live import has created.
pub(crate) const LIVE_IMPORT: &str = "live-import";

/// Whether a bucket is read-only.
pub(crate) fn applies(documents: &Documents, bucket: &Bucket) -> bool {
    (documents.get(&DocumentKey::bucket(bucket.id, READ_ONLY))).is_some()
}

/// The reason that a client may not change a bucket, if it has a [`READ_ONLY`] document. `removes`
/// tells whether the change is a delete.
pub(crate) fn objection(documents: &Documents, bucket: &Bucket, removes: bool) -> Option<String> {
    if !applies(documents, bucket) {
        return None;
    }
    if (documents.get(&DocumentKey::bucket(bucket.id, LIVE_IMPORT))).is_some() {
        let text = "The bucket follows the source of its import, and is read-only until \
                    `enfilade import --cut-over`";
        return Some(text.to_owned());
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
        None if removes => return None,
        None => "The bucket is read-only because its import or recovery did not finish. Run it \
                 again, or delete the bucket"
            .to_owned(),
    };
    Some(text)
}
