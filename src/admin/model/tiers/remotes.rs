//! Tiers, remote buckets and webhooks.

use enfilade_gateway::remotes::RemoteKind;
use enfilade_remote::Credentials;
use serde::{Deserialize, Serialize};

/// The settings of a remote. An update keeps those that are absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemoteSettings {
    /// The name of a new remote.
    pub name: Option<String>,
    pub url: Option<String>,
    /// Empty text removes this setting or one of the next two.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub ca_pem: Option<String>,
    pub credentials: Option<Credentials>,
    pub keep_deleted_seconds: Option<u64>,
}

/// The body of `POST tiers/{name}/claim`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClaimRequest {
    /// Writes the marker again if it was lost.
    pub restore_marker: bool,
}

/// The response to `POST tiers/{name}/claim`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Claim {
    #[serde(flatten)]
    pub tier: RemoteJson,
    /// The queued deletions that the claim discarded. Their copies stay on the tier.
    #[serde(default)]
    pub discarded: u64,
}

/// The body of `POST tiers/{name}/remove` and `POST remotes/{name}/remove`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveRequest {
    /// Drops the queued deletions or messages. It never overrides copies or rules.
    pub discard_queue: bool,
}

/// The result of checking a remote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RemoteState {
    Up,
    /// A tier that another cluster or incarnation owns.
    ReadOnly,
    Down,
    Removing,
    /// A webhook without a known failure; it is contacted only with events.
    Unchecked,
}

/// A remote, without its credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteJson {
    pub id: String,
    pub name: String,
    pub kind: RemoteKind,
    pub url: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// Whether it has certificates of its own to trust.
    pub custom_ca: bool,
    /// `none`, `ambient` or `stored`.
    pub credentials: String,
    pub state: RemoteState,
    /// The reason why it is down.
    pub error: Option<String>,
    /// The owner of a tier.
    pub owner: Option<String>,
    pub keep_deleted_seconds: Option<u64>,
    /// The copies on a tier, or the versions that still read from an imported bucket.
    pub copies: u64,
    pub bytes: u64,
    /// The versions whose storage class is this tier.
    pub migrated: u64,
    pub migrated_bytes: u64,
    pub damaged: u64,
    /// The entries in its queues.
    pub queued: u64,
}
