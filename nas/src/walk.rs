//! Walks a tree of the backing folder. Renames meanwhile can hide entries, or repeat them.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use rustix::fs::{OFlags, RawDir};

use crate::backing::{Backing, FileId, Found, Place, attribute, is_gone, unless_gone};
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

pub(crate) fn has_pin(file: &File) -> bool {
    matches!(attribute(file, PIN), Ok(Some(_)))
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
        let flags = OFlags::DIRECTORY | OFlags::NOATIME;
        let Some(folder) = unless_gone(self.open(id, flags))? else {
            return Ok(());
        };
        let mut buffer = vec![MaybeUninit::uninit(); 32 << 10];
        let mut entries = RawDir::new(&folder, &mut buffer);
        while let Some(entry) = entries.next() {
            let Some(entry) = unless_gone(entry.map_err(io::Error::from))? else {
                break;
            };
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." || self.is_reserved(id, name) {
                continue;
            }
            match self.child(&folder, name) {
                Ok(found) => visit(name, found)?,
                Err(error) if is_gone(&error) || error.raw_os_error() == Some(libc::EXDEV) => {}
                Err(error) => return Err(error).with_context(|| format!("cannot read {name:?}")),
            }
        }
        Ok(())
    }

    /// Visits everything below a folder.
    pub(crate) fn walk(
        &self,
        top: FileId,
        visit: &mut dyn FnMut(Visit) -> Result<()>,
    ) -> Result<()> {
        let path = self.path_of(top).unwrap_or_default();
        let mut folders = vec![(top, path, self.pinned_folder(top)?.is_some())];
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
