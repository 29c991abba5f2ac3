//! The FUSE requests of a mount. A node id is the number of the backing inode.
//!
//! The kernel checks permissions and keeps the locks. A request that may wait for the cluster or
//! for space gets its own thread.

mod access;
mod attributes;
mod data;
pub(crate) mod mounting;
mod tree;

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use fuser::{
    Errno, FallocateFlags, FileHandle, FileType, Filesystem, INodeNo, InitFlags, KernelConfig,
    LockOwner, Mode, OpenAccMode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite,
    ReplyXattr, Request, SecurityContext, SetAttr, Whence, WriteFlags, XattrFlags,
};
use parking_lot::RwLock;
use rustix::fs::OFlags;

use self::access::{Access, Caller};
use self::attributes::Change;
pub(crate) use self::attributes::{BACKING_ATTRIBUTE, with_offline_flag};
use self::tree::Entry;
use crate::audit::Audit;
use crate::cluster::routes::Routes;
use crate::file::Opened;
use crate::filesystem::{Creator, FileId, Handle, New, linux};
use crate::volume::Volume;

/// Only the daemon changes the backing folder, but a write through a mapping passes it by.
const TTL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Overlay(Arc<Mount>);

struct Mount {
    volume: Arc<Volume>,
    routes: Arc<Routes>,
    backing_path: PathBuf,
    /// XFS does not limit the size of a file's attributes together.
    is_xfs: bool,
    audit: Option<Arc<Audit>>,
    handles: RwLock<HashMap<u64, Opened>>,
    next_handle: AtomicU64,
    has_passthrough: AtomicBool,
}

impl Overlay {
    pub(crate) fn new(
        (volume, routes): (Arc<Volume>, Arc<Routes>),
        backing_path: PathBuf,
        audit: Option<Arc<Audit>>,
    ) -> Self {
        Self(Arc::new(Mount {
            volume,
            routes,
            is_xfs: matches!(linux::is_xfs(&backing_path), Ok(Some(true))),
            backing_path,
            audit,
            handles: RwLock::default(),
            next_handle: AtomicU64::new(1),
            has_passthrough: AtomicBool::new(false),
        }))
    }

    /// Runs `work` on a new thread. If there is none, the dropped reply gives `EIO`.
    fn aside(&self, work: impl FnOnce(&Mount) + Send + 'static) {
        let mount = Arc::clone(&self.0);
        let _ = std::thread::Builder::new().spawn(move || work(&mount));
    }

    /// Runs `work` on an open file, after a recall if that is a stub.
    fn with_data(
        &self,
        (handle, is_writeback): (FileHandle, bool),
        work: impl FnOnce(io::Result<Handle>) + Send + 'static,
    ) {
        match self.0.writable(handle).transpose() {
            Some(file) => work(file),
            None => self.aside(move |mount| work(mount.recall_for(handle, is_writeback))),
        }
    }
}

impl Mount {
    fn id(&self, node: INodeNo) -> io::Result<FileId> {
        match node {
            INodeNo::ROOT => Ok(self.volume.backing.root.id),
            _ => Ok(self
                .volume
                .nodes
                .get(node.0)
                .ok_or(rustix::io::Errno::STALE)?
                .0),
        }
    }

    /// A node's id and an `O_PATH` descriptor.
    fn reach(&self, node: INodeNo) -> io::Result<(FileId, Handle)> {
        match self.volume.nodes.get(node.0) {
            Some((id, Some(kept))) => Ok((id, kept)),
            _ => {
                let id = self.id(node)?;
                Ok((id, self.volume.backing.open(id, OFlags::PATH)?))
            }
        }
    }
}

fn errno(error: &io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_i32)
}

/// Sends the error of a result, or else runs the given expression on its value.
macro_rules! respond {
    ($reply:ident, $result:expr, $value:pat => $success:expr) => {
        match $result {
            Ok($value) => $success,
            Err(error) => $reply.error($crate::fuse::errno(&error)),
        }
    };
}
use respond;

fn done(reply: ReplyEmpty, result: io::Result<()>) {
    respond!(reply, result, () => reply.ok());
}

fn entry(reply: ReplyEntry, result: io::Result<Entry>) {
    respond!(reply, result, it => reply.entry(&TTL, &it.attributes, it.generation));
}

fn value(reply: ReplyXattr, size: u32, result: io::Result<Vec<u8>>) {
    respond!(reply, result, value => match size {
        0 => reply.size(value.len() as u32),
        _ if value.len() > size as usize => reply.error(Errno::ERANGE),
        _ => reply.data(&value),
    });
}

