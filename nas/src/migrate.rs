//! Migration, which makes a premigrated file a stub, and recall, which reverses it.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::fs::{FallocateFlags, OFlags};
use sha2::{Digest as _, Sha256};

use crate::backing::{FileId, attribute, set_attribute, set_times, unless_gone};
use crate::file::Active;
use crate::mark::{Mark, Object, State, Time, now_ms, state_of};
use crate::sys;
use crate::upload::{self, Busy};
use crate::volume::Volume;

/// A stub keeps up to this many bytes for its attributes and extents.
pub(crate) const STUB_BYTES: u64 = 8 << 10;

/// A recall leaves a hole for each block of zeros of this size.
const BLOCK: usize = 1 << 20;

/// The kernel removes this attribute at any change of the data.
const CAPABILITIES: &str = "security.capability";

/// The bytes that a file occupies.
pub(crate) fn allocated(meta: &Metadata) -> u64 {
    meta.blocks() * 512
}

/// Runs `change` on a file's data, and puts back its capabilities.
fn keeping_capabilities<T>(file: &File, change: impl FnOnce() -> Result<T>) -> Result<T> {
    let kept = attribute(file, CAPABILITIES)?;
    let result = change();
    if kept.is_some() {
        set_attribute(file, CAPABILITIES, kept.as_deref())?;
    }
    result
}

/// Frees the blocks of a stub.
fn punch(file: &File, mark: &Mark) -> Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    let len = mark.object.size.next_multiple_of(64 << 10);
    keeping_capabilities(file, || Ok(rustix::fs::fallocate(file, flags, 0, len)?))?;
    Ok(set_times(file, None, Some(mark.mtime))?)
}

impl Volume {
    /// Frees the data of a premigrated file. It waits up to `patience` for a metadata backup.
    pub(crate) fn migrate(&self, id: FileId, patience: Duration) -> Result<()> {
        let active = self.files.get(id);
        let _transition = active.transition.lock();
        let Some(file) = unless_gone(self.backing.open(id, OFlags::RDWR | OFlags::NOATIME))? else {
            return Ok(());
        };
        let open = active.state.lock();
        let (meta, mark) = (file.metadata()?, Mark::read(&file)?);
        let object = match (state_of(mark.as_ref(), &meta), mark) {
            _ if meta.len() == 0 || meta.nlink() == 0 => return Ok(()),
            // A crash can leave the blocks of a migration or of a recall.
            (State::Migrated, Some(mark)) if allocated(&meta) > STUB_BYTES => {
                file.sync_all()?;
                return punch(&file, &mark);
            }
            (State::Migrated, _) => return Ok(()),
            (State::Premigrated, Some(mark)) if open.opens == 0 => mark.object,
            _ => bail!(Busy),
        };
        let changes = open.changes;
        drop(open);
        let check = || {
            let open = active.state.lock();
            ensure!(open.opens == 0 && open.changes == changes, Busy);
            ensure!(!self.is_detaching(), "the volume is being detached");
            Ok(open)
        };
        // The wait comes first, so that a retry does not read the file in vain.
        let await_backup = || match self.config.read_only {
            true => Ok(()),
            false => self.cluster.await_backup(object.stored_ms, patience),
        };
        await_backup()?;
        let is_same = object.hash == Some(upload::hash(&file, meta.len(), &|| check().map(drop))?);
        await_backup()?;
        if !is_same || !self.cluster.has(&object)? {
            self.distrust(&active, &file, &object)?;
            bail!("the file differs from its object, or that is gone; it will be uploaded again");
        }
        let _open = check()?;
        ensure!(!sys::is_open_elsewhere(&file)?, Busy);
        let mark = Mark {
            state: State::Migrated,
            mtime: Time::modified(&file.metadata()?),
            object,
        };
        mark.write(&file)?;
        file.sync_all()?;
        punch(&file, &mark)?;
        self.metrics.count("migrate", mark.object.size);
        Ok(())
    }

