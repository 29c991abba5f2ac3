//! Space accounting for the device that holds the metadata folder, and a reserve for recovering
//! when it is full (PROTOCOLS 8).

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::raft::rocks::SMALL_FILES;
use crate::settings::StorageSettings;

/// The file that holds the reserve.
const BALLAST: &str = "ballast";

/// The reserve is capped at the available space divided by this.
const RESERVE_PART: u64 = 16;

/// The metadata folder and its space limits.
#[derive(Debug, Clone)]
pub(crate) struct Device {
    folder: PathBuf,
    capacity: Option<u64>,
    reserve: u64,
}

/// A measurement of device usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Fill {
    /// Bytes available to metadata, including those in use. They exclude the reserve, or the
    /// working space of the database if that is larger.
    pub(crate) capacity: u64,
    /// Bytes in use by metadata.
    pub(crate) used: u64,
    /// Target size of the reserve, in bytes.
    pub(crate) reserve: u64,
    /// Current size of the reserve, in bytes.
    pub(crate) reserved: u64,
    /// Free bytes on the file system, shared with its other users.
    pub(crate) free: u64,
}

impl Fill {
    /// Usage as a percentage of capacity.
    pub(crate) fn percent(&self) -> u64 {
        let percent = u128::from(self.used) * 100 / u128::from(self.capacity.max(1));
        u64::try_from(percent).unwrap_or(u64::MAX).min(100)
    }
}

impl Device {
    /// Describes the device of an existing folder.
    pub(crate) fn new(folder: &Path, settings: &StorageSettings) -> Self {
        Self {
            folder: folder.to_owned(),
            capacity: settings.capacity,
            reserve: settings.reserve,
        }
    }

    /// The metadata folder.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Measures the usage, with blocking I/O. Space taken by other users of the file system reduces
    /// the capacity, and so does the `working` space that the database needs.
    ///
    /// # Errors
    /// When the folder or the file system cannot be queried.
    pub(crate) fn measure(&self, working: u64) -> io::Result<Fill> {
        let ballast = self.folder.join(BALLAST);
        let reserved = fs::metadata(&ballast).map_or(0, |file| allocated(&file));
        let used = bytes_in(&self.folder)?.saturating_sub(reserved);
        let free = free(&self.folder)?;
        let room = used.saturating_add(free).saturating_add(reserved);
        let reserve = self.reserve.min(room / RESERVE_PART);
        let room = room.saturating_sub(reserve.max(reserved).max(working));
        Ok(Fill {
            capacity: self.capacity.unwrap_or(u64::MAX).min(room),
            used,
            reserve,
            reserved,
            free,
        })
    }

    /// Allocates the reserve, with blocking I/O, unless at least half of it exists.
    ///
    /// # Errors
    /// When there is not enough space. No reserve remains then.
    pub(crate) fn set_aside(&self, fill: &Fill) -> io::Result<()> {
        // On a small device the target varies with what other users write.
        if fill.reserve == 0 || fill.reserved >= fill.reserve / 2 {
            return Ok(());
        }
        let path = self.folder.join(BALLAST);
        let made = File::create(&path).and_then(|file| {
            allocate(&file, fill.reserve)?;
            file.sync_all()
        });
        if made.is_err() {
            self.release()?;
        }
        made
    }

    /// Deletes the reserve, with blocking I/O.
    ///
    /// # Errors
    /// When the file cannot be removed.
    pub(crate) fn release(&self) -> io::Result<()> {
        match fs::remove_file(self.folder.join(BALLAST)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

/// Whether an operation failed because its file system or quota is full. RocksDB tells that only in
/// the text.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    let text = error.to_string();
    text.contains("No space left on device") || text.contains("quota exceeded")
}

/// Whether a closed database may lack the free space to open, which turns its write-ahead log into
/// tables. Blocks.
pub(crate) fn is_too_full_to_open(database: &Path) -> io::Result<bool> {
    let mut needed = SMALL_FILES;
    for entry in fs::read_dir(database)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|it| it == "log") {
            needed += entry.metadata()?.len();
        }
    }
    Ok(free(database)? < needed)
}

/// A file's allocated bytes. RocksDB preallocates more than it has written.
fn allocated(file: &fs::Metadata) -> u64 {
    file.blocks().saturating_mul(512)
}

/// Allocated bytes of all files under a folder. Files deleted during the scan are skipped.
fn bytes_in(folder: &Path) -> io::Result<u64> {
    let mut sum = 0u64;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let found = match entry.metadata() {
            Ok(file) if file.is_dir() => bytes_in(&entry.path()),
            Ok(file) => Ok(allocated(&file)),
            Err(error) => Err(error),
        };
        match found {
            Ok(bytes) => sum = sum.saturating_add(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sum)
}

/// Bytes available to unprivileged users on a folder's file system.
pub(crate) fn free(folder: &Path) -> io::Result<u64> {
    let stat = statvfs(folder)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Allocates blocks for an empty file. Writes zeros if the file system lacks `fallocate`.
fn allocate(mut file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Err(Errno::OPNOTSUPP) => io::copy(&mut io::repeat(0).take(bytes), &mut file).map(drop),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(folder: &Path, capacity: Option<u64>, reserve: u64) -> Device {
        let settings = StorageSettings {
            capacity,
            reserve,
            ..StorageSettings::default()
        };
        Device::new(folder, &settings)
    }

    #[test]
    fn the_reserve_is_set_aside_once_and_counts_neither_as_used_nor_as_room() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("db")).unwrap();
        fs::write(dir.path().join("db/file"), vec![7; 100_000]).unwrap();
        let device = device(dir.path(), Some(400_000), 1 << 20);
        let before = device.measure(0).unwrap();
        assert_eq!((before.reserve, before.reserved), (1 << 20, 0));
        // File systems give more than was asked for.
        assert!((100_000..400_000).contains(&before.used), "{before:?}");
        assert_eq!(before.capacity, 400_000);
        assert_eq!(before.percent(), before.used * 100 / 400_000);
        device.set_aside(&before).unwrap();
        let after = device.measure(0).unwrap();
        assert!(after.reserved >= 1 << 20, "{after:?}");
        assert_eq!((after.used, after.capacity), (before.used, 400_000));
        device.set_aside(&after).unwrap();
        device.release().unwrap();
        device.release().unwrap();
        assert_eq!(device.measure(0).unwrap().reserved, 0);
    }

    #[test]
    fn a_device_is_no_larger_than_its_file_system() {
        let dir = tempfile::tempdir().unwrap();
        let fill = device(dir.path(), Some(u64::MAX), 0).measure(0).unwrap();
        assert!(fill.capacity < u64::MAX / 2 && fill.free > 0, "{fill:?}");
        let needy = device(dir.path(), None, 0).measure(u64::MAX / 2).unwrap();
        assert_eq!(needy.capacity, 0, "the working space is not for clients");
    }
}
