//! The cluster keyring and named KMS keys.

use std::net::IpAddr;

use enfilade_crypto::KeyId;
use http::Uri;
use serde::{Deserialize, Serialize};

/// `GET /admin/v1/keyring`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct KeyringStatus {
    /// The key that encrypts new data.
    pub(crate) active: Option<KeyId>,
    /// The number of enclosures that must hold a key before it is used.
    pub(crate) required_holders: usize,
    /// Whether a new key was requested and is not active yet.
    pub(crate) rotating: bool,
    /// All keys, oldest first.
    pub(crate) keys: Vec<KeyStatus>,
    /// Conditions that need attention.
    pub(crate) warnings: Vec<String>,
}

/// A master key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyStatus {
    pub(crate) id: KeyId,
    /// 1 for the first key; each rotation adds 1.
    pub(crate) generation: u32,
    /// `pending`, `active` or `retired`. A retired key only decrypts.
    pub(crate) state: String,
    /// The enclosure that generated it; unknown if it was recovered from a file.
    pub(crate) creator: Option<u32>,
    /// Running enclosures that store it.
    pub(crate) holders: Vec<u32>,
    /// Whether the process that responded holds it.
    pub(crate) held_here: bool,
}

/// `POST /admin/v1/kms/keys`, and an element of the response to `GET`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KmsKey {
    pub(crate) name: String,
}

/// Whether requests to `uri` would leave this machine unencrypted.
pub(crate) fn is_exposed(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let local = host.parse().map_or(host == "localhost", |ip: IpAddr| {
        ip.is_loopback() || ip.is_unspecified()
    });
    uri.scheme_str() != Some("https") && !local
}
