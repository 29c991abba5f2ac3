//! The cluster's transport policy, and the phases in which it changes.
//!
//! Processes in adjacent phases can talk to each other, and a phase begins only when every process
//! has acknowledged the previous one. Any process advances the change, so it survives all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_crypto::Keyring;
use enfilade_crypto::tls::peer::Mode;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_placement::{EnclosureId, Topology};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use super::passwords::Passwords;
use super::saved::Saved;

/// The format of the documents and of the state file.
pub(super) const VERSION: u32 = 1;

const POLICY_KIND: &str = "transport";
const MEMBER_KIND: &str = "transport-member";

/// Starts the name of a member that is not in the topology.
const GATEWAY: &str = "gateway ";

/// The document ("transport", "").
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    version: u32,
    /// Increases with each phase.
    pub step: u64,
    pub mode: Mode,
    /// `None` while no change is in progress.
    pub phase: Option<Phase>,
    /// The latest rotation.
    pub(super) rotation: Option<Rotation>,
    /// The latest change of the root password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<PasswordChange>,
    /// Whether the change may proceed without enclosures that do not respond.
    force: bool,
    /// The processes without which the latest change proceeded.
    skipped: BTreeSet<String>,
    /// The revision of the document; 0 if it does not exist.
    #[serde(skip)]
    revision: u64,
}

/// One step of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = TlsPhase)]
pub enum Phase {
    ConnectWithTls,
    RefusePlaintext,
    AcceptPlaintext,
    ConnectInPlaintext,
    AcceptNewToken,
    SendNewToken,
    RefuseOldToken,
    AcceptNewPassword,
    RefuseOldPassword,
}

/// A change that an operator requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    EnableTls,
    DisableTls,
    RotateToken,
    SetPassword,
}

/// Names a root password. Nothing here derives from it: the processes get it from each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordChange {
    /// A random id.
    pub id: String,
    /// The admin address of the process that had it first, unless that is an enclosure's.
    pub origin: Option<String>,
}

/// The replacement of one credential by another, both named by their fingerprints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rotation {
    pub(crate) from: String,
    pub(crate) to: String,
    /// The new credential, sealed by the keyring. Removed once every process has saved it.
    pub(crate) sealed: Option<String>,
}

/// The document ("transport-member", name) of one process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The step that it has saved and applied.
    pub step: u64,
    /// Whether it is an enclosure whose configuration forbids plaintext.
    pub requires_tls: bool,
}

/// The mode of mutual TLS, and the progress of a change to it or to the token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = TlsProgress)]
pub struct Progress {
    /// `off`; `enabled`: processes connect with TLS; `required`: they also refuse plaintext.
    #[schema(value_type = String)]
    pub mode: Mode,
    /// The phase of the change in progress.
    pub phase: Option<Phase>,
    /// The processes that have not applied that phase.
    pub waiting_for: Vec<String>,
    /// The processes without which the latest change proceeded.
    pub skipped: Vec<String>,
}

/// Identifies a credential without revealing it.
pub(super) fn fingerprint(credential: &str) -> String {
    hex::encode(&Sha256::digest(format!("enfilade token fingerprint {credential}"))[..16])
}

pub fn enclosure_name(id: EnclosureId) -> String {
    format!("enclosure {id}")
}

pub fn gateway_name(id: &str) -> String {
    format!("{GATEWAY}{id}")
}

impl Phase {
    const fn change(self) -> Change {
        match self {
            Self::ConnectWithTls | Self::RefusePlaintext => Change::EnableTls,
            Self::AcceptPlaintext | Self::ConnectInPlaintext => Change::DisableTls,
            Self::AcceptNewToken | Self::SendNewToken | Self::RefuseOldToken => Change::RotateToken,
            Self::AcceptNewPassword | Self::RefuseOldPassword => Change::SetPassword,
        }
    }

    /// Whether a process needs the new root password to apply it.
    pub fn needs_password(self) -> bool {
        self.change() == Change::SetPassword
    }

    /// Whether the next phase refuses requests that were still sent before this one.
    pub const fn needs_draining(self) -> bool {
        matches!(self, Self::ConnectWithTls | Self::SendNewToken)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ConnectWithTls => "connect with TLS",
            Self::RefusePlaintext => "refuse plaintext",
            Self::AcceptPlaintext => "accept plaintext",
            Self::ConnectInPlaintext => "connect in plaintext",
            Self::AcceptNewToken => "accept the new token",
            Self::SendNewToken => "send the new token",
            Self::RefuseOldToken => "refuse the old token",
            Self::AcceptNewPassword => "accept the new password",
            Self::RefuseOldPassword => "refuse the old password",
        })
    }
}

