//! An open file: the choice between buffered and direct I/O, and read-ahead.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use super::next::{self, FileKey};
use crate::drive::direct::{self, DIRECT_ALIGN};
use crate::drive::handle::FileHandle;
use crate::drive::ring::{self, Outcome, PendingRead};
use crate::drive::{DriveError, DriveFile, QueuedRead, ReadGuard, ReadMode, Result, sys};
use crate::pool::{BLOCK, Buffer};

/// Block-aligned writes of at least this size use direct I/O. Smaller ones gain little, and
/// buffering lets small writes to several logs be written back together at the sync.
const DIRECT_BYTES_MIN: u64 = 64 * 1024;

/// Reads of at least this size count as sequential if they start within `AHEAD_GAP_MAX` of the
/// previous read's end. The gap allows for record headers.
const AHEAD_BYTES_MIN: u64 = 128 * 1024;
const AHEAD_GAP_MAX: u64 = 8 * 1024;

/// Direct reads are prefetched after this many sequential bytes. A shorter sequence usually ends
/// with its object, and the records that follow would be read in vain.
const PREFETCH_AFTER_BYTES: u64 = 4 * 1024 * 1024;

/// Reads of at least this size use pooled buffers.
const KEPT_MEMORY_MIN: usize = 32 * 1024;

/// `read_bytes` calls of at least this size use direct I/O. Their callers gain nothing from kernel
/// read-ahead or caching.
const PAST_BYTES_MIN: usize = 256 * 1024;

/// A file of a drive.
pub(super) struct OpenFile {
    key: FileKey,
    file: Arc<FileHandle>,
    /// The same file opened with `O_DIRECT`, if supported.
    direct: Option<Arc<FileHandle>>,
    /// Set once the file has rejected a direct read.
    refuses: Arc<AtomicBool>,
    /// Where the last large read ended.
    read: AtomicU64,
    /// Bytes of the sequential direct reads that led up to `read`.
    streak: AtomicU64,
}

impl OpenFile {
    /// Each descriptor holds a shared lock, which the kernel keeps until its last write has ended,
    /// even if the process was killed (PROTOCOLS 26).
    pub(super) fn new(file: Arc<FileHandle>, direct: Option<Arc<FileHandle>>) -> Self {
        for file in direct.iter().chain([&file]) {
            let _ = file.try_lock_shared();
        }
        Self {
            key: FileKey::new(),
            file,
            direct,
            refuses: Arc::default(),
            read: AtomicU64::new(0),
            streak: AtomicU64::new(0),
        }
    }

    /// Whether a large read begins where the last one ended, or a little after.
    fn follows(&self, offset: u64, len: usize) -> bool {
        let last = self.read.load(Ordering::Relaxed);
        let gap = offset.checked_sub(last);
        len as u64 >= AHEAD_BYTES_MIN && last > 0 && gap.is_some_and(|gap| gap <= AHEAD_GAP_MAX)
    }

    /// Notes a direct read, and returns whether it continues a sequence that is worth prefetching.
    fn continues_streak(&self, offset: u64, len: usize) -> bool {
        if self.follows(offset, len) {
            return self.streak.fetch_add(len as u64, Ordering::Relaxed) >= PREFETCH_AFTER_BYTES;
        }
        if len as u64 >= AHEAD_BYTES_MIN {
            self.streak.store(len as u64, Ordering::Relaxed);
        }
        false
    }

    /// Prefetches the next range of a sequential read, to overlap I/O with copying and
    /// verification.
    fn read_ahead(&self, offset: u64, len: usize) {
        let follows = self.follows(offset, len);
        let len = len as u64;
        if len < AHEAD_BYTES_MIN {
            return;
        }
        let end = offset.saturating_add(len);
        self.read.store(end, Ordering::Relaxed);
        if follows {
            sys::will_need(&self.file, end, len + AHEAD_GAP_MAX);
        }
    }

    /// Reads with direct I/O. Returns `None` on failure or a short read.
    fn read_direct(&self, offset: u64, len: usize) -> Option<Bytes> {
        let direct = self.past(ReadMode::Past)?;
        let skip = offset % DIRECT_ALIGN;
        let start = usize::try_from(skip).ok()?;
        let end = start.checked_add(len)?;
        let mut buffer = Buffer::for_overwrite(end.next_multiple_of(BLOCK));
        let mut filled = 0;
        while filled < end {
            let at = offset - skip + filled as u64;
            match direct.read_at(&mut buffer[filled..], at) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    if direct::is_unsupported(&error) {
                        self.refuses.store(true, Ordering::Relaxed);
                    }
                    return None;
                }
            }
            if !filled.is_multiple_of(BLOCK) {
                break;
            }
        }
        (filled >= end).then(|| buffer.freeze().slice(start..end))
    }

    /// Returns the direct I/O handle if `way` asks for it and the file supports it.
    fn past(&self, way: ReadMode) -> Option<&Arc<FileHandle>> {
        let suits = way == ReadMode::Past && !self.refuses.load(Ordering::Relaxed);
        self.direct.as_ref().filter(|_| suits)
    }

    /// Starts a direct read, and prefetches the next range if access is sequential.
    fn read_past(
        &self,
        direct: &Arc<FileHandle>,
        (offset, len): (u64, usize),
        hold: &ReadGuard,
    ) -> Option<PendingRead> {
        let follows = self.continues_streak(offset, len);
        let begun = match follows {
            true => next::take(self.key, offset, len, hold),
            false => None,
        };
        let reading = match begun {
            Some(begun) => begun,
            None => {
                let skip = offset % DIRECT_ALIGN;
                let start = usize::try_from(skip).ok()?;
                let end = start.checked_add(len)?;
                let count = end.next_multiple_of(usize::try_from(DIRECT_ALIGN).ok()?);
                ring::read(direct, (offset - skip, count), start..end, hold)?
            }
        };
        if follows {
            let (end, len) = (offset + len as u64, len as u64);
            next::begin(self.key, direct, end, len + AHEAD_GAP_MAX);
        }
        Some(reading)
    }

    /// Returns the direct I/O handle if the write is aligned and large enough.
    fn direct(&self, offset: u64, slices: &[IoSlice<'_>]) -> Option<&File> {
        let direct = self.direct.as_ref()?;
        let len: u64 = slices.iter().map(|slice| slice.len() as u64).sum();
        let whole = [offset, len].iter().all(|n| n.is_multiple_of(DIRECT_ALIGN));
        (whole && len >= DIRECT_BYTES_MIN).then_some(&***direct)
    }
}

