//! The changes that clients make to names. None of them sends a request to the cluster.
//!
//! Once a name has changed, a failure to hand on its legacy must not fail the request.

use std::io;

use rustix::fs::RenameFlags;
use rustix::io::Errno;

use crate::backing::{Found, Place};
use crate::filesystem::{FileId, Handle, unless_gone};
use crate::heirs::{Legacy, Unprotected};
use crate::volume::Volume;

/// A name, with its open folder.
pub(crate) type Name<'a> = (&'a Place, &'a Handle);

impl Volume {
    fn check_name(&self, place: &Place) -> io::Result<()> {
        match self.backing.is_reserved(place.folder, &place.name) {
            true => Err(Errno::PERM.into()),
            false => self.check_fence(),
        }
    }

    /// Adds a name with `make`.
    pub(crate) fn make(
        &self,
        (place, folder): Name<'_>,
        make: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Found> {
        self.check_name(place)?;
        let _namespace = self.namespace.read();
        make().map_err(|error| match error.kind() {
            // An import came first. This makes the kernel look the name up again.
            io::ErrorKind::AlreadyExists => Errno::STALE.into(),
            _ => error,
        })?;
        let found = self.backing.child(folder, &place.name)?;
        let legacy = self.vacancies.take(place, self.clock.elapsed());
        let is_link = found.meta.links > 1;
        match is_link || found.meta.is_dir() || legacy.is_some() {
            true => self.moved(place),
            false => self.changed(),
        }
        if is_link || !found.meta.is_file() {
            self.pending.set_place(found.id, place);
        } else {
            let now_ms = self.clock.now_ms();
            self.pending.add(found.id, Some(place.clone()), now_ms);
            let _ = Unprotected::new(now_ms).write(&found.file);
        }
        if let Some(legacy) = legacy {
            let _ = self.inherit(&found, legacy, true);
        }
        Ok(found)
    }

    /// Runs a change that takes a name from an inode, which other names may still show.
    fn losing_link(
        &self,
        found: Option<&Found>,
        change: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        match found.filter(|it| it.meta.is_file() && it.meta.links > 1) {
            Some(found) => self.visibly((found.id, &found.file), change),
            None => change(),
        }
    }

    /// Keeps an inode that has just lost its last name, for clients that still use it.
    fn keep_if_unlinked(&self, found: Found) {
        if found.file.stat().is_ok_and(|meta| meta.links == 0) {
            self.pending.remove(found.id);
            self.nodes.keep(found, false);
        }
    }

    /// Returns the inode that had the name.
    pub(crate) fn remove(&self, (place, folder): Name<'_>, is_folder: bool) -> io::Result<FileId> {
        self.check_name(place)?;
        let namespace = self.namespace.read();
        let found = self.backing.child(folder, &place.name)?;
        let unlink = || folder.unlink(&place.name, is_folder);
        self.losing_link(Some(&found), unlink)?;
        self.vacancies
            .leave(place, Legacy::of(&found), self.clock.elapsed());
        drop(namespace);
        self.changed();
        let id = found.id;
        self.keep_if_unlinked(found);
        Ok(id)
    }

    /// Returns the inode that has moved, and the one that had its new name.
    pub(crate) fn rename(
        &self,
        (from, source): Name<'_>,
        (to, target): Name<'_>,
        flags: RenameFlags,
    ) -> io::Result<(FileId, Option<FileId>)> {
        self.check_name(from).and(self.check_name(to))?;
        let namespace = self.namespace.read();
        let now = self.clock.elapsed();
        let moved = self.backing.child(source, &from.name)?;
        let displaced = unless_gone(self.backing.child(target, &to.name))?;
        let left = Legacy::of(&moved);
        if left.is_some() {
            self.disinherit(&moved)?;
        }
        let is_exchange = flags.contains(RenameFlags::EXCHANGE);
        let exchanged = displaced.as_ref().filter(|_| is_exchange);
        let rename = || source.rename(&from.name, (target, &to.name), flags);
        let renamed = self.visibly((moved.id, &moved.file), || match exchanged {
            Some(other) => self.visibly((other.id, &other.file), rename),
            None => self.losing_link(displaced.as_ref(), rename),
        });
        if let Err(error) = renamed {
            let _ = left.map(|legacy| self.inherit(&moved, legacy, true));
            return Err(error);
        }
        for (found, place) in [(Some(&moved), to), (exchanged, from)] {
            self.moved(place);
            if let Some(found) = found.filter(|found| !found.meta.is_dir()) {
                self.pending.set_place(found.id, place);
                self.nodes.set_place(found.id, place.clone());
            }
        }
        let legacy = match &displaced {
            Some(displaced) => Legacy::of(displaced).filter(|_| displaced.id != moved.id),
            None => self.vacancies.take(to, now),
        };
        if let Some(legacy) = legacy {
            let _ = self.inherit(&moved, legacy, displaced.is_none() || is_exchange);
        }
        // A temporary file takes its changes with it to the name that it replaces.
        let left = left.filter(|left| left.upload.is_some() || displaced.is_none());
        self.vacancies
            .leave(from, left.filter(|_| !is_exchange), now);
        drop(namespace);
        let ids = (moved.id, displaced.as_ref().map(|found| found.id));
        displaced
            .into_iter()
            .for_each(|found| self.keep_if_unlinked(found));
        Ok(ids)
    }
}