impl Rotation {
    fn context(to: &str) -> Vec<u8> {
        format!("cluster token {to}").into_bytes()
    }

    pub(crate) fn open(&self, keyring: &Keyring) -> Result<String> {
        let sealed = hex::decode(self.sealed.as_deref().unwrap_or_default())?;
        let plain = keyring.open(&Self::context(&self.to), &sealed);
        let plain = plain.context("cannot unseal the new cluster token")?;
        String::from_utf8(plain).context("the new cluster token is not text")
    }
}

impl Member {
    /// The members by name. A malformed document acknowledges nothing.
    pub fn all(documents: &Documents) -> BTreeMap<String, Self> {
        let parse = |body: &[u8]| serde_json::from_slice(body).unwrap_or_default();
        let all = documents.of_kind(MEMBER_KIND);
        all.map(|(name, one)| (name.to_owned(), parse(&one.body)))
            .collect()
    }

    pub fn edit(self, name: &str) -> Result<DocumentEdit> {
        let key = DocumentKey::cluster(MEMBER_KIND, name);
        Ok(DocumentEdit::put(key, serde_json::to_vec(&self)?))
    }
}

impl Policy {
    /// The stored policy, or the default.
    ///
    /// # Errors
    /// When the document is malformed or from a newer release.
    pub fn read(documents: &Documents) -> Result<Self> {
        let Some(document) = documents.get(&DocumentKey::cluster(POLICY_KIND, "")) else {
            return Ok(Self::default());
        };
        let policy: Self =
            serde_json::from_slice(&document.body).context("the transport policy is malformed")?;
        ensure!(
            policy.version == VERSION,
            "the transport policy was written by a newer release; install that release"
        );
        let revision = document.revision;
        Ok(Self { revision, ..policy })
    }

    /// The edit that stores this policy, unless the stored one has changed since it was read.
    ///
    /// # Errors
    /// When the policy cannot be encoded.
    pub fn edit(mut self) -> Result<DocumentEdit> {
        self.version = VERSION;
        let key = DocumentKey::cluster(POLICY_KIND, "");
        Ok(DocumentEdit::put(key, serde_json::to_vec(&self)?).expecting(self.revision))
    }

    /// Begins to enable or disable TLS, or resumes doing so.
    ///
    /// # Errors
    /// When another change is in progress.
    pub fn switch_tls(mut self, enabled: bool, force: bool) -> Result<Self> {
        let (change, first, goal) = match enabled {
            true => (Change::EnableTls, Phase::ConnectWithTls, Mode::Required),
            false => (Change::DisableTls, Phase::AcceptPlaintext, Mode::Off),
        };
        if !self.resume(change, force)? && self.mode != goal {
            self.mode = Mode::Enabled;
            self.begin(first, force);
        }
        Ok(self)
    }

    /// Begins to replace the credential `old` by `new`, or resumes an earlier rotation.
    ///
    /// # Errors
    /// When another change is in progress, or the keyring has no active key.
    pub fn rotate(
        mut self,
        (old, new): (&str, &str),
        keyring: &Keyring,
        force: bool,
    ) -> Result<Self> {
        if !self.resume(Change::RotateToken, force)? {
            let to = fingerprint(new);
            let sealed = keyring.seal(&Rotation::context(&to), new.as_bytes());
            let sealed = sealed.context("cannot seal the new token")?;
            self.rotation = Some(Rotation {
                from: fingerprint(old),
                to,
                sealed: Some(hex::encode(sealed)),
            });
            self.begin(Phase::AcceptNewToken, force);
        }
        Ok(self)
    }

    /// Begins to change the root password. It replaces an unfinished change of it, whose new
    /// password may have been lost with the only process that had it.
    ///
    /// # Errors
    /// When another change is in progress.
    pub fn set_password(mut self, change: PasswordChange, force: bool) -> Result<Self> {
        self.resume(Change::SetPassword, force)?;
        self.password = Some(change);
        self.begin(Phase::AcceptNewPassword, force);
        Ok(self)
    }

