//! Memory budgets, which bound the bytes held by all uploads or by all reads (PROTOCOLS 16).
//!
//! A [`Lease`] enforces the bound. A [`Share`] is advice: it tells a request how much to lease so
//! that all requests fit, and shrinks in proportion as their number grows.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Clock;
use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::within;

/// How long a request may hold a lease while it waits for its client and others wait for budget.
pub(super) const CONTENDED_PATIENCE: Duration = Duration::from_millis(50);

/// A pool of bytes from which leases are taken.
pub(super) struct Budget {
    free: Arc<Semaphore>,
    total: u64,
    sharers: Arc<AtomicU64>,
    peak: AtomicU64,
    waiters: AtomicU64,
    /// Counts the leases that [`Budget::lease_in_turn`] has granted, and other signs of progress.
    turns: AtomicU64,
    gauge: Option<IntGauge>,
}

/// Bytes taken from a budget; released when dropped.
pub(super) struct Lease {
    permit: Mutex<OwnedSemaphorePermit>,
    gauge: Option<IntGauge>,
}

/// A request's claim to an equal part of a budget; withdrawn when dropped.
pub(super) struct Share {
    sharers: Arc<AtomicU64>,
    divided: u64,
}

impl Budget {
    /// Creates a budget. `gauge` tracks the leased bytes.
    pub(super) fn new(bytes: u64, gauge: IntGauge) -> Self {
        Self {
            gauge: Some(gauge),
            ..Self::private(bytes)
        }
    }

    /// Creates a budget of one request, for bytes that it has leased from a shared one.
    pub(super) fn private(bytes: u64) -> Self {
        let permits = usize::try_from(bytes).unwrap_or(usize::MAX);
        let permits = permits.min(Semaphore::MAX_PERMITS);
        Self {
            free: Arc::new(Semaphore::new(permits)),
            total: permits as u64,
            sharers: Arc::default(),
            peak: AtomicU64::new(0),
            waiters: AtomicU64::new(0),
            turns: AtomicU64::new(0),
            gauge: None,
        }
    }

    /// Bytes that are leased.
    pub(super) fn used(&self) -> u64 {
        let free = u64::try_from(self.free.available_permits()).unwrap_or(u64::MAX);
        self.total.saturating_sub(free)
    }

    /// The most bytes that were ever leased at the same time.
    #[cfg(test)]
    pub(super) fn peak(&self) -> u64 {
        self.peak.load(Ordering::Relaxed)
    }

    /// The capacity in bytes.
    pub(super) const fn total(&self) -> u64 {
        self.total
    }

    /// Counts a request among those that divide the budget. A request that waits for a slow client
    /// drops its share, so that it does not shrink the shares of the others.
    pub(super) fn share(&self) -> Share {
        self.sharers.fetch_add(1, Ordering::Relaxed);
        Share {
            sharers: Arc::clone(&self.sharers),
            divided: self.ample(),
        }
    }

    /// The part of the budget that requests may use above their minimum. The last quarter admits
    /// new requests while the others shrink to their new share.
    fn ample(&self) -> u64 {
        self.total / 4 * 3
    }

    /// Whether a request is waiting for a lease.
    pub(super) fn is_contended(&self) -> bool {
        self.waiters.load(Ordering::Relaxed) > 0
    }

    /// Leases `bytes` only if a quarter of the budget stays free. For requests above their minimum.
    pub(super) fn lease_ample(&self, bytes: u64) -> Option<Lease> {
        let ample = self.used().saturating_add(bytes) <= self.ample();
        if ample { self.lease_now(bytes) } else { None }
    }

    /// Leases `bytes` if they are available without waiting.
    pub(super) fn lease_now(&self, bytes: u64) -> Option<Lease> {
        let permit = Arc::clone(&self.free)
            .try_acquire_many_owned(self.clamp(bytes))
            .ok()?;
        Some(self.leased(permit))
    }

    /// Leases `bytes`, queuing for up to `wait`. The caller must hold no lease that depends on this
    /// one.
    pub(super) async fn lease(
        &self,
        clock: &dyn Clock,
        bytes: u64,
        wait: Duration,
    ) -> Option<Lease> {
        let _waiter = Waiter::new(&self.waiters);
        let acquire = Arc::clone(&self.free).acquire_many_owned(self.clamp(bytes));
        let permit = within(clock, wait, acquire).await?.ok()?;
        Some(self.leased(permit))
    }

