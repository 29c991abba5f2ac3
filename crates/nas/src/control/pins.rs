//! Pins, which keep files on the local disks.

use std::collections::HashSet;

use anyhow::{Result, bail, ensure};
use rustix::fs::OFlags;

use super::Session;
use super::tree::Target;
use crate::filesystem::FileId;
use crate::mark::{Mark, PIN};
use crate::space::Candidate;
use crate::usage::Usage;
use crate::walk::{Visit, has_pin};

impl Session<'_> {
    /// The bytes that a recall of a file would add.
    pub(super) fn needed(&self, entry: &Visit) -> Result<u64> {
        let found = &entry.found;
        let stub = found.meta.is_file().then(|| Mark::of_stub(&found.file));
        let Some(Ok(Some(Mark { object, .. }))) = stub else {
            return Ok(0);
        };
        Ok(self.volume.sparse_size(&object)?.unwrap_or(object.size))
    }

    /// Fails unless the target and all that is pinned fit below the high watermark.
    fn check_room(&self, target: &Target) -> Result<()> {
        let volume = self.volume;
        let high = self.volume.settings.high;
        let mut needed = 0;
        let mut counted = HashSet::new();
        self.visit(target, &mut |entry| {
            if counted.insert(entry.found.id) {
                needed += self.needed(&entry)?;
            }
            Ok(())
        })?;
        if volume.excess(high, needed) == 0 {
            return Ok(());
        }
        let mut freeable = 0;
        volume.backing.walk_files(&mut |entry| {
            let id = entry.found.id;
            let links = entry.found.meta.links;
            if counted.contains(&id) || links > 1 && !counted.insert(id) {
                return Ok(());
            }
            needed += if entry.is_pinned() {
                self.needed(&entry)?
            } else {
                0
            };
            freeable += Candidate::of(&entry).map_or(0, |candidate| candidate.bytes);
            Ok(())
        })?;
        let lacking = volume.excess(high, needed).saturating_sub(freeable);
        ensure!(
            lacking == 0,
            "cannot pin it: the pinned files would exceed --high ({high} %) by {} MiB, and leave \
             no room for writers. Pin less, unpin other files, or grow the file system",
            lacking.div_ceil(1 << 20)
        );
        Ok(())
    }

    fn set_pin(&self, id: FileId, is_pinned: bool) -> Result<()> {
        let (backing, value) = (&self.volume.backing, is_pinned.then_some(&b""[..]));
        let file = backing.open(id, OFlags::RDONLY)?;
        // A migration that has begun ends first, so that the recall finds its stub.
        let active = self.volume.files.get(id);
        let _transition = active.transition.lock();
        let open = active.state.lock();
        if file.stat()?.is_file() {
            Usage::keep_ctime(&file);
        }
        (backing.holder(id, &file)).set_attribute(PIN.as_ref(), value)?;
        drop(open);
        self.volume.changed();
        Ok(file.sync()?)
    }

    pub(super) fn pin(&self, target: &Target) -> Result<()> {
        self.check_room(target)?;
        if let Target::Tree(top) = target {
            self.set_pin(*top, true)?;
        }
        let is_single = matches!(target, Target::Entry(_));
        // A file with several links could otherwise migrate under another name.
        self.visit(target, &mut |Visit { found, .. }| {
            let is_own = found.meta.is_file() && (is_single || found.meta.links > 1);
            if is_own {
                self.set_pin(found.id, true)
            } else {
                Ok(())
            }
        })?;
        self.recall(target).map(drop)
    }

    pub(super) fn unpin(&self, target: &Target, folder: FileId) -> Result<()> {
        let backing = &self.volume.backing;
        let above = match target {
            Target::Tree(top) if *top == backing.root.id => None,
            Target::Tree(top) => backing.pinned_folder(backing.parent(*top)?.id)?,
            Target::Entry(_) => backing.pinned_folder(folder)?,
        };
        if let Some(above) = above {
            let path = std::path::Path::new("/").join(backing.path_of(above)?);
            bail!("cannot unpin it: the volume's folder {path:?} above it is pinned; unpin that");
        }
        if let Target::Tree(top) = target {
            self.set_pin(*top, false)?;
        }
        self.visit(target, &mut |Visit { found, .. }| {
            if found.meta.is_file() {
                self.volume.end_pin((found.id, &found.file))?;
            }
            match has_pin(&found.file) {
                true => self.set_pin(found.id, false),
                false => Ok(()),
            }
        })
    }
}
