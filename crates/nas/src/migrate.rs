//! Migration, which makes a premigrated file a stub, and recall, which reverses it.

use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::fs::OFlags;
use sha2::{Digest as _, Sha256};

use crate::backing::CAPABILITIES;
use crate::bug::Bug;
use crate::cluster::header;
use crate::file::Active;
use crate::filesystem::{FileId, Handle, unless_gone};
use crate::heirs::Unprotected;
use crate::mark::{Mark, Object, State, state_of};
use crate::stranded;
use crate::upload::source::{SPARSE_BLOCK, is_zeros, scan};
use crate::upload::{Busy, meta};
use crate::usage::Usage;
use crate::volume::Volume;

/// A stub keeps up to this many bytes for its attributes and extents.
pub(crate) const STUB_BYTES: u64 = 8 << 10;

/// A recall writes so many bytes at once, and leaves a hole if they are zeros.
const BLOCK: usize = 1 << 20;

/// Whether a smaller file was sparse is not worth a request.
const SPARSE_MIN: u64 = if cfg!(test) { 1 } else { 4 << 20 };

/// Runs `change` on a file's data, and puts back its capabilities.
fn keeping_capabilities<T>(file: &Handle, change: impl FnOnce() -> Result<T>) -> Result<T> {
    let kept = file.attribute(CAPABILITIES.as_ref())?;
    let result = change();
    if kept.is_some() {
        file.set_attribute(CAPABILITIES.as_ref(), kept.as_deref())?;
    }
    result
}

/// Frees the blocks of a stub.
fn punch(file: &Handle, mark: &Mark) -> Result<()> {
    let len = mark.object.size.next_multiple_of(64 << 10);
    keeping_capabilities(file, || Ok(file.punch(len)?))?;
    Ok(file.set_times(None, Some(mark.mtime))?)
}

/// Writes the runs of `grain` bytes that are not zeros. Returns their length.
fn write_data(file: &Handle, (bytes, offset): (&[u8], u64), grain: usize) -> io::Result<u64> {
    let is_data = Vec::from_iter(bytes.chunks(grain).map(|block| !is_zeros(block)));
    let mut start = 0;
    let mut written = 0;
    for run in is_data.chunk_by(|one, next| one == next) {
        let end = bytes.len().min(start + run.len() * grain);
        if run[0] {
            file.write_all_at(&bytes[start..end], offset + start as u64)?;
            written += (end - start) as u64;
        }
        start = end;
    }
    Ok(written)
}

