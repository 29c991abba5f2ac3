//! Lookups, listings and changes of names. None of them sends a request to the cluster.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;

use fuser::{FileAttr, Generation, INodeNo, ReplyDirectory};
use rustix::fs::{AtFlags, OFlags, RawDir, RenameFlags, SeekFrom};
use rustix::io::Errno;

use super::Mount;
use super::attributes::kind;
use crate::backing::{Found, Place, unless_gone};
use crate::mark::now_ms;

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
            attributes: self.attributes(found.id, &found.file, found.meta.clone())?,
            generation: Generation(if is_root {
                0
            } else {
                found.id.generation.into()
            }),
        };
        self.volume
            .nodes
            .remember(found.id, place.filter(|_| found.meta.is_file()));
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
                return self.introduce(&backing.child(&file, name)?, Some(place));
            }
        };
        self.introduce(&found, None)
    }

    /// A name that a client may use, and its folder.
    fn place(&self, parent: INodeNo, name: &OsStr) -> io::Result<(Place, std::sync::Arc<File>)> {
        let (folder, file) = self.reach(parent)?;
        match self.volume.backing.is_reserved(folder, name) {
            true => Err(Errno::PERM.into()),
            false => Ok((Place::new(folder, name), file)),
        }
    }

    /// Adds a name with `make`, which gets the folder.
    pub(super) fn make(
        &self,
        parent: INodeNo,
        name: &OsStr,
        make: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<Entry> {
        let (volume, (place, folder)) = (&self.volume, self.place(parent, name)?);
        let _namespace = volume.namespace.read();
        make(&folder).map_err(|error| match error.kind() {
            // An import came first. This makes the kernel look the name up again.
            io::ErrorKind::AlreadyExists => Errno::STALE.into(),
            _ => error,
        })?;
        let found = volume.backing.child(&folder, name)?;
        let is_link = found.meta.nlink() > 1;
        match is_link || found.meta.is_dir() {
            true => volume.moved(&place),
            false => volume.changed(),
        }
        match is_link || !found.meta.is_file() {
            true => volume.pending.set_place(found.id, &place),
            false => volume.pending.add(found.id, Some(place.clone()), now_ms()),
        }
        self.introduce(&found, Some(place))
    }

    /// Keeps an inode that has just lost its last name, for clients that still use it.
    fn keep_if_unlinked(&self, found: Found) {
        if found.file.metadata().is_ok_and(|meta| meta.nlink() == 0) {
            self.volume.pending.remove(found.id);
            self.volume.nodes.keep(found, false);
        }
    }

    pub(super) fn remove(&self, parent: INodeNo, name: &OsStr, flags: AtFlags) -> io::Result<()> {
        let (volume, (_, folder)) = (&self.volume, self.place(parent, name)?);
        let namespace = volume.namespace.read();
        let found = volume.backing.child(&folder, name)?;
        rustix::fs::unlinkat(&folder, name, flags)?;
        drop(namespace);
        volume.changed();
        self.keep_if_unlinked(found);
        Ok(())
    }

    pub(super) fn rename(
        &self,
        (parent, name): (INodeNo, &OsStr),
        (new_parent, new_name): (INodeNo, &OsStr),
        flags: u32,
    ) -> io::Result<()> {
        let ((from, source), (to, target)) =
            (self.place(parent, name)?, self.place(new_parent, new_name)?);
        let (volume, flags) = (&self.volume, RenameFlags::from_bits_retain(flags));
        let namespace = volume.namespace.read();
        let moved = volume.backing.child(&source, name)?;
        let displaced = unless_gone(volume.backing.child(&target, new_name))?;
        rustix::fs::renameat_with(&source, name, &target, new_name, flags)?;
        let exchanged = displaced
            .as_ref()
            .filter(|_| flags.contains(RenameFlags::EXCHANGE));
        for (found, place) in [(Some(&moved), to), (exchanged, from)] {
            volume.moved(&place);
            if let Some(found) = found.filter(|found| found.meta.is_file()) {
                volume.pending.set_place(found.id, &place);
                volume.nodes.set_place(found.id, place);
            }
        }
        drop(namespace);
        displaced
            .into_iter()
            .for_each(|found| self.keep_if_unlinked(found));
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
        rustix::fs::seek(&folder, SeekFrom::Start(offset))?;
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut entries = RawDir::new(&folder, &mut buffer);
        while let Some(entry) = entries.next().transpose()? {
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            let mode = match entry.file_type() {
                _ if backing.is_reserved(id, name) => continue,
                rustix::fs::FileType::Unknown => backing.child(&folder, name)?.meta.mode(),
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
