//! Temporary credentials. A session is stored only in its token, so each use checks that everything
//! it was derived from still exists.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The token claims that policies can test, as `jwt:CLAIM` or `ISSUER:CLAIM`.
pub const CLAIMS: [&str; 7] = [
    "sub",
    "aud",
    "azp",
    "amr",
    "email",
    "groups",
    "preferred_username",
];

/// A further claim, from cluster level 3.
pub const ROLES_CLAIM: &str = "roles";

/// The content of a session token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    /// The temporary access key.
    pub access_key: String,
    /// The temporary secret key.
    pub secret_key: String,
    /// When the session was issued, in Unix seconds.
    pub issued_s: i64,
    /// When it expires, in Unix seconds.
    pub expires_s: i64,
    /// The identity that requested it.
    pub source: SessionSource,
    /// The role whose permissions it has. Without one, it has those of its source.
    pub role: Option<AssumedRole>,
    /// An identity policy that further limits the session.
    pub policy: Option<String>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("access_key", &self.access_key)
            .finish_non_exhaustive()
    }
}

/// The credentials with which a session was requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum SessionSource {
    /// The root user.
    Root {
        /// Identifies the root credentials. The directory does not know them, so whoever opens the
        /// token must compare it.
        fingerprint: String,
    },
    /// A user's access key. See [`crate::Directory::session_source`].
    User {
        /// The access key.
        access_key: String,
        /// Distinguishes the key from a later one with the same id.
        fingerprint: String,
    },
    /// A verified OpenID Connect token.
    WebIdentity(WebIdentity),
}

/// The subject of a verified OpenID Connect token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebIdentity {
    /// The name of the provider.
    pub provider: String,
    /// Its id, which distinguishes it from a later provider with the same name.
    pub provider_id: String,
    /// The values of those [`CLAIMS`] that the token has.
    pub claims: BTreeMap<String, Vec<String>>,
}

/// The role of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AssumedRole {
    /// The name of the role.
    pub name: String,
    /// Its id, which distinguishes it from a later role with the same name.
    pub id: String,
    /// The name that the client gave the session.
    pub session_name: String,
}

/// Why a session can no longer be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// Its lifetime has passed.
    #[error("the session has expired; request new temporary credentials")]
    Expired,
    /// Its user, key, role or provider was removed or disabled.
    #[error("the session's {0} is no longer valid; request new temporary credentials")]
    Revoked(&'static str),
}