    /// Makes a file resident again if it is premigrated as `object`. Returns whether it was.
    pub(crate) fn distrust(&self, active: &Active, file: &File, object: &Object) -> Result<bool> {
        let _open = active.state.lock();
        let mark = Mark::read(file)?;
        let mark = mark.filter(|mark| mark.state == State::Premigrated && mark.object == *object);
        if let Some(mark) = mark.as_ref().filter(|_| !self.config.read_only) {
            mark.with(State::Resident).write(file)?;
            // The key is the best guess of its path.
            let place = self.locate(&object.key).map(|(place, _)| place);
            self.pending.add(active.id, place, now_ms());
        }
        Ok(mark.is_some())
    }

    /// Makes a stub premigrated. Does nothing for another file.
    pub(crate) fn recall(&self, id: FileId) -> Result<()> {
        let active = self.files.get(id);
        let _transition = active.transition.lock();
        let Some(file) = unless_gone(self.reopen(id, OFlags::RDWR | OFlags::NOATIME))? else {
            return Ok(());
        };
        let Some(mark) = Mark::of_stub(&file)? else {
            return Ok(());
        };
        let object = &mark.object;
        ensure!(
            file.metadata()?.len() == object.size,
            "the stub was resized outside the mount"
        );
        // A stub that is not durable yet must not lose its blocks.
        file.sync_all()?;
        punch(&file, &mark)?;
        let hash = keeping_capabilities(&file, || self.fill(&file, object));
        let hash = hash.inspect_err(|_| drop(punch(&file, &mark)));
        let hash = hash.with_context(|| format!("cannot recall {:?}", object.key))?;
        // Without this, a power cut could keep the new mark and lose the data.
        file.sync_all()?;
        let mut open = active.state.lock();
        // A client may have set the time meanwhile.
        let mut mark = Mark::read(&file)?.context("the stub has lost its mark")?;
        set_times(&file, Some(Time::now()), Some(mark.mtime))?;
        (mark.state, mark.object.hash) = (State::Premigrated, Some(hash));
        mark.write(&file)?;
        open.stream = None;
        file.sync_all()?;
        self.metrics.count("recall", mark.object.size);
        Ok(())
    }

    /// Downloads an object into a file without blocks. Returns its verified hash.
    fn fill(&self, file: &File, object: &Object) -> Result<[u8; 32]> {
        let mut room = self.reserve(object.size)?;
        let (mut digest, mut block, mut offset) = (Sha256::new(), Vec::new(), 0);
        self.cluster.download(object, &mut |piece| {
            digest.update(&piece);
            block.extend_from_slice(&piece);
            let len = block.len() as u64;
            if block.len() >= BLOCK || offset + len == object.size {
                if block.iter().any(|byte| *byte != 0) {
                    file.write_all_at(&block, offset)?;
                }
                room.consume(len);
                offset += len;
                block.clear();
            }
            Ok(())
        })?;
        let hash = digest.finalize().into();
        ensure!(
            offset == object.size && object.hash.is_none_or(|known| known == hash),
            "the object differs from the file that was uploaded; run `enfilade status`"
        );
        Ok(hash)
    }

    /// Empties a stub without a download. Does nothing for another file.
    pub(crate) fn empty_stub(&self, id: FileId) -> io::Result<()> {
        let active = self.files.get(id);
        let _transition = active.transition.lock();
        let (file, mut open) = (self.reopen(id, OFlags::RDWR)?, active.state.lock());
        if Mark::of_stub(&file)?.is_some() && !self.nodes.is_replaced(id) {
            file.set_len(0)?;
            open.stream = None;
            file.sync_all()?;
        }
        Ok(())
    }

    /// Opens a file, also one without links that a client still uses.
    pub(crate) fn reopen(&self, id: FileId, flags: OFlags) -> io::Result<File> {
        match self.nodes.get(id.inode) {
            Some((known, Some(kept))) if known == id => {
                let (path, flags) = (crate::backing::link(&kept), flags | OFlags::CLOEXEC);
                Ok(rustix::fs::open(path, flags, rustix::fs::Mode::empty())?.into())
            }
            _ => self.backing.open(id, flags),
        }
    }
}
