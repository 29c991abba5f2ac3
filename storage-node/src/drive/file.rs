//! A drive backed by a file system directory (XFS, ext4).

mod next;
mod open;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use enfilade_meta::file_lock::FileLock;
use enfilade_placement::DriveId;
use parking_lot::Mutex;
use rustix::fs::OFlags;

pub(super) use self::next::PREFETCHED_BYTES_MAX;
use self::open::OpenFile;
use super::handle::FileHandle;
use super::{Drive, DriveError, DriveFile, FileSystemId, Open, Result, Space, sys};
use crate::drive::superblock::{self, Superblock, SuperblockError};

const LOCK: &str = "lock";
const INDEX: &str = "index";

/// The folder of a drive that holds metadata backups. The engine never opens it.
pub const BACKUPS: &str = "meta-backups";

/// Entries allowed in an unformatted directory: `lost+found`, and the leftovers of a format that
/// crashed before writing the superblock.
const UNFORMATTED: [&str; 3] = [LOST_AND_FOUND, LOCK, "superblock.new"];

const LOST_AND_FOUND: &str = "lost+found";

/// Entries that belong to a drive, besides the superblock.
const CONTENT: [&str; 9] = [
    BACKUPS,
    LOST_AND_FOUND,
    LOCK,
    INDEX,
    "index-format",
    "index-damaged",
    "shards",
    "set-aside",
    "probe",
];

/// Directory of block devices by file system UUID.
const BY_UUID: &str = "/dev/disk/by-uuid";

/// Returns the UUID of the file system that holds `folder`, or 0 if unknown.
pub fn file_system_of(folder: &Path) -> u128 {
    let device = fs::metadata(folder).map(|folder| folder.dev());
    device.map_or(0, |device| uuid_of_device(Path::new(BY_UUID), device))
}

/// Refuses a drive that is found on another file system than it was made on, if both are known.
fn refuse_copy(
    path: &Path,
    superblock: &Superblock,
    found_on: u128,
) -> std::result::Result<(), OpenError> {
    let made_on = superblock.file_system;
    if made_on != 0 && found_on != 0 && made_on != found_on {
        return Err(OpenError::Copy {
            path: path.to_owned(),
            drive: superblock.drive,
            made_on,
            found_on,
        });
    }
    Ok(())
}

fn uuid_of_device(by_uuid: &Path, device: u64) -> u128 {
    let Ok(links) = fs::read_dir(by_uuid) else {
        return 0;
    };
    let uuid = |link: io::Result<fs::DirEntry>| {
        let link = link.ok()?;
        let found = fs::metadata(link.path()).ok()?.rdev() == device;
        let digits = link.file_name().to_string_lossy().replace('-', "");
        found.then(|| u128::from_str_radix(&digits, 16).ok())?
    };
    links.filter_map(uuid).next().unwrap_or(0)
}

/// Why a drive could not be opened or formatted.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory is missing, empty or holds something else: the drive is unplugged or not
    /// mounted. Such a directory is never formatted automatically (PROTOCOLS 26).
    #[error("{}: drive not found: {reason}", path.display())]
    Gone {
        /// The drive directory.
        path: PathBuf,
        /// Why the directory is not a drive.
        reason: String,
    },
    /// The directory holds a different drive, which is left untouched.
    #[error("{}: holds drive {found}, not {expected}", path.display())]
    Other {
        /// The drive directory.
        path: PathBuf,
        /// The expected drive.
        expected: DriveId,
        /// The drive found.
        found: DriveId,
    },
    /// The superblock was written on another file system. This is a copy and the original may still
    /// exist, so it is not served.
    #[error(
        "{}: copy of drive {drive}: formatted on file system {made_on:x}, found on {found_on:x}",
        path.display()
    )]
    Copy {
        /// The drive directory.
        path: PathBuf,
        /// The drive.
        drive: DriveId,
        /// The file system UUID in the superblock.
        made_on: u128,
        /// The UUID of the file system that holds the directory.
        found_on: u128,
    },
    /// The directory cannot be wiped because it contains unrelated files.
    #[error("{}: '{found}' is not part of a drive; refusing to wipe", path.display())]
    NoDrive {
        /// The drive directory.
        path: PathBuf,
        /// The unrelated entry.
        found: String,
    },
    /// Another process holds the drive's lock.
    #[error("{}: the drive is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The directory cannot be formatted because it is not empty.
    #[error("{}: directory is not empty; refusing to format it", .0.display())]
    NotEmpty(PathBuf),
    /// The superblock is corrupt or was written by a newer release.
    #[error("{}: {source}", path.display())]
    Superblock {
        /// The drive directory.
        path: PathBuf,
        /// The cause.
        source: SuperblockError,
    },
    /// The device failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The drive directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// A drive backed by a directory, locked against other processes until dropped.
