//! Keeps a drive that never responds from holding up the rest of its node (PROTOCOLS 25).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::api::read::FragmentFault;
use crate::engine::{Engine, EngineError};
use crate::sync;

/// The blocking threads that one drive may occupy besides those of its reads.
const CALLS_MAX: usize = 8;

/// The state by which callers stop waiting for a drive.
pub(in crate::engine) struct Waits {
    calls: Arc<Semaphore>,
    abandoned: CancellationToken,
    reads_ended: Arc<AtomicU64>,
    reads_hang: watch::Sender<bool>,
}

impl Default for Waits {
    fn default() -> Self {
        Self {
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            abandoned: CancellationToken::new(),
            reads_ended: Arc::default(),
            reads_hang: watch::Sender::new(false),
        }
    }
}

/// One of a drive's reads in flight.
pub(in crate::engine) struct ReadPermit {
    _permit: Option<OwnedSemaphorePermit>,
    ended: Arc<AtomicU64>,
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        self.ended.fetch_add(1, Ordering::Relaxed);
    }
}

impl Engine {
    /// Fails the drive, and ends every wait for it. The calls themselves go on, and keep the drive
    /// locked until they return.
    pub(crate) fn abandon(&self, reason: String) {
        self.fail_with(reason);
        self.waits.abandoned.cancel();
        self.set_reads_hang(true);
    }

    /// Waits for work of the drive.
    pub(in crate::engine) async fn unless_abandoned<T>(
        &self,
        work: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<T, EngineError> {
        tokio::select! {
            biased;
            () = self.waits.abandoned.cancelled() => {
                Err(EngineError::Failed(self.failure().unwrap_or_default().to_owned()))
            }
            done = work => done,
        }
    }

    /// Runs `act` on a blocking thread.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        act: impl FnOnce(&Self) -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, EngineError> {
        let stopped = || EngineError::Failed("a blocking task of the drive was aborted".to_owned());
        self.unless_abandoned(async {
            let permit = Arc::clone(&self.waits.calls).acquire_owned().await;
            let engine = Arc::clone(self);
            let call = sync::blocking(move || {
                let _permit = permit;
                act(&engine)
            });
            call.await.ok_or_else(stopped)?
        })
        .await
    }

    /// Waits until the drive can take another read.
    pub(in crate::engine) async fn read_permit(&self) -> ReadPermit {
        ReadPermit {
            _permit: Arc::clone(&self.reads).acquire_owned().await.ok(),
            ended: Arc::clone(&self.waits.reads_ended),
        }
    }

    /// Waits while the drive's reads are queued, so that they do not hold the node's memory.
    pub(crate) async fn await_read_turn(&self) {
        if self.reads.available_permits() == 0 {
            let _ = self.unless_reads_hang(self.reads.acquire()).await;
        }
    }

    /// The number of reads that have ended; `None` while none is in flight.
    pub(crate) fn read_progress(&self) -> Option<u64> {
        let is_reading = self.reads.available_permits() < self.host.settings.drive_reads as usize;
        is_reading.then(|| self.waits.reads_ended.load(Ordering::Relaxed))
    }

    /// Makes all reads fail at once, or ends that.
    pub(crate) fn set_reads_hang(&self, hang: bool) {
        (self.waits.reads_hang).send_if_modified(|old| std::mem::replace(old, hang) != hang);
    }

    pub(in crate::engine) async fn unless_reads_hang<T>(
        &self,
        read: impl Future<Output = T>,
    ) -> Result<T, FragmentFault> {
        let mut hang = self.waits.reads_hang.subscribe();
        tokio::select! {
            biased;
            _ = hang.wait_for(|hang| *hang) => {
                Err(FragmentFault::Drive("the drive does not respond".to_owned()))
            }
            done = read => Ok(done),
        }
    }
}
