//! Waits out a failure of a remote in the middle of a transfer, which then keeps what it has moved.

use std::time::Duration;

use enfilade_meta::env::Env;

/// The time without progress after which a job gives up a transfer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The failures of one transfer since its last progress.
pub(crate) struct Backoff {
    patience: Duration,
    /// The time of the first failure, and the limit of the latest pause.
    failing: Option<(Duration, Duration)>,
}

impl Backoff {
    pub(crate) const fn new(patience: Duration) -> Self {
        let failing = None;
        Self { patience, failing }
    }

    /// Limits its patience.
    pub(crate) fn at_most(self, patience: Duration) -> Self {
        Self::new(self.patience.min(patience))
    }

    /// Records progress.
    pub(crate) const fn reset(&mut self) {
        self.failing = None;
    }

    /// Records a failure, and returns the pause before the next attempt; `None` to give up.
    pub(crate) fn next(&mut self, env: &Env) -> Option<Duration> {
        let limit = self.limit(env.clock.now())?;
        // Transfers that were throttled together must not return together.
        Some(limit * (50 + (env.random.next_u128() % 51) as u32) / 100)
    }

    fn limit(&mut self, now: Duration) -> Option<Duration> {
        let (since, limit) = match self.failing {
            Some((since, limit)) => (since, PAUSE_MAX.min(2 * limit)),
            None => (now, PAUSE_MIN),
        };
        self.failing = Some((since, limit));
        (now.saturating_sub(since) < self.patience).then_some(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_until_patience_ends_and_progress_renews_it() {
        let (mut backoff, mut now) = (Backoff::new(PATIENCE), Duration::ZERO);
        for _ in 0..2 {
            let mut pauses = Vec::new();
            while let Some(pause) = backoff.limit(now) {
                now += pause;
                pauses.push(pause.as_secs());
            }
            assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 30, 30, 30, 30, 30]);
            backoff.reset();
        }
    }
}