#[derive(Debug)]
pub struct FileDrive {
    path: PathBuf,
    /// A path that follows the directory if it is moved or unmounted. Names resolve from here,
    /// never in whatever replaces the directory at `path`.
    root: PathBuf,
    folder: File,
    /// The most recently synced subdirectory. A sync follows a write and cannot be refused, so it
    /// must not depend on a free descriptor.
    synced_folder: Mutex<Option<Arc<File>>>,
    file_system: FileSystemId,
    _lock: FileLock,
}

impl FileDrive {
    /// Opens and locks the drive with the expected UUID. Never formats.
    ///
    /// # Errors
    /// [`OpenError::Gone`] if the directory holds no drive, [`OpenError::Other`] if it holds a
    /// different one; see [`OpenError`] for the rest.
    pub fn open(
        path: &Path,
        expected: DriveId,
    ) -> std::result::Result<(Self, Superblock), OpenError> {
        let check = |superblock: &Superblock| match superblock.drive == expected {
            true => Ok(()),
            false => Err(OpenError::Other {
                path: path.to_owned(),
                expected,
                found: superblock.drive,
            }),
        };
        // Taking another drive's lock, even briefly, would make that drive fail to attach.
        Self::look(path).as_ref().map_or(Ok(()), check)?;
        let (drive, superblock) = Self::open_any(path)?;
        check(&superblock)?;
        Ok((drive, superblock))
    }

    /// Opens and locks whichever drive the directory holds. Never formats.
    ///
    /// # Errors
    /// [`OpenError::Gone`] if the directory holds no drive; see [`OpenError`] for the rest.
    pub fn open_any(path: &Path) -> std::result::Result<(Self, Superblock), OpenError> {
        let gone = |reason: String| OpenError::Gone {
            path: path.to_owned(),
            reason,
        };
        let failed = |source| OpenError::Io {
            path: path.to_owned(),
            source,
        };
        match fs::read_dir(path) {
            Ok(entries) => {
                if entries.count() == 0 {
                    return Err(gone("the directory is empty".to_owned()));
                }
            }
            Err(error) if is_absence(&error) => return Err(gone(error.to_string())),
            Err(error) => return Err(failed(error)),
        }
        if !superblock::names()
            .iter()
            .any(|name| path.join(name).exists())
        {
            return Err(gone("the directory has no superblock".to_owned()));
        }
        let drive = Self::lock(path)?;
        let superblock = superblock::load(&drive).map_err(|source| OpenError::Superblock {
            path: path.to_owned(),
            source,
        })?;
        refuse_copy(path, &superblock, file_system_of(path))?;
        Ok((drive, superblock))
    }

    /// Reads a directory's superblock without opening or locking the drive. Returns `None` if there
    /// is no valid superblock.
    pub fn look(path: &Path) -> Option<Superblock> {
        let copy = |name: &str| fs::read(path.join(name)).ok();
        superblock::of_bytes(superblock::names().into_iter().map(copy)).ok()
    }

