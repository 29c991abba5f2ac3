//! Bounds the buffers that responses have handed to their connections (PROTOCOLS 16).
//!
//! A paused client keeps such buffers for as long as it likes, so nothing waits for this memory. A
//! response that gets none sends small copies instead.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory of all responses of a gateway; cheap to clone.
#[derive(Clone)]
pub(crate) struct SendingMemory {
    free: Arc<Semaphore>,
    total: u64,
}

impl SendingMemory {
    pub(crate) fn new(bytes: u64) -> Self {
        let permits = usize::try_from(bytes).unwrap_or(usize::MAX);
        let permits = permits.min(Semaphore::MAX_PERMITS);
        Self {
            free: Arc::new(Semaphore::new(permits)),
            total: permits as u64,
        }
    }

    /// Bytes that are reserved.
    pub(crate) fn reserved(&self) -> u64 {
        self.total - self.free.available_permits() as u64
    }

    /// Reserves `bytes` until the result is dropped, if they are free.
    pub(super) fn reserve(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let free = Arc::clone(&self.free);
        free.try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    /// Reserves `bytes` only if a quarter stays free. For larger socket writes, which save less
    /// than avoiding a copy does.
    pub(crate) fn reserve_spare(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let spare = self.reserved() + bytes <= self.total / 4 * 3;
        spare.then(|| self.reserve(bytes)).flatten()
    }
}
