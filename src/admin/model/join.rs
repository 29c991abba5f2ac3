//! Join tokens, and the secrets that a new host receives for one.

use std::collections::BTreeMap;

use enfilade_crypto::tls::peer::Mode;
use enfilade_placement::{ChainId, EnclosureId};
use serde::{Deserialize, Serialize};

use crate::settings::MetaAddress;

/// The enclosures of each chain, in cabling order.
pub(crate) type ChainMembers = BTreeMap<ChainId, Vec<EnclosureId>>;

/// The body of `POST token/join`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct JoinTokenRequest {
    #[serde(default)]
    pub(crate) valid_seconds: Option<u64>,
}

/// The response of `POST token/join`.
#[derive(Serialize, Deserialize)]
pub(crate) struct IssuedJoinToken {
    pub(crate) token: String,
    /// The admin port that a joining host contacts, `host:port`.
    pub(crate) address: String,
    /// The end of the token's validity, in Unix milliseconds.
    pub(crate) expires_ms: u64,
}

/// The response of `POST /join`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Admission {
    /// The cluster token.
    pub(crate) token: String,
    pub(crate) root_user: String,
    pub(crate) root_password: String,
    /// The mode of mutual TLS in the cluster.
    pub(crate) tls: Mode,
    /// The replicas of the root group.
    pub(crate) metadata: Vec<MetaAddress>,
    pub(crate) chains: ChainMembers,
}
