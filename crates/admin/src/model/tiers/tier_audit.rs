//! Requests to audit a tier, and to recover objects from it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::jobs::Job;

/// The body of `POST /tiers/{name}/audit`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditRequest {
    /// Whether to check only lengths and manifests.
    #[serde(default)]
    pub quick: bool,
    /// Whether to compare stored checksums, and download only a few chunks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sample: bool,
    #[serde(default)]
    pub repair: bool,
}

/// The two jobs of an audit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Audit {
    /// Checks the copies that records refer to.
    pub copies: Job,
    /// Finds the objects on the tier that no record refers to.
    pub unreferenced: Job,
}

/// The body of `POST /tiers/{name}/recover`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoverRequest {
    #[serde(default)]
    pub dry_run: bool,
}
