//! The metadata folders of simulated processes.
//!
//! A folder is real, so that restores and quarantines work unchanged. In place of RocksDB's files,
//! its `db` holds only the number of a [`Device`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use enfilade_meta::env::Env;

use super::agree;
use super::device::Device;
use crate::raft::memory::MemoryStore;
use crate::server::MetadataService;

/// A running metadata service.
#[derive(Clone)]
pub(super) struct Running {
    pub(super) id: u32,
    pub(super) service: MetadataService,
    /// The device, and its number.
    pub(super) device: (usize, Device),
}

thread_local! {
    static DEVICES: RefCell<Vec<Device>> = const { RefCell::new(Vec::new()) };
    static RUNNING: RefCell<BTreeMap<PathBuf, Running>> = const { RefCell::new(BTreeMap::new()) };
}

/// The device of a metadata folder and its number. A folder without one gets an empty one.
pub(crate) fn device_in(folder: &Path) -> io::Result<(usize, Device)> {
    let file = folder.join("db/device");
    if !file.exists() {
        install(folder, &MemoryStore::default())?;
    }
    let number: usize = fs::read_to_string(file)?
        .parse()
        .map_err(io::Error::other)?;
    Ok((number, DEVICES.with_borrow(|all| all[number].clone())))
}

/// The content of the device in the folder of a store.
pub(crate) fn content_of(store: &Path) -> io::Result<MemoryStore> {
    let number = fs::read_to_string(store.join("device"))?;
    let number: usize = number.parse().map_err(io::Error::other)?;
    Ok(DEVICES.with_borrow(|all| all[number].copy()))
}

/// Gives a folder a new device with this content.
fn install(folder: &Path, content: &MemoryStore) -> io::Result<()> {
    let device = Device::new(content, Env::real().random.next_u64());
    let number = DEVICES.with_borrow(Vec::len);
    fs::create_dir_all(folder.join("db"))?;
    fs::write(folder.join("db/device"), number.to_string())?;
    DEVICES.with_borrow_mut(|devices| devices.push(device));
    Ok(())
}

/// The content of a metadata folder at one moment.
pub struct Snapshot(PathBuf, MemoryStore);

impl Snapshot {
    /// Takes one, also while the folder's process runs.
    ///
    /// # Errors
    /// When the folder cannot be read.
    pub fn of(folder: &Path) -> io::Result<Self> {
        Ok(Self(folder.to_owned(), device_in(folder)?.1.copy()))
    }

    /// Puts it back. The folder's process must have ended.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub fn put_back(&self) -> io::Result<()> {
        install(&self.0, &self.1)
    }
}

/// Makes a service that has started in `folder` known to the checks.
pub(crate) fn register(folder: &Path, id: u32, service: &MetadataService) {
    let device = device_in(folder).expect("the service runs on a device");
    let service = service.clone();
    let running = Running {
        id,
        service,
        device,
    };
    RUNNING.with_borrow_mut(|all| all.insert(folder.to_owned(), running));
}

pub(super) fn running(folder: &Path) -> Option<Running> {
    RUNNING.with_borrow(|all| all.get(folder).cloned())
}

/// Ends the process of a folder by calling `end`. Its device then loses unsynced writes.
pub fn power_off(folder: &Path, end: impl FnOnce()) {
    drop(RUNNING.with_borrow_mut(|all| all.remove(folder)));
    end();
    if folder.join("db/device").exists() {
        device_in(folder).expect("the folder can be read").1.lose();
    }
}

/// Delays the next sync of a folder's device.
pub fn stall(folder: &Path, time: Duration) {
    if let Some(running) = running(folder) {
        running.device.1.stall(time);
    }
}

/// Why the replicas in the folders of a cluster differ, or their counters from a recount, if so.
///
/// # Panics
/// When replicas that have applied the same differ, or rows contradict each other.
pub fn disagreement(folders: &[PathBuf]) -> Option<String> {
    let all: Vec<_> = folders.iter().filter_map(|it| running(it)).collect();
    let views = all.iter().filter_map(|it| it.service.known_view());
    let Some(view) = views.max_by_key(|view| view.revision) else {
        return Some("no process knows the root state".to_owned());
    };
    if !view.splits.is_empty() || !view.replicas.changes.is_empty() {
        return Some("a split or a change of replicas is under way".to_owned());
    }
    let stores = all.iter().map(|it| (it.id, it.device.1.copy())).collect();
    agree::disagreement(&stores, &view).or_else(|| agree::miscount(&stores, &view))
}