    /// Whether the cluster has no policy yet.
    pub(super) fn is_absent(&self) -> bool {
        self.revision == 0 && self.step == 0
    }

    /// Whether `change` is already in progress.
    fn resume(&mut self, change: Change, force: bool) -> Result<bool> {
        let command = match self.phase.map(Phase::change) {
            None => return Ok(false),
            Some(running) if running == change => {
                self.force |= force;
                return Ok(true);
            }
            Some(Change::EnableTls) => "cluster tls enable",
            Some(Change::DisableTls) => "cluster tls disable",
            Some(Change::RotateToken) => "cluster token rotate",
            Some(Change::SetPassword) => "security root-password",
        };
        bail!("another change is in progress; finish it with `enfilade {command}`")
    }

    fn begin(&mut self, phase: Phase, force: bool) {
        (self.phase, self.force) = (Some(phase), force);
        self.step += 1;
        self.skipped.clear();
    }

    /// The policy of the next phase.
    pub fn advance(mut self) -> Self {
        (self.phase, self.mode) = match self.phase {
            Some(Phase::ConnectWithTls) => (Some(Phase::RefusePlaintext), Mode::Required),
            Some(Phase::AcceptPlaintext) => (Some(Phase::ConnectInPlaintext), Mode::Off),
            Some(Phase::AcceptNewToken) => (Some(Phase::SendNewToken), self.mode),
            Some(Phase::SendNewToken) => (Some(Phase::RefuseOldToken), self.mode),
            Some(Phase::AcceptNewPassword) => (Some(Phase::RefuseOldPassword), self.mode),
            _ => (None, self.mode),
        };
        self.step += u64::from(self.phase.is_some());
        if self.phase != Some(Phase::SendNewToken)
            && let Some(rotation) = &mut self.rotation
        {
            rotation.sealed = None;
        }
        self
    }

    /// Replaces a restored or absent policy by the newer state that a process has saved.
    pub fn supersede(&self, saved: &Saved) -> Self {
        let named = |id: &str| PasswordChange {
            id: id.to_owned(),
            origin: None,
        };
        Self {
            step: saved.step.unwrap_or_default() + 1,
            mode: saved.mode,
            password: saved.root.as_ref().and_then(Passwords::id).map(named),
            revision: self.revision,
            ..Self::default()
        }
    }

    /// The edits that stop waiting for `silent`; none if one of them is indispensable. A gateway
    /// may have been retired without notice, and registers again if it returns.
    pub fn skip(mut self, silent: Vec<String>) -> Result<Vec<DocumentEdit>> {
        let gateways = silent.iter().filter(|name| name.starts_with(GATEWAY));
        let forget = |name: &String| DocumentEdit::delete(DocumentKey::cluster(MEMBER_KIND, name));
        let mut edits: Vec<DocumentEdit> = gateways.map(forget).collect();
        if edits.len() < silent.len() && !self.force {
            return Ok(Vec::new());
        }
        self.skipped.extend(silent);
        edits.push(self.edit()?);
        Ok(edits)
    }

    /// The state of the change in progress.
    pub fn progress(&self, documents: &Documents, topology: &Topology) -> Progress {
        let members = Member::all(documents);
        // The enclosures of a single-process cluster have no ports of their own.
        let enclosures = topology.enclosures.values();
        let enclosures = enclosures
            .filter(|one| !one.shard_address.is_empty() || !one.meta_address.is_empty())
            .map(|one| enclosure_name(one.id))
            .filter(|name| !self.skipped.contains(name));
        let gateways = members.keys().filter(|name| name.starts_with(GATEWAY));
        let is_behind = |name: &String| members.get(name).is_none_or(|one| one.step != self.step);
        let behind = enclosures.chain(gateways.cloned()).filter(is_behind);
        Progress {
            mode: self.mode,
            phase: self.phase,
            waiting_for: behind.filter(|_| self.phase.is_some()).collect(),
            skipped: self.skipped.iter().cloned().collect(),
        }
    }
}

/// An enclosure that would become unreachable without TLS.
pub fn requiring_tls(documents: &Documents, topology: &Topology) -> Option<String> {
    let members = Member::all(documents);
    let mut names = topology.enclosures.keys().map(|id| enclosure_name(*id));
    names.find(|name| members.get(name).is_some_and(|one| one.requires_tls))
}
