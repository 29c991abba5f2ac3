//! The attributes that the mount shows, and their changes. A stub looks like a file without holes.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::UNIX_EPOCH;

use fuser::{FileAttr, FileType, INodeNo, TimeOrNow};
use rustix::fs::XattrFlags;
use rustix::io::Errno;

use super::Mount;
use super::access::{Access, Caller};
use crate::backing::ACCESS_ACL;
use crate::filesystem::{FileId, Handle, Stat, linux};
use crate::mark::{self, Mark, State, Time};
use crate::rights::narrowed;
use crate::usage::Usage;
use crate::{headroom, owner};

/// Any path of a mount has this attribute. It gives root the path of the backing folder.
pub(crate) const BACKING_ATTRIBUTE: &str = "trusted.enfilade.backing";

/// The attribute in which Samba keeps a file's DOS flags.
const DOS_FLAGS: &str = "user.DOSATTRIB";

/// `FILE_ATTRIBUTE_OFFLINE`, in the second byte of the flags.
const OFFLINE: u8 = 0x10;

/// The fields of a SETATTR.
pub(super) struct Change {
    pub(super) mode: Option<u32>,
    pub(super) user: Option<u32>,
    pub(super) group: Option<u32>,
    pub(super) size: Option<u64>,
    pub(super) atime: Option<TimeOrNow>,
    pub(super) mtime: Option<TimeOrNow>,
}

/// The inverse of [`kind`].
pub(super) const fn type_bits(kind: FileType) -> u32 {
    match kind {
        FileType::Directory => libc::S_IFDIR,
        FileType::Symlink => libc::S_IFLNK,
        FileType::NamedPipe => libc::S_IFIFO,
        FileType::Socket => libc::S_IFSOCK,
        FileType::CharDevice => libc::S_IFCHR,
        FileType::BlockDevice => libc::S_IFBLK,
        FileType::RegularFile => libc::S_IFREG,
    }
}

pub(super) const fn kind(mode: u32) -> FileType {
    match mode & libc::S_IFMT {
        libc::S_IFDIR => FileType::Directory,
        libc::S_IFLNK => FileType::Symlink,
        libc::S_IFIFO => FileType::NamedPipe,
        libc::S_IFSOCK => FileType::Socket,
        libc::S_IFCHR => FileType::CharDevice,
        libc::S_IFBLK => FileType::BlockDevice,
        _ => FileType::RegularFile,
    }
}

/// Sets or clears the offline flag in Samba's attribute. That has a string, then, each aligned, its
/// version twice in 16 bits, and from version 3 a mask and the flags in 32 bits.
pub(crate) fn with_offline_flag(mut value: Vec<u8>, is_offline: bool) -> Vec<u8> {
    let end = value.iter().position(|byte| *byte == 0);
    let version = end.map_or(value.len(), |end| (end + 1).next_multiple_of(2));
    let flags = (version + 4).next_multiple_of(4) + 4;
    if matches!(value.get(version..version + 2), Some([3..=5, 0]))
        && let Some(byte) = value.get_mut(flags + 1)
    {
        *byte = if is_offline {
            *byte | OFFLINE
        } else {
            *byte & !OFFLINE
        };
    }
    value
}

fn is_private(name: &OsStr) -> bool {
    name.as_bytes().starts_with(mark::NAME.as_bytes())
}

fn time(time: TimeOrNow) -> Time {
    match time {
        TimeOrNow::SpecificTime(time) => time.into(),
        TimeOrNow::Now => Time(0, rustix::fs::UTIME_NOW as u32),
    }
}

impl Mount {
    pub(super) fn stat(&self, node: INodeNo) -> io::Result<FileAttr> {
        let (id, file) = self.reach(node)?;
        self.attributes(id, &file, file.stat()?)
    }

