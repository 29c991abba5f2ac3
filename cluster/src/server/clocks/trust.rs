//! How far the only voter believes its wall clock (PROTOCOLS 3).

use std::time::Duration;

/// A running replica follows a smaller jump by itself, such as the first step of a time service.
const JUMP_MAX_MS: u64 = 3_600_000;

/// The longest stop that counts without a confirmation: a long weekend.
const STOP_MAX: Duration = Duration::from_secs(4 * 86_400);

/// The stored time is rewritten once it is off by this much.
pub(super) const DRIFT_MAX_MS: u64 = 300_000;

/// A stop seems longer than it was, by the drift and by the time since root's last tick.
const STOP_MAX_MS: u64 = STOP_MAX.as_millis() as u64 + 2 * DRIFT_MAX_MS;

/// A Unix time, and the monotonic time at which it held.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    pub(super) ms: u64,
    pub(super) at: Duration,
}

impl Mark {
    pub(super) fn ms_at(self, now: Duration) -> u64 {
        let elapsed = now.saturating_sub(self.at);
        self.ms.saturating_add(elapsed.as_millis() as u64)
    }
}

/// The latest time that was trusted, and how far the wall clock may be ahead of it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Trust {
    latest: Mark,
    /// The process has started since, so a stop of unknown length follows `latest`. That allowance
    /// is spent only once the clock shows a plausible time.
    is_after_stop: bool,
    /// Since when the clock has been far behind `latest`.
    behind_since: Option<Duration>,
}

impl Trust {
    /// Trust in a time since which the monotonic clock has kept running.
    pub(super) const fn running(latest: Mark) -> Self {
        Self {
            latest,
            is_after_stop: false,
            behind_since: None,
        }
    }

    /// Trust in a time that does not include the last stop.
    pub(super) const fn after_stop(latest: Mark) -> Self {
        Self {
            is_after_stop: true,
            ..Self::running(latest)
        }
    }

    pub(super) const fn is_after_stop(self) -> bool {
        self.is_after_stop
    }

    pub(super) fn latest_ms(self, now: Duration) -> u64 {
        self.latest.ms_at(now)
    }

    pub(super) fn has_jumped(self, wall: Mark) -> bool {
        let allowed = match self.is_after_stop {
            true => STOP_MAX_MS,
            false => JUMP_MAX_MS,
        };
        wall.ms > self.latest_ms(wall.at).saturating_add(allowed)
    }

    /// The time that a wall clock shows, unless it has jumped ahead.
    pub(super) fn trusted_ms(self, wall: Mark) -> u64 {
        match self.has_jumped(wall) {
            true => self.latest_ms(wall.at),
            false => wall.ms,
        }
    }

    /// The trust after a reading of the wall clock.
    ///
    /// A clock that has gone back erases nothing early, so erasure follows it. But it may be the
    /// wrong one, as after the loss of its battery, and its correction must not pass for a jump.
    /// The later time is therefore remembered for a while.
    pub(super) fn after(self, wall: Mark) -> Self {
        if self.has_jumped(wall) {
            return self;
        }
        let is_behind = wall.ms.saturating_add(JUMP_MAX_MS) < self.latest_ms(wall.at);
        let since = self.behind_since.unwrap_or(wall.at);
        match is_behind && wall.at.saturating_sub(since) < STOP_MAX {
            true => Self {
                behind_since: Some(since),
                ..self
            },
            false => Self::running(wall),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const START: Mark = mark(0, 0);

    /// A clock that shows `shown` hours after the start, when `passed` hours have passed.
    const fn mark(shown: i64, passed: u64) -> Mark {
        Mark {
            ms: (500_000 + shown).cast_unsigned() * HOUR_MS,
            at: Duration::from_millis(passed * HOUR_MS),
        }
    }

    #[test]
    fn a_stop_allows_four_days_and_only_once() {
        let started = Trust::after_stop(START);
        assert_eq!(started.trusted_ms(mark(96, 0)), mark(96, 0).ms);
        assert_eq!(started.trusted_ms(mark(97, 0)), START.ms);
        assert!(started.after(mark(24, 0)).has_jumped(mark(48, 0)));
    }

    #[test]
    fn the_stop_still_counts_when_a_wrong_date_is_corrected() {
        for wrong in [-400_000, -2, 97, 90_000] {
            let trust = Trust::after_stop(START).after(mark(wrong, 0));
            assert!(!trust.has_jumped(mark(73, 1)), "{wrong}");
            assert!(trust.has_jumped(mark(98, 1)), "{wrong}");
        }
    }

    #[test]
    fn a_clock_that_stays_behind_for_four_days_is_taken_to_be_right() {
        let behind = Trust::running(START).after(mark(-1000, 0));
        assert_eq!(behind.trusted_ms(mark(-1000, 0)), mark(-1000, 0).ms);
        assert!(!behind.after(mark(-905, 95)).has_jumped(mark(95, 95)));
        assert!(behind.after(mark(-904, 96)).has_jumped(mark(96, 96)));
    }
}
