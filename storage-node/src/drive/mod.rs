//! The drive abstraction: files in a few directories, with explicit syncs.
//!
//! [`file`] uses a real directory. `memory`, for tests, can lose unsynced writes, fail and corrupt
//! data. All drive access goes through [`Drive`], so that it can be simulated. Calls block and must
//! run on blocking threads.

mod ahead;
mod direct;
pub mod file;
mod handle;
mod lenient;
#[cfg(any(test, feature = "test-util"))]
pub mod memory;
pub(crate) mod reaper;
mod ring;
pub mod superblock;
mod sys;

pub(crate) use self::ahead::ReadAhead;
pub(crate) use self::direct::{STAGED_BYTES_MAX, staged_len};
pub(crate) use self::lenient::LenientFile;
pub use self::ring::ReadGuard;

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use rustix::io::Errno;

use crate::pool::BLOCK;

/// An error from a drive operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DriveError {
    /// Out of space. The caller rolls back and rejects the request.
    #[error("no space left")]
    NoSpace,
    /// No such file.
    #[error("{0} does not exist")]
    NotFound(String),
    /// The file already exists.
    #[error("{0} already exists")]
    Exists(String),
    /// A media error: the device responds but cannot read these bytes. Only reads return this.
    #[error("i/o error: {0}")]
    Unreadable(String),
    /// The drive failed. The operation is not retried in place (PROTOCOLS 25).
    #[error("i/o error: {0}")]
    Io(String),
}

/// Whether an error message reports `EMFILE` or `ENFILE`. Errors of drives and of RocksDB carry
/// only their text.
pub(crate) fn lacks_descriptors(message: &str) -> bool {
    message.contains("Too many open files")
}

impl DriveError {
    /// Whether a file could not be opened for lack of descriptors. That changes nothing on the
    /// drive and says nothing about its health.
    pub(crate) fn lacks_descriptors(&self) -> bool {
        matches!(self, Self::Io(message) if lacks_descriptors(message))
    }

    /// Classifies the error of an operation on the file or folder `name`.
    fn of_name(name: &str, error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::NotFound(name.to_owned()),
            io::ErrorKind::AlreadyExists => Self::Exists(name.to_owned()),
            _ => error.into(),
        }
    }

    /// Classifies a read error.
    fn of_read(error: io::Error) -> Self {
        match Errno::from_io_error(&error) {
            Some(Errno::IO | Errno::NODATA | Errno::ILSEQ) => Self::Unreadable(error.to_string()),
            _ => error.into(),
        }
    }
}

impl From<io::Error> for DriveError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace,
            io::ErrorKind::NotFound => Self::NotFound("the file".to_owned()),
            io::ErrorKind::AlreadyExists => Self::Exists("the file".to_owned()),
            _ => Self::Io(error.to_string()),
        }
    }
}

/// The result of a drive operation.
pub type Result<T> = std::result::Result<T, DriveError>;

/// Identifies a file system. Drives on the same one share a committer (PROTOCOLS 25).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileSystemId(pub u64);

/// File system space, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Space {
    /// Total size.
    pub total: u64,
    /// Free space available to this process.
    pub available: u64,
}

/// How to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Open {
    /// The file must exist.
    Existing,
    /// Creates the file, which must not exist. It is durable once its directory is synced.
    New,
}

/// Maximum size of the data that the process has read ahead of any request, in bytes.
pub const READ_AHEAD_MEMORY: usize = file::PREFETCHED_BYTES_MAX;

/// Maximum number of io_uring descriptors in the process.
pub const READ_RINGS: usize = ring::RINGS_MAX;

/// Maximum size of each committer's write staging buffers, in bytes.
pub const WRITE_MEMORY: usize = 2 * 1024 * 1024;

/// Returns the buffer size that a read of `len` bytes needs at any alignment.
pub(crate) fn room_for(len: usize) -> usize {
    (len + BLOCK - 1).next_multiple_of(BLOCK)
}

/// Whether a read uses the page cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// Buffered I/O: the data stays cached for later reads.
    Kept,
    /// Direct I/O, where supported.
    Past,
}

/// An asynchronous read. Resolves to `None` if the caller must fall back to a blocking read. Its
/// resources are released when the device completes it, even if the future was dropped.
pub type QueuedRead = BoxFuture<'static, Option<Bytes>>;