    /// Lists the subdirectories of `shelf`, sorted. Empty if it cannot be read.
    pub fn folders(shelf: &Path) -> Vec<PathBuf> {
        let Ok(entries) = fs::read_dir(shelf) else {
            return Vec::new();
        };
        let folder = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.ok()?;
            // The entry's type needs no call to the drive that is mounted there.
            let (kind, path) = (entry.file_type().ok()?, entry.path());
            (kind.is_dir() || path.is_dir()).then_some(path)
        };
        let mut folders: Vec<PathBuf> = entries.filter_map(folder).collect();
        folders.sort();
        folders
    }

    /// Erases the drive with the given UUID, superblock last, so that the directory can be
    /// formatted again. Deletes nothing if the directory contains unrelated files.
    ///
    /// # Errors
    /// As for [`FileDrive::open`], and [`OpenError::NoDrive`].
    pub fn wipe(path: &Path, drive: DriveId) -> std::result::Result<(), OpenError> {
        let failed = |source| OpenError::Io {
            path: path.to_owned(),
            source,
        };
        let (held, found) = Self::open_any(path)?;
        if found.drive != drive {
            return Err(OpenError::Other {
                path: path.to_owned(),
                expected: drive,
                found: found.drive,
            });
        }
        let mut names = Vec::new();
        for entry in fs::read_dir(&held.root).map_err(failed)? {
            let name = entry
                .map_err(failed)?
                .file_name()
                .to_string_lossy()
                .into_owned();
            let known = name.strip_suffix(".new").unwrap_or(&name);
            if !CONTENT.contains(&known) && !superblock::names().contains(&known) {
                return Err(OpenError::NoDrive {
                    path: path.to_owned(),
                    found: name,
                });
            }
            names.push(name);
        }
        // Remove the superblock last, so that a partly wiped drive can still be identified.
        names.sort_by_key(|name| superblock::names().contains(&name.as_str()));
        for name in names {
            let kept = name == LOCK || name == LOST_AND_FOUND;
            let at = held.root.join(&name);
            match fs::symlink_metadata(&at).map_err(failed)?.is_dir() {
                _ if kept => {}
                true => fs::remove_dir_all(&at).map_err(failed)?,
                false => fs::remove_file(&at).map_err(failed)?,
            }
        }
        held.folder.sync_all().map_err(failed)
    }

    /// Formats and locks an empty directory, creating it if necessary.
    ///
    /// # Errors
    /// [`OpenError::NotEmpty`] if it has content; see [`OpenError`] for the rest.
    pub fn format(path: &Path, superblock: &Superblock) -> std::result::Result<Self, OpenError> {
        let failed = |source| OpenError::Io {
            path: path.to_owned(),
            source,
        };
        fs::create_dir_all(path).map_err(failed)?;
        for entry in fs::read_dir(path).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            if !UNFORMATTED.iter().any(|allowed| name == *allowed) {
                return Err(OpenError::NotEmpty(path.to_owned()));
            }
        }
        let drive = Self::lock(path)?;
        sync_above(path).map_err(failed)?;
        superblock::store(&drive, superblock)
            .map_err(|error| failed(io::Error::other(error.to_string())))?;
        Ok(drive)
    }

    fn lock(path: &Path) -> std::result::Result<Self, OpenError> {
        let failed = |source| OpenError::Io {
            path: path.to_owned(),
            source,
        };
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path.join(LOCK))
            .map_err(failed)?;
        let lock = FileLock::acquire(lock).map_err(|error| match error {
            TryLockError::WouldBlock => OpenError::Locked(path.to_owned()),
            TryLockError::Error(error) => failed(error),
        })?;
        if has_writer(path) {
            return Err(OpenError::Locked(path.to_owned()));
        }
        let folder = File::open(path).map_err(failed)?;
        let identity = folder.metadata().map_err(failed)?;
        let file_system = FileSystemId(identity.dev());
        let held = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd()));
        let same =
            |found: &fs::Metadata| (found.dev(), found.ino()) == (identity.dev(), identity.ino());
        // If the directory was replaced while we took the lock, the lock belongs to the old one.
        let locked = fs::metadata(path.join(LOCK)).map_err(failed)?;
        let lock_file = lock.metadata().map_err(failed)?;
        if (locked.dev(), locked.ino()) != (lock_file.dev(), lock_file.ino()) {
            return Err(OpenError::Locked(path.to_owned()));
        }
        // Without /proc, fall back to the plain path.
        let root = match fs::metadata(&held) {
            Ok(found) if same(&found) => held,
            _ => path.to_owned(),
        };
        Ok(Self {
            path: path.to_owned(),
            root,
            folder,
            synced_folder: Mutex::default(),
            file_system,
            _lock: lock,
        })
    }

    fn at(&self, name: &str) -> PathBuf {
        if name.is_empty() {
            self.root.clone()
        } else {
            self.root.join(name)
        }
    }

    /// Opens a subfolder, unless the one that is kept open is the same directory.
    fn subfolder(&self, name: &str) -> io::Result<Arc<File>> {
        let identity = |found: fs::Metadata| (found.dev(), found.ino());
        let path = self.at(name);
        let wanted = identity(fs::metadata(&path)?);
        let mut kept = self.synced_folder.lock();
        match &*kept {
            Some(folder) if identity(folder.metadata()?) == wanted => Ok(Arc::clone(folder)),
            _ => Ok(Arc::clone(kept.insert(Arc::new(File::open(path)?)))),
        }
    }
}

