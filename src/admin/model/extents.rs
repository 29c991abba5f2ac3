//! Committed extents in the admin API.

use enfilade_placement::{Stamp, UploadId};
use serde::{Deserialize, Serialize};

/// `POST /admin/v1/buckets/NAME/extents`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExtentsRequest {
    /// The `next` cursor of the previous page.
    #[serde(default)]
    pub(crate) after: Option<Cursor>,
}

/// A position in a bucket's listing: all versions first, then the parts of incomplete uploads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cursor {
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
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    /// May be empty even if more pages follow.
    pub(crate) blobs: Vec<BlobPlace>,
    /// The cursor of the next page; `None` on the last page.
    pub(crate) next: Option<Cursor>,
}

/// The location of a blob that is stored in volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlobPlace {
    /// The key of the object, version or upload that owns the blob.
    pub(crate) key: String,
    /// The blob id: 32 hexadecimal digits.
    pub(crate) blob: String,
    /// The length of the blob.
    pub(crate) bytes: u64,
    /// Data fragments per stripe.
    pub(crate) k: usize,
    /// Parity fragments per stripe.
    pub(crate) m: usize,
    /// The fragment size of a full stripe, in bytes.
    pub(crate) unit: u32,
    /// Whether the blob uses the shortened code, which stores one data fragment per stripe.
    pub(crate) shortened: bool,
    /// The extents, in stripe order.
    pub(crate) extents: Vec<ExtentPlace>,
    /// Whether the version has a verified copy on a tier.
    #[serde(skip)]
    pub(crate) on_tier: bool,
}

/// Consecutive stripes of a blob in one volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtentPlace {
    pub(crate) volume: u64,
    pub(crate) first_stripe: u32,
    /// The number of stripes.
    pub(crate) stripes: u32,
}
