//! The requests and responses of the replication routes.

use std::collections::BTreeMap;

use enfilade_gateway::jobs::JobReport;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `GET /admin/v1/replication`, and the same below a bucket.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReplicationStatus {
    pub rules: Vec<ReplicationRule>,
    pub destinations: Vec<Destination>,
    /// The backfills that have not ended.
    pub backfills: Vec<JobReport>,
    /// The buckets that replicate to the same keys.
    pub warnings: Vec<String>,
}

/// A rule of a bucket.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReplicationRule {
    pub bucket: String,
    pub id: String,
    pub enabled: bool,
    pub prefix: String,
    pub tags: BTreeMap<String, String>,
    pub remote: String,
    pub delete_markers: bool,
    pub permanent_deletes: bool,
}

/// The queue of a remote, which all buckets that replicate to it share.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Destination {
    pub remote: String,
    /// The changes that wait.
    pub backlog: u64,
    pub oldest_seconds: u64,
    /// The changes that a full queue dropped, and for which no backfill has started yet.
    pub dropped: u64,
    /// The versions and deletes that were sent.
    pub replicated: u64,
    pub bytes: u64,
    /// The changes that were not needed; `notes` has the reasons.
    pub skipped: u64,
    pub failed: u64,
    pub paused: bool,
    /// The reason why the queue is stalled.
    pub error: Option<String>,
    /// The first failures.
    pub notes: Vec<String>,
}

/// `POST /admin/v1/buckets/NAME/replication`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetReplication {
    /// The destinations. Without any, the configuration is deleted.
    pub remotes: Vec<String>,
    /// A literal star is written `\*`; a bare one is refused.
    #[serde(default)]
    pub prefix: String,
    #[serde(default)]
    pub delete_markers: bool,
    #[serde(default)]
    pub permanent_deletes: bool,
    /// Whether rules for other prefixes or destinations may be replaced.
    #[serde(default)]
    pub replace: bool,
}

/// `POST /admin/v1/buckets/NAME/replication/backfill`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackfillRequest {
    pub recheck: bool,
    pub dry_run: bool,
}
