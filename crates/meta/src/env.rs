//! Time, randomness and threads: the only place that reads a clock or the system's random source.
//!
//! All other code takes an [`Env`], so that a simulation can replay a run from its seed. The
//! simulation is single-threaded, so work for other threads must go through [`spawn_blocking`],
//! `spawn_thread` or `produce`, and may wait only through `block_on`.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// A source of time.
#[async_trait]
pub trait Clock: Send + Sync + 'static {
    /// Monotonic time since a fixed point before the process's first call.
    fn now(&self) -> Duration;

    /// Wall-clock time in Unix milliseconds. Use it only for `LastModified`, logs, and loosely
    /// synchronized schedules across processes (PROTOCOLS 3).
    fn wall_ms(&self) -> u64;

    /// Sleeps for `time`.
    async fn sleep(&self, time: Duration);
}

/// A source of random bits.
pub trait Random: Send + Sync + 'static {
    /// 64 random bits.
    fn next_u64(&self) -> u64;

    /// 128 random bits.
    fn next_u128(&self) -> u128 {
        (u128::from(self.next_u64()) << 64) | u128::from(self.next_u64())
    }
}

/// The clock and random source that every component receives.
#[derive(Clone)]
pub struct Env {
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The random source.
    pub random: Arc<dyn Random>,
}

impl Env {
    /// The system clock, and a cryptographic generator per thread, seeded by the operating system.
    pub fn real() -> Self {
        Self {
            clock: Arc::new(MachineClock {
                start: Instant::now(),
            }),
            random: Arc::new(ThreadGenerator),
        }
    }

    /// The runtime's clock, which is virtual while tokio's time is paused, and a deterministic
    /// generator with this seed.
    pub fn seeded(seed: u64) -> Self {
        let clock = Self::real().clock;
        #[cfg(any(test, feature = "test-util"))]
        let clock: Arc<dyn Clock> = match tokio::runtime::Handle::try_current() {
            Ok(_) => crate::testing::TestClock::at(clock.wall_ms()),
            Err(_) => clock,
        };
        let random = Arc::new(Generator(Mutex::new(StdRng::seed_from_u64(seed))));
        Self { clock, random }
    }
}

struct MachineClock {
    start: Instant,
}

#[async_trait]
impl Clock for MachineClock {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}

/// Draws from the calling thread's generator, so that requests share no lock.
struct ThreadGenerator;

impl Random for ThreadGenerator {
    fn next_u64(&self) -> u64 {
        rand::rng().next_u64()
    }
}

/// One sequence for all threads, which a simulation can replay.
struct Generator(Mutex<StdRng>);

impl Random for Generator {
    fn next_u64(&self) -> u64 {
        self.0.lock().next_u64()
    }
}

/// Whether a simulation runs on this thread. Always false in a production build.
#[inline]
pub fn is_simulated() -> bool {
    cfg_select! {
        any(test, feature = "test-util") => crate::testing::simulation::is_running(),
        _ => false,
    }
}

/// The length of a page or a batch. A simulation may shorten it, so that little data takes several.
#[inline]
pub fn page<T: From<u8> + Ord>(len: T) -> T {
    #[cfg(any(test, feature = "test-util"))]
    if let Some(short) = crate::testing::simulation::PAGE_LEN.get() {
        return len.min(short.into());
    }
    len
}

/// A period that spares requests a failure, and on which no safety depends. A simulation may cut it
/// to nothing.
#[inline]
pub fn courtesy(period: Duration) -> Duration {
    #[cfg(any(test, feature = "test-util"))]
    if crate::testing::simulation::IS_HASTY.get() {
        return Duration::ZERO;
    }
    period
}

/// Whether a simulation has every log compacted, from the newest and whatever that gains.
#[inline]
pub fn compacts_eagerly() -> bool {
    cfg_select! {
        any(test, feature = "test-util") => crate::testing::simulation::COMPACTS_EAGERLY.get(),
        _ => false,
    }
}

/// Whether a simulation makes a request fail as if all its retries had: every third, for a time.
#[inline]
pub(crate) fn gives_up() -> bool {
    #[cfg(any(test, feature = "test-util"))]
    if let Some(count) = crate::testing::simulation::ATTEMPTS.get() {
        crate::testing::simulation::ATTEMPTS.set(Some(count + 1));
        return count.is_multiple_of(3);
    }
    false
}

/// Runs blocking work on the blocking thread pool, or as a coroutine in a simulation.
pub fn spawn_blocking<F, T>(work: F) -> JoinHandle<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    #[cfg(any(test, feature = "test-util"))]
    if is_simulated() {
        return tokio::spawn(crate::testing::simulation::thread(work));
    }
    tokio::task::spawn_blocking(work)
}

/// Starts a detached thread, or a coroutine in a simulation.
///
/// # Errors
/// When the thread cannot be spawned.
pub fn spawn_thread(name: String, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    if is_simulated() {
        // A host that is losing its power has no runtime.
        tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
        drop(spawn_blocking(work));
        return Ok(());
    }
    std::thread::Builder::new().name(name).spawn(work).map(drop)
}

/// Waits for a future on a thread of [`spawn_blocking`] or `spawn_thread`.
pub fn block_on<F: Future>(future: F) -> F::Output {
    #[cfg(any(test, feature = "test-util"))]
    if is_simulated() {
        return crate::testing::simulation::block_on(future);
    }
    futures::executor::block_on(future)
}

/// A producer's output callback. It returns `Break` once the receiver is dropped.
pub type Give<'a, T> = dyn FnMut(T) -> ControlFlow<()> + 'a;

/// Runs a producer on its own thread, buffering up to `ahead` items. In a simulation all items are
/// produced at once.
///
/// # Errors
/// When the thread cannot be spawned.
pub fn produce<T, F>(name: &str, ahead: usize, work: F) -> io::Result<mpsc::Receiver<T>>
where
    T: Send + 'static,
    F: FnOnce(&mut Give<'_, T>) + Send + 'static,
{
    #[cfg(any(test, feature = "test-util"))]
    if is_simulated() {
        return Ok(crate::testing::simulation::produce(work));
    }
    let (sender, items) = mpsc::channel(ahead);
    let run = move || {
        work(&mut |item| match sender.blocking_send(item) {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        });
    };
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(run)?;
    Ok(items)
}
