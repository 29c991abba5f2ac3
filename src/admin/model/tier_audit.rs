//! Requests to audit a tier, and to recover objects from it.

use serde::{Deserialize, Serialize};

use super::jobs::Job;

/// The body of `POST /tiers/{name}/audit`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuditRequest {
    /// Whether to check only lengths and manifests.
    #[serde(default)]
    pub(crate) quick: bool,
    #[serde(default)]
    pub(crate) repair: bool,
}

/// The two jobs of an audit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Audit {
    /// Checks the copies that records refer to.
    pub(crate) copies: Job,
    /// Finds the objects on the tier that no record refers to.
    pub(crate) unreferenced: Job,
}

/// The body of `POST /tiers/{name}/recover`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoverRequest {
    #[serde(default)]
    pub(crate) dry_run: bool,
}
