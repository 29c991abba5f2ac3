//! Waits out a failure of a remote in the middle of a transfer, which then keeps what it has moved.

use std::time::Duration;

use enfilade_meta::env::Env;
use enfilade_net::Backoff;

/// The time without progress after which a job gives up a transfer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The failures of one transfer since its last progress.
pub(crate) struct Patience {
    patience: Duration,
    /// The time of the first failure.
    since: Option<Duration>,
    backoff: Backoff,
}

impl Patience {
    pub(crate) const fn new(patience: Duration) -> Self {
        Self {
            patience,
            since: None,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
        }
    }

    /// Limits its patience.
    pub(crate) fn at_most(self, patience: Duration) -> Self {
        Self::new(self.patience.min(patience))
    }

    /// Records progress.
    pub(crate) const fn reset(&mut self) {
        self.since = None;
        self.backoff.reset();
    }

    /// Records a failure, and returns the pause before the next attempt; `None` to give up.
    pub(crate) fn next(&mut self, env: &Env) -> Option<Duration> {
        self.pause(env.clock.now(), env.random.next_u64())
    }

    fn pause(&mut self, now: Duration, random: u64) -> Option<Duration> {
        let since = *self.since.get_or_insert(now);
        (now.saturating_sub(since) < self.patience).then(|| self.backoff.failed_with_jitter(random))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_until_patience_ends_and_progress_renews_it() {
        let (mut backoff, mut now) = (Patience::new(PATIENCE), Duration::ZERO);
        for _ in 0..2 {
            let mut pauses = Vec::new();
            while let Some(pause) = backoff.pause(now, 0) {
                // This jitter halves each pause.
                let pause = 2 * pause;
                now += pause;
                pauses.push(pause.as_secs());
            }
            assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 30, 30, 30, 30, 30]);
            backoff.reset();
        }
    }
}
