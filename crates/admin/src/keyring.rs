//! The cluster keyring: its copies in state folders, and their replication between processes.
//!
//! Secrets exist only in [`file`]s and in memory; the [`manifest`] in the metadata says which keys
//! exist and who holds them. The [`worker`] of each process reconciles the two.

pub mod file;
mod manifest;
mod metrics;
mod notes;
mod operations;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use enfilade_crypto::{KeyId, Keyring};
use enfilade_host::transport::Transport;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::{self, Env};
use enfilade_placement::{ClusterId, EnclosureId};
use parking_lot::Mutex;
use prometheus::Registry;

use self::file::{KeyFile, Keys};
pub(crate) use self::manifest::newest_exported;
use self::metrics::Metrics;
pub(crate) use self::operations::KeyringError;
use crate::api::routes::Admin;
use crate::client::AdminClient;
use crate::model::keyring::{KeyStatus, KeyringStatus};
use crate::model::states::KeyState;

/// The time limit of an exchange with another process.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Carries keys between processes.
#[async_trait]
trait Courier: Send + Sync + 'static {
    /// Gives `offer` to the process at an admin address, and returns all of its keys.
    async fn exchange(&self, address: &str, offer: &KeyFile) -> Result<KeyFile>;
}

#[async_trait]
impl Courier for Transport {
    async fn exchange(&self, address: &str, offer: &KeyFile) -> Result<KeyFile> {
        // Always over mutual TLS, whatever the cluster's transport mode.
        let client = AdminClient::peer(address, self, true)?;
        let sent = client.post_bytes("keyring/exchange", serde_json::to_vec(offer)?);
        let reply = tokio::time::timeout(PEER_TIMEOUT, sent).await;
        KeyFile::parse(&reply.context("the request timed out")??)
    }
}

/// Keeps the master keys of one process.
pub struct Custodian {
    env: Env,
    cluster: ClusterId,
    keyring: Keyring,
    metadata: Arc<dyn MetadataClient>,
    documents: DocumentCache,
    courier: Arc<dyn Courier>,
    metrics: Metrics,
    held: Mutex<Keys>,
    /// The state folders, by the enclosure that they belong to; `None` for a process without one.
    folders: Mutex<BTreeMap<Option<EnclosureId>, PathBuf>>,
    /// Serializes access to the files. It is held by the blocking call, which outlives its caller.
    writing: Arc<Mutex<()>>,
    /// Serializes the steps of the worker.
    progress: tokio::sync::Mutex<worker::Progress>,
    status: Mutex<KeyringStatus>,
    /// Why a local file cannot be used.
    file_errors: Mutex<Vec<String>>,
}

/// A master key that data depends on, and that the cluster has lost or may lose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Risk {
    pub(crate) is_lost: bool,
    pub(crate) problem: String,
    pub(crate) advice: String,
}

impl Risk {
    fn of(key: &KeyStatus) -> Option<Self> {
        let id = key.id;
        let is_lost = key.is_missing();
        let (problem, advice) = match is_lost {
            _ if key.state == KeyState::Pending || key.abandoned => return None,
            true => (
                format!("master key {id} is lost, so what it encrypts cannot be read"),
                format!(
                    "start an enclosure that holds it, or run `enfilade keyring import FILE`; \
                     without any copy, run `enfilade keyring abandon {id}`"
                ),
            ),
            false if key.exported => return None,
            false => (
                format!("master key {id} has no backup, and what it encrypts is lost with it"),
                "run `enfilade keyring export FILE`, and keep the file off the cluster".to_owned(),
            ),
        };
        Some(Self {
            is_lost,
            problem,
            advice,
        })
    }
}

/// The keys that each local enclosure has synced.
type Stored = BTreeMap<EnclosureId, BTreeSet<KeyId>>;

