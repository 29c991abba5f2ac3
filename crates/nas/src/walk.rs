//! Walks a tree of the backing folder. Renames meanwhile can hide entries, or repeat them.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use rustix::fs::OFlags;

use crate::backing::{Backing, Found, Place};
use crate::filesystem::{FileId, Handle, is_gone, unless_gone};
use crate::mark::PIN;

/// An entry of a tree.
pub(crate) struct Visit {
    pub(crate) place: Place,
    /// Its path below the root.
    pub(crate) path: PathBuf,
    pub(crate) found: Found,
    /// Whether a folder above it is pinned.
    pub(crate) inherits_pin: bool,
}

impl Visit {
    pub(crate) fn is_pinned(&self) -> bool {
        self.inherits_pin || has_pin(&self.found.file)
    }
}

pub(crate) fn has_pin(file: &Handle) -> bool {
    matches!(file.attribute(PIN.as_ref()), Ok(Some(_)))
}

impl Backing {
    /// The nearest pinned folder, from `folder` upwards.
    pub(crate) fn pinned_folder(&self, mut folder: FileId) -> io::Result<Option<FileId>> {
        loop {
            if has_pin(self.holder(folder, &self.open(folder, OFlags::PATH)?)) {
                return Ok(Some(folder));
            } else if folder == self.root.id {
                return Ok(None);
            }
            folder = self.parent(folder)?.id;
        }
    }

    /// Visits the entries of one folder, if it still exists.
    pub(crate) fn list(
        &self,
        id: FileId,
        visit: &mut dyn FnMut(&OsStr, Found) -> Result<()>,
    ) -> Result<()> {
        let Some(folder) = unless_gone(self.open(id, OFlags::PATH))? else {
            return Ok(());
        };
        folder.names(&mut |name| match self.child(&folder, name) {
            _ if self.is_reserved(id, name) => Ok(()),
            Ok(found) => visit(name, found),
            Err(error) if is_gone(&error) || error.raw_os_error() == Some(libc::EXDEV) => Ok(()),
            Err(error) => Err(error).with_context(|| format!("cannot read {name:?}")),
        })
    }

    /// Removes everything below a folder that no client uses.
    pub(crate) fn empty(&self, top: &Found) -> Result<()> {
        let mut unlisted = vec![top.id];
        let mut folders = Vec::new();
        while let Some(id) = unlisted.pop() {
            let folder = self.open(id, OFlags::PATH)?;
            self.list(id, &mut |name, found| {
                if !found.meta.is_dir() {
                    return Ok(folder.unlink(name, false)?);
                }
                unlisted.push(found.id);
                folders.push(Place::new(id, name));
                Ok(())
            })?;
        }
        let remove = |at: &Place| self.open(at.folder, OFlags::PATH)?.unlink(&at.name, true);
        Ok(folders.iter().rev().try_for_each(remove)?)
    }

    /// Visits everything below a folder.
    pub(crate) fn walk(
        &self,
        top: FileId,
        visit: &mut dyn FnMut(Visit) -> Result<()>,
    ) -> Result<()> {
        let path = self.path_of(top).unwrap_or_default();
        self.walk_from((top, path, self.pinned_folder(top)?.is_some()), visit)
    }

    /// As [`Self::walk`], for a folder with its path and whether it is pinned.
    pub(crate) fn walk_from(
        &self,
        top: (FileId, PathBuf, bool),
        visit: &mut dyn FnMut(Visit) -> Result<()>,
    ) -> Result<()> {
        let mut folders = vec![top];
        while let Some((folder, path, inherits_pin)) = folders.pop() {
            self.list(folder, &mut |name, found| {
                let entry = Visit {
                    place: Place::new(folder, name),
                    path: path.join(name),
                    found,
                    inherits_pin,
                };
                if entry.found.meta.is_dir() {
                    folders.push((entry.found.id, entry.path.clone(), entry.is_pinned()));
                }
                visit(entry)
            })?;
        }
        Ok(())
    }

    /// Visits all regular files.
    pub(crate) fn walk_files(&self, visit: &mut dyn FnMut(Visit) -> Result<()>) -> Result<()> {
        self.walk(
            self.root.id,
            &mut |entry| match entry.found.meta.is_file() {
                true => visit(entry),
                false => Ok(()),
            },
        )
    }
}
