//! A backing folder on XFS or ext4. Files are reached by handle, so no path is ever resolved
//! through a link.

use std::any::Any;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::{Builder, Database, DatabaseError};
use rustix::fs::{
    AtFlags, CWD, FallocateFlags, FileType, Mode, OFlags, RawDir, RenameFlags, Timespec,
    Timestamps, UTIME_OMIT, XattrFlags,
};
use rustix::io::Errno;

use super::{Capacity, Creator, FileId, FileSystem, Handle, Inode, New, Stat, sys, unless_gone};
use crate::backing::STATE;
use crate::mark::Time;

const XFS: u64 = 0x5846_5342;
const EXT4: u64 = 0xef53;

/// Files in the volume's own folder.
const LEDGER: &str = "ledger";
const BALLAST: &str = "ballast";

/// Whether a folder is on XFS or on ext4; `None` for any other file system.
pub(crate) fn is_xfs(folder: &Path) -> io::Result<Option<bool>> {
    let kind = rustix::fs::statfs(folder)?.f_type as u64;
    Ok([XFS, EXT4].contains(&kind).then_some(kind == XFS))
}

/// A path to the very inode of a descriptor, even if that is a symbolic link.
pub(crate) fn link(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Opens a file or a folder for reading.
pub(crate) fn open(path: impl AsRef<Path>) -> io::Result<Handle> {
    File::open(path).map(handle)
}

/// The descriptor behind a handle of a real disk.
pub(crate) fn file(handle: &Handle) -> &File {
    let found = (&**handle as &dyn Any).downcast_ref::<Descriptor>();
    &found.expect("the handle is from a real disk").0
}

fn handle(descriptor: impl Into<OwnedFd>) -> Handle {
    Arc::new(Descriptor(descriptor.into().into()))
}

pub(crate) struct Linux {
    root: Handle,
    state: PathBuf,
    is_xfs: bool,
}

impl Linux {
    pub(crate) fn open(path: &Path) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            root: open(path)?,
            state: path.join(STATE),
            is_xfs: is_xfs(path)?.ok_or(io::ErrorKind::Unsupported)?,
        }))
    }
}

impl FileSystem for Linux {
    fn root(&self) -> Handle {
        Arc::clone(&self.root)
    }

    fn open(&self, id: FileId, flags: OFlags) -> io::Result<Handle> {
        let root = (file(&self.root), self.is_xfs);
        sys::open_inode(root, (id.inode, id.generation), flags).map(handle)
    }

    fn open_number(&self, inode: u64) -> io::Result<Handle> {
        let generation = match self.is_xfs {
            true => sys::xfs_generation(file(&self.root), inode)?,
            false => 0,
        };
        self.open(FileId { inode, generation }, OFlags::PATH)
    }

    fn path_of(&self, folder: &Handle) -> io::Result<PathBuf> {
        let root = fs::read_link(link(file(&self.root)))?;
        let path = fs::read_link(link(file(folder)))?;
        Ok(path.strip_prefix(root).or(Err(Errno::STALE))?.to_owned())
    }

