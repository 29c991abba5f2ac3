//! Limits the bytes of large transfers that the gateway works on at the same time (PROTOCOLS 16).
//!
//! Many clients take turns with runs and pieces of full size. If all of them proceeded at once,
//! each would need either small requests, whose fixed costs add up, or more buffers than the pool
//! and the CPU caches hold.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::env::Clock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::within;

/// A turn that waits this long for a client or a slow drive is given up.
pub(super) const TURN_MAX: Duration = Duration::from_millis(200);

/// The capacity is divided into this many parts, so that it can change between calls.
const PARTS: u32 = 1 << 20;

/// A first-in, first-out queue of transfers.
pub(super) struct Admission(Arc<Semaphore>);

/// Permission for one transfer; the next one is admitted when this is dropped.
pub(crate) struct Turn {
    _parts: Option<OwnedSemaphorePermit>,
}

impl Admission {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(PARTS as usize)))
    }

    /// Waits until a transfer of `bytes` fits beside the others into `capacity` bytes. A transfer
    /// that exceeds the capacity runs alone.
    pub(super) async fn admit(&self, bytes: u64, capacity: u64) -> Turn {
        let parts = bytes.saturating_mul(PARTS.into()) / capacity.max(1);
        let parts = u32::try_from(parts).map_or(PARTS, |parts| parts.min(PARTS));
        // The semaphore is never closed.
        let parts = Arc::clone(&self.0).acquire_many_owned(parts).await.ok();
        Turn { _parts: parts }
    }
}

/// Awaits `future`, and gives up `turn` if that takes longer than [`TURN_MAX`].
pub(super) async fn wait_in_turn<T>(
    clock: &dyn Clock,
    turn: &mut Option<Turn>,
    future: impl Future<Output = T>,
) -> T {
    let mut future = pin!(future);
    if turn.is_some()
        && let Some(output) = within(clock, TURN_MAX, &mut future).await
    {
        return output;
    }
    *turn = None;
    future.await
}

#[cfg(test)]
mod tests {
    use enfilade_meta::env::Env;
    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_transfer_that_waits_long_passes_its_turn_on() {
        let (admission, env) = (Admission::new(), Env::seeded(1));
        let mut turn = Some(admission.admit(100, 100).await);
        wait_in_turn(&*env.clock, &mut turn, env.clock.sleep(TURN_MAX / 2)).await;
        assert!(turn.is_some());
        let next = within(&*env.clock, 100 * TURN_MAX, admission.admit(100, 100));
        assert!(wait_in_turn(&*env.clock, &mut turn, next).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_beyond_the_capacity_wait_and_start_in_order() {
        let admission = Admission::new();
        let first = admission.admit(60, 100).await;
        let mut second = pin!(admission.admit(60, 100));
        let mut third = pin!(admission.admit(1, 100));
        assert!(poll!(&mut second).is_pending());
        assert!(poll!(&mut third).is_pending());
        drop(first);
        let second = poll!(&mut second);
        assert!(second.is_ready() && poll!(&mut third).is_ready());
    }

    #[test]
    fn the_capacity_may_change_and_an_oversized_transfer_runs_alone() {
        let admission = Admission::new();
        let turn = |bytes, capacity| admission.admit(bytes, capacity).now_or_never();
        for (capacity, expected) in [(100, 10), (200, 20), (5, 1), (0, 1)] {
            let turns: Vec<_> = std::iter::from_fn(|| turn(10, capacity)).collect();
            assert_eq!(turns.len(), expected, "{capacity}");
        }
    }
}
