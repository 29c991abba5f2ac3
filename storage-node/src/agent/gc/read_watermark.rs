//! What may still be read though it is dead, as the root leader says (PROTOCOLS 20).

use std::time::Duration;

use crate::agent::Context;

/// The longest that anything dead is kept for reads.
const SPARE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Dead blobs that were younger than `age` at a time are to be kept.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadWatermark {
    at: Duration,
    age: Duration,
}

impl Context {
    /// Notes what the root leader said when it was asked at a time.
    pub(crate) fn set_spare(&self, at: Duration, age: Duration) {
        let mut spare = self.spare.lock();
        *spare = Some(ReadWatermark { at, age });
    }

    /// Dead blobs that are younger than this are to be kept; none: nobody has said. What was not
    /// heard of since is taken to have begun, and to go on.
    pub(crate) fn spare(&self) -> Option<Duration> {
        let spare = *self.spare.lock();
        let ReadWatermark { at, age } = spare?;
        let since = self.now().saturating_sub(at);
        Some(age.saturating_add(since).min(SPARE_MAX))
    }

    /// Waits until what is dead now can be dropped: after a grace, when no read runs that began
    /// before.
    pub(crate) async fn reads_ended(&self, grace: Duration) {
        let (host, dead) = (self.node.host(), self.now());
        host.env.clock.sleep(grace).await;
        let age = || self.now().saturating_sub(dead);
        while self.spare().is_none_or(|spare| spare > age()) && age() < SPARE_MAX {
            host.env.clock.sleep(host.settings.garbage_interval).await;
        }
    }
}