    pub(super) fn attributes(
        &self,
        id: FileId,
        file: &Handle,
        mut meta: Stat,
    ) -> io::Result<FileAttr> {
        let backing = &self.volume.backing;
        // A damaged mark fails the open. The file can still be listed and deleted.
        let read = || Mark::read(file).ok().flatten();
        let mut mark = meta.is_file().then(read).flatten();
        if mark
            .as_ref()
            .is_some_and(|mark| mark.state == State::Premigrated)
        {
            // A recall may have ended since `meta` was read, and a migration may have begun.
            meta = file.stat()?;
            mark = read();
        }
        let stub = mark.filter(|mark| mark.state_at(meta.size) == State::Migrated);
        let root = (id == backing.root.id)
            .then(|| backing.holder(id, file).stat())
            .transpose()?;
        let rights = root.as_ref().unwrap_or(&meta);
        let read_acl = || backing.holder(id, file).attribute(ACCESS_ACL.as_ref());
        let narrows = self.volume.settings.narrow_modes && !meta.is_symlink();
        let acl = narrows.then(read_acl).transpose()?.flatten();
        let mode = narrowed(rights.mode, &acl.unwrap_or_default());
        let mtime = stub.as_ref().map_or(meta.mtime, |mark| mark.mtime);
        let usage = meta.is_file().then(|| Usage::read(file, &meta));
        Ok(FileAttr {
            ino: backing.node(id.inode),
            size: meta.size,
            blocks: if stub.is_some() {
                meta.size.div_ceil(4096) * 8
            } else {
                meta.allocated / 512
            },
            atime: meta.atime.into(),
            mtime: mtime.into(),
            ctime: usage.map_or(meta.ctime, |it| it.ctime(&meta, mtime)).into(),
            crtime: UNIX_EPOCH,
            kind: kind(meta.mode),
            perm: (mode & 0o7777) as u16,
            nlink: meta.links as u32 - u32::from(root.is_some() && meta.links > 2),
            uid: rights.user,
            gid: rights.group,
            rdev: meta.device as u32,
            blksize: meta.block_size,
            flags: 0,
        })
    }

    pub(super) fn change(&self, node: INodeNo, change: &Change) -> io::Result<()> {
        let (id, file) = self.reach(node)?;
        self.volume.check_fence()?;
        self.volume.changed();
        (self.volume).visibly((id, &file), || self.apply((id, &file), change))?;
        match node {
            INodeNo::ROOT => self.volume.backing.mirror_root(),
            _ => Ok(()),
        }
    }

    fn apply(&self, (id, file): (FileId, &Handle), change: &Change) -> io::Result<()> {
        let volume = &self.volume;
        let holder = volume.backing.holder(id, file);
        if let Some(size) = change.size {
            volume.resize(id, size, &|| self.recall_under_lock(id))?;
        }
        // A request without fields is a `chown` that changes nothing but the ctime.
        let has_times = change.atime.is_some() || change.mtime.is_some();
        let is_empty = change.mode.is_none() && change.size.is_none() && !has_times;
        if is_empty || change.user.is_some() || change.group.is_some() {
            holder.set_owner(change.user, change.group)?;
        }
        if let Some(mode) = change.mode {
            holder.set_mode(mode)?;
        }
        if has_times {
            let active = volume.files.get(id);
            let _open = active.state.lock();
            file.set_times(change.atime.map(time), change.mtime.map(time))?;
            let meta = file.stat()?;
            if let Some(mtime) = change.mtime.filter(|_| meta.is_file())
                && let Ok(Some(stub)) = Mark::of_stub(file)
            {
                let is_now = mtime == TimeOrNow::Now;
                let mtime = if is_now {
                    volume.clock.now()
                } else {
                    time(mtime)
                };
                Mark { mtime, ..stub }.write(file)?;
            }
            if change.atime.is_some() && meta.is_file() {
                Usage::note_atime(file, meta.atime);
            }
        }
        Ok(())
    }

