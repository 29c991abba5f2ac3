//! Supervision of long-lived background workers.
//!
//! A worker that panics is logged and restarted with exponential backoff; one that returns is
//! finished. Both the panics and the time spent waiting for a restart appear in the metrics.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use enfilade_net::Backoff;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::env::Clock;

mod metrics;

pub use self::metrics::{PANICS, UP};

/// Delay before the first restart. It doubles with each consecutive panic.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// Upper bound of the restart delay. A run that lasts this long resets the backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Number of instances waiting for a restart, by worker name. Instances of one name share a
/// gauge, even across supervisors.
static RESTARTING: Mutex<BTreeMap<&'static str, usize>> = Mutex::new(BTreeMap::new());

/// Runs named background workers and restarts those that panic. Dropping it aborts them.
pub struct Supervisor {
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
    aborted: CancellationToken,
    tasks: TaskTracker,
}

impl Supervisor {
    /// Creates a supervisor whose workers are expected to return once `stop` is cancelled.
    pub fn new(clock: Arc<dyn Clock>, stop: CancellationToken) -> Self {
        Self {
            clock,
            stop,
            aborted: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }

    /// Spawns a worker on the current runtime. `factory` is called for the first run and again
    /// after each panic, so state shared between runs must stay valid if a run ends at any point.
    /// `name` is the `worker` label of the metrics; several instances may share it.
    pub fn spawn<F, W>(&self, name: &'static str, mut factory: F)
    where
        F: FnMut() -> W + Send + 'static,
        W: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(name, Box::new(move || factory().boxed()));
    }

    fn spawn_boxed(&self, name: &'static str, factory: Factory) {
        register(name);
        let (clock, stop) = (Arc::clone(&self.clock), self.stop.clone());
        let aborted = self.aborted.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = aborted.cancelled() => {}
                () = supervise(name, factory, clock, stop) => {}
            }
        });
    }

    /// Cancels the stop token and waits for every worker to return. Pending restarts are skipped.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Drops every worker at its current await point, without cancelling the stop token.
    pub fn abort(&self) {
        self.aborted.cancel();
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.abort();
    }
}

/// Creates one run of a worker.
type Factory = Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>;

/// Runs a worker until it returns, or until `stop` is cancelled while it waits for a restart.
async fn supervise(
    name: &'static str,
    mut factory: Factory,
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        let started = clock.now();
        // The factory is called inside the future so that its own panics are caught too.
        let run = AssertUnwindSafe(async { factory().await });
        let Err(payload) = run.catch_unwind().await else {
            return;
        };
        report_panic(name, payload);
        if clock.now().saturating_sub(started) >= BACKOFF_MAX {
            backoff.reset();
        }
        let _pending = PendingRestart::new(name);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = clock.sleep(backoff.failed()) => {}
        }
    }
}

/// Exports both series of a worker from the start, so that its first panic shows as an increase.
pub(crate) fn register(name: &'static str) {
    update_restarting(name, 0);
    PANICS.with_label_values(&[name]).inc_by(0);
}

/// Logs and counts a panic after which the worker continues.
pub(crate) fn report_panic(name: &'static str, payload: Box<dyn Any + Send>) {
    // A restart would hide the bug that the simulation has found.
    if crate::env::is_simulated() {
        std::panic::resume_unwind(payload);
    }
    PANICS.with_label_values(&[name]).inc();
    tracing::error!(
        worker = name,
        cause = panic_message(&*payload),
        "background worker panicked and will be restarted; report this as a bug"
    );
}

fn panic_message(payload: &(dyn Any + Send)) -> &str {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let literal = payload.downcast_ref::<&str>().copied();
    formatted.or(literal).unwrap_or("unknown")
}

/// Holds a worker's liveness gauge at 0 until dropped.
struct PendingRestart(&'static str);

impl PendingRestart {
    fn new(name: &'static str) -> Self {
        update_restarting(name, 1);
        Self(name)
    }
}

impl Drop for PendingRestart {
    fn drop(&mut self) {
        update_restarting(self.0, -1);
    }
}

/// Adjusts the number of instances waiting for a restart and updates the liveness gauge.
fn update_restarting(name: &'static str, change: isize) {
    let mut restarting = RESTARTING.lock();
    let count = restarting.entry(name).or_default();
    *count = count.saturating_add_signed(change);
    let up = UP.with_label_values(&[name]);
    up.set(i64::from(*count == 0));
}

#[cfg(test)]
mod tests;
