//! A drive of the simulation: the engine's in-memory drive, which here also takes time to sync,
//! hangs, misreads, disappears and goes back in time. Backups, saved changes and the move journal
//! are [plain files](super::files) in its folder.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_meta::env;
use enfilade_meta::testing::simulation::may_block;
use enfilade_placement::{ClusterId, DriveId, Generation};
use enfilade_storage_node::drive::memory::MemoryDrive;
use enfilade_storage_node::drive::superblock::{self, Superblock};
use enfilade_storage_node::drive::{
    Drive, DriveError, DriveFile, FileSystemId, Open, QueuedRead, ReadGuard, ReadMode, Result,
    Space,
};
use parking_lot::Mutex;
use rand::RngExt;

/// The longest time that a sync takes.
const SYNC_MAX: Duration = Duration::from_millis(8);

/// The time that an eager compaction takes to create its new log, in which appends arrive.
const SLOW_COMPACTION: Duration = Duration::from_secs(1);

/// The unit in which a drive allocates space.
const BLOCK: usize = 4096;

/// A drive. Clones are the same drive.
#[derive(Clone)]
pub(crate) struct SimDrive {
    pub(crate) id: DriveId,
    pub(crate) memory: MemoryDrive,
    pub(crate) capacity: u64,
    pub(crate) folder: PathBuf,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// The number of faults that make it hang.
    hangs: AtomicU32,
    is_absent: AtomicBool,
    /// The places that read wrong, by the name of their log.
    misread: Mutex<BTreeMap<String, Vec<Misread>>>,
}

/// A fault that makes a drive hang.
pub(crate) struct Hang(Arc<State>);

