//! The text forms of metadata, which stored documents, clients and other stores have in common.

pub(crate) mod attributes;
pub(crate) mod iso8601;
pub(crate) mod tags;
pub(crate) mod xml;

use enfilade_placement::Stamp;

/// The S3 version id of what was written while versioning was not enabled.
pub(crate) const NULL: &str = "null";

/// The S3 version id of a version.
pub(crate) fn version_text(null: bool, stamp: Stamp) -> String {
    match null {
        true => NULL.to_owned(),
        false => stamp.to_string(),
    }
}
