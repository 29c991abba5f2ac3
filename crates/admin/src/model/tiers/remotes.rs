//! Tiers, remote buckets and webhooks.

use std::collections::BTreeMap;

use enfilade_gateway::remotes::RemoteKind;
use enfilade_remote::{Credentials, RestoreSpeed};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The settings of a remote. An update keeps those that are absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoteSettings {
    /// The name of a new remote.
    pub name: Option<String>,
    pub url: Option<String>,
    /// Empty text removes this setting, `region` or `ca_pem`.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// The certificates to trust for the remote, in PEM.
    pub ca_pem: Option<String>,
    pub credentials: Option<Credentials>,
    pub keep_deleted_seconds: Option<u64>,
    /// The age at which a pack on a cloud tier is rewritten for a single deleted member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erase_days: Option<u32>,
    #[serde(skip_serializing_if = "RemoteOptions::is_empty")]
    pub options: RemoteOptions,
}

/// The further settings of a remote. All after `bandwidth` apply only to tiers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoteOptions {
    /// The URL of an HTTP proxy. Empty text removes it, `sse_kms_key` or `storage_class`.
    pub proxy: Option<String>,
    /// Whether the bucket's name is part of the endpoint's host name.
    pub virtual_hosted: Option<bool>,
    /// The limit of the cluster for each direction, in bytes per second; 0 removes it.
    pub bandwidth: Option<u64>,
    /// The key that the SSE-KMS header of uploads names.
    pub sse_kms_key: Option<String>,
    /// The provider's class for new data.
    pub storage_class: Option<String>,
    /// The days that the provider bills at least; by default those of the class.
    pub minimum_days: Option<u32>,
    /// `bulk`, `standard` or `expedited`.
    #[schema(value_type = Option<String>)]
    pub restore_speed: Option<RestoreSpeed>,
    /// The days for which the provider keeps a restored copy online.
    pub restore_days: Option<u32>,
    /// Whether uploads are read back even if the provider checks their checksums. For a bucket,
    /// whether imports read its objects twice instead of trusting their ETags.
    pub read_back: Option<bool>,
    /// Whether S3 clients see `GLACIER` or `DEEP_ARCHIVE` instead of the name of an archive tier.
    /// It is the default of a new archive tier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub show_offline: Option<bool>,
    /// Decimal numbers for `write`, `read` and `restore` (1,000 requests), `upload`, `download` and
    /// `retrieval` (a GiB), `storage` and `restored` (a GiB for 30 days). Empty text removes a
    /// price.
    pub prices: BTreeMap<String, String>,
}

impl RemoteOptions {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The body of `POST tiers/{name}/claim`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ClaimRequest {
    /// Writes the marker again if it was lost.
    pub restore_marker: bool,
}

/// The response to `POST tiers/{name}/claim`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Claim {
    #[serde(flatten)]
    pub tier: RemoteJson,
    /// The queued deletions that the claim discarded. Their copies stay on the tier.
    pub discarded: u64,
}

/// The body of `POST tiers/{name}/remove` and `POST remotes/{name}/remove`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveRequest {
    /// Drops the queued deletions or messages. It never overrides copies or rules.
    pub discard_queue: bool,
}

/// A remote that was removed.
#[derive(Debug, Serialize, ToSchema)]
pub struct Removal {
    pub name: String,
    /// The number of queue entries that were dropped.
    pub discarded: u64,
}

/// The result of checking a remote. A tier that another cluster or incarnation owns is `read-only`.
/// A webhook without a known failure is `unchecked`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Remote)]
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
    /// Only for a tier.
    pub keep_deleted_seconds: Option<u64>,
    /// The age at which a pack is rewritten for a single deleted member: the setting, or else the
    /// minimum storage period if that is longer. Only for a cloud tier.
    pub erase_days: Option<u32>,
    /// The copies on a tier, or the versions that still read from an imported bucket.
    pub copies: u64,
    /// The size of the copies.
    pub bytes: u64,
    /// The versions whose storage class is this tier.
    pub migrated: u64,
    pub migrated_bytes: u64,
    /// The number of damaged copies.
    pub damaged: u64,
    /// The entries in its queues.
    pub queued: u64,
    /// The settings that are in force.
    pub options: RemoteOptions,
    /// How a tier verifies uploads: `read-back`, or the name of the provider's checksum.
    pub verification: Option<String>,
}