impl DriveFile for OpenFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self
                .file
                .read_at(&mut buffer[filled..], offset + filled as u64)
            {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(DriveError::of_read(error)),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, offset: u64, slices: &[IoSlice<'_>]) -> Result<()> {
        if let Some(file) = self.direct(offset, slices)
            && direct::write_direct(file, offset, slices)?
        {
            return Ok(());
        }
        Ok(sys::write_all_at(&self.file, offset, slices)?)
    }

    fn read_vec(&self, offset: u64, len: usize) -> Result<Vec<u8>> {
        self.read_ahead(offset, len);
        sys::read_vec(&self.file, offset, len).map_err(DriveError::of_read)
    }

    fn read_bytes(&self, offset: u64, len: usize) -> Result<Bytes> {
        if len < KEPT_MEMORY_MIN {
            return self.read_vec(offset, len).map(Bytes::from);
        }
        if len >= PAST_BYTES_MIN
            && let Some(bytes) = self.read_direct(offset, len)
        {
            return Ok(bytes);
        }
        self.read_ahead(offset, len);
        let mut buffer = Buffer::for_overwrite(len);
        let read = self.read_at(offset, &mut buffer)?;
        buffer.truncate(read);
        Ok(buffer.freeze())
    }

    fn read_queued(
        &self,
        offset: u64,
        len: usize,
        way: ReadMode,
        hold: &ReadGuard,
    ) -> Option<QueuedRead> {
        let direct = self.past(way);
        let reading = match direct {
            Some(direct) => self.read_past(direct, (offset, len), hold)?,
            // Leave sequential buffered reads to the blocking path, which issues read-ahead.
            None if self.follows(offset, len) => return None,
            None => ring::read(&self.file, (offset, len), 0..len, hold)?,
        };
        if len as u64 >= AHEAD_BYTES_MIN {
            self.read.store(offset + len as u64, Ordering::Relaxed);
        }
        let refuses = direct.map(|_| Arc::clone(&self.refuses));
        Some(Box::pin(async move {
            match reading.await {
                Outcome::Read(bytes) => return Some(bytes),
                Outcome::Refused => {
                    if let Some(refuses) = refuses {
                        refuses.store(true, Ordering::Relaxed);
                    }
                }
                Outcome::Failed => {}
            }
            None
        }))
    }

    fn will_need(&self, offset: u64, len: u64) {
        sys::will_need(&self.file, offset, len);
    }

    fn size(&self) -> Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn drop_cached(&self, offset: u64, len: u64) {
        sys::drop_cached(&self.file, offset, len);
    }

    fn start_write_back(&self, offset: u64, len: u64) {
        sys::start_write_back(&self.file, offset, len);
    }

    fn sync(&self) -> Result<()> {
        Ok(self.file.sync_data()?)
    }

    fn set_len(&self, len: u64) -> Result<()> {
        Ok(self.file.set_len(len)?)
    }

    fn punch(&self, offset: u64, len: u64) -> Result<u64> {
        if len == 0 {
            return Ok(0);
        }
        Ok(if sys::punch(&self.file, offset, len)? {
            len
        } else {
            0
        })
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        for file in self.direct.iter().chain([&self.file]) {
            let _ = file.unlock();
        }
        if *self.read.get_mut() > 0 {
            next::forget(self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_sequence_of_reads_is_prefetched() {
        const LEN: u64 = 512 * 1024;
        let file = OpenFile::new(FileHandle::new(tempfile::tempfile().unwrap(), false), None);
        let prefetches = |start: u64, reads: u64| {
            let prefetches = |number: &u64| {
                let offset = start + number * LEN;
                let continues = file.continues_streak(offset, LEN as usize);
                file.read.store(offset + LEN, Ordering::Relaxed);
                continues
            };
            (0..reads).filter(prefetches).count()
        };
        assert_eq!(prefetches(1 << 30, 5), 0);
        assert_eq!(prefetches(0, 20), 12);
        assert_eq!(prefetches(2 << 30, 5), 0);
    }
}
