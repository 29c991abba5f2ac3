//! Gives client requests priority over jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use enfilade_meta::env::Clock;

/// Jobs always run in the first part of each period, which is their QoS share. Periods follow the
/// wall clock, so that all gateways leave the drives to clients at the same time.
const PERIOD_MS: u64 = 1000;

/// The interval at which a waiting job looks for a moment without requests.
const POLL_MS: u64 = 20;

/// Counts the client requests in flight on a gateway.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pacer(Arc<AtomicUsize>);

/// A client request, in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct ClientRequest(Pacer);

impl Pacer {
    pub(crate) fn request(&self) -> ClientRequest {
        self.0.fetch_add(1, Ordering::Relaxed);
        ClientRequest(self.clone())
    }

    /// Waits until no request is in flight or the jobs' `share` of the period, in percent, begins.
    /// Returns the time waited.
    pub(super) async fn wait(&self, clock: &dyn Clock, share: u8) -> Duration {
        let (share_ms, mut waited) = (PERIOD_MS * u64::from(share) / 100, 0);
        while self.0.load(Ordering::Relaxed) > 0 && waited + share_ms < PERIOD_MS {
            let phase = clock.wall_ms() % PERIOD_MS;
            if phase < share_ms {
                break;
            }
            let step = POLL_MS.min(PERIOD_MS - phase);
            clock.sleep(Duration::from_millis(step)).await;
            waited += step;
        }
        Duration::from_millis(waited)
    }
}

impl Drop for ClientRequest {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::testing::TestClock;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn jobs_wait_for_clients_outside_their_share() {
        let (pacer, clock) = (Pacer::default(), TestClock::at(7400));
        assert_eq!(pacer.wait(&*clock, 25).await, Duration::ZERO);
        let request = pacer.request();
        assert_eq!(pacer.wait(&*clock, 25).await, Duration::from_millis(600));
        assert_eq!(pacer.wait(&*clock, 25).await, Duration::ZERO);
        clock.sleep(Duration::from_millis(250)).await;
        assert_eq!(pacer.wait(&*clock, 50).await, Duration::ZERO);
        drop(request);
        assert_eq!(pacer.wait(&*clock, 25).await, Duration::ZERO);
    }
}
