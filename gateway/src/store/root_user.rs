//! The credentials of the root user, which are not among the cluster's documents.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use enfilade_iam::{Caller, SessionSource};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use crate::store::identity::Credential;

/// The root user of a process. Clones share it, and see a change of its password.
#[derive(Clone)]
pub struct RootUser(Arc<ArcSwap<Keys>>);

struct Keys {
    access_key: String,
    credential: Credential,
    /// Identifies the credentials, so that changing them ends their sessions.
    source: SessionSource,
}

impl Keys {
    fn new(access_key: &str, secret_key: &str, next: Option<&str>) -> Arc<Self> {
        let digest = Sha256::digest(format!("{}:{access_key}{secret_key}", access_key.len()));
        Arc::new(Self {
            access_key: access_key.to_owned(),
            credential: Credential {
                next_secret_key: next.map(Arc::from),
                ..Credential::new(Caller::root(), secret_key.into())
            },
            source: SessionSource::Root {
                fingerprint: hex::encode(&digest[..12]),
            },
        })
    }
}

impl RootUser {
    pub fn new(access_key: &str, secret_key: &str) -> Self {
        Self(Arc::new(Keys::new(access_key, secret_key, None).into()))
    }

    /// Replaces the credentials. `next` is a secret key that is accepted too.
    pub fn set(&self, access_key: &str, secret_key: &str, next: Option<&str>) {
        self.0.store(Keys::new(access_key, secret_key, next));
    }

    /// Whether this is its access key.
    pub fn has(&self, access_key: &str) -> bool {
        let keys = self.0.load();
        access_key
            .as_bytes()
            .ct_eq(keys.access_key.as_bytes())
            .into()
    }

    pub fn credential(&self) -> Credential {
        self.0.load().credential.clone()
    }

    pub(crate) fn source(&self) -> SessionSource {
        self.0.load().source.clone()
    }
}

impl fmt::Debug for RootUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RootUser({})", self.0.load().access_key)
    }
}
