//! Lookups, listings and changes of names, in terms of node ids.

use std::ffi::OsStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;

use fuser::{FileAttr, Generation, INodeNo, ReplyDirectory};
use rustix::fs::{OFlags, RawDir, RenameFlags, SeekFrom};
use rustix::io::Errno;

use super::Mount;
use super::access::{Access, Caller};
use super::attributes::kind;
use crate::backing::{Found, Place};
use crate::filesystem::{Handle, linux};

/// A node, as the kernel learns of it.
pub(super) struct Entry {
    pub(super) attributes: FileAttr,
    pub(super) generation: Generation,
}

impl Mount {
    /// Describes a node for a reply, which the kernel counts as a lookup.
    fn introduce(&self, found: &Found, place: Option<Place>) -> io::Result<Entry> {
        let is_root = found.id == self.volume.backing.root.id;
        let entry = Entry {
            attributes: self.attributes(found.id, &found.file, found.meta)?,
            generation: Generation(if is_root {
                0
            } else {
                found.id.generation.into()
            }),
        };
        self.volume
            .nodes
            .remember(found.id, place.filter(|_| !found.meta.is_dir()));
        Ok(entry)
    }

    pub(super) fn look_up(&self, parent: INodeNo, name: &OsStr) -> io::Result<Entry> {
        let backing = &self.volume.backing;
        // An NFS server asks for `.` and `..` to resolve a handle that the kernel has forgotten.
        let found = match name.as_bytes() {
            b"." | b".." if parent == INodeNo::ROOT => backing.find(backing.root.id)?,
            b"." => backing.find_number(parent.0).map_err(|_| Errno::STALE)?,
            b".." => backing.parent(self.id(parent)?)?,
            _ => {
                let (folder, file) = self.reach(parent)?;
                if backing.is_reserved(folder, name) {
                    return Err(Errno::NOENT.into());
                }
                let place = Place::new(folder, name);
                if self.volume.settings.apple_double {
                    self.volume.prepare_fork(&place, &file)?;
                }
                let found = backing.child(&file, name)?;
                if self.volume.settings.apple_double && found.meta.is_dir() {
                    // The folder must stay usable.
                    let _ = self.volume.keep_folder_fork(&found);
                }
                return self.introduce(&found, Some(place));
            }
        };
        self.introduce(&found, None)
    }

    /// A name, and its folder.
    fn place(&self, parent: INodeNo, name: &OsStr) -> io::Result<(Place, Handle)> {
        let (folder, file) = self.reach(parent)?;
        Ok((Place::new(folder, name), file))
    }

    /// Adds a name with `make`, which gets the folder.
    pub(super) fn make(
        &self,
        caller: Caller,
        (parent, name): (INodeNo, &OsStr),
        make: impl FnOnce(&Handle) -> io::Result<()>,
    ) -> io::Result<Entry> {
        let (place, folder) = self.place(parent, name)?;
        let found = self.volume.make((&place, &folder), || make(&folder))?;
        self.log(caller, Access::Create(&place, found.id));
        self.introduce(&found, Some(place))
    }

    pub(super) fn remove(
        &self,
        caller: Caller,
        (parent, name): (INodeNo, &OsStr),
        is_folder: bool,
    ) -> io::Result<()> {
        let (place, folder) = self.place(parent, name)?;
        let id = self.volume.remove((&place, &folder), is_folder)?;
        self.log(caller, Access::Delete(&place, id));
        Ok(())
    }

    pub(super) fn rename(
        &self,
        caller: Caller,
        (parent, name): (INodeNo, &OsStr),
        (new_parent, new_name): (INodeNo, &OsStr),
        flags: u32,
    ) -> io::Result<()> {
        let (from, source) = self.place(parent, name)?;
        let (to, target) = self.place(new_parent, new_name)?;
        let flags = RenameFlags::from_bits_retain(flags);
        let (moved, displaced) = self
            .volume
            .rename((&from, &source), (&to, &target), flags)?;
        match displaced {
            Some(id) if flags.contains(RenameFlags::EXCHANGE) => {
                self.log(caller, Access::Rename(&to, &from, id));
            }
            Some(id) => self.log(caller, Access::Delete(&to, id)),
            None => {}
        }
        self.log(caller, Access::Rename(&from, &to, moved));
        Ok(())
    }

    /// Adds the entries after `offset` to a reply, until that is full.
    pub(super) fn list(
        &self,
        node: INodeNo,
        offset: u64,
        reply: &mut ReplyDirectory,
    ) -> io::Result<()> {
        let (backing, id) = (&self.volume.backing, self.id(node)?);
        let folder = self.volume.reopen(id, OFlags::DIRECTORY)?;
        rustix::fs::seek(linux::file(&folder), SeekFrom::Start(offset))?;
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut entries = RawDir::new(linux::file(&folder), &mut buffer);
        while let Some(entry) = entries.next().transpose()? {
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            let mode = match entry.file_type() {
                _ if backing.is_reserved(id, name) => continue,
                rustix::fs::FileType::Unknown => backing.child(&folder, name)?.meta.mode,
                known => known.as_raw_mode(),
            };
            if reply.add(
                backing.node(entry.ino()),
                entry.next_entry_cookie(),
                kind(mode),
                name,
            ) {
                break;
            }
        }
        Ok(())
    }
}