fn bits(mode: Mode) -> u32 {
    mode.bits().into()
}

fn creator(owner: Owner, umask: Mode) -> Creator {
    Creator {
        user: owner.uid,
        group: owner.gid,
        umask: bits(umask),
    }
}

impl Filesystem for Overlay {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Not READDIRPLUS: Samba scans the folder for each new name, and needs only the names.
        let wanted = InitFlags::FUSE_EXPORT_SUPPORT
            | InitFlags::FUSE_ATOMIC_O_TRUNC
            | InitFlags::FUSE_POSIX_ACL
            | InitFlags::FUSE_DONT_MASK
            | InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_CACHE_SYMLINKS
            | InitFlags::FUSE_PASSTHROUGH;
        let granted = wanted & config.capabilities();
        let _ = config.add_capabilities(granted);
        // With the first, a short direct write fails with EIO instead of the cause, such as ENOSPC.
        // With the second, the daemon would have to clear set-group-ID bits.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO | InitFlags::FUSE_SETXATTR_EXT);
        let _ = config.set_max_write(1 << 20);
        // Reads of stubs occupy these slots while they wait, and closes of other files need them.
        let _ = config.set_max_background(4096);
        let _ = config.set_max_stack_depth(1);
        let has_passthrough = granted.contains(InitFlags::FUSE_PASSTHROUGH);
        self.0
            .has_passthrough
            .store(has_passthrough, Ordering::Relaxed);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        entry(reply, self.0.look_up(parent, name));
    }

    fn forget(&self, _: &Request, node: INodeNo, lookups: u64) {
        self.0.volume.nodes.forget(node.0, lookups);
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        respond!(reply, self.0.stat(node), attributes => reply.attr(&TTL, &attributes));
    }

    fn setattr(
        &self,
        request: &Request,
        node: INodeNo,
        wanted: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let size = wanted.size;
        let change = Change {
            mode: wanted.mode.map(bits),
            user: wanted.uid,
            group: wanted.gid,
            size,
            atime: wanted.atime,
            mtime: wanted.mtime,
        };
        let caller = Caller::of(request);
        let apply = move |mount: &Mount| {
            let result = mount.change(node, &change).and_then(|()| {
                size.inspect(|size| mount.log(caller, Access::Truncate(node, *size)));
                mount.log(caller, Access::Change(node, &change));
                mount.stat(node)
            });
            respond!(reply, result, attributes => reply.attr(&TTL, &attributes));
        };
        match size {
            // The file may be a stub, or become one.
            Some(_) => self.aside(apply),
            None => apply(&self.0),
        }
    }

    fn readlink(&self, _: &Request, node: INodeNo, reply: ReplyData) {
        let target = self.0.reach(node).and_then(|(_, link)| link.target());
        respond!(reply, target, target => reply.data(&target));
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        device: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = New::Node(attributes::type_bits(kind) | bits(mode), device.into());
        let creator = creator(owner, umask);
        entry(
            reply,
            self.0.make(Caller::of(request), (parent, name), |it| {
                it.make(name, new, creator)
            }),
        );
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = New::Folder(bits(mode));
        let creator = creator(owner, umask);
        entry(
            reply,
            self.0.make(Caller::of(request), (parent, name), |it| {
                it.make(name, new, creator)
            }),
        );
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = New::Link(target.as_os_str().as_bytes());
        let creator = creator(owner, Mode::empty());
        entry(
            reply,
            self.0.make(Caller::of(request), (parent, name), |it| {
                it.make(name, new, creator)
            }),
        );
    }

    fn link(
        &self,
        request: &Request,
        node: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let link = |folder: &Handle| {
            let (id, file) = self.0.reach(node)?;
            (self.0.volume).visibly((id, &file), || folder.link(name, &file))
        };
        entry(
            reply,
            self.0.make(Caller::of(request), (parent, name), link),
        );
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        done(
            reply,
            self.0.remove(Caller::of(request), (parent, name), false),
        );
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        done(
            reply,
            self.0.remove(Caller::of(request), (parent, name), true),
        );
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        done(
            reply,
            self.0.rename(
                Caller::of(request),
                (parent, name),
                (new_parent, new_name),
                flags.bits(),
            ),
        );
    }

    fn open(&self, request: &Request, node: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let writes = flags.acc_mode() != OpenAccMode::O_RDONLY;
        let caller = Caller::of(request);
        let open = move |mount: &Mount| {
            let open = |id| mount.open(id, (flags, caller.0), |file| reply.open_backing(file));
            respond!(reply, mount.id(node).and_then(open), (handle, backing) => {
                mount.log(caller, Access::Open(node, flags));
                match backing {
                    Some(id) => reply.opened_passthrough(handle, data::FLAGS, &id),
                    None => reply.opened(handle, data::FLAGS),
                }
            });
        };
        let is_short = writes && self.0.volume.is_short_of_space();
        let recalls = data::will_write(flags) && self.0.is_stub(node);
        if !is_short && !recalls && flags.0 & libc::O_TRUNC == 0 {
            return open(&self.0);
        }
        self.aside(move |mount| {
            if is_short {
                mount.volume.await_space();
            }
            // After a failure, the program may still empty the stub. A write tries again.
            if recalls {
                let _ = mount
                    .id(node)
                    .and_then(|id| data::recall(&mount.volume, id));
            }
            open(mount);
        });
    }

    /// The kernel then sends MKNOD and OPEN. It holds the folder's lock during a CREATE, so a wait
    /// for space there would stop every listing and delete in the folder.
    fn create(
        &self,
        _: &Request,
        _: INodeNo,
        _: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        reply.error(Errno::ENOSYS);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.0.is_being_recalled(handle, offset) {
            true => self.aside(move |mount| mount.read_behind_recall(handle, offset, size, reply)),
            false => self.0.read(handle, offset, size, reply),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        cause: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let write = move |file: io::Result<Handle>, data: &[u8]| {
            let written =
                file.and_then(|file| data::write(linux::file(&file), data, offset, flags));
            respond!(reply, written, len => reply.written(len));
        };
        match self.0.writable(handle).transpose() {
            Some(file) => write(file, data),
            None => {
                let data = data.to_vec();
                let is_writeback = cause.contains(WriteFlags::FUSE_WRITE_CACHE);
                self.with_data((handle, is_writeback), move |file| write(file, &data));
            }
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        len: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let mode = rustix::fs::FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
        let allocate = move |file| rustix::fs::fallocate(linux::file(&file), mode, offset, len);
        self.with_data((handle, false), move |file| {
            done(reply, file.and_then(|file| Ok(allocate(file)?)));
        });
    }

    fn lseek(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        respond!(reply, self.0.seek(handle, offset, whence), at => reply.offset(at));
    }

    fn fsync(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        only_data: bool,
        reply: ReplyEmpty,
    ) {
        // Many slow syncs must not occupy all threads.
        self.aside(move |mount| done(reply, mount.sync(handle, only_data)));
    }

    fn ioctl(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: fuser::IoctlFlags,
        _: u32,
        _: &[u8],
        _: u32,
        reply: fuser::ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.error(Errno::ENOSYS);
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.close(handle);
        reply.ok();
    }

    fn readdir(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        respond!(reply, self.0.list(node, offset, &mut reply), () => reply.ok());
    }

    fn fsyncdir(&self, _: &Request, node: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let sync = |mount: &Mount, id| mount.volume.reopen(id, OFlags::DIRECTORY)?.sync();
        self.aside(move |mount| done(reply, mount.id(node).and_then(|id| sync(mount, id))));
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let root = linux::file(&self.0.volume.backing.root.file);
        let found = rustix::fs::fstatvfs(root).map_err(io::Error::from);
        respond!(reply, found, it => {
            let [block, name, fragment] = [it.f_bsize, it.f_namemax, it.f_frsize].map(|n| n as u32);
            let (blocks, free, available) = (it.f_blocks, it.f_bfree, it.f_bavail);
            reply.statfs(blocks, free, available, it.f_files, it.f_ffree, block, name, fragment);
        });
    }

    fn getxattr(&self, _: &Request, node: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        value(reply, size, self.0.attribute(node, name));
    }

    fn listxattr(&self, request: &Request, node: INodeNo, size: u32, reply: ReplyXattr) {
        value(
            reply,
            size,
            self.0.attribute_names(node, request.uid() == Some(0)),
        );
    }

    fn setxattr(
        &self,
        request: &Request,
        node: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        done(
            reply,
            self.0.set_attribute(
                Caller::of(request),
                (node, name),
                Some((value, flags.bits())),
            ),
        );
    }

    fn removexattr(&self, request: &Request, node: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        done(
            reply,
            self.0
                .set_attribute(Caller::of(request), (node, name), None),
        );
    }
}
