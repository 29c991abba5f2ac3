//! The description of a page of a search, whose JSON the gateway writes directly.

#![expect(dead_code, reason = "these types are only described, never built")]

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

/// One page of a search. It ends at `limit` objects, at 2 MiB, or after about a second.
#[derive(ToSchema)]
pub(crate) struct SearchPage {
    /// The current versions that match, in key order. May be empty even if more pages follow.
    objects: Vec<FoundObject>,
    /// The `after` of the next page; `null` on the last page.
    #[schema(required)]
    next: Option<String>,
    /// The texts of the expression that miss keys or values whose accents are stored differently.
    warnings: Vec<String>,
}

/// An object that a search found. Fields that it lacks, or that the caller may not see, are
/// omitted. Further members are its extracted fields, nested by group, as in
/// `"video": {"height": 2160}`.
#[derive(Serialize, ToSchema)]
struct FoundObject {
    key: String,
    size: u64,
    /// The time of its creation, in RFC 3339.
    #[serde(default)]
    modified: String,
    /// The last recorded read, in RFC 3339.
    #[serde(default)]
    accessed: String,
    /// The ETag, without quotes.
    etag: String,
    #[serde(default)]
    content_type: String,
    /// The storage class, or the tier of a migrated object.
    #[serde(default)]
    class: String,
    /// `local`, `premigrated` (also on a tier), or `migrated` (only on a tier or at an import's
    /// source).
    location: String,
    #[serde(default)]
    tags: BTreeMap<String, String>,
    /// The headers `x-amz-meta-NAME`, by name.
    #[serde(default)]
    meta: BTreeMap<String, String>,
    #[serde(flatten)]
    extracted: BTreeMap<String, serde_json::Value>,
}