impl Volume {
    /// Frees the data of a premigrated file. It waits up to `patience` for a metadata backup.
    pub(crate) fn migrate(&self, id: FileId, patience: Duration) -> Result<()> {
        self.stop_expecting(id);
        let active = self.files.get(id);
        let _transition = active.transition.lock();
        let Some(file) = unless_gone(self.backing.open(id, OFlags::RDWR | OFlags::NOATIME))? else {
            return Ok(());
        };
        let open = active.state.lock();
        let meta = file.stat()?;
        let mark = Mark::read(&file)?;
        let object = match (state_of(mark.as_ref(), &meta), mark) {
            _ if meta.size == 0 || meta.links == 0 => return Ok(()),
            // A crash can leave the blocks of a migration or of a recall.
            (State::Migrated, Some(mark)) if meta.allocated > STUB_BYTES => {
                Usage::keep_ctime(&file);
                file.sync()?;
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
            ensure!(!self.is_fenced(), crate::volume::FENCED);
            Ok(open)
        };
        let is_hasty = Bug::FreesBeforeUploadIsConfirmed.is_injected();
        // The wait comes first, so that a retry does not read the file in vain.
        let await_backup = || match self.config.read_only || is_hasty {
            true => Ok(()),
            false => self.cluster.await_backup(object.stored_ms, patience),
        };
        await_backup()?;
        let is_same = object.hash == Some(scan(&file, meta.size, &|| check().map(drop))?.hash);
        await_backup()?;
        if !is_same || !(is_hasty || self.cluster.has(&object)?) {
            self.distrust(&active, &file, &object)?;
            bail!("the file differs from its object, or that is gone; it will be uploaded again");
        }
        let _open = check()?;
        ensure!(!file.is_open_elsewhere()?, Busy);
        let mark = Mark {
            state: State::Migrated,
            mtime: file.stat()?.mtime,
            object,
        };
        Usage::keep_ctime(&file);
        mark.write(&file)?;
        file.sync()?;
        punch(&file, &mark)?;
        self.metrics.count("migrate", mark.object.size);
        Ok(())
    }

    /// Makes a file resident again if it is premigrated as `object`. Returns whether it was.
    pub(crate) fn distrust(&self, active: &Active, file: &Handle, object: &Object) -> Result<bool> {
        let _open = active.state.lock();
        let mark = Mark::read(file)?;
        let mark = mark.filter(|mark| mark.state == State::Premigrated && mark.object == *object);
        if let Some(mark) = mark.as_ref().filter(|_| !self.config.read_only) {
            let now_ms = self.clock.now_ms();
            Usage::keep_ctime(file);
            let _ = Unprotected::new(now_ms).write(file);
            mark.with(State::Resident).write(file)?;
            // The key is the best guess of its path.
            let place = self.locate(&object.key).map(|(place, _)| place);
            self.pending.add(active.id, place, now_ms);
        }
        Ok(mark.is_some())
    }

    /// Makes a stub premigrated. Does nothing for another file.
    pub(crate) fn recall(&self, id: FileId) -> Result<()> {
        let active = self.files.get(id);
        let _transition = active.transition.lock();
        active.is_recalling.store(true, SeqCst);
        let result = self.try_recall(&active);
        active.set_recalled(None);
        active.is_recalling.store(false, SeqCst);
        result
    }

    fn try_recall(&self, active: &Active) -> Result<()> {
        let Some(file) = unless_gone(self.reopen(active.id, OFlags::RDWR | OFlags::NOATIME))?
        else {
            return Ok(());
        };
        let Some(mark) = Mark::of_stub(&file)? else {
            return Ok(());
        };
        let object = &mark.object;
        ensure!(
            file.stat()?.size == object.size,
            "the stub was resized outside the mount"
        );
        let open = active.state.lock();
        Usage::keep_ctime(&file);
        drop(open);
        // A stub that is not durable yet must not lose its blocks.
        file.sync()?;
        punch(&file, &mark)?;
        let hash = keeping_capabilities(&file, || self.fill((active, &file), object));
        if hash.is_err() {
            active.set_recalled(None);
        }
        let hash = hash.inspect_err(|_| drop(punch(&file, &mark)));
        let hash = hash.with_context(|| format!("cannot recall {:?}", object.key))?;
        // Without this, a power cut could keep the new mark and lose the data.
        if !Bug::RecallsWithoutSync.is_injected() {
            file.sync()?;
        }
        let mut open = active.state.lock();
        // A client may have set the time meanwhile.
        let mut mark = Mark::read(&file)?.context("the stub has lost its mark")?;
        let _ = Usage::update(&file, |usage| usage.warm_ms = self.clock.now_ms());
        file.set_times(None, Some(mark.mtime))?;
        (mark.state, mark.object.hash) = (State::Premigrated, Some(hash));
        if stranded::is_set(&file) && !self.config.read_only {
            stranded::release(&file, mark.clone())?;
            let place = self.nodes.place(active.id);
            self.pending.add(active.id, place, self.clock.now_ms());
        } else {
            mark.write(&file)?;
        }
        open.stream.take().inspect(|stream| stream.close(None));
        file.sync()?;
        self.metrics.count("recall", mark.object.size);
        Ok(())
    }

    /// The bytes that an object occupies once it is recalled, if its file was sparse.
    pub(crate) fn sparse_size(&self, object: &Object) -> Result<Option<u64>> {
        let found = (object.size >= SPARSE_MIN).then(|| self.cluster.metadata(object));
        let found = found.transpose()?.unwrap_or_default();
        Ok(header(&found, meta::DATA).and_then(|text| text.parse().ok()))
    }

    /// Downloads an object into a file without blocks. Returns its verified hash.
    fn fill(&self, (active, file): (&Active, &Handle), object: &Object) -> Result<[u8; 32]> {
        // Unlike other requests, a download waits for the whole deadline in a long outage too.
        if self.cluster.bucket.outage().is_some() {
            self.cluster.bucket.get(object, 0..0, &mut |_| Ok(()))?;
        }
        let sparse = self.sparse_size(object)?;
        let mut room = self.reserve(sparse.unwrap_or(object.size))?;
        let grain = sparse.map_or(BLOCK, |_| SPARSE_BLOCK);
        let mut digest = Sha256::new();
        let mut buffer = Vec::new();
        let mut offset = 0;
        self.cluster.download(object, &mut |piece| {
            digest.update(&piece);
            buffer.extend_from_slice(&piece);
            let len = match offset + buffer.len() as u64 == object.size {
                true => buffer.len(),
                false => buffer.len() / BLOCK * BLOCK,
            };
            room.consume(write_data(file, (&buffer[..len], offset), grain)?);
            offset += len as u64;
            active.set_recalled(Some(offset));
            buffer.drain(..len);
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
            file.sync()?;
        }
        Ok(())
    }
}
