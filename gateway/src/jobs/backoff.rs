//! Waits out a failure of a remote in the middle of a transfer, which then keeps what it has sent.

use std::time::Duration;

use super::state::{BACKOFF_MAX, BACKOFF_MIN};
use super::{JobError, TaskContext};

/// The time without progress after which a transfer is given up.
const PATIENCE: Duration = Duration::from_secs(180);

/// The failures of one transfer since its last progress.
#[derive(Default)]
pub(crate) struct Backoff {
    /// The time of the first failure, and the limit of the latest pause.
    failing: Option<(Duration, Duration)>,
}

impl Backoff {
    /// Records progress.
    pub(crate) const fn reset(&mut self) {
        self.failing = None;
    }

    /// Pauses before the next attempt. The caller should hold no shared memory meanwhile.
    ///
    /// # Errors
    /// `error`, once the transfer is to be given up; `Interrupted` if the task is stopped.
    pub(crate) async fn wait(
        &mut self,
        task: &TaskContext,
        error: JobError,
    ) -> Result<(), JobError> {
        let env = &task.store().env;
        let limit = self.next(env.clock.now()).ok_or(error)?;
        // Transfers that were throttled together must not return together.
        let percent = 50 + (env.random.next_u128() % 51) as u32;
        let pause = env.clock.sleep(limit * percent / 100);
        let paused = task.stop.run_until_cancelled(pause).await;
        paused.ok_or(JobError::Interrupted)
    }

    fn next(&mut self, now: Duration) -> Option<Duration> {
        let (since, limit) = match self.failing {
            Some((since, limit)) => (since, BACKOFF_MAX.min(2 * limit)),
            None => (now, BACKOFF_MIN),
        };
        self.failing = Some((since, limit));
        (now.saturating_sub(since) < PATIENCE).then_some(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_until_patience_ends_and_progress_renews_it() {
        let (mut backoff, mut now) = (Backoff::default(), Duration::ZERO);
        for _ in 0..2 {
            let mut pauses = Vec::new();
            while let Some(pause) = backoff.next(now) {
                now += pause;
                pauses.push(pause.as_secs());
            }
            assert_eq!(pauses, [0, 1, 2, 4, 8, 16, 30, 30, 30, 30, 30]);
            backoff.reset();
        }
    }
}
