//! Requests to move objects between the cluster and its tiers.

use enfilade_gateway::jobs::MoveAction;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `POST /tier-moves`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TierMoveRequest {
    pub action: MoveAction,
    pub bucket: String,
    /// A literal star is written `\*`; a bare one is refused.
    #[serde(default)]
    pub prefix: String,
    /// A search expression, which limits the job to the current versions that match it.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub expression: Option<String>,
    /// The target, which may be omitted if there is one tier. For a recall, it selects the versions
    /// that have a copy on this tier.
    #[serde(default)]
    pub tier: Option<String>,
    /// Whether a recall also releases the copies on tiers.
    #[serde(default)]
    pub drop_remote: bool,
    #[serde(default)]
    pub dry_run: bool,
    /// The job pauses before it would cost more, in millionths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget_micros: Option<u64>,
}
