//! The drives that this process serves: which devices they are on, and what they will free.

mod doubts;
mod reclaim;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env;
use enfilade_placement::EnclosureId;
use enfilade_storage_node::engine::Engine;
use enfilade_storage_node::server::StorageNode;
use futures::future::join_all;
use parking_lot::Mutex;

use self::reclaim::Reclaimable;
use crate::doctor::host::Folders;
use crate::hardware::local::LocalDevices;
use crate::model::{FileSystem, LocalDrive, LocalReport};

/// The time that a drive has for the probe of `doctor`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The storage nodes of this process.
#[derive(Default)]
pub struct LocalDrives {
    nodes: Mutex<Vec<Weak<StorageNode>>>,
    /// Locked for a whole report, so that a hung device blocks one thread and not one per request.
    reclaimable: Arc<tokio::sync::Mutex<Reclaimable>>,
    metadata_folder: OnceLock<PathBuf>,
    /// The configuration file, from which the node takes further drives.
    pub config: OnceLock<PathBuf>,
    pub(crate) devices: Mutex<LocalDevices>,
}

impl LocalDrives {
    /// Includes the drives of `node` in reports for as long as the node exists.
    pub fn add(&self, node: &Arc<StorageNode>) {
        let mut nodes = self.nodes.lock();
        nodes.retain(|node| node.strong_count() > 0);
        nodes.push(Arc::downgrade(node));
    }

    /// Includes the folder of the process's metadata replicas in examinations.
    pub fn add_metadata(&self, folder: &Path) {
        self.metadata_folder.get_or_init(|| folder.to_owned());
    }

    /// The enclosures whose drives the process serves.
    pub(super) fn enclosures(&self) -> Vec<u32> {
        let nodes = self.nodes().into_iter();
        nodes.map(|node| node.identity().enclosure.get()).collect()
    }

    /// The folders in which the process stores data. Does not touch the devices.
    pub fn folders(&self) -> Folders {
        let engines = self.nodes().into_iter().flat_map(|node| node.engines());
        Folders {
            drives: engines.filter_map(|engine| folder(&engine)).collect(),
            metadata: self.metadata_folder.get().cloned(),
        }
    }

    /// Describes this machine and the drives that the process serves.
    pub(super) async fn report(
        &self,
        metadata: &dyn MetadataClient,
        view: &RootView,
    ) -> LocalReport {
        let mut reclaimable = Arc::clone(&self.reclaimable).lock_owned().await;
        let (enclosures, engines, devices) = (
            self.enclosures(),
            self.engines(),
            self.devices.lock().clone(),
        );
        let all = engines.iter().map(|(_, engine)| engine);
        reclaimable.refresh(metadata, view, all).await;
        let nodes = self.nodes();
        let metadata_folder = self.metadata_folder.get().cloned();
        let drives = env::spawn_blocking(move || {
            let describe = |(enclosure, engine): (EnclosureId, Arc<Engine>)| LocalDrive {
                id: engine.id(),
                enclosure: enclosure.get(),
                hardware: devices.get(&engine.id()).map(|one| one.hardware.clone()),
                health: devices.get(&engine.id()).and_then(|one| one.health),
                file_system: file_system(&engine),
                reclaimable: reclaimable.on(&engine),
                retained: reclaimable.retained_on(&engine),
                backups: engine.backup_bytes(),
                folder: folder(&engine).map(|path| path.to_string_lossy().into_owned()),
            };
            let mut doubts = Vec::from_iter(nodes.iter().flat_map(|node| doubts::of_node(node)));
            if let Some((node, folder)) = nodes.first().zip(metadata_folder) {
                doubts.extend(doubts::of_metadata(node.identity().enclosure, &folder));
            }
            (engines.into_iter().map(describe).collect(), doubts)
        });
        match drives.await {
            Ok((drives, doubts)) => LocalReport {
                machine: machine(),
                host: Some(host_name()),
                config: self
                    .config
                    .get()
                    .and_then(|it| Some(it.to_str()?.to_owned())),
                enclosures,
                drives,
                doubts,
                ..LocalReport::default()
            },
            Err(_) => LocalReport::default(),
        }
    }

