//! The read watermark from the root leader: which dead blobs in-flight reads may still need
//! (PROTOCOLS 20).

use std::time::Duration;

use crate::agent::Context;

/// The longest that a dead blob is kept for reads.
const SPARE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Blobs that had been dead for less than `age` at time `at` must be kept.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadWatermark {
    at: Duration,
    age: Duration,
}

impl Context {
    /// Records the root leader's response to a heartbeat sent at `at`.
    pub(crate) fn set_spare(&self, at: Duration, age: Duration) {
        let mut spare = self.spare.lock();
        *spare = Some(ReadWatermark { at, age });
    }

    /// Blobs that have been dead for less than this must be kept; `None` before the first response.
    /// The value grows between responses, because reads may have started since and still be
    /// running.
    pub(crate) fn spare(&self) -> Option<Duration> {
        let spare = *self.spare.lock();
        let ReadWatermark { at, age } = spare?;
        let since = self.now().saturating_sub(at);
        Some(age.saturating_add(since).min(SPARE_MAX))
    }

    /// Waits until blobs that are dead now can be deleted: the grace period has passed and all
    /// earlier reads have finished.
    pub(crate) async fn reads_ended(&self, grace: Duration) {
        let (host, dead) = (self.node.host(), self.now());
        host.env.clock.sleep(grace).await;
        let age = || self.now().saturating_sub(dead);
        while self.spare().is_none_or(|spare| spare > age()) && age() < SPARE_MAX {
            host.env.clock.sleep(host.settings.garbage_interval).await;
        }
    }
}
