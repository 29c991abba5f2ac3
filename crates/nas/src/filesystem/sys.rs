//! The system calls that rustix lacks.

#![expect(
    unsafe_code,
    reason = "file handles, leases, loop devices, user names and per-thread identities"
)]

use std::cell::Cell;
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd as _, FromRawFd as _};

use rustix::fs::OFlags;

use super::Creator;

const FILEID_INO32_GEN: i32 = 1;
const XFS_FILEID_INO64_GEN: i32 = 0x81;
const XFS_IOC_BULKSTAT: u32 = 0x8040_587f;
const F_SETSIG: i32 = 10;
const LOOP_CTL_GET_FREE: u32 = 0x4c82;
const LOOP_CONFIGURE: u32 = 0x4c0a;
const LO_FLAGS_AUTOCLEAR: u32 = 4;

#[repr(C)]
#[derive(Default)]
struct Handle {
    len: u32,
    kind: i32,
    words: [u32; 4],
}

fn check<T: Into<i64>>(result: T) -> io::Result<i64> {
    match result.into() {
        -1 => Err(io::Error::last_os_error()),
        value => Ok(value),
    }
}

/// The generation of an inode: the last word of its handle.
pub(crate) fn generation(file: &File) -> io::Result<u32> {
    let mut handle = Handle {
        len: 16,
        ..Handle::default()
    };
    let (call, mut mount) = (libc::SYS_name_to_handle_at, 0i32);
    let (fd, name, flags) = (file.as_raw_fd(), c"".as_ptr(), libc::AT_EMPTY_PATH);
    // SAFETY: the kernel writes at most `len` bytes of words, and one integer.
    check(unsafe { libc::syscall(call, fd, name, &raw mut handle, &raw mut mount, flags) })?;
    let last = handle
        .words
        .iter()
        .take(handle.len as usize / 4)
        .next_back();
    last.copied().ok_or(io::ErrorKind::Unsupported.into())
}

/// Opens an inode of the file system of `root`. ext4 takes generation 0 for any.
pub(crate) fn open_inode(
    (root, is_xfs): (&File, bool),
    (inode, generation): (u64, u32),
    flags: OFlags,
) -> io::Result<File> {
    let (low, high) = (inode as u32, (inode >> 32) as u32);
    let (len, kind, words) = match is_xfs {
        true => (12, XFS_FILEID_INO64_GEN, [low, high, generation, 0]),
        false if high == 0 => (8, FILEID_INO32_GEN, [low, generation, 0, 0]),
        false => return Err(rustix::io::Errno::STALE.into()),
    };
    let (handle, flags) = (Handle { len, kind, words }, flags | OFlags::CLOEXEC);
    let (call, root) = (libc::SYS_open_by_handle_at, root.as_raw_fd());
    // SAFETY: the kernel only reads the handle.
    let fd = check(unsafe { libc::syscall(call, root, &raw const handle, flags.bits()) })?;
    // SAFETY: the descriptor is new, and nothing else owns it.
    Ok(unsafe { File::from_raw_fd(fd as i32) })
}

/// The generation of an XFS inode, from its number alone.
pub(crate) fn xfs_generation(root: &File, inode: u64) -> io::Result<u32> {
    // A header of 64 bytes that asks for one inode, and one `xfs_bulkstat` of 192.
    let mut words = [0u64; 32];
    (words[0], words[1]) = (inode, 1 << 32);
    // SAFETY: the buffer has the size that its header announces.
    check(unsafe { libc::ioctl(root.as_raw_fd(), XFS_IOC_BULKSTAT as _, words.as_mut_ptr()) })?;
    match words[2] as u32 == 1 && words[8] == inode {
        true => Ok(words[16] as u32),
        false => Err(rustix::io::Errno::STALE.into()),
    }
}

/// Whether another descriptor or a mapping prevents a lease of this kind.
pub(super) fn is_lease_refused(file: &File, kind: i32) -> io::Result<bool> {
    // SAFETY: these commands take an integer.
    let control =
        |command, value: i32| check(unsafe { libc::fcntl(file.as_raw_fd(), command, value) });
    // Breaking the lease would send SIGIO, which ends a process. SIGURG is ignored.
    control(F_SETSIG, libc::SIGURG)?;
    match control(libc::F_SETLEASE, kind) {
        Ok(_) => control(libc::F_SETLEASE, libc::F_UNLCK).map(|_| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}

/// Runs `create` with an identity, and with root's rights: the kernel has checked the user's.
pub(super) fn run_as<T>(
    creator: Creator,
    create: impl FnOnce() -> rustix::io::Result<T>,
) -> io::Result<T> {
    thread_local!(static IS_PREPARED: Cell<bool> = const { Cell::new(false) });
    if !IS_PREPARED.get() {
        // SAFETY: both calls take integers. They give this thread its own umask, and keep its
        // capabilities when its user changes.
        unsafe {
            check(libc::unshare(libc::CLONE_FS))?;
            let bits = libc::SECBIT_NO_SETUID_FIXUP as libc::c_ulong;
            check(libc::prctl(libc::PR_SET_SECUREBITS, bits))?;
        }
        IS_PREPARED.set(true);
    }
    // SAFETY: these calls take integers, and affect only this thread.
    let adopt = |user, group, umask| unsafe {
        libc::setfsgid(group);
        libc::setfsuid(user);
        libc::umask(umask);
    };
    adopt(creator.user, creator.group, creator.umask);
    let result = create();
    adopt(0, 0, 0o077);
    Ok(result?)
}

/// Attaches a file to a free loop device, which ends with its last user. Returns its path with a
/// descriptor. Another process may take the device first, which gives `EBUSY`.
pub(crate) fn attach_loop(image: &File) -> io::Result<(String, File)> {
    let control = File::open("/dev/loop-control")?;
    // SAFETY: the request has no argument.
    let number = check(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE as _) })?;
    let path = format!("/dev/loop{number}");
    let device = File::options().read(true).write(true).open(&path)?;
    // A `loop_config` of 304 bytes, with the descriptor and the flags.
    let mut words = [0u32; 76];
    (words[0], words[15]) = (image.as_raw_fd() as u32, LO_FLAGS_AUTOCLEAR);
    // SAFETY: the kernel only reads the structure, which has its full size.
    check(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE as _, words.as_ptr()) })?;
    Ok((path, device))
}

/// The name of a user, from this machine's name services.
pub(crate) fn user_name(user: u32) -> Option<String> {
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut texts = vec![0; 16 << 10];
    let mut found = std::ptr::null_mut();
    let len = texts.len();
    // SAFETY: the buffers have the sizes that the call is told.
    unsafe {
        libc::getpwuid_r(
            user,
            entry.as_mut_ptr(),
            texts.as_mut_ptr(),
            len,
            &raw mut found,
        )
    };
    // SAFETY: a result points to the filled entry, whose name is a string in `texts`.
    let name = unsafe { CStr::from_ptr(found.as_ref()?.pw_name) };
    Some(name.to_string_lossy().into_owned())
}