impl Custodian {
    /// Creates the custodian of `admin.keyring` and attaches it to the admin API. It stores keys in
    /// the state folder, if there is one, and loads those that are there.
    ///
    /// # Errors
    /// When the process has no metadata client yet.
    pub async fn open(admin: &Admin, env: &Env, folder: Option<PathBuf>) -> Result<Arc<Self>> {
        let (cluster, metadata) = (
            admin.transport.token().cluster,
            Arc::clone(admin.metadata()?),
        );
        let (keyring, courier) = (admin.keyring.clone(), Arc::new(admin.transport.clone()));
        let custodian = Self::new(env, cluster, keyring, metadata, courier, &admin.registry)?;
        custodian
            .folders
            .lock()
            .extend(folder.map(|folder| (None, folder)));
        custodian.sync_files().await;
        // Cannot fail: this is the only `set`.
        let _ = admin.custodian.set(Arc::clone(&custodian));
        Ok(custodian)
    }

    fn new(
        env: &Env,
        cluster: ClusterId,
        keyring: Keyring,
        metadata: Arc<dyn MetadataClient>,
        courier: Arc<dyn Courier>,
        registry: &Registry,
    ) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {
            env: env.clone(),
            cluster,
            keyring,
            documents: DocumentCache::new(Arc::clone(&metadata)),
            metadata,
            courier,
            metrics: Metrics::register(registry)?,
            held: Mutex::default(),
            folders: Mutex::default(),
            writing: Arc::default(),
            progress: tokio::sync::Mutex::default(),
            status: Mutex::default(),
            file_errors: Mutex::default(),
        }))
    }

    /// Keeps the copy of an enclosure that has joined, and records the enclosure as a holder.
    pub fn add_enclosure(&self, id: EnclosureId, folder: PathBuf) {
        let mut folders = self.folders.lock();
        folders.remove(&None);
        folders.insert(Some(id), folder);
    }

    /// Stops keeping the copy of a removed enclosure.
    pub fn remove_enclosure(&self, id: EnclosureId) {
        self.folders.lock().remove(&Some(id));
    }

    /// The conditions that need attention, as of the worker's last step.
    pub fn warnings(&self) -> Vec<String> {
        self.status.lock().warnings.clone()
    }

    /// The keys that are lost or have no backup, as of the worker's last step.
    pub(crate) fn risks(&self) -> Vec<Risk> {
        self.status
            .lock()
            .keys
            .iter()
            .filter_map(Risk::of)
            .collect()
    }

    fn held(&self) -> Keys {
        self.held.lock().clone()
    }

    /// Makes verified keys available for decryption.
    fn hold(&self, keys: Keys) {
        let mut held = self.held.lock();
        for (id, key) in keys {
            self.keyring.insert(key.secret.clone());
            held.entry(id).or_insert(key);
        }
    }

    /// Merges the keys in memory and in all local files. A file that was deleted or damaged while
    /// the process runs is written again.
    async fn sync_files(&self) -> Stored {
        let (cluster, mut keys) = (self.cluster, self.held());
        let (folders, writing) = (self.folders.lock().clone(), Arc::clone(&self.writing));
        let merged = env::spawn_blocking(move || {
            let _writing = writing.lock();
            let (mut stored, mut errors) = (Stored::new(), Vec::new());
            for (enclosure, folder) in folders {
                let in_file = file::merge(&folder, cluster, &keys).unwrap_or_else(|error| {
                    errors.push(format!("cannot keep a copy of the keyring: {error:#}"));
                    Keys::new()
                });
                stored.extend(enclosure.map(|id| (id, in_file.keys().copied().collect())));
                keys.extend(in_file);
            }
            (keys, stored, errors)
        });
        let (keys, stored, errors) = merged.await.unwrap_or_else(|error| {
            let error = format!("cannot keep a copy of the keyring: {error}");
            (Keys::new(), Stored::new(), vec![error])
        });
        self.hold(keys);
        let mut known = self.file_errors.lock();
        for error in errors.iter().filter(|error| !known.contains(error)) {
            tracing::error!("{error}");
        }
        *known = errors;
        stored
    }
}
