//! The request that imports a bucket.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `POST buckets/{name}/import`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRequest {
    /// The name of a registered remote bucket.
    pub from: String,
    /// Examines the source as the import would, and creates nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Finishes without the versions that cannot be read.
    #[serde(default)]
    pub skip_unreadable: bool,
    /// Finishes without the object locks and the encryption that cannot be kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}