    /// The served drives, each with its enclosure.
    pub(crate) fn engines(&self) -> Vec<(EnclosureId, Arc<Engine>)> {
        let of_node = |node: Arc<StorageNode>| {
            let engines = node.engines().into_iter();
            engines.map(move |engine| (node.identity().enclosure, engine))
        };
        self.nodes().into_iter().flat_map(of_node).collect()
    }

    /// Probes the served drives, and returns the fault of each that has one, by id.
    pub(super) async fn faults(&self, view: &RootView) -> BTreeMap<String, String> {
        let probe = async |(_, engine): (_, Arc<Engine>)| {
            let fault = tokio::time::timeout(PROBE_TIMEOUT, engine.fault(view.cluster)).await;
            let fault = fault.unwrap_or_else(|_| Some("it does not respond".to_owned()));
            Some((engine.id().to_string(), fault?))
        };
        let engines = self.engines().into_iter().filter(|_| view.revision > 0);
        join_all(engines.map(probe))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    fn nodes(&self) -> Vec<Arc<StorageNode>> {
        let nodes = self.nodes.lock();
        nodes.iter().filter_map(Weak::upgrade).collect()
    }
}

/// The boot id, which all containers and network namespaces of one machine share.
pub(super) fn machine() -> String {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    id.unwrap_or_default().trim().to_owned()
}

/// The name of this host.
pub fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// The present path of a drive's folder. An engine reaches it through a link to an open descriptor.
pub(crate) fn folder(engine: &Engine) -> Option<PathBuf> {
    let backups = engine.backup_folder()?;
    let held = backups.parent()?;
    match held.starts_with("/proc") {
        true => open_path(held),
        false => std::path::absolute(held).ok(),
    }
}

/// The path behind a link to an open descriptor, or its last path if it has been removed.
fn open_path(link: &Path) -> Option<PathBuf> {
    // A mount that was detached is its own root.
    let path = std::fs::read_link(link)
        .ok()
        .filter(|it| it != Path::new("/"))?;
    // Linux appends this suffix after a removal, but it can also be part of a real name.
    match path.as_os_str().as_bytes().strip_suffix(b" (deleted)") {
        Some(last) if !path.exists() => Some(OsStr::from_bytes(last).into()),
        _ => Some(path),
    }
}

/// The whole block device, as `MAJOR:MINOR`, that has this number or a partition with it.
pub(super) fn block_device(id: u64) -> String {
    let number = format!("{}:{}", rustix::fs::major(id), rustix::fs::minor(id));
    let block = Path::new("/sys/dev/block").join(&number);
    let is_partition = block.join("partition").exists();
    let parent = is_partition.then(|| std::fs::read_to_string(block.join("../dev")).ok());
    parent.flatten().map_or(number, |one| one.trim().to_owned())
}

fn file_system(engine: &Engine) -> Option<FileSystem> {
    let ((_, space), id) = engine.file_system().zip(engine.device())?;
    Some(FileSystem {
        id,
        device: block_device(id),
        available: space.available,
    })
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn an_open_folder_keeps_its_path_after_removal() {
        let root = tempfile::tempdir().unwrap();
        for name in [&b"drive"[..], b"drive (deleted)", b"dr\xffve"] {
            let name = OsStr::from_bytes(name);
            let path = root.path().canonicalize().unwrap().join(name);
            std::fs::create_dir(&path).unwrap();
            let folder = std::fs::File::open(&path).unwrap();
            let link = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
            assert_eq!(open_path(&link).as_ref(), Some(&path));
            std::fs::remove_dir(&path).unwrap();
            assert_eq!(open_path(&link).as_ref(), Some(&path));
            std::fs::create_dir(&path).unwrap();
            assert_eq!(open_path(&link).as_ref(), Some(&path));
            std::fs::remove_dir(&path).unwrap();
        }
    }
}