/// One drive: a directory of files.
///
/// File names are relative and use `/`. A creation, rename or removal is durable only after
/// [`Drive::sync_folder`] returns (PROTOCOLS 25).
pub trait Drive: Send + Sync + 'static {
    /// The file system that the drive is on.
    fn file_system(&self) -> FileSystemId;

    /// Opens or creates a file.
    ///
    /// # Errors
    /// `NotFound` or `Exists`, depending on [`Open`]; device errors.
    fn open(&self, name: &str, how: Open) -> Result<Arc<dyn DriveFile>>;

    /// Lists the files in a directory (`""` is the drive's root), sorted. Empty if the directory
    /// does not exist.
    ///
    /// # Errors
    /// Device errors.
    fn list(&self, folder: &str) -> Result<Vec<String>>;

    /// Durably creates a directory unless it exists.
    ///
    /// # Errors
    /// Device errors.
    fn create_folder(&self, folder: &str) -> Result<()>;

    /// Atomically renames a file, replacing any existing target.
    ///
    /// # Errors
    /// `NotFound`; device errors.
    fn rename(&self, from: &str, to: &str) -> Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// `NotFound`; device errors.
    fn remove(&self, name: &str) -> Result<()>;

    /// Makes the entries of a directory durable.
    ///
    /// # Errors
    /// Device errors.
    fn sync_folder(&self, folder: &str) -> Result<()>;

    /// Syncs the whole file system, including directory entries. Returns `false` without syncing if
    /// failures could not be detected; the caller must then sync each file.
    ///
    /// A file system that has turned read-only reports success here. The caller must confirm `true`
    /// with [`DriveFile::sync`] on a file that it wrote.
    ///
    /// # Errors
    /// Device errors on any file since the previous call, with the same consequences as for
    /// [`DriveFile::sync`].
    fn sync_file_system(&self) -> Result<bool>;

    /// Returns the total and available space.
    ///
    /// # Errors
    /// Device errors.
    fn space(&self) -> Result<Space>;

    /// Returns the reason if the drive was unplugged, unmounted or moved since it was opened. Open
    /// files may keep working regardless.
    fn absence(&self) -> Option<String> {
        None
    }

    /// The folder for metadata backups, which may not exist yet; none if the drive has no paths.
    fn backup_folder(&self) -> Option<PathBuf> {
        None
    }

    /// The directory for index files. `None` means that the index is kept in memory and rebuilt.
    fn index_folder(&self) -> Option<PathBuf>;
}

/// An open file of a drive.
pub trait DriveFile: Send + Sync {
    /// Fills `buffer` from `offset` and returns the count, which is short only at end of file.
    ///
    /// # Errors
    /// Device errors.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize>;

    /// Reads `len` bytes at `offset`, or fewer at end of file.
    ///
    /// # Errors
    /// Device errors.
    fn read_vec(&self, offset: u64, len: usize) -> Result<Vec<u8>> {
        let mut buffer = vec![0; len];
        let count = self.read_at(offset, &mut buffer)?;
        buffer.truncate(count);
        Ok(buffer)
    }

    /// Like [`DriveFile::read_vec`], but returns a shareable buffer.
    ///
    /// # Errors
    /// Device errors.
    fn read_bytes(&self, offset: u64, len: usize) -> Result<Bytes> {
        self.read_vec(offset, len).map(Bytes::from)
    }

    /// Reads without blocking if the whole range is in memory. Real files never do: even a read
    /// with `RWF_NOWAIT` starts read-ahead, which waits for a hung device.
    fn read_held(&self, _offset: u64, _len: usize) -> Option<Vec<u8>> {
        None
    }

    /// Starts an asynchronous read that blocks no thread. Returns `None` if that is unsupported or
    /// currently impossible; use [`DriveFile::read_vec`] instead.
    fn read_queued(
        &self,
        _offset: u64,
        _len: usize,
        _way: ReadMode,
        _hold: &ReadGuard,
    ) -> Option<QueuedRead> {
        None
    }

    /// Hints that a range is about to be read.
    fn will_need(&self, _offset: u64, _len: u64) {}

    /// Writes all slices contiguously at `offset`. After an error, any part may have been written.
    ///
    /// # Errors
    /// `NoSpace`; device errors.
    fn write_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> Result<()>;

    /// Returns the file length in bytes.
    ///
    /// # Errors
    /// Device errors.
    fn size(&self) -> Result<u64>;

    /// Hints that writeback of a range should start.
    fn start_write_back(&self, offset: u64, len: u64);

    /// Makes the file's data and length durable.
    ///
    /// # Errors
    /// Device errors. Writes since the last successful sync may then be lost, even if a later sync
    /// succeeds.
    fn sync(&self) -> Result<()>;

    /// Hints that a range should be evicted from the cache, so that it is next read from the
    /// device. A `len` of 0 extends to the end of the file.
    fn drop_cached(&self, _offset: u64, _len: u64) {}

    /// Truncates or extends the file.
    ///
    /// # Errors
    /// Device errors.
    fn set_len(&self, len: u64) -> Result<()>;

    /// Punches a hole, which then reads as zeros. Returns the bytes freed: 0 if the file system
    /// does not support holes.
    ///
    /// # Errors
    /// Device errors.
    fn punch(&self, offset: u64, len: u64) -> Result<u64>;
}

/// Reads `len` bytes, or fewer at end of file.
///
/// # Errors
/// Device errors.
pub(crate) fn read_up_to(file: &dyn DriveFile, offset: u64, len: usize) -> Result<Vec<u8>> {
    file.read_vec(offset, len)
}

/// Atomically and durably replaces a small file: writes and syncs a temporary file, renames it, and
/// syncs the directory.
///
/// # Errors
/// Device errors. The file then has either its old or its new content.
pub(crate) fn replace(drive: &dyn Drive, name: &str, content: &[u8]) -> Result<()> {
    let temporary = format!("{name}.new");
    match drive.remove(&temporary) {
        Ok(()) | Err(DriveError::NotFound(_)) => {}
        Err(error) => return Err(error),
    }
    let file = drive.open(&temporary, Open::New)?;
    file.write_at(0, &[IoSlice::new(content)])?;
    file.sync()?;
    drive.rename(&temporary, name)?;
    drive.sync_folder(name.rsplit_once('/').map_or("", |(folder, _)| folder))
}
