//! The passage of one request through the gates of its tenants.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use enfilade_meta::api::qos::{REQUEST_WORK, Resource};
use enfilade_meta::env::Clock;

use super::tenant::Tenant;

/// A request that has not begun after this long is refused. Clients commonly wait for a minute,
/// and a read must begin within the short grace period of garbage (PROTOCOLS 20).
pub(super) const WAIT_MAX: Duration = Duration::from_secs(20);

/// The bounds of a piece: the bytes of a body that are paid for at once. A large piece spares the
/// data path the cost of a pause.
const PIECE_MIN: u64 = 16 << 10;
const PIECE_MAX: u64 = 4 << 20;

/// A piece takes at most this many seconds at its rate, and one piece of every waiting body at
/// most `ROUND_SECONDS`.
const PIECE_SECONDS: f64 = 0.125;
const ROUND_SECONDS: f64 = 4.0;

/// The piece of a body whose gates only measure.
const MEASURED_PIECE: u64 = 256 << 10;

/// The most bytes of a job's step that count as work while no rate applies. A step may announce
/// gigabytes that it transfers over minutes.
const MEASURED_STEP_MAX: u64 = 16 << 20;

/// A queue with fewer callers is short.
const SHORT_QUEUE: usize = 32;

/// The bounds on delayed requests, which keep connections free for other tenants.
pub(super) struct WaitingRoom {
    pub(super) clock: Arc<dyn Clock>,
    connections: usize,
    waiting: AtomicUsize,
}

impl WaitingRoom {
    pub(super) fn new(clock: Arc<dyn Clock>, connections: usize) -> Self {
        Self {
            clock,
            connections,
            waiting: AtomicUsize::new(0),
        }
    }

    /// Whether a new request is refused if `ahead` callers wait at its gate. Short queues have
    /// more room, so that a few flooded tenants do not cause refusals for all others.
    fn is_full(&self, ahead: usize) -> bool {
        let quarter = self.connections.div_ceil(4);
        let quarters = if ahead < SHORT_QUEUE { 3 } else { 2 };
        ahead >= quarter || self.waiting.load(Ordering::Relaxed) >= quarters * quarter
    }
}

/// Counts a caller in the waiting room until it is dropped.
struct Seat<'a>(&'a AtomicUsize);

impl<'a> Seat<'a> {
    fn new(waiting: &'a AtomicUsize) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting)
    }
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The reason why a request was not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Throttled {
    #[error("The request waited too long for a limit or a share. Reduce the request rate")]
    TooLong,
    #[error("Too many requests are waiting for a limit or a share. Reduce the request rate")]
    TooMany,
}

/// The tenants that a request is charged to. The default charges nobody, and costs nothing.
#[derive(Clone, Default)]
pub(crate) struct Pass(pub(super) Option<Arc<Account>>);

/// The state of a request that is charged.
pub(super) struct Account {
    room: Arc<WaitingRoom>,
    /// The gates, in the order in which they are passed.
    gates: Vec<(Arc<Tenant>, Resource)>,
    /// The tenants whose metrics count the request.
    tenants: Vec<Arc<Tenant>>,
    /// The bytes that are paid for and not yet transferred.
    credit: AtomicU64,
    is_busy: AtomicBool,
}

impl Pass {
    /// A pass through the limits of `tenants`, and through the cap of the tenant in whose `share`
    /// the request counts.
    pub(super) fn new(
        room: &Arc<WaitingRoom>,
        mut tenants: Vec<Arc<Tenant>>,
        share: Option<Arc<Tenant>>,
    ) -> Self {
        let mut gates = Vec::new();
        for tenant in &tenants {
            let policy = tenant.policy();
            let gate = |resource| (Arc::clone(tenant), resource);
            gates.extend(policy.requests.map(|_| gate(Resource::Requests)));
            gates.extend(policy.bandwidth.map(|_| gate(Resource::Bytes)));
        }
        if let Some(share) = share {
            if !tenants.iter().any(|tenant| Arc::ptr_eq(tenant, &share)) {
                tenants.push(Arc::clone(&share));
            }
            gates.push((share, Resource::Work));
        }
        let account = |tenants| Account {
            room: Arc::clone(room),
            gates,
            tenants,
            credit: AtomicU64::new(0),
            is_busy: AtomicBool::new(false),
        };
        Self((!tenants.is_empty()).then(|| Arc::new(account(tenants))))
    }

