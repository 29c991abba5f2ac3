//! The clock of all tests, and the speed at which virtual time passes.
//!
//! Async tests start with tokio's time paused, so it jumps to the next timer whenever no task can
//! run. Sockets and threads other than tokio's need real time to do their work: a fixture that
//! starts them calls [`pace`].

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::env::{Clock, Env};

/// The real time between two steps of paced time.
const STEP: Duration = Duration::from_millis(1);
/// The longest step, and so the most that a stall adds to paced time.
const STEP_MAX: Duration = Duration::from_millis(5);

thread_local! {
    /// The task that paces the runtime of this thread.
    static PACER: Cell<Option<JoinHandle<()>>> = const { Cell::new(None) };
}

/// Shows every thread the time of the runtime that it was created in. Without a runtime, only
/// [`Self::advance`] and sleeps move it.
pub struct TestClock {
    runtime: Option<(Handle, Instant)>,
    skipped_ns: AtomicU64,
    start_wall_ms: u64,
}

impl TestClock {
    /// Creates a clock whose wall time starts at `wall_ms`.
    pub fn at(wall_ms: u64) -> Arc<Self> {
        let runtime = Handle::try_current().ok();
        Arc::new(Self {
            runtime: runtime.map(|runtime| (runtime, Instant::now())),
            skipped_ns: AtomicU64::new(0),
            start_wall_ms: wall_ms,
        })
    }

    /// Returns an environment with this clock and a seeded generator.
    pub fn env(self: Arc<Self>, seed: u64) -> Env {
        Env {
            clock: self,
            ..Env::seeded(seed)
        }
    }

    /// Moves the clock forward without firing timers.
    pub fn advance(&self, time: Duration) {
        let ns = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.skipped_ns.fetch_add(ns, Ordering::Relaxed);
    }
}

#[async_trait]
impl Clock for TestClock {
    fn now(&self) -> Duration {
        let passed = self.runtime.as_ref().map(|(runtime, start)| {
            let _entered = runtime.enter();
            start.elapsed()
        });
        passed.unwrap_or_default() + Duration::from_nanos(self.skipped_ns.load(Ordering::Relaxed))
    }

    fn wall_ms(&self) -> u64 {
        let passed = u64::try_from(self.now().as_millis()).unwrap_or(u64::MAX);
        self.start_wall_ms.saturating_add(passed)
    }

    async fn sleep(&self, time: Duration) {
        match self.runtime {
            Some(_) => tokio::time::sleep(time).await,
            None => self.advance(time),
        }
    }
}

/// An error of wall clocks, which a test can change while they run.
#[derive(Clone, Default)]
pub struct Skew(Arc<AtomicI64>);

impl Skew {
    /// Sets the clocks ahead, or back if `days` is negative.
    pub fn set_days(&self, days: i64) {
        self.0.store(days * 86_400_000, Ordering::Relaxed);
    }

    /// Returns a clock that shows the time of `right` with this error.
    pub fn on(&self, right: Arc<dyn Clock>) -> Arc<dyn Clock> {
        Arc::new(Skewed(self.clone(), right))
    }
}

struct Skewed(Skew, Arc<dyn Clock>);

#[async_trait]
impl Clock for Skewed {
    fn now(&self) -> Duration {
        self.1.now()
    }

    fn wall_ms(&self) -> u64 {
        let Self(Skew(lead_ms), right) = self;
        right
            .wall_ms()
            .saturating_add_signed(lead_ms.load(Ordering::Relaxed))
    }

    async fn sleep(&self, time: Duration) {
        self.1.sleep(time).await;
    }
}

/// Makes the paused time of this runtime follow real time, except while the runtime's thread is
/// busy or stalled. No timeout, hedge or election can then result from a stall.
///
/// Does nothing if time is paced already, or without a single-threaded runtime: no other can pause.
pub fn pace() {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    if !matches!(flavor, Ok(RuntimeFlavor::CurrentThread)) {
        return;
    }
    let running = PACER.take().filter(|pacer| !pacer.is_finished());
    PACER.set(Some(running.unwrap_or_else(start_pacer)));
}

/// Ends [`pace`]: time jumps to the next timer again.
pub fn fast_forward() {
    if let Some(pacer) = PACER.take() {
        pacer.abort();
    }
}

/// Keeps paused time from jumping until the result is dropped, for a wait on a thread other than
/// tokio's. Paced time goes on.
pub fn hold_time() -> impl Send {
    let (guard, mut released) = mpsc::channel::<()>(1);
    tokio::task::spawn_blocking(move || released.blocking_recv());
    guard
}

fn start_pacer() -> JoinHandle<()> {
    let (ticker, mut ticks) = mpsc::channel(1);
    // Paused time does not jump while a blocking task runs.
    tokio::task::spawn_blocking(move || {
        while ticker.blocking_send(()).is_ok() {
            std::thread::sleep(STEP);
        }
    });
    tokio::spawn(async move {
        let mut last = std::time::Instant::now();
        while ticks.recv().await.is_some() {
            let before = std::mem::replace(&mut last, std::time::Instant::now());
            tokio::time::advance((last - before).min(STEP_MAX)).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::{sleep, timeout};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn a_seeded_environment_shows_paused_time_to_every_thread() {
        let clock = Env::seeded(1).clock;
        let wall_ms = clock.wall_ms();
        clock.sleep(HOUR).await;
        let seen = std::thread::spawn(move || (clock.now(), clock.wall_ms()));
        assert_eq!(seen.join().unwrap(), (HOUR, wall_ms + 3_600_000));
    }

    #[test]
    fn without_a_runtime_only_the_test_moves_the_clock() {
        let clock = TestClock::at(5);
        clock.advance(HOUR);
        futures::executor::block_on(clock.sleep(HOUR));
        assert_eq!((clock.now(), clock.wall_ms()), (2 * HOUR, 7_200_005));
    }

    #[tokio::test(start_paused = true)]
    async fn held_time_waits_for_a_thread() {
        let (held, (done, work)) = (hold_time(), oneshot::channel());
        std::thread::spawn(move || {
            std::thread::sleep(STEP_MAX);
            done.send(())
        });
        timeout(STEP, work).await.unwrap().unwrap();
        drop(held);
        sleep(1000 * HOUR).await;
    }

    #[tokio::test(start_paused = true)]
    async fn paced_time_waits_for_threads_and_leaves_out_stalls() {
        pace();
        let (began, stall) = (Instant::now(), 40 * STEP_MAX);
        sleep(STEP).await;
        std::thread::sleep(stall);
        sleep(STEP).await;
        assert!(began.elapsed() < stall);

        let (done, work) = oneshot::channel();
        std::thread::spawn(move || {
            std::thread::sleep(STEP_MAX);
            done.send(())
        });
        timeout(HOUR, work).await.unwrap().unwrap();
        fast_forward();
        sleep(1000 * HOUR).await;
    }
}
