//! The document with the settings on which all processes of a cluster must agree, and its copy in
//! a state folder.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_crypto::Keyring;
use enfilade_crypto::tls::certificate::KeyPairPem;
use enfilade_crypto::tls::client_authority::ClientAuthority;
use enfilade_gateway::proxy::{Network, TrustedProxy};
use enfilade_meta::api::document::{
    DocumentEdit, DocumentKey, Documents, TypedDocument as _, Unreadable, from_json,
};
use enfilade_meta::typed_document;
use enfilade_placement::ClusterId;
use serde::{Deserialize, Serialize};

use crate::files::{self, Secrecy};
use crate::settings::kms::KmsConfig;

const FILE: &str = "security.json";

/// An authority is still listed for this long after its successor begins, since clocks differ.
const CLOCK_MARGIN: Duration = Duration::from_hours(1);

/// The document `("security", "")`, from level 5. The default is that of a new cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecuritySettings {
    /// The number of changes by operators. A process whose copy has more prevails over the
    /// document, so that a restore undoes none.
    pub step: u64,
    /// Whether plaintext and metrics are served to any host, as they are after an upgrade.
    pub is_open: bool,
    pub plaintext_from: Vec<Network>,
    pub trusted_proxies: Vec<TrustedProxy>,
    pub domain: Option<String>,
    /// Further names in the certificate of every process.
    pub names: Vec<String>,
    /// Whether every process keeps an audit log; `None` leaves that to each.
    pub audit: Option<bool>,
    pub vault: Option<StoredVault>,
    /// The operator's certificate.
    pub certificate: Option<StoredPair>,
    /// The authority for clients, and its successor if it is being replaced.
    pub authorities: Vec<StoredAuthority>,
}

typed_document!(SecuritySettings, "security", from_json);

/// A secret that the keyring has sealed, in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed(String);

/// Certificates in PEM form, and the key of the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredPair {
    pub chain: String,
    key: Sealed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredAuthority {
    pub pair: StoredPair,
    /// The Unix time from which it issues certificates.
    pub from_seconds: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredVault {
    /// It names no file.
    pub config: KmsConfig,
    /// The certificates that are trusted besides those of the system.
    pub ca_pem: String,
    pub token: Sealed,
}

impl Sealed {
    const CONTEXT: &[u8] = b"security setting";

    /// # Errors
    /// When the keyring has no active key.
    pub fn new(keyring: &Keyring, secret: &str) -> Result<Self> {
        let sealed = keyring.seal(Self::CONTEXT, secret.as_bytes());
        let sealed = sealed.context("cannot seal the secret; see `enfilade keyring status`")?;
        Ok(Self(hex::encode(sealed)))
    }

    pub(super) fn open(&self, keyring: &Keyring) -> Result<String> {
        let plain = keyring.open(Self::CONTEXT, &hex::decode(&self.0)?)?;
        Ok(String::from_utf8(plain)?)
    }
}

impl StoredPair {
    /// # Errors
    /// When the keyring has no active key.
    pub fn seal(keyring: &Keyring, pair: KeyPairPem) -> Result<Self> {
        Ok(Self {
            key: Sealed::new(keyring, &pair.key)?,
            chain: pair.chain,
        })
    }

    pub(super) fn open(&self, keyring: &Keyring) -> Result<KeyPairPem> {
        Ok(KeyPairPem {
            chain: self.chain.clone(),
            key: self.key.open(keyring)?,
        })
    }
}

impl StoredAuthority {
    pub const fn from(&self) -> Duration {
        Duration::from_secs(self.from_seconds)
    }
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct Saved {
    cluster: ClusterId,
    settings: SecuritySettings,
}

impl SecuritySettings {
    /// The settings of a cluster that an earlier release has created.
    pub fn upgraded() -> Self {
        Self {
            is_open: true,
            ..Self::default()
        }
    }

    pub fn key() -> DocumentKey {
        DocumentKey::cluster(Self::KIND, "")
    }

    /// The settings of a cluster at level 5 or above.
    ///
    /// # Errors
    /// When the document is malformed, or from a newer release.
    pub fn read(documents: &Documents) -> Result<Self, Unreadable> {
        documents.read("").map(Option::unwrap_or_default)
    }

    /// The edit that stores these settings, unless the document has changed since `documents`.
    pub fn edit(&self, documents: &Documents) -> DocumentEdit {
        let body = serde_json::to_vec(self).expect("the settings have no path and no map");
        DocumentEdit::put(Self::key(), body).expecting(documents.revision_of(&Self::key()))
    }

    /// The authorities that a client needs at the Unix time `now`, and later.
    pub fn trusted(&self, now: Duration) -> &[StoredAuthority] {
        let has_taken_over = |it: &StoredAuthority| it.from() + CLOCK_MARGIN <= now;
        let first = self.authorities.iter().rposition(has_taken_over);
        &self.authorities[first.unwrap_or_default()..]
    }

    /// The certificates of [`Self::trusted`], as a PEM file.
    pub fn trusted_pem(&self, now: Duration) -> String {
        let trusted = self.trusted(now).iter();
        trusted.map(|it| it.pair.chain.as_str()).collect()
    }

    /// Makes another authority issue the certificates after `overlap`. A successor that still waits
    /// is kept, because clients may have installed it.
    ///
    /// # Errors
    /// When the keyring has no active key.
    pub fn replace_authority(
        &mut self,
        keyring: &Keyring,
        now: Duration,
        overlap: Duration,
    ) -> Result<()> {
        let pair = match self.authorities.pop_if(|last| last.from() > now) {
            Some(waiting) => waiting.pair,
            None => StoredPair::seal(keyring, ClientAuthority::generate(now)?)?,
        };
        let present = self.authorities.pop().filter(|_| !overlap.is_zero());
        let from_seconds = present.as_ref().map_or(0, |_| (now + overlap).as_secs());
        let next = StoredAuthority { pair, from_seconds };
        self.authorities = present.into_iter().chain([next]).collect();
        Ok(())
    }

    /// The copy in a state folder, unless it is of another cluster.
    pub(super) fn load(folder: &Path, cluster: ClusterId) -> Result<Option<Self>> {
        let path = folder.join(FILE);
        let saved = files::read_if_there(&path)?.map(|text| serde_json::from_str::<Saved>(&text));
        let saved = saved.transpose().with_context(|| {
            let path = path.display();
            format!("{path} is malformed; delete it, and the process fetches it from its cluster")
        })?;
        Ok(saved
            .filter(|it| it.cluster == cluster)
            .map(|it| it.settings))
    }

    /// Writes the copy in a state folder.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub fn save(&self, folder: &Path, cluster: ClusterId) -> Result<()> {
        let settings = self.clone();
        let text = serde_json::to_vec_pretty(&Saved { cluster, settings })?;
        files::replace(&folder.join(FILE), &text, Secrecy::Secret)
    }
}
