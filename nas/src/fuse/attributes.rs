//! The attributes that the mount shows, and their changes. A stub looks like a file without holes.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::time::UNIX_EPOCH;

use fuser::{FileAttr, FileType, INodeNo, TimeOrNow};
use rustix::fs::{OFlags, XattrFlags};
use rustix::io::Errno;

use super::Mount;
use crate::backing::{FileId, attribute, attribute_names, link, set_times};
use crate::mark::{self, Mark, State, Time};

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
        self.attributes(id, &file, file.metadata()?)
    }

    pub(super) fn attributes(
        &self,
        id: FileId,
        file: &File,
        mut meta: Metadata,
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
            meta = file.metadata()?;
            mark = read();
        }
        let stub = mark.filter(|mark| mark.state_at(meta.len()) == State::Migrated);
        let root = (id == backing.root.id)
            .then(|| backing.holder(id, file).metadata())
            .transpose()?;
        let rights = root.as_ref().unwrap_or(&meta);
        Ok(FileAttr {
            ino: backing.node(id.inode),
            size: meta.len(),
            blocks: if stub.is_some() {
                meta.len().div_ceil(4096) * 8
            } else {
                meta.blocks()
            },
            atime: Time::accessed(&meta).into(),
            mtime: stub.map_or(Time::modified(&meta), |mark| mark.mtime).into(),
            ctime: Time::changed(&meta).into(),
            crtime: UNIX_EPOCH,
            kind: kind(meta.mode()),
            perm: (rights.mode() & 0o7777) as u16,
            nlink: meta.nlink() as u32 - u32::from(root.is_some() && meta.nlink() > 2),
            uid: rights.uid(),
            gid: rights.gid(),
            rdev: meta.rdev() as u32,
            blksize: meta.blksize() as u32,
            flags: 0,
        })
    }

    pub(super) fn change(&self, node: INodeNo, change: &Change) -> io::Result<()> {
        let (volume, (id, file)) = (&self.volume, self.reach(node)?);
        let holder = link(volume.backing.holder(id, &file));
        volume.changed();
        if let Some(size) = change.size {
            self.resize(id, size)?;
        }
        // A request without fields is a `chown` that changes nothing but the ctime.
        let has_times = change.atime.is_some() || change.mtime.is_some();
        let is_empty = change.mode.is_none() && change.size.is_none() && !has_times;
        if is_empty || change.user.is_some() || change.group.is_some() {
            chown(&holder, change.user, change.group)?;
        }
        if let Some(mode) = change.mode {
            fs::set_permissions(&holder, Permissions::from_mode(mode & 0o7777))?;
        }
        if has_times {
            let active = volume.files.get(id);
            let _open = active.state.lock();
            set_times(&file, change.atime.map(time), change.mtime.map(time))?;
            if let Some(mtime) = change.mtime.filter(|_| node != INodeNo::ROOT)
                && let Ok(Some(stub)) = Mark::of_stub(&file)
            {
                let is_now = mtime == TimeOrNow::Now;
                let mtime = if is_now { Time::now() } else { time(mtime) };
                Mark { mtime, ..stub }.write(&file)?;
            }
        }
        if node == INodeNo::ROOT {
            volume.backing.mirror_root()
        } else {
            Ok(())
        }
    }

    fn resize(&self, id: FileId, size: u64) -> io::Result<()> {
        let (volume, active) = (&self.volume, self.volume.files.get(id));
        loop {
            let mut open = active.state.lock();
            let file = volume.reopen(id, OFlags::RDWR)?;
            let Some(stub) = Mark::of_stub(&file)? else {
                volume.permit_write(id, &mut open, &file)?;
                return file.set_len(size);
            };
            if volume.nodes.is_replaced(id) {
                return Err(Errno::STALE.into());
            } else if stub.object.size == size {
                let mtime = Time::now();
                return Mark { mtime, ..stub }.write(&file);
            }
            drop((file, open));
            match size {
                0 => volume.empty_stub(id)?,
                _ => self.recall(id)?,
            }
        }
    }

    pub(super) fn attribute(&self, node: INodeNo, name: &OsStr) -> io::Result<Vec<u8>> {
        let (backing, (id, file)) = (&self.volume.backing, self.reach(node)?);
        if name == BACKING_ATTRIBUTE {
            return Ok(backing.path.clone().into_os_string().into_vec());
        }
        let mut value = attribute(backing.holder(id, &file), name)?.filter(|_| !is_private(name));
        if name == DOS_FLAGS && matches!(Mark::of_stub(&file), Ok(Some(_))) {
            // The oldest form is the flags as text: offline, and to be archived.
            let flagged = value.map(|value| with_offline_flag(value, true));
            value = flagged.or_else(|| Some(b"0x1020\0".to_vec()));
        }
        Ok(value.ok_or(Errno::NODATA)?)
    }

    pub(super) fn attribute_names(&self, node: INodeNo, is_root: bool) -> io::Result<Vec<u8>> {
        let (id, file) = self.reach(node)?;
        let mut names = attribute_names(self.volume.backing.holder(id, &file))?;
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
        node: INodeNo,
        name: &OsStr,
        value: Option<(&[u8], i32)>,
    ) -> io::Result<()> {
        let (backing, (id, file)) = (&self.volume.backing, self.reach(node)?);
        let holder = link(backing.holder(id, &file));
        match value {
            _ if is_private(name) => return Err(Errno::PERM.into()),
            None => rustix::fs::removexattr(holder, name)?,
            Some((value, flags)) => {
                // A copy of a stub would otherwise seem offline for good.
                let online = (name == DOS_FLAGS).then(|| with_offline_flag(value.to_vec(), false));
                let flags = XattrFlags::from_bits_retain(flags as u32);
                rustix::fs::setxattr(holder, name, online.as_deref().unwrap_or(value), flags)?;
            }
        }
        self.volume.changed();
        if node == INodeNo::ROOT {
            backing.mirror_root()
        } else {
            Ok(())
        }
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
