//! The content that an upload reads: the file itself, until a writer comes, or a private copy.

use anyhow::{Result, ensure};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::Busy;
use crate::file::Active;
use crate::filesystem::{Creator, Handle, Stat};
use crate::headroom;
use crate::mark::Mark;
use crate::usage::Usage;
use crate::volume::Volume;

/// A recall of a sparse file leaves a hole for each block of zeros of this size.
pub(crate) const SPARSE_BLOCK: usize = 4096;

const READ: u64 = 1 << 20;

pub(crate) fn is_zeros(block: &[u8]) -> bool {
    static ZEROS: [u8; SPARSE_BLOCK] = [0; SPARSE_BLOCK];
    (block.chunks(SPARSE_BLOCK)).all(|part| *part == ZEROS[..part.len()])
}

/// Passes a file's first bytes to `take`, with their offset. It fails as soon as `check` does.
fn read_all(
    (file, size): (&Handle, u64),
    check: &dyn Fn() -> Result<()>,
    take: &mut dyn FnMut(&[u8], u64) -> Result<()>,
) -> Result<()> {
    let mut buffer = vec![0; size.min(READ) as usize];
    for offset in (0..size).step_by(READ as usize) {
        let block = &mut buffer[..(size - offset).min(READ) as usize];
        let read = file.read_exact_at(block, offset);
        check()?;
        read?;
        take(block, offset)?;
    }
    Ok(())
}

/// The result of reading a whole content.
pub(crate) struct Scan {
    pub(crate) hash: [u8; 32],
    /// The bytes of the blocks that are not all zeros.
    pub(crate) data: u64,
}

/// Reads a file's first bytes. It fails as soon as `check` does.
pub(crate) fn scan(file: &Handle, size: u64, check: &dyn Fn() -> Result<()>) -> Result<Scan> {
    let mut digest = Sha256::new();
    let mut blocks = 0;
    read_all((file, size), check, &mut |bytes, _| {
        digest.update(bytes);
        blocks += bytes
            .chunks(SPARSE_BLOCK)
            .filter(|it| !is_zeros(it))
            .count();
        Ok(())
    })?;
    Ok(Scan {
        hash: digest.finalize().into(),
        data: (blocks * SPARSE_BLOCK) as u64,
    })
}

/// The content of a file at the start of an upload.
pub(super) struct Source<'a> {
    pub(super) active: &'a Active,
    pub(super) file: Handle,
    pub(super) meta: Stat,
    pub(super) changes: u64,
    /// Whether a writer had the file open, so that the content need not be its last.
    pub(super) was_open: bool,
    pub(super) copy: Option<Handle>,
}

impl Source<'_> {
    fn is_unchanged(&self) -> bool {
        self.active.state.lock().changes == self.changes
    }

    /// Fails if a writer has come to what it reads, so that no object mixes two contents.
    fn check(&self) -> Result<()> {
        ensure!(
            self.copy.is_some() || !self.was_open && self.is_unchanged(),
            Busy
        );
        Ok(())
    }

    /// Whether the file's attributes leave room for a mark with this key.
    pub(super) fn has_room(&self, key: &str) -> bool {
        let _open = self.active.state.lock();
        Usage::keep_ctime(&self.file);
        let old = Mark::read(&self.file).ok().flatten();
        let spare = match old {
            Some(old) => key.len().saturating_sub(old.object.key.len()),
            None => key.len() + headroom::BYTES / 2,
        };
        spare == 0 || headroom::leaving(&self.file, (0, spare), || Ok(())).is_ok()
    }

    fn content(&self) -> &Handle {
        self.copy.as_ref().unwrap_or(&self.file)
    }

    pub(super) fn scan(&self) -> Result<Scan> {
        self.check()?;
        self.file.sync()?;
        scan(self.content(), self.meta.size, &|| self.check())
    }

    pub(super) fn read(&self, offset: u64, len: u64) -> Result<Bytes> {
        let mut data = vec![0; len as usize];
        let read = self.content().read_exact_at(&mut data, offset);
        self.check()?;
        read?;
        Ok(data.into())
    }

    /// Takes a clone, which writers cannot disturb. Without clones, a closed file is copied if
    /// there is room, which is quicker than its upload.
    pub(super) fn set_aside(&mut self, volume: &Volume) -> Result<()> {
        let Ok(copy) = (volume.backing.staging.file).make_unnamed(0o600, Creator::ROOT) else {
            return Ok(());
        };
        if copy.clone_blocks(&self.file).is_ok() {
            self.was_open |= !self.is_unchanged();
            (self.meta.size, self.meta.mtime) = (copy.stat()?.size, self.file.stat()?.mtime);
        } else if !self.was_open && volume.excess(volume.settings.high, self.meta.size) == 0 {
            let write = &mut |bytes: &[u8], offset| Ok(copy.write_all_at(bytes, offset)?);
            read_all((&self.file, self.meta.size), &|| self.check(), write)?;
        } else {
            return Ok(());
        }
        self.copy = Some(copy);
        Ok(())
    }
}
