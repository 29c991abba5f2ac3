//! The operations that the admin API offers on the keyring and on named KMS keys.

use std::future::ready;
use std::time::Duration;

use anyhow::anyhow;
use enfilade_crypto::KeyId;
use enfilade_gateway::kms;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::RootRefusal;

use super::Custodian;
use super::file::{KeyFile, Keys};
use super::manifest::Manifest;
use super::notes::Notes;
use crate::model::keyring::{KeyStatus, KeyringStatus};
use crate::model::states::KeyState;

/// The maximum number of master keys. It keeps the keyring within one admin request.
const MAX_KEYS: usize = 256;

/// How long a rotation or an import waits for the enclosures to store the keys.
const PATIENCE: Duration = Duration::from_secs(15);

/// The failure of an operation on the keyring.
#[derive(Debug, thiserror::Error)]
pub enum KeyringError {
    /// The request is malformed.
    #[error("{0:#}")]
    Invalid(anyhow::Error),
    /// The state of the cluster does not allow the operation.
    #[error("{0}")]
    Conflict(String),
    /// A retry may succeed.
    #[error("{0:#}")]
    Unavailable(#[from] anyhow::Error),
}

impl From<RootRefusal> for KeyringError {
    fn from(refusal: RootRefusal) -> Self {
        Self::Conflict(refusal.to_string())
    }
}

impl From<MetadataError> for KeyringError {
    fn from(error: MetadataError) -> Self {
        Self::Unavailable(error.into())
    }
}

type Result<T> = std::result::Result<T, KeyringError>;

impl Custodian {
    /// Describes the keys and their holders.
    pub async fn status(&self) -> Result<KeyringStatus> {
        let view = self.metadata.watch(0, Duration::ZERO).await?;
        Ok(self.report(&view, &self.manifest().await?.0))
    }

    /// Requests a new master key, and waits for it to become active. A rotation that is in progress
    /// is completed instead.
    pub async fn rotate(&self) -> Result<KeyringStatus> {
        loop {
            let (mut manifest, revision) = self.manifest().await?;
            if manifest.wants_key() || manifest.pending().is_some_and(|entry| !entry.used) {
                break;
            }
            check_count(manifest.keys.len() + 1)?;
            manifest.requested = manifest.generation() + 1;
            if self.publish(&manifest, revision).await? {
                break;
            }
        }
        self.await_status(|status| {
            let newest = status.keys.last();
            !status.rotating
                && newest.is_some_and(|key| key.held_here && key.state == KeyState::Active)
        })
        .await
    }

    /// Returns all keys, for a backup. It fails rather than return an incomplete one.
    pub async fn export(&self) -> Result<KeyFile> {
        self.step().await?;
        let status = self.status().await?;
        if status.keys.is_empty() {
            return Err(
                anyhow!("cannot export the keyring: it has no key yet; retry shortly").into(),
            );
        }
        if let Some(key) = status
            .keys
            .iter()
            .find(|key| !key.held_here && !key.abandoned)
        {
            return Err(KeyringError::Conflict(format!(
                "cannot export the keyring: this process does not hold key {}; see `enfilade \
                 keyring status`, or copy keyring.json from an enclosure's state folder",
                key.id
            )));
        }
        Ok(KeyFile::new(self.cluster, &self.held()))
    }

    /// Records that keys have a copy outside the cluster.
    pub(crate) async fn note_exported(&self, keys: &[KeyId]) -> Result<KeyringStatus> {
        let known = self.status().await?.keys;
        for id in keys {
            find(&known, *id, "record the export of")?;
        }
        self.edit_notes(|notes| notes.exported.extend(keys)).await
    }

    /// Stops reporting lost keys as a fault. An import still brings them back.
    pub(crate) async fn abandon_keys(&self, keys: &[KeyId]) -> Result<KeyringStatus> {
        let status = self.status().await?;
        for id in keys {
            let cause = match find(&status.keys, *id, "abandon")?.is_missing() {
                false => "it is not lost",
                true if status.active == Some(*id) => {
                    "new data still needs it; run `enfilade keyring rotate` first"
                }
                true => continue,
            };
            let message = format!("cannot abandon master key {id}: {cause}");
            return Err(KeyringError::Conflict(message));
        }
        self.edit_notes(|notes| notes.abandoned.extend(keys)).await
    }

    async fn edit_notes(&self, change: impl Fn(&mut Notes)) -> Result<KeyringStatus> {
        let decide = |documents: &Documents| -> Result<_> {
            let (mut notes, revision) = Notes::read(documents)?;
            change(&mut notes);
            let body = serde_json::to_vec(&notes).map_err(anyhow::Error::from)?;
            let edit = DocumentEdit::put(Notes::key(), body).expecting(revision);
            Ok((vec![edit], ()))
        };
        let update = self
            .documents
            .update(&self.env, |documents| ready(decide(&documents)));
        update.await?;
        self.status().await
    }

