//! Reads the kernel, limits and devices of this host. Nothing is written or changed.

use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use enfilade_host::limits::{self, Limits};
use enfilade_host::memory;
use enfilade_meta::env;
use rustix::fs::StatVfsMountFlags;
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;

use crate::local::block_device;
use crate::model::doctor::{FolderReport, HostReport};

/// The time that the file systems have to respond.
const FOLDERS_TIMEOUT: Duration = Duration::from_secs(4);

/// The magic number of ramfs, which libc lacks.
const RAMFS_MAGIC: u32 = 0x8584_58f6;

/// Held while folders are examined, so that a hung device blocks one thread, not one per request.
static EXAMINING: Semaphore = Semaphore::const_new(1);

/// The folders in which a process stores data.
#[derive(Debug, Clone, Default)]
pub struct Folders {
    /// Folders of drives, or block devices that are to become drives.
    pub drives: Vec<PathBuf>,
    pub metadata: Option<PathBuf>,
}

/// Describes this host for a process with these limits and folders.
pub async fn examine(limits: &Limits, folders: Folders) -> HostReport {
    let drives = u32::try_from(folders.drives.len()).unwrap_or(u32::MAX);
    let stores = drives > 0 || folders.metadata.is_some();
    let (memory_needed, open_files_needed) = memory::node_bounds(limits, drives);
    let io_uring = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled");
    let folders = tokio::time::timeout(FOLDERS_TIMEOUT, describe_all(folders)).await;
    let system = rustix::system::uname();
    HostReport {
        kernel: system.release().to_string_lossy().into_owned(),
        io_uring_disabled: io_uring.is_ok_and(|value| value.trim() == "2"),
        open_files: getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
        open_files_needed,
        memory: limits::available_memory(),
        memory_assumed: limits.memory,
        memory_needed: if stores { memory_needed } else { 0 },
        folders: folders.ok().flatten(),
    }
}

async fn describe_all(folders: Folders) -> Option<Vec<FolderReport>> {
    let permit = EXAMINING.acquire().await.ok()?;
    let described = env::spawn_blocking(move || {
        let _permit = permit;
        let drives = folders.drives.iter().map(|path| describe(path, false));
        let metadata = folders.metadata.iter().map(|path| describe(path, true));
        drives.chain(metadata).collect()
    });
    described.await.ok()
}

fn describe(path: &Path, metadata: bool) -> FolderReport {
    // A node creates its metadata folder, on the file system of the nearest ancestor.
    let existing = path.ancestors().find(|one| metadata && one.exists());
    let storage = storage(existing.unwrap_or(path)).unwrap_or_else(|error| FolderReport {
        error: Some(error.to_string()),
        ..FolderReport::default()
    });
    let shown = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    FolderReport {
        path: shown.to_string_lossy().into_owned(),
        metadata,
        ..storage
    }
}

fn storage(path: &Path) -> io::Result<FolderReport> {
    let found = std::fs::metadata(path)?;
    if found.file_type().is_block_device() {
        return Ok(FolderReport {
            device: block_device(found.rdev()),
            ..FolderReport::default()
        });
    }
    if !found.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    let file_system = match rustix::fs::statfs(path)?.f_type {
        libc::EXT4_SUPER_MAGIC => "ext4",
        libc::XFS_SUPER_MAGIC => "xfs",
        libc::BTRFS_SUPER_MAGIC => "btrfs",
        libc::F2FS_SUPER_MAGIC => "f2fs",
        libc::TMPFS_MAGIC => "memory",
        magic if u32::try_from(magic) == Ok(RAMFS_MAGIC) => "memory",
        _ => "other",
    };
    let flags = rustix::fs::statvfs(path)?.f_flag;
    Ok(FolderReport {
        device: block_device(found.dev()),
        file_system: file_system.to_owned(),
        on_root: std::fs::metadata("/")?.dev() == found.dev(),
        read_only: flags.contains(StatVfsMountFlags::RDONLY),
        ..FolderReport::default()
    })
}