impl Drop for Hang {
    fn drop(&mut self) {
        self.0.hangs.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Bytes of a log that read wrong while they are stored at this offset.
struct Misread {
    offset: u64,
    stored: [u8; 16],
}

impl SimDrive {
    /// Formats a new drive, which is the only one on its file system.
    pub(super) fn new(
        cluster: ClusterId,
        number: u16,
        capacity: u64,
        folder: PathBuf,
    ) -> anyhow::Result<Self> {
        let memory = MemoryDrive::new(FileSystemId(number.into()));
        memory.set_capacity(capacity);
        memory.set_alone(rand::random());
        let id = DriveId::new(u128::from(number) << 112);
        let superblock = Superblock {
            revision: 1,
            cluster,
            incarnation: FIRST_LIFE,
            drive: id,
            file_system: 0,
            generation: Generation::default(),
            pending: None,
        };
        superblock::store(&memory, &superblock)?;
        fs::create_dir_all(&folder)?;
        Ok(Self {
            id,
            memory,
            capacity,
            folder,
            state: Arc::default(),
        })
    }

    /// The drive as a process finds it that starts now.
    pub(crate) fn plugged(&self) -> Self {
        Self {
            memory: self.memory.replug(),
            ..self.clone()
        }
    }

    /// Lets reads, writes and syncs block until the result is dropped.
    pub(crate) fn hang(&self) -> Hang {
        self.state.hangs.fetch_add(1, Ordering::Relaxed);
        Hang(Arc::clone(&self.state))
    }

    /// Takes the drive out of its slot, or puts it back.
    pub(crate) fn set_absent(&self, is_absent: bool) {
        if self.state.is_absent.swap(is_absent, Ordering::Relaxed) == is_absent {
            return;
        }
        // A file in the place of the folder lets every access fail.
        let (folder, aside) = (&self.folder, self.folder.with_extension("absent"));
        let moved = match is_absent {
            true => fs::rename(folder, aside)
                .and_then(|()| fs::write(folder, ""))
                .and_then(|()| sync_parent(folder)),
            false => fs::remove_file(folder)
                .and_then(|()| fs::rename(aside, folder))
                .and_then(|()| sync_parent(folder)),
        };
        moved.expect("the folder of a drive can be moved");
    }

    /// Lets the first bytes of each proven append read wrong, until [`Self::read_right`]. Returns
    /// their number.
    pub(crate) fn misread(&self) -> usize {
        let places = |(name, log): (String, Vec<u8>)| (name, proven_payloads(&log));
        let misread = BTreeMap::from_iter(self.logs().into_iter().map(places));
        let count = misread.values().map(Vec::len).sum();
        *self.state.misread.lock() = misread;
        count
    }

    pub(crate) fn read_right(&self) {
        self.state.misread.lock().clear();
    }

    /// Replaces the shard logs of a drive that has no power with earlier ones from [`Self::logs`].
    pub(crate) fn roll_back(&self, logs: &[(String, Vec<u8>)]) -> Result<()> {
        let drive = self.memory.replug();
        for (name, _) in self.logs() {
            drive.remove(&name)?;
        }
        // A full drive has had room for them before.
        drive.set_capacity(self.capacity.max(1 << 40));
        for (name, content) in logs {
            let file = drive.open(name, Open::New)?;
            file.write_at(0, &[IoSlice::new(content)])?;
            // Holes stay holes, or the logs might not fit.
            for (offset, block) in (0..).step_by(BLOCK).zip(content.chunks(BLOCK)) {
                if block == [0; BLOCK] {
                    file.punch(offset, BLOCK as u64)?;
                }
            }
            file.sync()?;
        }
        drive.set_capacity(self.capacity);
        drive.sync_folder("shards")
    }

    /// The names and the contents of its shard logs.
    pub(crate) fn logs(&self) -> Vec<(String, Vec<u8>)> {
        let names = self.memory.replug().list("shards").unwrap_or_default();
        let names = names.into_iter().map(|name| format!("shards/{name}"));
        let log = |name: String| self.memory.content(&name).map(|content| (name, content));
        names.filter_map(log).collect()
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    fs::File::open(path.parent().unwrap_or(path))?.sync_all()
}

/// The starts of the payloads that a later record proves synced. Damage to any other looks like a
/// torn tail (PROTOCOLS 24).
fn proven_payloads(log: &[u8]) -> Vec<Misread> {
    let number = |at: usize, len: usize| {
        let bytes = log[at..at + len].iter().rev();
        bytes.fold(0, |number, byte| number << 8 | usize::from(*byte))
    };
    let (mut payloads, mut synced) = (Vec::new(), 0);
    for at in (0..log.len().saturating_sub(96)).step_by(8) {
        if log[at..].starts_with(b"EFLR\x01\x00") {
            synced = synced.max(number(at + 32, 8));
            let start = at + number(at + 8, 4);
            payloads.push(start..start + number(at + 12, 4));
        }
    }
    payloads.retain(|payload| payload.len() >= 16 && payload.end <= synced);
    let misread = |payload: Range<usize>| {
        Some(Misread {
            offset: payload.start as u64,
            stored: *log.get(payload)?.first_chunk()?,
        })
    };
    payloads.into_iter().filter_map(misread).collect()
}

impl State {
    fn check(&self) -> Result<()> {
        match self.is_absent.load(Ordering::Relaxed) {
            true => Err(DriveError::Io("no such device".to_owned())),
            false => Ok(()),
        }
    }

    /// Whether a read may take the paths that do not block, and that see the stored bytes.
    fn responds(&self) -> bool {
        let reads_right = self.misread.lock().is_empty();
        self.hangs.load(Ordering::Relaxed) == 0 && self.check().is_ok() && reads_right
    }

    /// Changes the bytes that were read from an offset of a log, where they are to read wrong.
    fn distort(&self, name: &str, offset: u64, bytes: &mut [u8]) {
        for place in self.misread.lock().get(name).into_iter().flatten() {
            let rest = place.offset.checked_sub(offset);
            let rest = rest.and_then(|skipped| bytes.get_mut(skipped as usize..));
            if let Some(rest) = rest.filter(|rest| rest.starts_with(&place.stored)) {
                rest[0] ^= 0xff;
            }
        }
    }

    /// Blocks while the drive hangs. The scoped threads of a log's recovery are real, and do not.
    fn access(&self) -> Result<()> {
        while env::is_simulated() && self.hangs.load(Ordering::Relaxed) > 0 {
            env::block_on(tokio::time::sleep(Duration::from_millis(100)));
        }
        self.check()
    }

    fn sync(&self) -> Result<()> {
        if may_block() {
            env::block_on(tokio::time::sleep(
                rand::rng().random_range(Duration::ZERO..SYNC_MAX),
            ));
        }
        self.access()
    }
}

impl Drive for SimDrive {
    fn file_system(&self) -> FileSystemId {
        self.memory.file_system()
    }

    fn open(&self, name: &str, how: Open) -> Result<Arc<dyn DriveFile>> {
        if env::compacts_eagerly() && name.ends_with(".new") && may_block() {
            env::block_on(tokio::time::sleep(SLOW_COMPACTION));
        }
        self.state.check()?;
        Ok(Arc::new(File(
            self.memory.open(name, how)?,
            Arc::clone(&self.state),
            name.to_owned(),
        )))
    }

    fn list(&self, folder: &str) -> Result<Vec<String>> {
        self.state.check().and_then(|()| self.memory.list(folder))
    }

    fn create_folder(&self, folder: &str) -> Result<()> {
        self.state
            .check()
            .and_then(|()| self.memory.create_folder(folder))
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.state
            .check()
            .and_then(|()| self.memory.rename(from, to))
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.state.check().and_then(|()| self.memory.remove(name))
    }

    fn sync_folder(&self, folder: &str) -> Result<()> {
        self.state
            .sync()
            .and_then(|()| self.memory.sync_folder(folder))
    }

    fn sync_file_system(&self) -> Result<bool> {
        self.state
            .sync()
            .and_then(|()| self.memory.sync_file_system())
    }

    fn space(&self) -> Result<Space> {
        self.state.check().and_then(|()| self.memory.space())
    }

    fn absence(&self) -> Option<String> {
        self.state.check().err().map(|error| error.to_string())
    }

    fn backup_folder(&self) -> Option<PathBuf> {
        Some(self.folder.join("meta-backups"))
    }

    fn index_folder(&self) -> Option<PathBuf> {
        None
    }
}

/// A file, the state of its drive, and the name under which it was opened.
struct File(Arc<dyn DriveFile>, Arc<State>, String);

impl DriveFile for File {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        self.1.access()?;
        let len = self.0.read_at(offset, buffer)?;
        self.1.distort(&self.2, offset, &mut buffer[..len]);
        Ok(len)
    }

    fn read_held(&self, offset: u64, len: usize) -> Option<Vec<u8>> {
        self.1.responds().then(|| self.0.read_held(offset, len))?
    }

    fn read_queued(
        &self,
        offset: u64,
        len: usize,
        mode: ReadMode,
        guard: &ReadGuard,
    ) -> Option<QueuedRead> {
        self.1
            .responds()
            .then(|| self.0.read_queued(offset, len, mode, guard))?
    }

    fn write_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> Result<()> {
        self.1
            .access()
            .and_then(|()| self.0.write_at(offset, slices))
    }

    fn size(&self) -> Result<u64> {
        self.1.check().and_then(|()| self.0.size())
    }

    fn start_write_back(&self, _: u64, _: u64) {}

    fn sync(&self) -> Result<()> {
        self.1.sync().and_then(|()| self.0.sync())
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.1.check().and_then(|()| self.0.set_len(len))
    }

    fn punch(&self, offset: u64, len: u64) -> Result<u64> {
        self.1.check().and_then(|()| self.0.punch(offset, len))
    }
}