    /// Adds the keys of a backup to every enclosure. It removes none.
    pub(crate) async fn import(&self, text: &[u8]) -> Result<KeyringStatus> {
        if KeyFile::parse(text).is_ok_and(|file| !file.belongs_to(self.cluster)) {
            return Err(KeyringError::Invalid(anyhow!(
                "invalid keyring: cluster: the keys belong to another cluster; to read its objects \
                 after `enfilade tier recover`, add --other-cluster"
            )));
        }
        self.add(self.decode(text)?).await
    }

    /// As [`Self::import`], for a backup of any cluster.
    pub async fn adopt(&self, text: &[u8]) -> Result<KeyringStatus> {
        let file = KeyFile::parse(text).map(|file| file.adopted_by(self.cluster));
        self.add(self.verify(file)?).await
    }

    async fn add(&self, keys: Keys) -> Result<KeyringStatus> {
        if keys.is_empty() {
            return Err(KeyringError::Invalid(anyhow!(
                "invalid keyring: keys: the list is empty"
            )));
        }
        let view = self.metadata.watch(0, Duration::ZERO).await?;
        let mut merged: Manifest = self.manifest().await?.0;
        merged.adopt(&keys);
        check_count(merged.keys.len())?;
        self.hold(keys.clone());
        self.survey(&view, &keys).await;
        self.await_status(|status| {
            let stored = status.keys.iter().filter(|key| {
                keys.contains_key(&key.id) && key.holders.len() >= status.required_holders
            });
            stored.count() == keys.len()
        })
        .await?;
        self.edit_notes(|notes| {
            notes.exported.extend(keys.keys());
            notes.abandoned.retain(|id| !keys.contains_key(id));
        })
        .await
    }

    /// Stores the keys that another process offers, and returns all keys.
    pub(crate) async fn answer_exchange(&self, offer: &[u8]) -> Result<KeyFile> {
        let offered = self.decode(offer)?;
        if !offered.is_empty() {
            self.hold(offered);
            self.sync_files().await;
        }
        let held = self.held();
        // An unreadable file must not count as proof that there are no keys.
        if let Some(error) = self.file_errors.lock().first().filter(|_| held.is_empty()) {
            return Err(anyhow!("{error}").into());
        }
        Ok(KeyFile::new(self.cluster, &held))
    }

    /// Lists the named KMS keys that the keyring serves.
    pub(crate) async fn kms_keys(&self) -> Result<Vec<String>> {
        let documents = self.documents.refresh().await?;
        let names = documents.of_kind(kms::KEY_KIND).map(|(name, _)| name);
        Ok([kms::DEFAULT_KEY]
            .into_iter()
            .chain(names)
            .map(str::to_owned)
            .collect())
    }

    /// Declares a named KMS key, unless it exists.
    pub(crate) async fn create_kms_key(&self, name: &str) -> Result<()> {
        let checked = kms::check_name(name);
        checked.map_err(|why| KeyringError::Invalid(anyhow!("invalid name: {why}")))?;
        if self.kms_keys().await?.iter().any(|known| known == name) {
            return Ok(());
        }
        let edit = DocumentEdit::put(DocumentKey::cluster(kms::KEY_KIND, name), "{}");
        let edited = self.documents.edit(&self.env, vec![edit], None).await?;
        edited
            .map(drop)
            .map_err(|refusal| KeyringError::Conflict(refusal.to_string()))
    }

    fn decode(&self, text: &[u8]) -> Result<Keys> {
        self.verify(KeyFile::parse(text))
    }

    fn verify(&self, file: anyhow::Result<KeyFile>) -> Result<Keys> {
        let keys = file.and_then(|file| file.verify(self.cluster));
        keys.map_err(|error| KeyringError::Invalid(error.context("invalid keyring")))
    }

    /// Drives the worker until the status satisfies `done`, or for [`PATIENCE`].
    async fn await_status(&self, done: impl Fn(&KeyringStatus) -> bool) -> Result<KeyringStatus> {
        let deadline = self.env.clock.now() + PATIENCE;
        loop {
            self.step().await?;
            let status = self.status().await?;
            if done(&status) {
                return Ok(status);
            }
            if self.env.clock.now() >= deadline {
                return Err(KeyringError::Unavailable(anyhow!(
                    "fewer than the required {} enclosures have stored the keys so far; the \
                     operation continues in the background. See `enfilade keyring status`",
                    status.required_holders
                )));
            }
            self.env.clock.sleep(Duration::from_millis(50)).await;
        }
    }
}

fn find<'a>(keys: &'a [KeyStatus], id: KeyId, verb: &str) -> Result<&'a KeyStatus> {
    keys.iter().find(|key| key.id == id).ok_or_else(|| {
        KeyringError::Invalid(anyhow!(
            "cannot {verb} master key {id}: the cluster has no such key; see `enfilade keyring \
             status`"
        ))
    })
}

fn check_count(keys: usize) -> Result<()> {
    if keys > MAX_KEYS {
        return Err(KeyringError::Conflict(format!(
            "cannot add a master key: a keyring holds at most {MAX_KEYS}"
        )));
    }
    Ok(())
}