/// Whether a process that has lost the drive's lock may still be writing to one of its logs.
fn has_writer(path: &Path) -> bool {
    let is_locked = |entry: fs::DirEntry| {
        let lock = File::open(entry.path()).map(FileLock::acquire);
        matches!(lock, Ok(Err(TryLockError::WouldBlock)))
    };
    let logs = fs::read_dir(path.join("shards")).into_iter().flatten();
    logs.flatten().any(is_locked)
}

/// Syncs all ancestors of `path`, so that newly created directory entries are durable.
fn sync_above(path: &Path) -> io::Result<()> {
    for folder in path.ancestors().skip(1) {
        let folder = match folder.as_os_str().is_empty() {
            true => Path::new("."),
            false => folder,
        };
        match File::open(folder).and_then(|folder| folder.sync_all()) {
            // We have no access to this directory, so we created nothing in it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
            synced => synced?,
        }
    }
    Ok(())
}

/// Whether an error means that the path does not exist, as opposed to a device failure.
fn is_absence(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

impl Drive for FileDrive {
    fn file_system(&self) -> FileSystemId {
        self.file_system
    }

    fn open(&self, name: &str, how: Open) -> Result<Arc<dyn DriveFile>> {
        let mut flags = OFlags::empty();
        flags.set(OFlags::CREATE | OFlags::EXCL, how == Open::New);
        let path = self.at(name);
        let file = FileHandle::open(&path, flags);
        let file = file.map_err(|error| DriveError::of_name(name, error))?;
        let direct = FileHandle::open(&path, OFlags::DIRECT).ok();
        Ok(Arc::new(OpenFile::new(file, direct)))
    }

    fn list(&self, folder: &str) -> Result<Vec<String>> {
        let entries = match fs::read_dir(self.at(folder)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_folder(&self, folder: &str) -> Result<()> {
        match fs::create_dir(self.at(folder)) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error.into()),
        }
        self.sync_folder("")
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        let source = self.at(from);
        fs::rename(&source, self.at(to)).map_err(|error| {
            let name = match error.kind() {
                // The system reports a missing source and a missing folder of the target alike.
                io::ErrorKind::NotFound if !source.exists() => from,
                io::ErrorKind::NotFound => to.rsplit_once('/').map_or(to, |(folder, _)| folder),
                _ => to,
            };
            DriveError::of_name(name, error)
        })
    }

    fn remove(&self, name: &str) -> Result<()> {
        fs::remove_file(self.at(name)).map_err(|error| DriveError::of_name(name, error))
    }

    fn sync_folder(&self, folder: &str) -> Result<()> {
        if folder.is_empty() {
            return Ok(self.folder.sync_all()?);
        }
        let opened = self.subfolder(folder);
        let opened = opened.map_err(|error| DriveError::of_name(folder, error))?;
        Ok(opened.sync_all()?)
    }

    fn sync_file_system(&self) -> Result<bool> {
        Ok(sys::sync_file_system(&self.folder)?)
    }

    fn space(&self) -> Result<Space> {
        Ok(sys::space(&self.folder)?)
    }

    fn backup_folder(&self) -> Option<PathBuf> {
        Some(self.root.join(BACKUPS))
    }

    fn index_folder(&self) -> Option<PathBuf> {
        Some(self.root.join(INDEX))
    }

    fn absence(&self) -> Option<String> {
        let identity = |found: fs::Metadata| (found.dev(), found.ino());
        let there = match fs::metadata(&self.path) {
            Ok(there) => identity(there),
            Err(error) => return Some(format!("{}: {error}", self.path.display())),
        };
        // If the open directory cannot be inspected, the next read or write will fail anyway.
        let held = self.folder.metadata().map(identity).ok()?;
        let moved = there != held;
        moved.then(|| {
            format!(
                "{}: the drive was unmounted, moved or removed",
                self.path.display()
            )
        })
    }
}

#[cfg(test)]
mod tests;
