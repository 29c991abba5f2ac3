//! Committed extents in the admin API.

use enfilade_placement::{Stamp, UploadId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `POST /admin/v1/buckets/NAME/extents`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExtentsRequest {
    /// The `next` of the previous page, unchanged.
    #[serde(default)]
    #[schema(value_type = Option<Object>)]
    pub after: Option<Cursor>,
}

/// A position in a bucket's listing: all versions first, then the parts of incomplete uploads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cursor {
    /// After this key and version; `None` starts at the beginning.
    Versions(Option<(String, Option<Stamp>)>),
    /// After this key and upload.
    Uploads(Option<(String, Option<UploadId>)>),
}

impl Default for Cursor {
    fn default() -> Self {
        Self::Versions(None)
    }
}

/// A page of the bucket's blobs that are stored in volumes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = ExtentsPage)]
pub struct Page {
    /// May be empty even if more pages follow.
    pub blobs: Vec<BlobPlace>,
    /// The cursor of the next page; `null` on the last page.
    #[schema(value_type = Option<Object>)]
    pub next: Option<Cursor>,
}

/// The location of a blob that is stored in volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlobPlace {
    /// The key of the object, version or upload that owns the blob.
    pub key: String,
    /// The blob id: 32 hexadecimal digits.
    pub blob: String,
    /// The length of the blob.
    pub bytes: u64,
    /// Data fragments per stripe.
    pub k: usize,
    /// Parity fragments per stripe.
    pub m: usize,
    /// The fragment size of a full stripe, in bytes.
    pub unit: u32,
    /// Whether the blob uses the shortened code, which stores one data fragment per stripe.
    pub shortened: bool,
    /// The extents, in stripe order.
    pub extents: Vec<ExtentPlace>,
    /// Whether the version has a verified copy on a tier.
    #[serde(skip)]
    pub on_tier: bool,
    /// The id of that version; `None` for a part of an upload.
    #[serde(skip)]
    pub version_id: Option<String>,
}

/// Consecutive stripes of a blob in one volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExtentPlace {
    pub volume: u64,
    pub first_stripe: u32,
    /// The number of stripes.
    pub stripes: u32,
}
