//! The next read of whoever reads a file in order, begun before it is asked for. What goes past the
//! page cache does without the system's read-ahead.
//!
//! Nobody has taken on this memory: it is of what is kept for reads, and no more is begun when that
//! is used up. What was read early may be older than what was written since. So it is only for
//! readers that verify, and read again what does not hold.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::drive::ReadGuard;
use crate::drive::direct::DIRECT_ALIGN;
use crate::drive::ring::{self, PendingRead};

/// Reads that wait to be asked for, in the whole process: a third of the memory that is kept.
const NEXT_MAX: usize = 8;

/// One that nobody has asked for while so many others were to begin gives its place up. If any did,
/// more readers than places would read for nothing.
const PASSED_MAX: u64 = 4 * NEXT_MAX as u64;

static NEXT: Mutex<Table> = Mutex::new(Table {
    begun: 0,
    reads: Vec::new(),
});

struct Table {
    /// How many there were to be.
    begun: u64,
    reads: Vec<Prefetch>,
}

struct Prefetch {
    file: FileKey,
    /// What `begun` was.
    number: u64,
    offset: u64,
    len: usize,
    reading: PendingRead,
}

/// Names an open file for as long as the process lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileKey(u64);

impl FileKey {
    pub(super) fn new() -> Self {
        static FILES: AtomicU64 = AtomicU64::new(0);
        Self(FILES.fetch_add(1, Ordering::Relaxed))
    }
}

/// The read that holds `len` bytes from an offset on, if it was begun.
pub(super) fn take(
    file: FileKey,
    offset: u64,
    len: usize,
    hold: &ReadGuard,
) -> Option<PendingRead> {
    let mut table = NEXT.lock();
    let part = |next: &Prefetch| {
        let from = usize::try_from(offset.checked_sub(next.offset)?).ok()?;
        let to = from.checked_add(len)?;
        (next.file == file && to <= next.len).then_some(from..to)
    };
    let mut reads = table.reads.iter().enumerate();
    let (at, part) = reads.find_map(|(at, next)| Some((at, part(next)?)))?;
    let next = table.reads.swap_remove(at);
    drop(table);
    Some(next.reading.wanted(part, hold))
}

/// Begins to read so many bytes from an offset on, whole blocks, if there is room.
pub(super) fn begin(file: FileKey, direct: &Arc<File>, offset: u64, len: u64) {
    let start = offset / DIRECT_ALIGN * DIRECT_ALIGN;
    let end = offset.saturating_add(len).next_multiple_of(DIRECT_ALIGN);
    let Ok(len) = usize::try_from(end - start) else {
        return;
    };
    let mut table = NEXT.lock();
    table.begun += 1;
    let number = table.begun;
    let mut given_up = None;
    if table.reads.len() >= NEXT_MAX {
        let old = |next: &Prefetch| number - next.number > PASSED_MAX;
        let Some(at) = table.reads.iter().position(old) else {
            return;
        };
        given_up = Some(table.reads.swap_remove(at));
    }
    drop(table);
    drop(given_up);
    let Some(reading) = ring::read_for_later(direct, (start, len)) else {
        return;
    };
    let next = Prefetch {
        file,
        number,
        offset: start,
        len,
        reading,
    };
    NEXT.lock().reads.push(next);
}

/// Lets go of what was begun for a file that is closed.
pub(super) fn forget(file: FileKey) {
    let mut table = NEXT.lock();
    let gone: Vec<Prefetch> = table
        .reads
        .extract_if(.., |next| next.file == file)
        .collect();
    drop(table);
    drop(gone);
}
