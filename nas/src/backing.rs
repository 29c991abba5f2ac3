//! The backing folder. Files are reached by handle, so no path is ever resolved through a link.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::mark::{self, Time};
use crate::sys;

/// The volume's own folder in the backing folder. The mount hides it.
pub(crate) const STATE: &str = ".enfilade";

/// The folder in [`STATE`] that has the owner, mode and attributes of the mount's root. The backing
/// folder itself is closed to all but root, because stubs read as zeros there.
pub(crate) const ROOT: &str = "root";

/// The folder in [`STATE`] for files that are not in the tree yet.
pub(crate) const STAGING: &str = "staging";

const XFS: u64 = 0x5846_5342;
const EXT4: u64 = 0xef53;

const ACCESS_ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";

/// An inode, for as long as it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct FileId {
    pub(crate) inode: u64,
    pub(crate) generation: u32,
}

/// A name in a folder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Place {
    pub(crate) folder: FileId,
    pub(crate) name: OsString,
}

impl Place {
    pub(crate) fn new(folder: FileId, name: impl AsRef<OsStr>) -> Self {
        let name = name.as_ref().to_owned();
        Self { folder, name }
    }
}

/// An inode with a descriptor, which may be an `O_PATH` one.
pub(crate) struct Found {
    pub(crate) id: FileId,
    pub(crate) file: File,
    pub(crate) meta: Metadata,
}

impl Found {
    pub(crate) fn of(file: File) -> io::Result<Self> {
        let (meta, generation) = (file.metadata()?, sys::generation(&file)?);
        let inode = meta.ino();
        let id = FileId { inode, generation };
        Ok(Self { id, file, meta })
    }
}

/// The size of a file system, and its free part, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Capacity {
    pub(crate) total: u64,
    pub(crate) available: u64,
}

pub(crate) struct Backing {
    pub(crate) path: PathBuf,
    pub(crate) root: Found,
    visible_root: File,
    pub(crate) staging: File,
    is_xfs: bool,
}

/// Whether a folder is on XFS or on ext4; `None` for any other file system.
pub(crate) fn is_xfs(folder: &Path) -> io::Result<Option<bool>> {
    let kind = rustix::fs::statfs(folder)?.f_type as u64;
    Ok([XFS, EXT4].contains(&kind).then_some(kind == XFS))
}

impl Backing {
    pub(crate) fn new(path: &Path) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            root: Found::of(File::open(path)?)?,
            visible_root: File::open(path.join(STATE).join(ROOT))?,
            staging: File::open(path.join(STATE).join(STAGING))?,
            is_xfs: is_xfs(path)?.ok_or(io::ErrorKind::Unsupported)?,
        })
    }

    /// The path of a file in the volume's own folder.
    pub(crate) fn state(&self, name: &str) -> PathBuf {
        self.path.join(STATE).join(name)
    }

    pub(crate) fn open(&self, id: FileId, flags: OFlags) -> io::Result<File> {
        let root = (&self.root.file, self.is_xfs);
        sys::open_inode(root, (id.inode, id.generation), flags)
    }

    pub(crate) fn find(&self, id: FileId) -> io::Result<Found> {
        let file = self.open(id, OFlags::PATH)?;
        let meta = file.metadata()?;
        Ok(Found { id, file, meta })
    }

    /// Finds an inode by its number alone. A folder must be in the tree.
    pub(crate) fn find_number(&self, inode: u64) -> io::Result<Found> {
        let generation = match self.is_xfs {
            true => sys::xfs_generation(&self.root.file, inode)?,
            false => 0,
        };
        let found = Found::of(self.open(FileId { inode, generation }, OFlags::PATH)?)?;
        let mut above = found.meta.is_dir().then_some(found.id);
        while let Some(folder) = above.filter(|folder| *folder != self.root.id) {
            above = Some(self.parent(folder)?.id);
        }
        Ok(found)
    }

    /// The folder above another. Fails with `ESTALE` outside the tree.
    pub(crate) fn parent(&self, folder: FileId) -> io::Result<Found> {
        let parent = self.child(&self.open(folder, OFlags::PATH)?, OsStr::new(".."));
        let is_inside = |parent: &Found| parent.id != folder;
        let parent = parent.ok().filter(is_inside).ok_or(Errno::STALE)?;
        let state = (parent.id == self.root.id).then(|| self.child(&parent.file, STATE.as_ref()));
        match state.transpose()?.is_some_and(|state| state.id == folder) {
            true => Err(Errno::STALE.into()),
            false => Ok(parent),
        }
    }

    /// An entry of a folder. Another file system that is mounted there gives `EXDEV`.
    pub(crate) fn child(&self, folder: &File, name: &OsStr) -> io::Result<Found> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(folder, name, flags, Mode::empty())?);
        let meta = file.metadata()?;
        if meta.dev() != self.root.meta.dev() {
            return Err(Errno::XDEV.into());
        }
        let (inode, generation) = (meta.ino(), sys::generation(&file)?);
        let id = FileId { inode, generation };
        Ok(Found { id, file, meta })
    }

    pub(crate) fn at(&self, place: &Place) -> io::Result<Found> {
        self.child(&self.open(place.folder, OFlags::PATH)?, &place.name)
    }

    pub(crate) fn is_reserved(&self, folder: FileId, name: &OsStr) -> bool {
        folder == self.root.id && name == STATE
    }

    /// The path of a folder below the root. Fails beyond `PATH_MAX`.
    pub(crate) fn path_of(&self, folder: FileId) -> io::Result<PathBuf> {
        let root = fs::read_link(link(&self.root.file))?;
        let folder = self.open(folder, OFlags::PATH)?;
        let path = fs::read_link(link(&folder))?;
        Ok(path.strip_prefix(root).or(Err(Errno::STALE))?.to_owned())
    }

    /// The inode that holds the owner, mode and extended attributes that the mount shows.
    pub(crate) fn holder<'a>(&'a self, id: FileId, file: &'a File) -> &'a File {
        match id == self.root.id {
            true => &self.visible_root,
            false => file,
        }
    }

    /// Closes the backing folder to other users, and gives it what new entries of the root inherit.
    pub(crate) fn mirror_root(&self) -> io::Result<()> {
        let (root, visible) = (&self.root.file, self.visible_root.metadata()?);
        set_attribute(root, ACCESS_ACL, None)?;
        let inherited = attribute(&self.visible_root, DEFAULT_ACL)?;
        set_attribute(root, DEFAULT_ACL, inherited.as_deref())?;
        chown(link(root), Some(0), Some(visible.gid()))?;
        root.set_permissions(Permissions::from_mode(0o700 | visible.mode() & 0o2000))
    }

    pub(crate) fn capacity(&self) -> io::Result<Capacity> {
        let space = rustix::fs::fstatvfs(&self.root.file)?;
        let usable = space.f_blocks - space.f_bfree + space.f_bavail;
        Ok(Capacity {
            total: usable * space.f_frsize,
            available: space.f_bavail * space.f_frsize,
        })
    }

    /// The FUSE node id of an inode number.
    pub(crate) fn node(&self, inode: u64) -> fuser::INodeNo {
        fuser::INodeNo(if inode == self.root.id.inode {
            1
        } else {
            inode
        })
    }
}

