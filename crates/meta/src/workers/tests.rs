//! Tests of the supervisor, on paused time. Metrics are process-wide: each test has its own names.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{BACKOFF_MAX, BACKOFF_MIN, PANICS, Supervisor, UP};
use crate::testing::TestClock;

const MOMENT: Duration = Duration::from_millis(10);

fn supervisor() -> Supervisor {
    let clock = TestClock::at(0);
    Supervisor::new(clock, CancellationToken::new())
}

/// The liveness gauge and the panic counter of a worker.
fn up_and_panics(name: &str) -> (i64, u64) {
    let up = UP.with_label_values(&[name]);
    let panics = PANICS.with_label_values(&[name]);
    (up.get(), panics.get())
}

/// Spawns a worker whose n-th run panics after `runs[n]`, and which returns when these are used
/// up. Returns the second at which each run starts.
fn spawn_failing(
    workers: &Supervisor,
    name: &'static str,
    runs: Vec<Duration>,
) -> Arc<Mutex<Vec<u64>>> {
    let starts = Arc::new(Mutex::new(Vec::new()));
    let (log, clock) = (Arc::clone(&starts), Arc::clone(&workers.clock));
    let mut runs = runs.into_iter();
    workers.spawn(name, move || {
        log.lock().push(clock.now().as_secs());
        let run = runs.next();
        async move {
            if let Some(time) = run {
                sleep(time).await;
                panic!("injected");
            }
        }
    });
    starts
}

/// Spawns a worker that ignores the stop token. The token is cancelled when the worker is dropped.
fn spawn_endless(workers: &Supervisor, name: &'static str) -> CancellationToken {
    let dropped = CancellationToken::new();
    let token = dropped.clone();
    workers.spawn(name, move || {
        let guard = token.clone().drop_guard();
        async move {
            let _guard = guard;
            std::future::pending::<()>().await;
        }
    });
    dropped
}

#[tokio::test(start_paused = true)]
async fn a_panicking_worker_restarts_with_bounded_backoff_until_it_returns() {
    let workers = supervisor();
    let starts = spawn_failing(&workers, "test_backoff", vec![Duration::ZERO; 8]);
    sleep(BACKOFF_MAX * 10).await;
    assert_eq!(*starts.lock(), [0, 1, 3, 7, 15, 31, 63, 123, 183]);
    assert_eq!(up_and_panics("test_backoff"), (1, 8));
}

#[tokio::test(start_paused = true)]
async fn a_long_run_resets_the_backoff() {
    let workers = supervisor();
    let runs = vec![Duration::ZERO, Duration::ZERO, BACKOFF_MAX];
    let starts = spawn_failing(&workers, "test_reset", runs);
    sleep(BACKOFF_MAX * 2).await;
    assert_eq!(*starts.lock(), [0, 1, 3, 64]);
}

#[tokio::test(start_paused = true)]
async fn the_gauge_is_zero_while_any_instance_waits_for_its_restart() {
    let workers = supervisor();
    spawn_failing(&workers, "test_gauge", vec![Duration::ZERO]);
    spawn_failing(&workers, "test_gauge", vec![BACKOFF_MIN / 2]);
    assert_eq!(up_and_panics("test_gauge"), (1, 0));
    sleep(MOMENT).await;
    assert_eq!(up_and_panics("test_gauge"), (0, 1));
    sleep(BACKOFF_MIN).await;
    assert_eq!(up_and_panics("test_gauge"), (0, 2));
    sleep(BACKOFF_MIN).await;
    assert_eq!(up_and_panics("test_gauge"), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_factory_is_caught() {
    let workers = supervisor();
    let mut calls = 0;
    workers.spawn("test_factory", move || {
        calls += 1;
        assert!(calls > 1, "injected");
        std::future::ready(())
    });
    sleep(BACKOFF_MAX).await;
    assert_eq!(up_and_panics("test_factory"), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_running_workers_and_skips_pending_restarts() {
    let workers = supervisor();
    let starts = spawn_failing(&workers, "test_skipped", vec![Duration::ZERO]);
    let stop = workers.stop.clone();
    workers.spawn("test_slow", move || {
        let stop = stop.clone();
        async move {
            stop.cancelled().await;
            sleep(MOMENT).await;
        }
    });
    sleep(MOMENT).await;
    workers.shutdown().await;
    assert!((MOMENT * 2..BACKOFF_MIN).contains(&workers.clock.now()));
    assert_eq!(*starts.lock(), [0]);
    assert_eq!(up_and_panics("test_skipped"), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn abort_ends_a_worker_that_ignores_the_stop_token() {
    let workers = supervisor();
    let dropped = spawn_endless(&workers, "test_abort");
    sleep(MOMENT).await;
    assert!(!dropped.is_cancelled());
    workers.abort();
    workers.shutdown().await;
    assert!(dropped.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn dropping_the_supervisor_aborts_its_workers() {
    let workers = supervisor();
    let dropped = spawn_endless(&workers, "test_drop");
    sleep(MOMENT).await;
    drop(workers);
    sleep(MOMENT).await;
    assert!(dropped.is_cancelled());
}
