//! The expiry and the policy of an access key.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Directory;
use crate::Caller;
use crate::caller::Profile;
use crate::policy::{Policy, PolicyKind};

/// The kind of [`KeyLimits`] documents, from cluster level 4. A directory that authenticates needs
/// them besides [`super::KINDS`].
pub const KEY_LIMITS: &str = "key-limits";

/// What restricts an access key and its sessions. Its document is named by the key's id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyLimits {
    /// From when the key is refused, in Unix seconds.
    pub expires_s: Option<i64>,
    /// The text of an identity policy that must allow a request too.
    pub policy: Option<String>,
}

/// [`KeyLimits`] with the policy in parsed form.
#[derive(Debug)]
pub(crate) struct Limits {
    pub(crate) stored: KeyLimits,
    pub(crate) policy: Option<Policy>,
}

impl Directory {
    pub(super) fn add_limits(&mut self, key: &str, body: &[u8]) -> Result<(), String> {
        // Stays in place if the document cannot be read, and so refuses the key.
        self.limits.insert(key.to_owned(), None);
        let stored: KeyLimits = serde_json::from_slice(body).map_err(|e| e.to_string())?;
        let text = stored.policy.as_deref();
        let policy = text.map(|text| Policy::parse(text, PolicyKind::Identity));
        let policy = policy.transpose().map_err(|e| e.to_string())?;
        let policy = policy.map(|policy| policy.described_as("the access key's policy"));
        let limits = Arc::new(Limits { stored, policy });
        self.limits.insert(key.to_owned(), Some(limits));
        Ok(())
    }

    /// The limits of the key `id`, if it has any that can be read.
    pub fn key_limits(&self, id: &str) -> Option<&KeyLimits> {
        Some(&self.limits.get(id)?.as_ref()?.stored)
    }

    /// The user of the key `id` as a caller, within the key's limits. Whoever accepts the key must
    /// compare [`Caller::key_expires_s`] with the time.
    pub fn key_caller(&self, id: &str) -> Option<Caller> {
        let (user, _) = self.access_key(id)?;
        Some(Caller::new(Profile {
            key_limits: self.limits.get(id).cloned().flatten(),
            ..self.user_profile(user)
        }))
    }
}
