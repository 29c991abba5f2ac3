//! Prefetching for sequential direct reads, which get no kernel read-ahead.
//!
//! No request accounts for this memory, so the number and size of prefetches are limited.
//! Prefetched data may predate a later write: readers must verify checksums and read again on a
//! mismatch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::drive::ReadGuard;
use crate::drive::direct::DIRECT_ALIGN;
use crate::drive::handle::FileHandle;
use crate::drive::ring::{self, PendingRead};

/// Process-wide limit on unclaimed prefetches.
const NEXT_MAX: usize = 8;

/// Maximum size of a prefetch: 1 MiB with record headers and alignment.
const NEXT_BYTES_MAX: usize = 1056 * 1024;

/// Maximum size of all unclaimed prefetches.
pub(in crate::drive) const PREFETCHED_BYTES_MAX: usize = NEXT_MAX * NEXT_BYTES_MAX;

/// An unclaimed prefetch may be evicted after this many newer attempts. With immediate eviction,
/// more readers than slots would waste every prefetch.
const PASSED_MAX: u64 = 4 * NEXT_MAX as u64;

static NEXT: Mutex<Table> = Mutex::new(Table {
    begun: 0,
    reads: Vec::new(),
});

struct Table {
    /// Number of prefetch attempts so far.
    begun: u64,
    reads: Vec<Prefetch>,
}

struct Prefetch {
    file: FileKey,
    /// Value of `begun` when this prefetch started.
    number: u64,
    offset: u64,
    len: usize,
    reading: PendingRead,
}

/// Identifies an open file uniquely within the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileKey(u64);

impl FileKey {
    pub(super) fn new() -> Self {
        static FILES: AtomicU64 = AtomicU64::new(0);
        Self(FILES.fetch_add(1, Ordering::Relaxed))
    }
}

/// Claims the prefetch that covers `len` bytes at `offset`, if any.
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

/// Starts prefetching a range, rounded to whole blocks, if it is small enough and a slot is free.
pub(super) fn begin(file: FileKey, direct: &Arc<FileHandle>, offset: u64, len: u64) {
    let start = offset / DIRECT_ALIGN * DIRECT_ALIGN;
    let end = offset.saturating_add(len).next_multiple_of(DIRECT_ALIGN);
    let Ok(len @ ..=NEXT_BYTES_MAX) = usize::try_from(end - start) else {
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
    let mut table = NEXT.lock();
    // Another thread may have taken the slot meanwhile.
    if table.reads.len() < NEXT_MAX {
        table.reads.push(next);
    }
}

/// Discards the prefetches of a closed file.
pub(super) fn forget(file: FileKey) {
    let mut table = NEXT.lock();
    let gone: Vec<Prefetch> = table
        .reads
        .extract_if(.., |next| next.file == file)
        .collect();
    drop(table);
    drop(gone);
}
