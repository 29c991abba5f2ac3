//! The pauses between attempts at something that keeps failing.

use std::time::Duration;

/// Pauses that double up to a limit. The caller sleeps, so that any clock serves.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            failures: 0,
        }
    }

    /// The pause after `earlier` failures in a row, for a caller that stores that number.
    pub fn after(&self, earlier: u32) -> Duration {
        let factor = 2_u32.saturating_pow(earlier);
        self.first.saturating_mul(factor).min(self.longest)
    }

    /// The pause that the next failure will cause.
    pub fn upcoming(&self) -> Duration {
        self.after(self.failures)
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub fn failed(&mut self) -> Duration {
        let pause = self.upcoming();
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Like [`Self::failed`], but `random` takes off up to half, so that callers who failed
    /// together do not return together.
    pub fn failed_with_jitter(&mut self, random: u64) -> Duration {
        let half = u64::try_from(self.failed().as_micros() / 2).unwrap_or(u64::MAX);
        Duration::from_micros(half.saturating_add(random % half.max(1)))
    }

    /// Starts again with the first pause.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
        for _ in 0..2 {
            let pauses: Vec<_> = (0..6).map(|_| backoff.failed().as_secs()).collect();
            assert_eq!(pauses, [1, 2, 4, 8, 10, 10]);
            backoff.reset();
        }
        assert_eq!(backoff.after(u32::MAX), Duration::from_secs(10));
    }

    #[test]
    fn jitter_takes_off_at_most_half() {
        let second = Duration::from_secs(1);
        for random in [0, 499_999, 500_000, u64::MAX] {
            let pause = Backoff::new(second, second).failed_with_jitter(random);
            assert!((second / 2..=second).contains(&pause), "{pause:?}");
        }
    }
}
