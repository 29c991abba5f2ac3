//! Wraps the data keys of objects, with the cluster keyring or with a Vault transit key.
//!
//! The first byte of a wrapped key says which of the two wrapped it, so objects stay readable
//! when Vault is configured later.

mod metrics;
#[cfg(test)]
mod tests;
mod vault;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use enfilade_crypto::{CryptoError, DataKey, Keyring};
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::extension::{Encryption, KeySource};
use enfilade_meta::env::Clock;
use futures::FutureExt as _;
use prometheus::IntGauge;

use vault::Vault;
pub use vault::VaultSettings;

/// The KMS key of requests that name none. It always exists.
pub const DEFAULT_KEY: &str = "default";
/// The kind of the cluster documents that declare named keys.
pub const KEY_KIND: &str = "kms-key";

const BY_KEYRING: u8 = 1;
const BY_VAULT: u8 = 2;
const MAX_NAME_LEN: usize = 128;

/// Why a data key could not be wrapped or unwrapped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KmsError {
    /// The request names a key that does not exist.
    #[error("the KMS key {0:?} does not exist; create it with `enfilade kms create` or in Vault")]
    NoSuchKey(String),
    /// The master key cannot be used now. The request may be retried.
    #[error("{0}")]
    Unavailable(String),
    /// The wrapped key does not match its master key or its context.
    #[error("the object's wrapped key is corrupt")]
    Corrupt,
}

impl From<CryptoError> for KmsError {
    fn from(error: CryptoError) -> Self {
        match error {
            CryptoError::Corrupt => Self::Corrupt,
            CryptoError::NoActiveKey | CryptoError::MissingKey(_) => {
                Self::Unavailable(error.to_string())
            }
        }
    }
}

/// The key management service of a gateway. Clones share their Vault.
#[derive(Debug, Clone)]
pub struct Kms {
    keyring: Keyring,
    vault: Arc<ArcSwapOption<Vault>>,
    /// Signals a new token or another Vault.
    changed: Arc<tokio::sync::Notify>,
    failing: IntGauge,
}

impl Kms {
    /// Returns a service that uses only the cluster keyring.
    pub fn embedded(keyring: Keyring) -> Self {
        Self {
            keyring,
            vault: Arc::default(),
            changed: Arc::default(),
            failing: metrics::failing(),
        }
    }

    /// Returns a service that looks up in Vault every key that the cluster does not declare.
    pub fn vault(keyring: Keyring, settings: VaultSettings) -> Self {
        let kms = Self::embedded(keyring);
        kms.set_vault(Some(settings));
        kms
    }

    /// Uses another Vault, or none, for later requests.
    pub fn set_vault(&self, settings: Option<VaultSettings>) {
        let open = |settings| Arc::new(Vault::new(settings, self.failing.clone()));
        self.vault.store(settings.map(open));
        self.failing.set(0);
        self.changed.notify_one();
    }

    /// Checks that Vault responds, accepts the token, and lets it use the default key.
    ///
    /// # Errors
    /// The cause of the failure.
    pub async fn check_vault(&self) -> Result<(), String> {
        let Some(vault) = self.vault.load_full() else {
            return Ok(());
        };
        vault.renew().await;
        vault.fault().map_or(Ok(()), Err)?;
        let Some(name) = vault.default_key() else {
            return vault.check_token().await;
        };
        let round_trip = async {
            let wrapped = vault.wrap(name, &[], &DataKey::generate()).await?;
            vault.unwrap_key(&[], &wrapped).await.map(drop)
        };
        round_trip.await.map_err(|error| error.to_string())
    }

    /// Returns the cluster keyring.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Replaces the token for later requests to Vault.
    pub fn set_vault_token(&self, token: String) {
        if (self.vault.load().as_ref()).is_some_and(|it| it.set_token(&token)) {
            self.changed.notify_one();
        }
    }

    /// Keeps the Vault token from expiring. It never returns.
    pub async fn renew_vault_token(&self, clock: &dyn Clock) {
        loop {
            // A signal from before this round is answered by it.
            self.changed.notified().now_or_never();
            let Some(vault) = self.vault.load_full() else {
                self.changed.notified().await;
                continue;
            };
            let pause = vault.renew().await;
            tokio::select! {
                () = clock.sleep(pause) => {}
                () = self.changed.notified() => {}
            }
        }
    }

