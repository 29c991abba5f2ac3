//! A clock for tests whose results must not depend on the speed of the machine.

use std::sync::Arc;
use std::time::Duration;

use enfilade_core::env::{Clock, Env};
use tokio::time::Instant;

/// Returns a seeded environment whose clock stops with [`tokio::time::pause`].
pub(crate) fn pausable_env(seed: u64) -> Env {
    Env {
        clock: Arc::new(RuntimeClock(Instant::now())),
        ..Env::seeded(seed)
    }
}

struct RuntimeClock(Instant);

#[async_trait::async_trait]
impl Clock for RuntimeClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }
}
