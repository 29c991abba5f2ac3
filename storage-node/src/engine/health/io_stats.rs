//! Latency and read error statistics of a drive.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_placement::BlobId;

use crate::engine::ShardKey;
use crate::sync::lock;

/// Latency since the last sample, and read errors since the drive was opened.
#[derive(Debug, Default)]
pub(crate) struct IoStats {
    done: AtomicU64,
    micros: AtomicU64,
    /// Distinct read failures, up to `UNREAD_MAX`. Never reset.
    unread: Mutex<BTreeSet<ReadFailure>>,
    /// Message of the latest read failure.
    last_error: Mutex<String>,
}

/// The count of read failures saturates here.
const UNREAD_MAX: usize = 64;

/// Errors within one aligned region of this size count once: a bad sector and its neighbors.
const PLACE: u64 = 64 * 1024;

/// The location of a failed read.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReadFailure {
    /// A fragment whose read failed: shard, blob, stripe.
    Fragment(ShardKey, BlobId, u32),
    /// A log region with a media error: shard and region number.
    Place(ShardKey, u64),
}

impl IoStats {
    /// Records the latency of one operation.
    pub(crate) fn note(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.micros.fetch_add(micros, Ordering::Relaxed);
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    /// Records a failed fragment read. Repeated failures of one fragment count once.
    pub(crate) fn read_failed(&self, (key, blob, stripe): (ShardKey, BlobId, u32), error: &str) {
        self.count(key, ReadFailure::Fragment(key, blob, stripe), error);
    }

    /// Records a media error at a log offset. Returns the number of distinct read failures.
    pub(super) fn place_lost(&self, key: ShardKey, offset: u64, error: &str) -> u64 {
        self.count(key, ReadFailure::Place(key, offset / PLACE), error)
    }

    fn count(&self, ShardKey { volume, member }: ShardKey, what: ReadFailure, error: &str) -> u64 {
        *lock(&self.last_error) = format!("read of volume {volume}, member {member}: {error}");
        let mut unread = lock(&self.unread);
        if unread.len() < UNREAD_MAX {
            unread.insert(what);
        }
        unread.len() as u64
    }

    /// The last read that failed.
    pub(super) fn last_error(&self) -> String {
        lock(&self.last_error).clone()
    }

    pub(crate) fn read_errors(&self) -> u64 {
        lock(&self.unread).len() as u64
    }

    /// Returns and resets the mean latency. `None` if there were no operations.
    pub(crate) fn take(&self) -> Option<Duration> {
        let done = self.done.swap(0, Ordering::Relaxed);
        let micros = self.micros.swap(0, Ordering::Relaxed);
        Some(Duration::from_micros(micros.checked_div(done)?))
    }
}
