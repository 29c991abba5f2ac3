//! The root passwords that a process holds. They are in its state folder and nowhere in the
//! metadata, so root can sign in without a quorum or a keyring.

use serde::{Deserialize, Serialize};

use super::policy::fingerprint;
use crate::credentials::RootCredentials;

/// The root credentials of one change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPassword {
    /// The id in the policy; empty for credentials that the cluster has never named.
    pub id: String,
    pub credentials: RootCredentials,
}

/// The part of `transport.json` that exists once the cluster has named a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Passwords {
    pub(super) current: NamedPassword,
    /// Also accepted during a change.
    pub(super) next: Option<NamedPassword>,
    /// Received, but not accepted until the policy names it.
    pub(super) offered: Option<NamedPassword>,
    /// The fingerprint of the credentials that the process was started with.
    configured: String,
}

fn fingerprint_of(credentials: &RootCredentials) -> String {
    fingerprint(&format!("{}:{}", credentials.user, credentials.password))
}

impl Passwords {
    pub(super) fn new(id: String, configured: &RootCredentials) -> Self {
        let credentials = configured.clone();
        Self {
            current: NamedPassword { id, credentials },
            next: None,
            offered: None,
            configured: fingerprint_of(configured),
        }
    }

    /// The id of the current password, if it has one.
    pub(super) fn id(&self) -> Option<&str> {
        Some(self.current.id.as_str()).filter(|id| !id.is_empty())
    }

    pub(super) fn find(&self, id: &str) -> Option<&NamedPassword> {
        let others = self.next.iter().chain(&self.offered);
        others.chain([&self.current]).find(|it| it.id == id)
    }

    /// Takes over credentials that differ from those of the last start. That is for `up`, whose
    /// processes all get the same ones.
    pub(super) fn follow_configuration(&mut self, configured: &RootCredentials) {
        let known = std::mem::replace(&mut self.configured, fingerprint_of(configured));
        if known != self.configured {
            self.current.credentials = configured.clone();
        }
    }

    /// Accepts the password `id`, beside the current one or in its place. Returns whether it is
    /// held.
    pub(super) fn adopt(&mut self, id: &str, keeps_current: bool) -> bool {
        let Some(found) = self.find(id).cloned() else {
            return false;
        };
        self.offered.take_if(|offered| offered.id == id);
        match keeps_current {
            true => self.next = Some(found),
            false => (self.current, self.next) = (found, None),
        }
        true
    }
}
