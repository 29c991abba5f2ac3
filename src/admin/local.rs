//! The drives that this process serves: which devices they are on, and what they will free.

mod reclaim;

use std::os::unix::fs::MetadataExt as _;
use std::sync::{Arc, Weak};

use enfilade_cluster::api::MetadataClient;
use enfilade_cluster::api::root::RootView;
use enfilade_storage_node::engine::Engine;
use enfilade_storage_node::server::StorageNode;
use parking_lot::Mutex;

use self::reclaim::Reclaimable;
use crate::admin::model::{FileSystem, LocalDrive, LocalReport};

/// The storage nodes of this process.
#[derive(Default)]
pub(crate) struct LocalDrives {
    nodes: Mutex<Vec<Weak<StorageNode>>>,
    /// Locked for a whole report, so that a hung device blocks one thread and not one per request.
    reclaimable: Arc<tokio::sync::Mutex<Reclaimable>>,
}

impl LocalDrives {
    /// Includes the drives of `node` in reports for as long as the node exists.
    pub(crate) fn add(&self, node: &Arc<StorageNode>) {
        let mut nodes = self.nodes.lock();
        nodes.retain(|node| node.strong_count() > 0);
        nodes.push(Arc::downgrade(node));
    }

    /// Describes this machine and the drives that the process serves.
    pub(super) async fn report(
        &self,
        metadata: &dyn MetadataClient,
        view: &RootView,
    ) -> LocalReport {
        let mut reclaimable = Arc::clone(&self.reclaimable).lock_owned().await;
        let (mut enclosures, mut engines) = (Vec::new(), Vec::new());
        for node in self.nodes() {
            let enclosure = node.identity().enclosure.get();
            enclosures.push(enclosure);
            engines.extend(node.engines().into_iter().map(|one| (enclosure, one)));
        }
        let all = engines.iter().map(|(_, engine)| engine);
        reclaimable.refresh(metadata, view, all).await;
        let drives = tokio::task::spawn_blocking(move || {
            let describe = |(enclosure, engine): (u32, Arc<Engine>)| LocalDrive {
                id: engine.id(),
                enclosure,
                file_system: file_system(&engine),
                reclaimable: reclaimable.on(&engine),
                backups: engine.backup_bytes(),
            };
            engines.into_iter().map(describe).collect()
        });
        match drives.await {
            Ok(drives) => LocalReport {
                machine: machine(),
                enclosures,
                drives,
                ..LocalReport::default()
            },
            Err(_) => LocalReport::default(),
        }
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

fn file_system(engine: &Engine) -> Option<FileSystem> {
    let (folder, space) = engine.file_system()?;
    let id = std::fs::metadata(folder).ok()?.dev();
    let number = format!("{}:{}", rustix::fs::major(id), rustix::fs::minor(id));
    let block = std::path::Path::new("/sys/dev/block").join(&number);
    let is_partition = block.join("partition").exists();
    let parent = is_partition.then(|| std::fs::read_to_string(block.join("../dev")).ok());
    Some(FileSystem {
        id,
        device: parent.flatten().map_or(number, |one| one.trim().to_owned()),
        available: space.available,
    })
}
