//! The use of a file, which decides whether it stays local, and the ctime that clients see.
//!
//! A file is as warm as its last write or its last *repeated* read, so one pass by a scanner
//! reorders nothing.
//!
//! Each change to a mark or to this record moves the inode's ctime. The record therefore keeps the
//! one from before, with the mtime of that moment. A write with passthrough ends it by changing the
//! mtime. Every other change by a client must run in [`Volume::visibly`], or backups would miss it.

use std::io;

use serde::{Deserialize, Serialize};

use crate::file::Opened;
use crate::filesystem::{FileId, Handle, Stat};
use crate::mark::{Mark, Time};
use crate::volume::Volume;

/// The attribute of a [`Usage`].
pub(crate) const NAME: &str = "trusted.enfilade.usage";

const FORMAT: u8 = 1;

/// A read repeats another within this time, which covers daily use.
const REPEAT_MS: u64 = 36 * 3_600_000;

/// The reads within this time are one use. An NFS server opens a file several times for one.
const SAME_USE_MS: u64 = 1000;

/// All times are in milliseconds of Unix time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// The ctime that clients see, and the mtime for which that holds.
    kept: Option<(Time, Time)>,
    /// The last repeated read, or recall.
    pub(crate) warm_ms: u64,
    read_ms: u64,
    /// The last change before an upload, which a copied mtime does not show.
    pub(crate) changed_ms: u64,
    /// The end of an expiring pin.
    pub(crate) pinned_ms: u64,
}

/// The mtime that clients see.
fn shown_mtime(file: &Handle, meta: &Stat) -> Time {
    let stub = Mark::of_stub(file).ok().flatten();
    stub.map_or(meta.mtime, |mark| mark.mtime)
}

impl Usage {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(FORMAT, self)).expect("it has only numbers")
    }

    fn stored(file: &Handle) -> Option<Self> {
        Self::decode(&file.attribute(NAME.as_ref()).ok()??)
    }

    /// A file without a record counts as used at its atime.
    pub(crate) fn read(file: &Handle, meta: &Stat) -> Self {
        Self::stored(file).unwrap_or(Self {
            kept: None,
            warm_ms: meta.atime.ms(),
            read_ms: 0,
            changed_ms: 0,
            pinned_ms: 0,
        })
    }

    /// The ctime of a file that clients see with this mtime. `meta` must be older than the record.
    pub(crate) fn ctime(&self, meta: &Stat, mtime: Time) -> Time {
        let kept = self.kept.filter(|(_, then)| *then == mtime);
        kept.map_or(meta.ctime, |(ctime, _)| ctime)
    }

    /// Files migrate in the order of this time. It is in the future during an expiring pin.
    pub(crate) fn heat_ms(&self, meta: &Stat) -> u64 {
        self.warm_ms.max(self.pinned_ms).max(meta.mtime.ms())
    }

    /// The last use of any kind, for `--migrate-after`.
    pub(crate) fn last_ms(&self, meta: &Stat) -> u64 {
        self.heat_ms(meta).max(self.read_ms).max(self.changed_ms)
    }

    /// Changes the record, and keeps the ctime from now on. The caller holds the file's state.
    pub(crate) fn update(file: &Handle, change: impl FnOnce(&mut Self)) -> io::Result<()> {
        let meta = file.stat()?;
        let old = Self::read(file, &meta);
        let mtime = shown_mtime(file, &meta);
        let mut new = Self {
            kept: Some((old.ctime(&meta, mtime), mtime)),
            ..old
        };
        change(&mut new);
        match new == old {
            true => Ok(()),
            false => file.set_attribute(NAME.as_ref(), Some(&new.encode())),
        }
    }

    /// Hides the volume's next changes from the ctime. A full disk must not prevent those.
    pub(crate) fn keep_ctime(file: &Handle) {
        let _ = Self::update(file, |_| {});
    }

    /// As [`Self::keep_ctime`], before the mark of an upload.
    pub(crate) fn note_upload(file: &Handle) {
        let _ = Self::update(file, |it| {
            it.changed_ms = it.kept.map_or(0, |(ctime, _)| ctime.ms());
        });
    }

    /// A client that sets the atime says when the file was in use.
    pub(crate) fn note_atime(file: &Handle, atime: Time) {
        if Self::stored(file).is_some() {
            let _ = Self::update(file, |it| it.warm_ms = atime.ms());
        }
    }

    /// Shows the inode's own ctime again.
    pub(crate) fn release_ctime(file: &Handle) -> io::Result<()> {
        let Some(old) = Self::stored(file).filter(|it| it.kept.is_some()) else {
            return Ok(());
        };
        let new = Self { kept: None, ..old };
        let written = file.set_attribute(NAME.as_ref(), Some(&new.encode()));
        written.or_else(|_| file.set_attribute(NAME.as_ref(), None))
    }

    /// Counts a read. Returns the time of the read that it repeats.
    fn count(&mut self, now_ms: u64) -> Option<u64> {
        if now_ms.abs_diff(self.read_ms) < SAME_USE_MS {
            return None;
        }
        let previous_ms = std::mem::replace(&mut self.read_ms, now_ms);
        let is_repeated = now_ms.saturating_sub(previous_ms) < REPEAT_MS;
        if is_repeated {
            self.warm_ms = now_ms;
        }
        is_repeated.then_some(previous_ms)
    }
}

impl Volume {
    /// Runs a client's change to an inode, so that its ctime shows it.
    pub(crate) fn visibly<T>(
        &self,
        (id, file): (FileId, &Handle),
        change: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let active = self.files.get(id);
        let release = || {
            let _open = active.state.lock();
            Usage::release_ctime(file)?;
            if active.transition.is_locked() {
                Usage::keep_ctime(file);
            }
            io::Result::Ok(())
        };
        // Before it, in case of a crash. After it, because a transition may have come between.
        release()?;
        let result = change();
        let _ = release();
        result
    }

    /// Records a client's open for reading. A stub counts once it is closed, if it was read.
    pub(crate) fn note_open(&self, Opened { active, .. }: &Opened, user: u32) {
        let is_scanner = self.settings.scanners.contains(&user);
        let mut open = active.state.lock();
        open.has_user |= !is_scanner;
        let Some(file) = open.reader.as_ref().filter(|_| open.stream.is_none()) else {
            return;
        };
        if !file.stat().is_ok_and(|meta| meta.size > 0) {
            return;
        }
        let now_ms = self.clock.now_ms();
        // A scanner leaves a record too, so that the atime no longer counts.
        let _ = Usage::update(file, |usage| {
            if !is_scanner {
                usage.count(now_ms);
            }
        });
    }

    /// Records a whole read of a stub, and asks for its recall if that is repeated.
    pub(crate) fn note_whole_read(&self, (id, file): (FileId, &Handle)) {
        let now_ms = self.clock.now_ms();
        let mut previous_ms = None;
        let _ = Usage::update(file, |usage| previous_ms = usage.count(now_ms));
        if previous_ms.is_some() {
            self.recalls.add(id, previous_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_pinned() {
        let usage = Usage {
            kept: Some((Time(1, 2), Time(3, 4))),
            warm_ms: 5,
            read_ms: 6,
            changed_ms: 7,
            pinned_ms: 8,
        };
        assert_eq!(hex::encode(usage.encode()), "01010202060405060708");
        assert_eq!(Usage::decode(&usage.encode()), Some(usage));
    }
}