    /// Waits until the request may begin, and pays for the first piece of a body of `len` bytes.
    ///
    /// # Errors
    /// When the wait or the queue is too long. The request is then not charged.
    pub(crate) async fn admit(&self, len: u64) -> Result<(), Throttled> {
        let Some(account) = &self.0 else {
            return Ok(());
        };
        // Boxed, so that requests without a policy do not carry this larger future.
        Box::pin(account.pay(1, len.min(account.piece()), true)).await?;
        account.count(1, 0);
        Ok(())
    }

    /// Pays for the first piece of a read of `len` bytes, before the read takes any buffer.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub(crate) async fn prepay(&self, len: u64) -> Result<(), Throttled> {
        let Some(account) = self.0.as_ref().filter(|_| len > 0) else {
            return Ok(());
        };
        let paid = Box::pin(account.pay(0, len.min(account.piece()), true)).await;
        paid.inspect_err(|_| self.refund_request())
    }

    /// The most bytes that a request should scan before it is charged. `None` if no rate applies.
    pub(crate) fn paced_piece(&self) -> Option<u64> {
        self.0.as_ref()?.paced_piece()
    }

    /// Waits until a request that has begun may scan `bytes` more, and charges them.
    pub(crate) async fn charge(&self, mut bytes: u64) {
        let Some(account) = &self.0 else { return };
        while bytes > 0 {
            if account.credit() == 0 {
                account.wait_for(0, bytes.min(account.piece())).await;
            }
            let paid = bytes.min(account.credit());
            account.spend(paid);
            bytes -= paid;
        }
    }

    /// Records whether the request waits for the cluster, and not for its client.
    pub(crate) fn set_busy(&self, is_busy: bool) {
        if let Some(account) = &self.0 {
            account.set_busy(is_busy);
        }
    }

    /// Takes back the charge for a request that was admitted and then refused.
    pub(crate) fn refund_request(&self) {
        if let Some(account) = &self.0 {
            account.refund(account.gates.len(), 1, 0);
        }
    }

    /// Waits until a job may take a step that transfers `bytes`. A job is never refused.
    pub(crate) async fn step(&self, bytes: u64) {
        let Some(account) = &self.0 else { return };
        let (mut requests, mut left) = (1, bytes);
        while requests > 0 || left > 0 {
            let (paid, covered) = match account.paced_piece() {
                Some(piece) => (left.min(piece), left.min(piece)),
                None => (left.min(MEASURED_STEP_MAX), left),
            };
            account.wait_for(requests, paid).await;
            account.spend(paid);
            account.count(requests, covered - paid);
            (requests, left) = (0, left - covered);
        }
    }
}

fn tokens(resource: Resource, requests: u64, bytes: u64) -> f64 {
    let tokens = match resource {
        Resource::Bytes => bytes,
        Resource::Requests => requests,
        Resource::Work => bytes + requests * REQUEST_WORK,
    };
    tokens as f64
}

/// The gates that a payment has passed. They are refunded unless it passes all.
struct Payment<'a> {
    account: &'a Account,
    passed: usize,
    requests: u64,
    bytes: u64,
}

impl Drop for Payment<'_> {
    fn drop(&mut self) {
        if self.passed < self.account.gates.len() {
            self.account.refund(self.passed, self.requests, self.bytes);
        }
    }
}

impl Account {
    /// The bytes to pay for at once.
    pub(super) fn piece(&self) -> u64 {
        self.paced_piece().unwrap_or(MEASURED_PIECE)
    }