/// A path to the very inode of a descriptor, even if that is a symbolic link.
pub(crate) fn link(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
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

/// Reads a value of at most 64 KiB, with a small buffer first.
fn read_value(read: impl Fn(&mut [u8]) -> rustix::io::Result<usize>) -> io::Result<Vec<u8>> {
    let mut value = vec![0; 512];
    let mut len = read(&mut value);
    if len == Err(Errno::RANGE) {
        value.resize(1 << 16, 0);
        len = read(&mut value);
    }
    value.truncate(len?);
    Ok(value)
}

pub(crate) fn attribute(file: &File, name: impl AsRef<OsStr>) -> io::Result<Option<Vec<u8>>> {
    match read_value(|value| rustix::fs::getxattr(link(file), name.as_ref(), value)) {
        Err(error) if error.raw_os_error() == Some(libc::ENODATA) => Ok(None),
        other => other.map(Some),
    }
}

pub(crate) fn attribute_names(file: &File) -> io::Result<Vec<OsString>> {
    let list = read_value(|list| rustix::fs::listxattr(link(file), list))?;
    let names = list
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty());
    Ok(names.map(|name| OsStr::from_bytes(name).into()).collect())
}

/// Sets an extended attribute, or removes it if it exists.
pub(crate) fn set_attribute(
    file: &File,
    name: impl AsRef<OsStr>,
    value: Option<&[u8]>,
) -> io::Result<()> {
    let (path, name) = (link(file), name.as_ref());
    match value {
        Some(value) => Ok(rustix::fs::setxattr(
            path,
            name,
            value,
            XattrFlags::empty(),
        )?),
        None => match rustix::fs::removexattr(path, name) {
            Ok(()) | Err(Errno::NODATA) => Ok(()),
            Err(error) => Err(error.into()),
        },
    }
}

/// Sets the times that are given.
pub(crate) fn set_times(file: &File, atime: Option<Time>, mtime: Option<Time>) -> io::Result<()> {
    let spec = |time: Option<Time>| Timespec {
        tv_sec: time.map_or(0, |time| time.0),
        tv_nsec: time.map_or(UTIME_OMIT, |time| time.1.into()),
    };
    let times = Timestamps {
        last_access: spec(atime),
        last_modification: spec(mtime),
    };
    Ok(rustix::fs::utimensat(
        CWD,
        link(file),
        &times,
        AtFlags::empty(),
    )?)
}

/// The owner, mode, times and extended attributes of an inode, without its mark.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) atime: Time,
    pub(crate) mtime: Time,
    pub(crate) extended: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Attributes {
    pub(crate) fn read(file: &File) -> io::Result<Self> {
        let (meta, mut extended) = (file.metadata()?, Vec::new());
        for name in attribute_names(file)? {
            let value = attribute(file, &name)?.filter(|_| name != mark::NAME);
            extended.extend(value.map(|value| (name.into_vec(), value)));
        }
        Ok(Self {
            mode: meta.mode(),
            user: meta.uid(),
            group: meta.gid(),
            atime: Time::accessed(&meta),
            mtime: Time::modified(&meta),
            extended,
        })
    }

    /// Gives them to an inode, in place of the ACLs that it has inherited.
    pub(crate) fn write(&self, file: &File) -> io::Result<()> {
        let meta = file.metadata()?;
        // A change of the owner clears the set-user-id bit and the capabilities, so it comes first.
        chown(link(file), Some(self.user), Some(self.group))?;
        if !meta.is_symlink() {
            set_attribute(file, ACCESS_ACL, None)?;
            if meta.is_dir() {
                set_attribute(file, DEFAULT_ACL, None)?;
            }
            fs::set_permissions(link(file), Permissions::from_mode(self.mode & 0o7777))?;
        }
        set_times(file, Some(self.atime), Some(self.mtime))?;
        let mut extended = self.extended.iter();
        extended
            .try_for_each(|(name, value)| set_attribute(file, OsStr::from_bytes(name), Some(value)))
    }
}
