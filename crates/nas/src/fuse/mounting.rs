//! Puts a FUSE file system on a mount point, and takes it off.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use rustix::fs::{IFlags, MemfdFlags, StatVfsMountFlags};
use rustix::mount::{MountFlags, UnmountFlags};
use sha2::{Digest as _, Sha256};

use crate::filesystem::{linux, sys};
use crate::volume::Volume;

/// Mounts without fuser's help, which cannot mount a `fuseblk`. Returns the descriptor of the
/// requests.
pub(crate) fn mount(volume: &Volume, mount_point: &Path) -> Result<File> {
    let requests = File::options().read(true).write(true).open("/dev/fuse")?;
    let data = CString::new(format!(
        "fd={},rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other",
        requests.as_raw_fd()
    ))?;
    let backing = rustix::fs::fstatvfs(linux::file(&volume.backing.root.file))?.f_flag;
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::RDONLY, volume.config.read_only);
    flags.set(
        MountFlags::NOSUID,
        backing.contains(StatVfsMountFlags::NOSUID),
    );
    flags.set(
        MountFlags::NODEV,
        backing.contains(StatVfsMountFlags::NODEV),
    );
    let mount = |source: &str, kind| rustix::mount::mount(source, mount_point, kind, flags, &*data);
    if volume.settings.with_uuid {
        match labelled_device(volume).and_then(|(path, _open)| Ok(mount(&path, "fuseblk")?)) {
            Ok(()) => return Ok(requests),
            Err(error) => tracing::warn!(
                %error,
                "cannot give the mount a UUID, which needs a loop device: the handles of \
                 NFS-Ganesha may go stale at a restart"
            ),
        }
    }
    mount(&format!("enfilade:{}", volume.config.bucket), "fuse")?;
    Ok(requests)
}

/// A block device without data, on which libblkid finds a UUID that belongs to the backing folder.
///
/// NFS-Ganesha puts that UUID in its handles. Otherwise it takes the mount's device number, which
/// depends on what else is mounted. The smallest format with a UUID is the header of a swap area.
fn labelled_device(volume: &Volume) -> io::Result<(String, File)> {
    let root = volume.backing.root.id;
    let seed = format!("{}-{}-{}", volume.config.id, root.inode, root.generation);
    let image = File::from(rustix::fs::memfd_create("enfilade", MemfdFlags::CLOEXEC)?);
    image.set_len(16 * 4096)?;
    // The version, the last page, and the number of bad pages.
    image.write_all_at([1u32, 15, 0].map(u32::to_ne_bytes).as_flattened(), 1024)?;
    image.write_all_at(&Sha256::digest(seed)[..16], 1036)?;
    image.write_all_at(b"SWAPSPACE2", 4086)?;
    let attach = || sys::attach_loop(&image);
    let is_taken = |error: &io::Error| error.raw_os_error() == Some(libc::EBUSY);
    let mut attempts = std::iter::repeat_with(attach).take(100);
    let settled = attempts.find(|result| !result.as_ref().is_err_and(is_taken));
    settled.unwrap_or_else(attach)
}

/// The default of 128 KiB makes eight times the requests for a stub. The session must be running.
pub(crate) fn raise_read_ahead(mount_point: &Path) -> Result<()> {
    let device = rustix::fs::stat(mount_point)?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    for suffix in ["", "-fuseblk"] {
        let path = format!("/sys/class/bdi/{major}:{minor}{suffix}/read_ahead_kb");
        let _ = fs::write(path, "1024");
    }
    Ok(())
}

pub(crate) fn unmount(mount_point: &Path) {
    if is_fuse(mount_point) {
        let _ = rustix::mount::unmount(mount_point, UnmountFlags::DETACH);
    }
}

fn is_fuse(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type == 0x6573_5546)
}

/// Removes the mount of a killed daemon, and returns the absolute path.
pub(crate) fn prepare(mount_point: &Path, backing: &Path, protects: bool) -> Result<PathBuf> {
    while rustix::fs::statfs(mount_point).is_err_and(|error| error == rustix::io::Errno::NOTCONN) {
        rustix::mount::unmount(mount_point, UnmountFlags::DETACH)?;
    }
    fs::create_dir_all(mount_point)?;
    let path = fs::canonicalize(mount_point)?;
    ensure!(
        !path.starts_with(backing) && !backing.starts_with(&path),
        "it overlaps the backing folder; choose another folder"
    );
    let is_empty = fs::read_dir(&path)?.next().is_none();
    ensure!(
        is_empty && !is_fuse(&path),
        "it is not empty, or in use; choose an empty folder"
    );
    if protects && let Err(error) = set_immutable(&path, true) {
        tracing::warn!(%error, "the bare mount point stays writable: start exporters after it");
    }
    Ok(path)
}

/// Keeps an exporter from storing files in the bare mount point.
pub(crate) fn set_immutable(path: &Path, is_immutable: bool) -> io::Result<()> {
    let folder = File::open(path)?;
    let mut flags = rustix::fs::ioctl_getflags(&folder)?;
    flags.set(IFlags::IMMUTABLE, is_immutable);
    Ok(rustix::fs::ioctl_setflags(&folder, flags)?)
}
