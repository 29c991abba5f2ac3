//! Join tokens, and the secrets that a new host receives for one.

use std::collections::BTreeMap;

use enfilade_crypto::tls::peer::Mode;
use enfilade_host::settings::MetaAddress;
use enfilade_placement::{ChainId, EnclosureId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::{Drive, Enclosure};

/// The enclosures of each chain, in cabling order.
pub type ChainMembers = BTreeMap<ChainId, Vec<EnclosureId>>;

/// The body of `POST token/join`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinTokenRequest {
    /// The time for which the token is valid; by default, 3600.
    #[serde(default)]
    pub valid_seconds: Option<u64>,
    /// The number of hosts that may use it; at most and by default, 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses: Option<u32>,
}

/// A join token that has not expired.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct JoinTokenInfo {
    pub id: String,
    /// The end of its validity, in Unix milliseconds.
    pub expires_ms: u64,
    /// The number of hosts that may use it.
    pub uses: u32,
    /// The addresses of the hosts that have used it.
    pub used_by: Vec<String>,
}

/// The response of `POST token/join`.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct IssuedJoinToken {
    pub token: String,
    /// Its name in `cluster token list`.
    pub id: String,
    /// The admin port that a joining host contacts, `host:port`.
    pub address: String,
    /// The end of the token's validity, in Unix milliseconds.
    pub expires_ms: u64,
}

/// The response of `POST /join`.
#[derive(Serialize, Deserialize)]
pub struct Admission {
    /// The cluster token.
    pub token: String,
    pub root_user: String,
    pub root_password: String,
    /// Whether the cluster says if its processes keep an audit log.
    #[serde(default)]
    pub sets_audit: bool,
    /// The mode of mutual TLS in the cluster.
    pub tls: Mode,
    /// The replicas of the root group.
    pub metadata: Vec<MetaAddress>,
    pub chains: ChainMembers,
    pub enclosures: Vec<Enclosure>,
    pub drives: Vec<Drive>,
    /// The addresses of the host that the cluster was asked to probe and cannot reach.
    pub unreachable: Vec<String>,
}
