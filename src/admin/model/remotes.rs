//! Tiers, remote buckets and webhooks.

use enfilade_gateway::remotes::RemoteKind;
use enfilade_remote::Credentials;
use serde::{Deserialize, Serialize};

/// The settings of a remote. An update keeps those that are absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RemoteSettings {
    /// The name of a new remote.
    pub(crate) name: Option<String>,
    pub(crate) url: Option<String>,
    /// Empty text removes this setting or one of the next two.
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) ca_pem: Option<String>,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) keep_deleted_seconds: Option<u64>,
}

/// The body of `POST tiers/{name}/claim`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ClaimRequest {
    /// Writes the marker again if it was lost.
    pub(crate) restore_marker: bool,
}

/// The response to `POST tiers/{name}/claim`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Claim {
    #[serde(flatten)]
    pub(crate) tier: RemoteJson,
    /// The queued deletions that the claim discarded. Their copies stay on the tier.
    #[serde(default)]
    pub(crate) discarded: u64,
}

/// The body of `POST tiers/{name}/remove` and `POST remotes/{name}/remove`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RemoveRequest {
    /// Drops the queued deletions or messages. It never overrides copies or rules.
    pub(crate) discard_queue: bool,
}

/// The result of checking a remote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RemoteState {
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
pub(crate) struct RemoteJson {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) kind: RemoteKind,
    pub(crate) url: String,
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    /// Whether it has certificates of its own to trust.
    pub(crate) custom_ca: bool,
    /// `none`, `ambient` or `stored`.
    pub(crate) credentials: String,
    pub(crate) state: RemoteState,
    /// The reason why it is down.
    pub(crate) error: Option<String>,
    /// The owner of a tier.
    pub(crate) owner: Option<String>,
    pub(crate) keep_deleted_seconds: Option<u64>,
    /// The copies on a tier, or the versions that still read from an imported bucket.
    pub(crate) copies: u64,
    pub(crate) bytes: u64,
    /// The versions whose storage class is this tier.
    pub(crate) migrated: u64,
    pub(crate) migrated_bytes: u64,
    pub(crate) damaged: u64,
    /// The entries in its queues.
    pub(crate) queued: u64,
}
