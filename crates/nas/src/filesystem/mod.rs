//! The operations that a volume needs from its file system. `linux` makes the system calls, and the
//! model test has a disk in memory.

pub(crate) mod linux;
pub(crate) mod sys;

use std::any::Any;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use redb::{Builder, Database, DatabaseError};
use rustix::fs::{FileType, OFlags, RenameFlags};
use serde::{Deserialize, Serialize};

use crate::mark::Time;

/// An inode, for as long as it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct FileId {
    pub(crate) inode: u64,
    pub(crate) generation: u32,
}

/// The fields of `stat`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Stat {
    pub(crate) inode: u64,
    /// The file system that holds it.
    pub(crate) file_system: u64,
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) links: u64,
    pub(crate) size: u64,
    /// The bytes that it occupies.
    pub(crate) allocated: u64,
    pub(crate) block_size: u32,
    /// The number of a device file.
    pub(crate) device: u64,
    pub(crate) atime: Time,
    pub(crate) mtime: Time,
    pub(crate) ctime: Time,
}

impl Stat {
    pub(crate) const fn is_dir(&self) -> bool {
        matches!(FileType::from_raw_mode(self.mode), FileType::Directory)
    }

    pub(crate) const fn is_file(&self) -> bool {
        matches!(FileType::from_raw_mode(self.mode), FileType::RegularFile)
    }

    pub(crate) const fn is_symlink(&self) -> bool {
        matches!(FileType::from_raw_mode(self.mode), FileType::Symlink)
    }
}

/// The user on whose behalf a file is created.
#[derive(Clone, Copy)]
pub(crate) struct Creator {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) umask: u32,
}

impl Creator {
    pub(crate) const ROOT: Self = Self {
        user: 0,
        group: 0,
        umask: 0,
    };
}

/// An inode to create.
#[derive(Clone, Copy)]
pub(crate) enum New<'a> {
    /// A folder with these permissions.
    Folder(u32),
    /// A symbolic link to this target.
    Link(&'a [u8]),
    /// Anything else, by its mode and its device number.
    Node(u32, u64),
}

/// The size of a file system, and its free part, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Capacity {
    pub(crate) total: u64,
    pub(crate) available: u64,
}

pub(crate) type Handle = Arc<dyn Inode>;

/// An open inode. Data and syncs need more than `O_PATH`; no method follows a symbolic link.
///
/// Changes to names, sizes and attributes become durable in their order, and any sync covers all
/// earlier ones. Data becomes durable in any order, and only a sync of its own file covers it.
pub(crate) trait Inode: Any + Send + Sync {
    fn stat(&self) -> io::Result<Stat>;
    fn generation(&self) -> io::Result<u32>;
    /// Opens it again, even if it has no name left.
    fn reopen(&self, flags: OFlags) -> io::Result<Handle>;
    fn target(&self) -> io::Result<Vec<u8>>;
    fn sync(&self) -> io::Result<()>;

    fn attribute(&self, name: &OsStr) -> io::Result<Option<Vec<u8>>>;
    fn attribute_names(&self) -> io::Result<Vec<OsString>>;
    /// Sets an extended attribute, or removes it if it exists.
    fn set_attribute(&self, name: &OsStr, value: Option<&[u8]>) -> io::Result<()>;
    fn set_owner(&self, user: Option<u32>, group: Option<u32>) -> io::Result<()>;
    fn set_mode(&self, mode: u32) -> io::Result<()>;
    fn set_times(&self, atime: Option<Time>, mtime: Option<Time>) -> io::Result<()>;

    fn read_exact_at(&self, data: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Frees the blocks of the first `len` bytes, and keeps the size.
    fn punch(&self, len: u64) -> io::Result<()>;
    /// Shares all blocks of another file, as of one moment. Not every file system can.
    fn clone_blocks(&self, source: &Handle) -> io::Result<()>;
    /// Whether another descriptor or a mapping can write the file, which must be open read-only.
    fn has_writer(&self) -> io::Result<bool>;
    /// Whether the file has any other descriptor or mapping.
    fn is_open_elsewhere(&self) -> io::Result<bool>;

    /// An entry of a folder, opened with `O_PATH`.
    fn child(&self, name: &OsStr) -> io::Result<Handle>;
    /// Visits the names in a folder, without `.` and `..`.
    fn names(&self, visit: &mut dyn FnMut(&OsStr) -> anyhow::Result<()>) -> anyhow::Result<()>;
    fn make(&self, name: &OsStr, new: New<'_>, creator: Creator) -> io::Result<()>;
    /// A writable file without a name, which inherits from this folder.
    fn make_unnamed(&self, mode: u32, creator: Creator) -> io::Result<Handle>;
    /// Gives an inode a name that is not taken.
    fn link(&self, name: &OsStr, inode: &Handle) -> io::Result<()>;
    fn unlink(&self, name: &OsStr, is_folder: bool) -> io::Result<()>;
    fn rename(&self, name: &OsStr, to: (&Handle, &OsStr), flags: RenameFlags) -> io::Result<()>;
}

/// The backing folder's file system.
pub(crate) trait FileSystem: Send + Sync {
    /// The backing folder.
    fn root(&self) -> Handle;
    fn open(&self, id: FileId, flags: OFlags) -> io::Result<Handle>;
    /// Opens an inode by its number alone, with `O_PATH`.
    fn open_number(&self, inode: u64) -> io::Result<Handle>;
    /// The path of a folder below the root. Fails beyond `PATH_MAX`.
    fn path_of(&self, folder: &Handle) -> io::Result<PathBuf>;
    fn capacity(&self) -> io::Result<Capacity>;
    /// Makes everything durable.
    fn sync(&self) -> io::Result<()>;
    /// Occupies this much space, unless that was done before; `None` gives it up.
    fn set_ballast(&self, len: Option<u64>) -> io::Result<()>;
    fn open_ledger(&self, builder: &Builder) -> Result<Database, DatabaseError>;
    fn remove_ledger(&self) -> io::Result<()>;
}

/// Whether an error says that a file no longer exists.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE))
}

/// `None` for a file that no longer exists.
pub(crate) fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_gone(&error) => Ok(None),
        other => other.map(Some),
    }
}
