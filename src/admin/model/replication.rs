//! The requests and responses of the replication routes.

use std::collections::BTreeMap;

use enfilade_gateway::jobs::JobReport;
use serde::{Deserialize, Serialize};

/// `GET /admin/v1/replication`, and the same below a bucket.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicationStatus {
    pub(crate) rules: Vec<ReplicationRule>,
    pub(crate) destinations: Vec<Destination>,
    /// The backfills that have not ended.
    pub(crate) backfills: Vec<JobReport>,
    /// The buckets that replicate to the same keys.
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
}

/// A rule of a bucket.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicationRule {
    pub(crate) bucket: String,
    pub(crate) id: String,
    pub(crate) enabled: bool,
    pub(crate) prefix: String,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) remote: String,
    pub(crate) delete_markers: bool,
    pub(crate) permanent_deletes: bool,
}

/// The queue of a remote, which all buckets that replicate to it share.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Destination {
    pub(crate) remote: String,
    /// The changes that wait.
    pub(crate) backlog: u64,
    pub(crate) oldest_seconds: u64,
    /// The changes that a full queue dropped, and for which no backfill has started yet.
    pub(crate) dropped: u64,
    /// The versions and deletes that were sent.
    pub(crate) replicated: u64,
    pub(crate) bytes: u64,
    /// The changes that were not needed; `notes` has the reasons.
    #[serde(default)]
    pub(crate) skipped: u64,
    pub(crate) failed: u64,
    pub(crate) paused: bool,
    /// The reason why the queue is stalled.
    pub(crate) error: Option<String>,
    /// The first failures.
    pub(crate) notes: Vec<String>,
}

/// `POST /admin/v1/buckets/NAME/replication`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SetReplication {
    /// The destinations. Without any, the configuration is deleted.
    pub(crate) remotes: Vec<String>,
    #[serde(default)]
    pub(crate) prefix: String,
    #[serde(default)]
    pub(crate) delete_markers: bool,
    #[serde(default)]
    pub(crate) permanent_deletes: bool,
    /// Whether rules for other prefixes or destinations may be replaced.
    #[serde(default)]
    pub(crate) replace: bool,
}

/// `POST /admin/v1/buckets/NAME/replication/backfill`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct BackfillRequest {
    pub(crate) recheck: bool,
    pub(crate) dry_run: bool,
}
