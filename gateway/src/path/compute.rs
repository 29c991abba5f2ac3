//! Runs CPU-bound jobs off the async threads, at most one per core, so that a thousand bodies do
//! not start a thousand threads.

use std::sync::Arc;

use enfilade_meta::env;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// Runs jobs of one kind on the runtime's blocking pool.
#[derive(Clone)]
pub(crate) struct Compute {
    slots: Arc<Semaphore>,
}

impl Compute {
    /// Allows one concurrent job per core.
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            slots: Arc::new(Semaphore::new(cores)),
        }
    }

    /// Starts a job once a slot is free. The job runs to completion even if its handle is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let slot = Arc::clone(&self.slots).acquire_owned().await;
        env::spawn_blocking(move || {
            let output = job();
            drop(slot);
            output
        })
    }
}