    /// As [`Self::lease`], but gives up only when the queue has not advanced for `wait`. For
    /// requests whose holders proceed at the pace of slow clients.
    pub(super) async fn lease_in_turn(
        &self,
        clock: &dyn Clock,
        bytes: u64,
        wait: Duration,
    ) -> Option<Lease> {
        let _waiter = Waiter::new(&self.waiters);
        let mut acquire = pin!(Arc::clone(&self.free).acquire_many_owned(self.clamp(bytes)));
        loop {
            let turns = self.turns.load(Ordering::Relaxed);
            if let Some(permit) = within(clock, wait, &mut acquire).await {
                self.note_progress();
                return Some(self.leased(permit.ok()?));
            }
            if self.turns.load(Ordering::Relaxed) == turns {
                return None;
            }
        }
    }

    /// Tells the requests in [`Self::lease_in_turn`] that their queue is not stuck.
    pub(super) fn note_progress(&self) {
        self.turns.fetch_add(1, Ordering::Relaxed);
    }

    /// Limits a request to the capacity of the budget, and to the 4 GiB that one lease can hold.
    fn clamp(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.min(self.total)).unwrap_or(u32::MAX)
    }

    fn leased(&self, permit: OwnedSemaphorePermit) -> Lease {
        self.peak.fetch_max(self.used(), Ordering::Relaxed);
        Lease::new(permit, self.gauge.clone())
    }
}

impl Share {
    /// The bytes that the request may lease in total at present. A request whose minimum is larger
    /// leases its minimum.
    pub(super) fn bytes(&self) -> u64 {
        self.divided / self.sharers()
    }

    /// The number of requests that divide the budget, including this one.
    pub(super) fn sharers(&self) -> u64 {
        self.sharers.load(Ordering::Relaxed).max(1)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.sharers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a request as waiting until it is dropped.
struct Waiter<'a>(&'a AtomicU64);

impl<'a> Waiter<'a> {
    fn new(count: &'a AtomicU64) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Attaches `guard` to `bytes`: it is dropped with the last slice of the result.
pub(super) fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G> {
        bytes: Bytes,
        _guard: G,
    }
    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Guarded {
        bytes,
        _guard: guard,
    })
}

impl Lease {
    fn new(permit: OwnedSemaphorePermit, gauge: Option<IntGauge>) -> Self {
        let bytes = count(permit.num_permits());
        let permit = Mutex::new(permit);
        let lease = Self { permit, gauge };
        lease.add_to_gauge(bytes);
        lease
    }

    fn add_to_gauge(&self, bytes: i64) {
        if let Some(gauge) = &self.gauge {
            gauge.add(bytes);
        }
    }

    /// Releases all but `bytes`.
    pub(super) fn shrink_to(&self, bytes: u64) {
        let held = self.permit.lock().num_permits();
        let keep = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.release(held.saturating_sub(keep));
    }

    /// Releases up to `bytes`.
    pub(super) fn release(&self, bytes: usize) {
        drop(self.split(bytes as u64));
    }

    /// Moves up to `bytes` into a separate lease.
    pub(super) fn split(&self, bytes: u64) -> Option<Self> {
        let mut permit = self.permit.lock();
        let bytes = usize::try_from(bytes)
            .unwrap_or(usize::MAX)
            .min(permit.num_permits());
        let part = permit.split(bytes)?;
        self.add_to_gauge(-count(bytes));
        Some(Self::new(part, self.gauge.clone()))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let held = self.permit.lock().num_permits();
        self.add_to_gauge(-count(held));
    }
}

fn count(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use enfilade_meta::env::Env;
    use futures::future::join_all;

    use super::*;

    fn budget(bytes: u64) -> Budget {
        Budget::new(bytes, IntGauge::new("leased", "Leased bytes").unwrap())
    }

    #[test]
    fn a_share_shrinks_in_proportion_and_recovers() {
        let budget = budget(1600);
        let first = budget.share();
        let mut others = Vec::new();
        for expected in [1200, 600, 400, 300, 240] {
            assert_eq!(first.bytes(), expected);
            others.push(budget.share());
        }
        others.clear();
        assert_eq!(first.bytes(), 1200);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_its_turn_as_long_as_the_queue_advances() {
        let (budget, env) = (budget(1), Env::seeded(1));
        let second = Duration::from_secs(1);
        let request = || async {
            let lease = budget.lease_in_turn(&*env.clock, 1, 3 * second).await;
            env.clock.sleep(2 * second).await;
            lease.is_some()
        };
        assert_eq!(join_all((0..20).map(|_| request())).await, [true; 20]);
        let _stuck = budget.lease_now(1).unwrap();
        assert!(!request().await);
    }

    #[test]
    fn a_budget_may_exceed_four_gibibytes() {
        let budget = budget(9 << 30);
        let leases: Vec<_> = std::iter::from_fn(|| budget.lease_now(1 << 30)).collect();
        assert_eq!((leases.len(), budget.used()), (9, 9 << 30));
    }
}
