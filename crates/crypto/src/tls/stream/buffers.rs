//! The memory of TLS connections. Large buffers belong to threads, so an idle connection has none.

use std::cell::Cell;
use std::ops::{Deref, Range};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::tls::record::RECORD_MAX;

/// The bytes of one socket call. They stay in a core's second-level cache.
const BATCH_LEN: usize = 16 * RECORD_MAX;

/// The most bytes that a blocked connection keeps in memory of its own.
const OWN_MAX: usize = 4 * RECORD_MAX;

/// The number of blocked connections that may keep a whole batch.
const LENT_MAX: usize = 24;

/// The memory of a process for encrypted batches that wait for their sockets.
pub const SEND_MEMORY: usize = LENT_MAX * BATCH_LEN;

static LENT: AtomicUsize = AtomicUsize::new(0);
static RETURNED: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

thread_local! {
    static BATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Calls `work` with the buffer of this thread, whose content is arbitrary.
pub(super) fn with_batch<T>(work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let mut batch = BATCH.take();
    if batch.is_empty() {
        batch = vec![0; BATCH_LEN];
    }
    let output = work(&mut batch);
    BATCH.set(batch);
    output
}

/// The bytes that may be encrypted for one socket call, which may accept none of them.
pub(super) fn send_len() -> usize {
    match LENT.load(Ordering::Relaxed) < LENT_MAX {
        true => BATCH_LEN,
        false => OWN_MAX,
    }
}

/// Bytes that are consumed from the front.
#[derive(Default)]
pub(super) struct Held {
    bytes: Vec<u8>,
    range: Range<usize>,
}

impl Held {
    /// Drops the first `len` bytes. The memory is freed with the last one.
    pub(super) fn consume(&mut self, len: usize) {
        self.range.start += len;
        if self.range.is_empty() {
            *self = Self::default();
        }
    }
}

impl From<Vec<u8>> for Held {
    fn from(bytes: Vec<u8>) -> Self {
        let range = 0..bytes.len();
        Self { bytes, range }
    }
}

impl Deref for Held {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.range.clone()]
    }
}

/// The part of a batch that the socket has not accepted.
#[derive(Default)]
pub(super) struct Unsent {
    held: Held,
    /// Whether the buffer was taken from a thread.
    is_lent: bool,
}

impl Unsent {
    /// Copies a short `range` of the thread's buffer. For a long one, it takes the buffer and gives
    /// the thread another.
    pub(super) fn keep(batch: &mut Vec<u8>, range: Range<usize>) -> Self {
        let is_lent = range.len() > OWN_MAX;
        let held = if is_lent {
            LENT.fetch_add(1, Ordering::Relaxed);
            let bytes = std::mem::replace(batch, RETURNED.lock().pop().unwrap_or_default());
            Held { bytes, range }
        } else {
            Held::from(batch[range].to_vec())
        };
        Self { held, is_lent }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.held
    }

    /// Drops the first `len` bytes. The buffer is released with the last one.
    pub(super) fn consume(&mut self, len: usize) {
        self.held.range.start += len;
        if self.held.is_empty() {
            *self = Self::default();
        }
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        if self.is_lent {
            RETURNED.lock().push(std::mem::take(&mut self.held.bytes));
            LENT.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