    pub(super) fn attribute(&self, node: INodeNo, name: &OsStr) -> io::Result<Vec<u8>> {
        let (backing, (id, file)) = (&self.volume.backing, self.reach(node)?);
        if name == BACKING_ATTRIBUTE {
            return Ok(self.backing_path.clone().into_os_string().into_vec());
        }
        if let Some(name) = owner::Name::of(name) {
            return Ok(self.volume.answer((id, &file), name)?.into());
        }
        let mut value = backing
            .holder(id, &file)
            .attribute(name)?
            .filter(|_| !is_private(name));
        if name == DOS_FLAGS && matches!(Mark::of_stub(&file), Ok(Some(_))) {
            // The oldest form is the flags as text: offline, and to be archived.
            let flagged = value.map(|value| with_offline_flag(value, true));
            value = flagged.or_else(|| Some(b"0x1020\0".to_vec()));
        }
        Ok(value.ok_or(Errno::NODATA)?)
    }

    pub(super) fn attribute_names(&self, node: INodeNo, is_root: bool) -> io::Result<Vec<u8>> {
        let (id, file) = self.reach(node)?;
        let mut names = self.volume.backing.holder(id, &file).attribute_names()?;
        names.retain(|name| {
            !is_private(name) && (is_root || !name.as_bytes().starts_with(b"trusted."))
        });
        Ok(names
            .into_iter()
            .flat_map(|name| name.into_vec().into_iter().chain([0]))
            .collect())
    }

    /// Sets an attribute to a value, with the flags of `setxattr`, or removes it.
    pub(super) fn set_attribute(
        &self,
        caller: Caller,
        (node, name): (INodeNo, &OsStr),
        value: Option<(&[u8], i32)>,
    ) -> io::Result<()> {
        let (volume, (id, file)) = (&self.volume, self.reach(node)?);
        if let Some(request) = owner::Name::of(name) {
            let value = value.map(|(value, _)| value);
            return volume.take_request((id, &file), (request, value), caller.0);
        }
        volume.check_fence()?;
        if is_private(name) {
            return Err(Errno::PERM.into());
        }
        let holder = volume.backing.holder(id, &file);
        volume.visibly((id, &file), || match value {
            None => Ok(rustix::fs::removexattr(
                linux::link(linux::file(holder)),
                name,
            )?),
            Some(value) => self.store_attribute((id, holder), name, value),
        })?;
        volume.changed();
        self.log(caller, Access::Attribute(node, name));
        match node {
            INodeNo::ROOT => volume.backing.mirror_root(),
            _ => Ok(()),
        }
    }

    fn store_attribute(
        &self,
        (id, file): (FileId, &Handle),
        name: &OsStr,
        (value, flags): (&[u8], i32),
    ) -> io::Result<()> {
        // A copy of a stub would otherwise seem offline for good.
        let online = (name == DOS_FLAGS).then(|| with_offline_flag(value.to_vec(), false));
        let value = online.as_deref().unwrap_or(value);
        let flags = XattrFlags::from_bits_retain(flags as u32);
        let path = linux::link(linux::file(file));
        let set = || Ok(rustix::fs::setxattr(&path, name, value, flags)?);
        let grows = |old: Option<Vec<u8>>| old.is_none_or(|old| old.len() < value.len());
        if self.is_xfs || !file.stat()?.is_file() || !grows(file.attribute(name)?) {
            return set();
        }
        let active = self.volume.files.get(id);
        let _open = active.state.lock();
        headroom::leaving(file, (name.len() + value.len(), headroom::BYTES), set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offline_flag_changes_one_bit_of_known_versions_only() {
        for (online, offline) in [
            (
                "0000050005000000110000002000000001",
                "0000050005000000110000002010000001",
            ),
            (
                "307832300000030003000000110000002000",
                "307832300000030003000000110000002010",
            ),
            (
                "0000060006000000110000002000",
                "0000060006000000110000002000",
            ),
            ("00000500", "00000500"),
        ] {
            let [online, offline] = [online, offline].map(|text| hex::decode(text).unwrap());
            assert_eq!(with_offline_flag(online.clone(), true), offline);
            assert_eq!(with_offline_flag(offline, false), online);
        }
    }
}