    fn capacity(&self) -> io::Result<Capacity> {
        let space = rustix::fs::fstatvfs(file(&self.root))?;
        let usable = space.f_blocks - space.f_bfree + space.f_bavail;
        Ok(Capacity {
            total: usable * space.f_frsize,
            available: space.f_bavail * space.f_frsize,
        })
    }

    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(file(&self.root))?)
    }

    fn set_ballast(&self, len: Option<u64>) -> io::Result<()> {
        let path = self.state.join(BALLAST);
        let Some(len) = len else {
            return fs::remove_file(path);
        };
        let ballast = File::create_new(&path)?;
        let filled = rustix::fs::fallocate(ballast, FallocateFlags::empty(), 0, len);
        Ok(filled.inspect_err(|_| drop(fs::remove_file(path)))?)
    }

    fn open_ledger(&self, builder: &Builder) -> Result<Database, DatabaseError> {
        builder.create(self.state.join(LEDGER))
    }

    fn remove_ledger(&self) -> io::Result<()> {
        unless_gone(fs::remove_file(self.state.join(LEDGER))).map(drop)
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

struct Descriptor(File);

impl Inode for Descriptor {
    fn stat(&self) -> io::Result<Stat> {
        let meta = self.0.metadata()?;
        Ok(Stat {
            inode: meta.ino(),
            file_system: meta.dev(),
            mode: meta.mode(),
            user: meta.uid(),
            group: meta.gid(),
            links: meta.nlink(),
            size: meta.len(),
            allocated: meta.blocks() * 512,
            block_size: meta.blksize() as u32,
            device: meta.rdev(),
            atime: Time(meta.atime(), meta.atime_nsec() as u32),
            mtime: Time(meta.mtime(), meta.mtime_nsec() as u32),
            ctime: Time(meta.ctime(), meta.ctime_nsec() as u32),
        })
    }

    fn generation(&self) -> io::Result<u32> {
        sys::generation(&self.0)
    }

    fn reopen(&self, flags: OFlags) -> io::Result<Handle> {
        let opened = rustix::fs::open(link(&self.0), flags | OFlags::CLOEXEC, Mode::empty());
        Ok(handle(opened?))
    }

    fn target(&self) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.0, "", Vec::new())?.into_bytes())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn attribute(&self, name: &OsStr) -> io::Result<Option<Vec<u8>>> {
        match read_value(|value| rustix::fs::getxattr(link(&self.0), name, value)) {
            Err(error) if error.raw_os_error() == Some(libc::ENODATA) => Ok(None),
            other => other.map(Some),
        }
    }

    fn attribute_names(&self) -> io::Result<Vec<OsString>> {
        let list = read_value(|list| rustix::fs::listxattr(link(&self.0), list))?;
        let names = list
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty());
        Ok(names.map(|name| OsStr::from_bytes(name).into()).collect())
    }

    fn set_attribute(&self, name: &OsStr, value: Option<&[u8]>) -> io::Result<()> {
        let path = link(&self.0);
        let result = match value {
            Some(value) => rustix::fs::setxattr(path, name, value, XattrFlags::empty()),
            None => match rustix::fs::removexattr(path, name) {
                Err(Errno::NODATA) => Ok(()),
                other => other,
            },
        };
        Ok(result?)
    }

    fn set_owner(&self, user: Option<u32>, group: Option<u32>) -> io::Result<()> {
        chown(link(&self.0), user, group)
    }

    fn set_mode(&self, mode: u32) -> io::Result<()> {
        fs::set_permissions(link(&self.0), Permissions::from_mode(mode & 0o7777))
    }

    fn set_times(&self, atime: Option<Time>, mtime: Option<Time>) -> io::Result<()> {
        let spec = |time: Option<Time>| Timespec {
            tv_sec: time.map_or(0, |time| time.0),
            tv_nsec: time.map_or(UTIME_OMIT, |time| time.1.into()),
        };
        let times = Timestamps {
            last_access: spec(atime),
            last_modification: spec(mtime),
        };
        let set = rustix::fs::utimensat(CWD, link(&self.0), &times, AtFlags::empty());
        Ok(set?)
    }

    fn read_exact_at(&self, data: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(data, offset)
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn punch(&self, len: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.0, flags, 0, len)?)
    }

    fn clone_blocks(&self, source: &Handle) -> io::Result<()> {
        Ok(rustix::fs::ioctl_ficlone(&self.0, file(source))?)
    }

    fn has_writer(&self) -> io::Result<bool> {
        sys::is_lease_refused(&self.0, libc::F_RDLCK)
    }

    fn is_open_elsewhere(&self) -> io::Result<bool> {
        sys::is_lease_refused(&self.0, libc::F_WRLCK)
    }

    fn child(&self, name: &OsStr) -> io::Result<Handle> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let opened = rustix::fs::openat(&self.0, name, flags, Mode::empty());
        Ok(handle(opened?))
    }

    fn names(&self, visit: &mut dyn FnMut(&OsStr) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let Some(folder) = unless_gone(self.reopen(OFlags::DIRECTORY | OFlags::NOATIME))? else {
            return Ok(());
        };
        let mut buffer = vec![MaybeUninit::uninit(); 32 << 10];
        let mut entries = RawDir::new(file(&folder), &mut buffer);
        while let Some(entry) = entries.next() {
            let Some(entry) = unless_gone(entry.map_err(io::Error::from))? else {
                break;
            };
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name != "." && name != ".." {
                visit(name)?;
            }
        }
        Ok(())
    }

    fn make(&self, name: &OsStr, new: New<'_>, creator: Creator) -> io::Result<()> {
        sys::run_as(creator, || match new {
            New::Folder(mode) => rustix::fs::mkdirat(&self.0, name, Mode::from_raw_mode(mode)),
            New::Link(target) => rustix::fs::symlinkat(target, &self.0, name),
            New::Node(mode, device) => {
                let (kind, mode) = (FileType::from_raw_mode(mode), Mode::from_raw_mode(mode));
                rustix::fs::mknodat(&self.0, name, kind, mode, device)
            }
        })
    }

    fn make_unnamed(&self, mode: u32, creator: Creator) -> io::Result<Handle> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let create = || rustix::fs::openat(&self.0, ".", flags, Mode::from(mode));
        sys::run_as(creator, create).map(handle)
    }

    fn link(&self, name: &OsStr, inode: &Handle) -> io::Result<()> {
        let source = link(file(inode));
        let flags = AtFlags::SYMLINK_FOLLOW;
        Ok(rustix::fs::linkat(CWD, source, &self.0, name, flags)?)
    }

    fn unlink(&self, name: &OsStr, is_folder: bool) -> io::Result<()> {
        let flags = match is_folder {
            true => AtFlags::REMOVEDIR,
            false => AtFlags::empty(),
        };
        Ok(rustix::fs::unlinkat(&self.0, name, flags)?)
    }

    fn rename(&self, name: &OsStr, to: (&Handle, &OsStr), flags: RenameFlags) -> io::Result<()> {
        let renamed = rustix::fs::renameat_with(&self.0, name, file(to.0), to.1, flags);
        Ok(renamed?)
    }
}
