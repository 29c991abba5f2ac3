//! The engine's locks, threads and waits: the seam through which tests control scheduling.
//!
//! In production these are the std and tokio primitives. Under shuttle, all engine threads are
//! coroutines on one thread, and every lock, wait and drive access is a preemption point, so a run
//! is determined by its seed.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use enfilade_meta::env;

#[cfg(test)]
pub(crate) mod schedule;

/// Acquires a lock, ignoring poisoning.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    #[cfg(test)]
    schedule::before_lock(mutex);
    // In the simulation, the holder is a coroutine on this very thread.
    while env::is_simulated() && matches!(mutex.try_lock(), Err(TryLockError::WouldBlock)) {
        env::block_on(tokio::time::sleep(Duration::from_millis(5)));
    }
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A preemption point for tests that control scheduling.
#[cfg(any(test, feature = "test-util"))]
pub(crate) fn point() {
    #[cfg(test)]
    schedule::point();
}

/// Spawns a detached thread.
///
/// # Errors
/// If the operating system cannot create the thread.
pub(crate) fn spawn(name: String, act: impl FnOnce() + Send + 'static) -> io::Result<()> {
    #[cfg(test)]
    if schedule::is_chosen() {
        schedule::spawn(act);
        return Ok(());
    }
    env::spawn_thread(name, act)
}

/// Blocks the current thread on a future.
pub(crate) fn wait<F: Future>(future: F) -> F::Output {
    #[cfg(test)]
    if schedule::is_chosen() {
        return schedule::wait(future);
    }
    env::block_on(future)
}

/// Runs `act` on a blocking thread. Returns `None` if it panicked or was cancelled.
pub(crate) async fn blocking<T: Send + 'static>(
    act: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    #[cfg(test)]
    if schedule::is_chosen() {
        schedule::point();
        return Some(act());
    }
    env::spawn_blocking(act).await.ok()
}
