//! The other replicas of the root group, remembered in the state folder and on the drives.
//!
//! A configuration may list only the node itself under `metadata`, or only nodes that have since
//! been retired. After losing its metadata store, such a node finds the replicas in the state
//! folder, and after losing that folder too, on its drives. The list is only a hint.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use enfilade_host::files::{self, Secrecy};
use enfilade_host::settings::NodeConfig;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::spawn_blocking;
use enfilade_placement::{ClusterId, EnclosureId};
use enfilade_recovery::catalog;
use enfilade_storage_node::drive::file::{BACKUPS, FileDrive};
use tokio::task::JoinHandle;

const FILE: &str = "replicas.json";

/// How long a starting node waits for its drives, one of which may hang.
const DRIVES_TIMEOUT: Duration = Duration::from_secs(5);

/// Metadata addresses by enclosure.
pub(crate) type Replicas = BTreeMap<EnclosureId, String>;

/// The remembered replicas; none if every copy is missing or damaged.
pub(super) async fn recall(config: &NodeConfig, cluster: ClusterId) -> Replicas {
    if let Some(replicas) = read(&config.folder) {
        return replicas;
    }
    let config = config.clone();
    let search = spawn_blocking(move || stores(&config, cluster).find_map(|store| read(&store)));
    let found = tokio::time::timeout(DRIVES_TIMEOUT, search).await;
    found
        .ok()
        .and_then(Result::ok)
        .flatten()
        .unwrap_or_default()
}

/// Keeps the remembered replicas current.
#[derive(Default)]
pub(super) struct Recorder {
    /// The list that was last sent to the drives.
    copied: Replicas,
    /// The task that writes it. The node never waits for a drive.
    copying: Option<JoinHandle<()>>,
}

impl Recorder {
    /// Remembers the root replicas of a view, other than `own`.
    ///
    /// # Errors
    /// When the state folder cannot be written.
    pub(super) fn update(
        &mut self,
        config: &NodeConfig,
        view: &RootView,
        own: Option<EnclosureId>,
    ) -> Result<()> {
        let others = view.replicas.root.iter().filter(|id| Some(**id) != own);
        let others = others.filter_map(|id| view.topology.enclosures.get(id));
        let replicas: Replicas = others.map(|e| (e.id, e.meta_address.clone())).collect();
        if replicas != self.copied && self.copying.as_ref().is_none_or(JoinHandle::is_finished) {
            self.copied.clone_from(&replicas);
            let (config, cluster, replicas) = (config.clone(), view.cluster, replicas.clone());
            self.copying = Some(spawn_blocking(move || {
                for store in stores(&config, cluster) {
                    // The storage node reports drives that cannot be written.
                    let _ = std::fs::create_dir(&store);
                    let _ = write(&store, &replicas);
                }
            }));
        }
        write(&config.folder, &replicas)
    }
}

/// The backup folders of the node's drives, in which every release tolerates other files.
fn stores(config: &NodeConfig, cluster: ClusterId) -> impl Iterator<Item = PathBuf> + use<> {
    let drives = catalog::drive_folders(config).into_iter();
    drives
        .filter(move |drive| FileDrive::look(drive).is_some_and(|found| found.cluster == cluster))
        .map(|drive| drive.join(BACKUPS))
}

/// The replicas that a folder remembers.
pub(crate) fn read(folder: &Path) -> Option<Replicas> {
    serde_json::from_slice(&std::fs::read(folder.join(FILE)).ok()?).ok()
}

fn write(folder: &Path, replicas: &Replicas) -> Result<()> {
    if read(folder).unwrap_or_default() == *replicas {
        return Ok(());
    }
    let text = serde_json::to_vec(replicas)?;
    files::replace(&folder.join(FILE), &text, Secrecy::Public)
}
