//! Drive discovery. Finds any drive of the cluster on the shelf, and new drives in the folders of
//! replaced ones.
//!
//! A drive is identified by its UUID, not its folder: one that was moved from another enclosure or
//! folder is served where it is found (PROTOCOLS 26).

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use enfilade_meta::env;
use enfilade_placement::DriveId;
use enfilade_placement::units::ByteSize;
use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::agent::workers::WorkerGroup;
use crate::agent::{Context, DriveSpec};
use crate::drive::file::FileDrive;
use crate::drive::superblock::Superblock;

/// A directory with one subdirectory per drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shelf {
    /// The path of the directory.
    pub folder: PathBuf,
    /// Capacity limit of each drive; `None` allows its whole file system.
    pub capacity: Option<ByteSize>,
}

struct DiscoveredDrive {
    folder: PathBuf,
    /// Device and inode of the folder, which identify it regardless of path.
    identity: (u64, u64),
    superblock: Superblock,
    /// The slot, if the drive is on the shelf.
    shelved: Option<u32>,
}

/// The state of drive discovery. It survives a restart of [`scan`], so a panic there neither
/// interrupts the discovered drives nor gives one a second worker.
pub(in crate::agent) struct Discovery {
    shelf: Option<Shelf>,
    specs: Mutex<Vec<DriveSpec>>,
    /// Drives that have a worker.
    kept: Mutex<BTreeSet<DriveId>>,
    /// The workers of the discovered drives.
    workers: WorkerGroup,
}

impl Discovery {
    pub(in crate::agent) fn new(
        context: &Arc<Context>,
        shelf: Option<Shelf>,
        specs: Vec<DriveSpec>,
    ) -> Self {
        Self {
            shelf,
            kept: Mutex::new(specs.iter().map(|spec| spec.id).collect()),
            specs: Mutex::new(specs),
            workers: WorkerGroup::new(context),
        }
    }

    /// Starts a worker for a drive that was added to the configuration. A worker that exists learns
    /// of a new folder from the next scan.
    pub(in crate::agent) fn add(&self, spec: DriveSpec) {
        let mut specs = self.specs.lock();
        if !specs
            .iter()
            .any(|it| it.id == spec.id && it.folder == spec.folder)
        {
            specs.push(spec.clone());
        }
        if self.kept.lock().insert(spec.id) {
            self.workers.spawn_drive(spec, watch::Sender::new(0));
        }
    }
}

/// Scans for drives until the agent stops, and starts a worker for each new one.
pub(in crate::agent) async fn scan(context: Arc<Context>, discovery: Arc<Discovery>) {
    let Discovery {
        shelf,
        specs,
        kept,
        workers,
    } = &*discovery;
    let (mut doubtful, mut looks) = (BTreeMap::new(), BTreeMap::new());
    loop {
        let specs = specs.lock().clone();
        let identity = context.node.identity();
        let ours = move |found: &DiscoveredDrive| {
            let superblock = &found.superblock;
            superblock.cluster == identity.cluster && superblock.incarnation <= identity.incarnation
        };
        let mut found = look(&context, shelf.clone(), &specs, &mut looks).await;
        found.retain(ours);
        // A drive that is being moved can appear twice in one scan, so require two scans.
        let twins = twins(&found);
        let certain = twins.iter().filter(|(id, _)| doubtful.contains_key(*id));
        context.set_twins(certain.map(|(id, text)| (*id, text.clone())).collect());
        doubtful = twins;
        for found in found {
            let superblock = &found.superblock;
            let id = superblock.drive;
            context.found(id, found.folder.clone());
            let of = specs
                .iter()
                .find(|spec| spec.folder.as_ref() == Some(&found.folder));
            let replaces = of.filter(|spec| spec.id != id && context.is_replaced(spec.id));
            let (slot, capacity) = match (found.shelved, replaces) {
                (_, Some(spec)) => (spec.slot, spec.capacity),
                (Some(slot), None) => (slot, shelf.as_ref().and_then(|shelf| shelf.capacity)),
                // Neither on the shelf nor a replacement: ignore it.
                (None, None) => continue,
            };
            if kept.lock().insert(id) {
                tracing::info!(drive = %id, folder = %found.folder.display(), "discovered a drive");
                let spec = DriveSpec::folder(id, slot, found.folder, capacity);
                // Readiness does not wait for discovered drives.
                workers.spawn_drive(spec, watch::Sender::new(0));
            }
        }
        if !context
            .pause(context.node.host().settings.rescan_interval)
            .await
        {
            break;
        }
    }
    workers.shutdown().await;
}

/// Drives found in more than one folder, each with a message that lists the folders.
fn twins(found: &[DiscoveredDrive]) -> BTreeMap<DriveId, String> {
    let mut folders: BTreeMap<DriveId, BTreeMap<(u64, u64), &PathBuf>> = BTreeMap::new();
    for one in found {
        let of_drive = folders.entry(one.superblock.drive).or_default();
        of_drive.entry(one.identity).or_insert(&one.folder);
    }
    let several = folders.into_iter().filter(|(_, folders)| folders.len() > 1);
    let text = |(id, folders): (DriveId, BTreeMap<_, &PathBuf>)| {
        let mut folders: Vec<String> = folders.values().map(|f| f.display().to_string()).collect();
        folders.sort();
        (id, format!("found in {}", folders.join(" and ")))
    };
    several.map(text).collect()
}

/// A folder, and its slot if it is on the shelf.
type Place = (PathBuf, Option<u32>);

/// Reads the superblocks in all folders. A look that hangs stays in `looks`, so that it neither
/// hides the other folders nor is repeated.
async fn look(
    context: &Context,
    shelf: Option<Shelf>,
    specs: &[DriveSpec],
    looks: &mut BTreeMap<Place, JoinHandle<Option<DiscoveredDrive>>>,
) -> Vec<DiscoveredDrive> {
    let shelved = match shelf {
        Some(shelf) => env::spawn_blocking(move || FileDrive::folders(&shelf.folder)).await,
        None => Ok(Vec::new()),
    };
    let shelved = (0..).zip(shelved.unwrap_or_default());
    let shelved = shelved.map(|(place, folder)| {
        let name = folder.file_name().and_then(|name| name.to_str());
        let slot = name.and_then(|name| name.parse().ok()).unwrap_or(place);
        (folder, Some(slot))
    });
    let configured = specs.iter().filter_map(|spec| spec.folder.clone());
    for place in shelved.chain(configured.map(|folder| (folder, None))) {
        let start = |place: &Place| {
            let place = place.clone();
            env::spawn_blocking(move || look_at(place))
        };
        looks.entry(place).or_insert_with_key(start);
    }
    let (host, mut found) = (context.node.host(), Vec::new());
    let mut timeout = host.env.clock.sleep(host.settings.slow_latency).fuse();
    for (place, mut look) in std::mem::take(looks) {
        tokio::select! {
            biased;
            done = &mut look => found.extend(done.ok().flatten()),
            () = async { if !timeout.is_terminated() { (&mut timeout).await } } => {
                looks.insert(place, look);
            }
        }
    }
    found
}

fn look_at((folder, shelved): Place) -> Option<DiscoveredDrive> {
    let superblock = FileDrive::look(&folder)?;
    let about = std::fs::metadata(&folder).ok()?;
    Some(DiscoveredDrive {
        folder,
        identity: (about.dev(), about.ino()),
        superblock,
        shelved,
    })
}
