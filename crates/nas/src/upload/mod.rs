//! Premigration: the upload of a file's content as an ordinary object.

pub(crate) mod meta;
mod send;
pub(crate) mod source;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use enfilade_remote::RemoteError;
use rustix::fs::OFlags;

use self::send::Description;
use self::source::Source;
use crate::backing::Place;
use crate::bug::Bug;
use crate::file::Active;
use crate::filesystem::{FileId, unless_gone};
use crate::heirs::{self, Unprotected};
use crate::mark::{Mark, Object, State, state_of};
use crate::parallel;
use crate::pending::Due;
use crate::rights::Rights;
use crate::usage::Usage;
use crate::volume::Volume;

/// The error for a file that a client is using.
#[derive(Debug)]
pub(crate) struct Busy;

impl std::fmt::Display for Busy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the file is open; close it and try again")
    }
}

impl std::error::Error for Busy {}

impl Volume {
    /// Uploads the files that become due, until the process ends.
    pub(crate) fn keep_uploading(&self) -> Result<()> {
        let produce = |send: &dyn Fn(Due) -> Result<()>| loop {
            let is_ready = self.importer.has_listed() && self.check_attached().is_ok();
            let due = self.pending.take(if is_ready { 4096 } else { 0 });
            let is_all = due.len() < 4096;
            // At once, because the next save may replace a file.
            due.into_iter().try_for_each(send)?;
            if is_all {
                self.clock.sleep(Duration::from_millis(500));
            }
        };
        parallel::feed(self.cluster.bucket.workers(), produce, |due| {
            let has_failed = self
                .upload_due(&due)
                .is_err_and(|it| it.is::<RemoteError>());
            // Do not read and hash files in vain during an outage.
            while has_failed && !self.is_fenced() && self.cluster.bucket.probe().is_err() {
                self.clock.sleep(Duration::from_secs(2));
            }
            Ok(())
        })
    }

    /// Uploads a file that was taken as due, and gives it back.
    pub(crate) fn upload_due(&self, due: &Due) -> Result<()> {
        let result = self.upload_as(due.id, None, due.is_late);
        let error = result.as_ref().err().filter(|error| !error.is::<Busy>());
        error.inspect(|error| self.report("upload", error));
        self.pending.give_back(due, error.is_some());
        result
    }

    /// Makes a resident file premigrated. `place` is a name that it had recently.
    pub(crate) fn upload(&self, id: FileId, place: Option<&Place>) -> Result<()> {
        self.upload_as(id, place, false)
    }

    /// If `is_late`, a file in use is uploaded from a copy, and may stay resident.
    fn upload_as(&self, id: FileId, place: Option<&Place>, is_late: bool) -> Result<()> {
        let active = self.files.get(id);
        let _transition = active.transition.lock();
        let result = self.try_upload(&active, place, is_late);
        let error = result.as_ref().err().filter(|error| !error.is::<Busy>());
        self.pending
            .set_fault(id, error.map(|error| format!("{error:#}").into()));
        result
    }

    fn try_upload(&self, active: &Active, place: Option<&Place>, is_late: bool) -> Result<()> {
        let id = active.id;
        let (file, open) = (self.backing.open(id, OFlags::NOATIME), active.state.lock());
        let Some(file) = unless_gone(file)? else {
            self.pending.remove(id);
            return Ok(());
        };
        let meta = file.stat()?;
        let old = Mark::read(&file)?;
        if state_of(old.as_ref(), &meta) != State::Resident || meta.links == 0 {
            self.pending.remove(id);
            return Ok(());
        }
        self.check_attached()?;
        ensure!(
            self.importer.has_listed(),
            "the bucket has not been listed yet; try again"
        );
        let unprotected = Unprotected::read(&file)?;
        let begun_ms = self.clock.now_ms();
        let mut source = Source {
            was_open: open.writers > 0 || file.has_writer()?,
            changes: open.changes,
            copy: None,
            active,
            file,
            meta,
        };
        drop(open);
        let name = self.name(id, place);
        let old = old.map(|old| old.object);
        if name.is_none() && !self.may_exist(id) {
            self.pending.remove(id);
            return Ok(());
        }
        let is_idle = begun_ms >= meta.ctime.ms() + self.settings.idle.as_millis() as u64;
        if is_late && (source.was_open || !is_idle) && meta.size <= self.settings.clone_max {
            source.set_aside(self)?;
        }
        let about = Description {
            name: name.as_ref(),
            rights: Rights::read(&source.file)?,
            inherited: old.as_ref().filter(|_| unprotected.former.is_some()),
        };
        let scan = source.scan()?;
        let (object, is_new) = match old.as_ref().filter(|old| old.hash == Some(scan.hash)) {
            Some(same) if self.reuse(same, id)? => (same.clone(), false),
            _ => (self.send((&source, &scan), &about)?, true),
        };
        let marked = self.mark_uploaded(&source, object.clone(), begun_ms);
        if marked.is_err() && is_new {
            // Each retry would otherwise leave another version.
            self.discard(&object)?;
        }
        let mark = marked.with_context(|| {
            let key = &object.key;
            format!("cannot set the mark of {key:?} (on ext4, its attributes may leave no room)")
        })?;
        if let Some((place, _)) = name.as_ref().filter(|_| !self.may_exist(id)) {
            let _ = self.bequeath(
                (place, unprotected.since_ms()),
                (&mark, about.rights),
                begun_ms,
            );
        }
        Ok(())
    }

    /// Whether a file can keep a version with the same content, which may be inherited.
    fn reuse(&self, object: &Object, id: FileId) -> Result<bool> {
        if !self.ledger.is_held(object, id)? {
            if !self.hold([(object, id)].into_iter())?[0] {
                return Ok(false);
            }
            self.ledger.flush()?;
        }
        self.cluster.has(object)
    }

    fn mark_uploaded(&self, source: &Source<'_>, object: Object, begun_ms: u64) -> Result<Mark> {
        let id = source.active.id;
        let file = &source.file;
        let mut open = source.active.state.lock();
        let is_current = open.changes == source.changes && !source.was_open;
        let is_current = is_current || Bug::IgnoresWriter.is_injected();
        let mark = Mark {
            state: if is_current {
                State::Premigrated
            } else {
                State::Resident
            },
            object,
            mtime: source.meta.mtime,
        };
        Usage::note_upload(file);
        mark.write(file)?;
        open.is_resident &= !is_current;
        self.changed();
        // A stale attribute only makes the file look less protected than it is.
        if is_current {
            self.pending.remove(id);
            let _ = file.set_attribute(heirs::NAME.as_ref(), None);
        } else {
            self.pending.set_since(id, begun_ms);
            let _ = Unprotected::new(begun_ms).write(file);
        }
        Ok(mark)
    }

    /// A present name of a file and its path, from the names under which it was seen.
    fn name(&self, id: FileId, place: Option<&Place>) -> Option<(Place, PathBuf)> {
        let places = [place.cloned(), self.pending.place(id), self.nodes.place(id)];
        places.into_iter().flatten().find_map(|place| {
            self.backing
                .at(&place)
                .ok()
                .filter(|found| found.id == id)?;
            let path = self.backing.path_of(place.folder).ok()?.join(&place.name);
            Some((place, path))
        })
    }
}