    /// As [`Self::piece`], or `None` if no rate applies to bytes.
    fn paced_piece(&self) -> Option<u64> {
        let gates = self.gates.iter();
        let gates = gates.filter(|(_, resource)| *resource != Resource::Requests);
        let loads = gates.filter_map(|(tenant, resource)| tenant.gate(*resource).load());
        let pieces = loads.map(|(rate, waiters)| {
            let seconds = PIECE_SECONDS.min(ROUND_SECONDS / (waiters + 1) as f64);
            ((rate * seconds) as u64).clamp(PIECE_MIN, PIECE_MAX)
        });
        pieces.min()
    }

    pub(super) fn credit(&self) -> u64 {
        self.credit.load(Ordering::Relaxed)
    }

    /// Records the transfer of bytes that are paid for.
    pub(super) fn spend(&self, bytes: u64) {
        self.credit.fetch_sub(bytes, Ordering::Relaxed);
        self.count(0, bytes);
    }

    fn count(&self, requests: u64, bytes: u64) {
        for tenant in &self.tenants {
            tenant.metrics.requests.inc_by(requests);
            tenant.metrics.bytes.inc_by(bytes);
        }
    }

    /// Records whether the request waits for the cluster, and not for its client or a gate.
    pub(super) fn set_busy(&self, is_busy: bool) {
        if let Some((tenant, Resource::Work)) = self.gates.last()
            && self.is_busy.swap(is_busy, Ordering::Relaxed) != is_busy
        {
            tenant.count_busy(is_busy, self.room.clock.now());
        }
    }

    /// Pays for work that has begun, however long that takes.
    pub(super) async fn wait_for(&self, requests: u64, bytes: u64) {
        let paid = self.pay(requests, bytes, false).await;
        debug_assert!(paid.is_ok());
    }

    /// Passes all gates, and adds `bytes` to the credit.
    async fn pay(&self, requests: u64, bytes: u64, may_refuse: bool) -> Result<(), Throttled> {
        let (room, clock) = (&*self.room, &*self.room.clock);
        let deadline = clock.now() + WAIT_MAX;
        let mut payment = Payment {
            account: self,
            passed: 0,
            requests,
            bytes,
        };
        for (tenant, resource) in &self.gates {
            let (gate, tokens) = (tenant.gate(*resource), tokens(*resource, requests, bytes));
            let mut ticket = (tokens > 0.0).then(|| gate.ask(tokens, clock.now()));
            let mut seat = None;
            while let Some(Err(pause)) = ticket.as_mut().map(|one| one.try_pass(clock.now())) {
                let is_full = || gate.load().is_some_and(|(_, all)| room.is_full(all - 1));
                let asleep = clock.now();
                let refusal = match seat {
                    None => is_full().then_some(Throttled::TooMany),
                    Some(_) => (asleep >= deadline).then_some(Throttled::TooLong),
                };
                if let Some(refusal) = refusal.filter(|_| may_refuse) {
                    tenant.metrics.refusals.inc();
                    return Err(refusal);
                }
                seat.get_or_insert_with(|| Seat::new(&room.waiting));
                self.set_busy(false);
                clock.sleep(pause).await;
                let slept = clock.now().saturating_sub(asleep);
                tenant.metrics.delay.inc_by(slept.as_secs_f64());
            }
            payment.passed += 1;
        }
        self.credit.fetch_add(bytes, Ordering::Relaxed);
        self.set_busy(true);
        Ok(())
    }

    /// Refunds the first `gates`.
    fn refund(&self, gates: usize, requests: u64, bytes: u64) {
        for (tenant, resource) in self.gates.iter().take(gates) {
            let gate = tenant.gate(*resource);
            gate.refund(tokens(*resource, requests, bytes));
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set_busy(false);
        if self.credit() > 0 {
            self.refund(self.gates.len(), 0, self.credit());
        }
    }
}