    /// The cause for which Vault is failing.
    pub fn vault_fault(&self) -> Option<String> {
        self.vault.load().as_ref()?.fault()
    }

    /// Registers the metric of Vault.
    pub fn register(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        registry.register(Box::new(self.failing.clone()))
    }

    /// Wraps `key` with the master key that `source` names.
    pub async fn wrap(
        &self,
        documents: &Documents,
        source: &KeySource,
        key: &DataKey,
    ) -> Result<Vec<u8>, KmsError> {
        let context = context_of(source)?;
        let vault = self.vault.load_full();
        let Some((vault, name)) = Self::transit_key(vault.as_deref(), documents, source)? else {
            return Ok([
                &[BY_KEYRING][..],
                &self.keyring.seal(&context, key.expose())?,
            ]
            .concat());
        };
        Ok([&[BY_VAULT][..], &vault.wrap(name, &context, key).await?].concat())
    }

    /// Returns the data key of an object that is encrypted with SSE-S3 or SSE-KMS.
    pub async fn unwrap_key(&self, encryption: &Encryption) -> Result<DataKey, KmsError> {
        let context = context_of(&encryption.source)?;
        match (encryption.wrapped_key.split_first(), self.vault.load_full()) {
            (Some((&BY_KEYRING, sealed)), _) => {
                Ok(DataKey::from_opened(self.keyring.open(&context, sealed)?)?)
            }
            (Some((&BY_VAULT, wrapped)), Some(vault)) => vault.unwrap_key(&context, wrapped).await,
            (Some((&BY_VAULT, _)), None) => Err(KmsError::Unavailable(
                "the object's key is in Vault, but this gateway has no Vault address; set \
                 it with `enfilade security vault`"
                    .into(),
            )),
            _ => Err(KmsError::Corrupt),
        }
    }

    /// Returns the transit key for `source`, or `None` if the keyring serves it.
    fn transit_key<'a>(
        vault: Option<&'a Vault>,
        documents: &Documents,
        source: &'a KeySource,
    ) -> Result<Option<(&'a Vault, &'a str)>, KmsError> {
        let id = match source {
            KeySource::Kms { key_id, .. } => key_id,
            KeySource::Cluster | KeySource::Customer => DEFAULT_KEY,
        };
        let unknown = || KmsError::NoSuchKey(id.chars().take(2 * MAX_NAME_LEN).collect());
        let name = name_of(id).ok_or_else(unknown)?;
        if name == DEFAULT_KEY {
            Ok(vault.and_then(|vault| Some((vault, vault.default_key()?))))
        } else if documents
            .get(&DocumentKey::cluster(KEY_KIND, name))
            .is_some()
        {
            Ok(None)
        } else {
            vault.map(|vault| Some((vault, name))).ok_or_else(unknown)
        }
    }
}

/// Checks the name of a KMS key. Valid names are safe in a URL path.
pub fn check_name(name: &str) -> Result<(), String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && name.len() <= MAX_NAME_LEN && name.chars().all(allowed) {
        return Ok(());
    }
    Err(format!(
        "a key name has 1 to {MAX_NAME_LEN} letters, digits, '.', '_' or '-', and starts with a \
         letter or digit"
    ))
}

/// Returns the name in a key id, which is a name, an alias or an ARN.
fn name_of(id: &str) -> Option<&str> {
    let id = id
        .strip_prefix("arn:aws:kms:")
        .and_then(|arn| arn.rsplit(':').next())
        .unwrap_or(id);
    match id
        .strip_prefix("key/")
        .or_else(|| id.strip_prefix("alias/"))
        .unwrap_or(id)
    {
        "aws/s3" => Some(DEFAULT_KEY),
        name => check_name(name).is_ok().then_some(name),
    }
}

/// Returns the associated data that binds a wrapped key to its key id and encryption context.
fn context_of(source: &KeySource) -> Result<Vec<u8>, KmsError> {
    match source {
        KeySource::Cluster => Ok(b"sse-s3".to_vec()),
        KeySource::Kms { key_id, context } => {
            Ok(format!("sse-kms:{}:{key_id}:{context}", key_id.len()).into_bytes())
        }
        KeySource::Customer => Err(KmsError::Corrupt),
    }
}
