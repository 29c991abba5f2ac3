//! `transport.json`: what a process must know before it can reach the metadata service.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow, ensure};
use enfilade_crypto::Keyring;
use enfilade_crypto::tls::peer::Mode;
use enfilade_meta::env::Env;
use serde::{Deserialize, Serialize};

use super::passwords::Passwords;
use super::policy::{Phase, Policy, Rotation, VERSION, fingerprint};
use crate::credentials::{RootCredentials, Token};
use crate::files::{self, Secrecy};

const FILE: &str = "transport.json";

/// The part of the policy that a process has applied.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
    version: u32,
    cluster: String,
    /// Identifies a process that has no enclosure.
    pub id: String,
    /// `None` until the first policy is applied.
    pub step: Option<u64>,
    pub mode: Mode,
    /// `None` while the configured token is the only one.
    pub(super) tokens: Option<Tokens>,
    /// `None` while the configured root credentials apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) root: Option<Passwords>,
}

/// The credentials of a process after a rotation has begun.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tokens {
    pub(crate) current: String,
    pub(crate) other: Option<String>,
    /// The fingerprints of all credentials that this process has had. The configuration may still
    /// hold any of them.
    seen: Vec<String>,
}

/// The token that the process in `folder` uses: the configured one, unless it has been rotated.
///
/// # Errors
/// When the state file is unreadable or malformed.
pub fn current_token(folder: &Path, configured: &Token) -> Result<Token> {
    Ok(Saved::read(Some(folder), configured)?.token(configured))
}

/// Makes a new process use mutual TLS from its first connection. Its state is then one step ahead
/// of a cluster without a policy, which therefore adopts the mode; any stored policy prevails.
///
/// The first process of a cluster also passes the root credentials, which become the cluster's.
///
/// # Errors
/// When the state file cannot be read or written.
pub fn start_with_tls(folder: &Path, token: &Token, root: Option<&RootCredentials>) -> Result<()> {
    let mut saved = Saved::read(Some(folder), token)?;
    saved.propose(Mode::Required, root);
    saved.write(folder)
}

/// A random name.
pub fn random_id() -> String {
    format!("{:016x}", Env::real().random.next_u64())
}

impl Saved {
    /// Puts a state that has followed no policy one step ahead of a cluster without one.
    pub(super) fn propose(&mut self, mode: Mode, root: Option<&RootCredentials>) {
        if self.step.is_none() {
            (self.step, self.mode) = (Some(1), mode);
            self.root = root.map(|root| Passwords::new(random_id(), root));
        }
    }

    /// Reads the state. A configured token that the process has never had replaces the saved ones.
    pub fn read(folder: Option<&Path>, configured: &Token) -> Result<Self> {
        let cluster = configured.cluster.to_string();
        let found = folder.map(|folder| Self::parse(&folder.join(FILE)));
        let found = found.transpose()?.flatten();
        let Some(mut saved) = found.filter(|saved| saved.cluster == cluster) else {
            return Ok(Self {
                version: VERSION,
                cluster,
                id: random_id(),
                step: None,
                mode: Mode::Off,
                tokens: None,
                root: None,
            });
        };
        let configured = fingerprint(&configured.credential);
        saved.tokens = saved.tokens.filter(|one| one.seen.contains(&configured));
        Ok(saved)
    }

    fn parse(path: &Path) -> Result<Option<Self>> {
        let Some(text) = files::read_if_there(path)? else {
            return Ok(None);
        };
        // The parser's message could quote a token.
        let saved: Self = serde_json::from_str(&text).map_err(|error| {
            anyhow!(
                "{} is malformed in line {}; delete it, and configure the token that `enfilade \
                 cluster token` prints",
                path.display(),
                error.line()
            )
        })?;
        ensure!(
            saved.version == VERSION,
            "{} was written by a newer release; install that release",
            path.display()
        );
        Ok(Some(saved))
    }

    pub fn write(&self, folder: &Path) -> Result<()> {
        let text = serde_json::to_vec_pretty(self).context("cannot encode the transport state")?;
        files::replace(&folder.join(FILE), &text, Secrecy::Secret)
    }

    pub fn token(&self, configured: &Token) -> Token {
        let mut token = configured.clone();
        if let Some(tokens) = &self.tokens {
            token.credential.clone_from(&tokens.current);
        }
        token
    }

    /// The state that `policy` demands. An older policy, from a restored backup, changes nothing.
    ///
    /// # Errors
    /// When the new token cannot be unsealed, or the new password has not arrived.
    pub(crate) fn following(
        &self,
        policy: &Policy,
        configured: &Token,
        keyring: &Keyring,
    ) -> Result<Self> {
        let mut next = self.clone();
        // The founder of a new cluster may be about to store a policy that requires TLS.
        let is_undecided = policy.is_absent() && self.step.is_none();
        if is_undecided || Some(policy.step) < self.step {
            return Ok(next);
        }
        (next.step, next.mode) = (Some(policy.step), policy.mode);
        if let Some(rotation) = &policy.rotation {
            let held = self.tokens.clone().unwrap_or_else(|| Tokens {
                current: configured.credential.clone(),
                other: None,
                seen: vec![fingerprint(&configured.credential)],
            });
            let rotated = held.rotated(rotation, policy.phase, keyring)?;
            next.tokens = rotated.or(next.tokens);
        }
        if let Some(change) = &policy.password {
            let keeps_current = policy.phase == Some(Phase::AcceptNewPassword);
            let adopt = |root: &mut Passwords| root.adopt(&change.id, keeps_current);
            ensure!(
                next.root.as_mut().is_some_and(adopt)
                    || !policy.phase.is_some_and(Phase::needs_password),
                "no process has handed over the new root password"
            );
        }
        Ok(next)
    }
}

impl Tokens {
    fn find(&self, wanted: &str) -> Option<String> {
        let mut held = std::iter::once(&self.current).chain(&self.other);
        held.find(|one| fingerprint(one) == wanted).cloned()
    }

    /// The credentials for one phase. `None` if the rotation is between two other tokens, as in a
    /// copy of a cluster.
    fn rotated(
        mut self,
        rotation: &Rotation,
        phase: Option<Phase>,
        keyring: &Keyring,
    ) -> Result<Option<Self>> {
        let old = self.find(&rotation.from);
        let new = match (self.find(&rotation.to), &old) {
            (Some(new), _) => new,
            (None, Some(_)) if rotation.sealed.is_some() => rotation.open(keyring)?,
            (None, _) => return Ok(None),
        };
        (self.current, self.other) = match (phase, old) {
            (Some(Phase::AcceptNewToken), Some(old)) => (old, Some(new)),
            (Some(Phase::SendNewToken), old) => (new, old),
            _ => (new, None),
        };
        if !self.seen.contains(&rotation.to) {
            self.seen.push(rotation.to.clone());
        }
        Ok(Some(self))
    }
}
