//! The time of a volume, and the steps of its wall clock.

use std::time::{Duration, Instant, SystemTime};

use crate::mark::Time;

pub(crate) trait Clock: Send + Sync {
    /// The wall time.
    fn now(&self) -> Time;
    /// The monotonic time since some start.
    fn elapsed(&self) -> Duration;
    fn sleep(&self, time: Duration);

    fn now_ms(&self) -> u64 {
        self.now().ms()
    }
}

pub(crate) struct SystemClock(Instant);

impl SystemClock {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Time {
        SystemTime::now().into()
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

/// A smaller difference between the two clocks may come from the delay between their readings.
const STEP_MIN_MS: u64 = 500;

/// The wall clock, as compared with the monotonic one. After a step forward, an upload would look
/// older than a metadata backup that does not cover it.
pub(crate) struct Steps {
    /// The last readings of both.
    seen: (u64, Duration),
    /// The wall time at which the last step was noticed.
    noticed_ms: u64,
}

impl Steps {
    pub(crate) const fn new(now_ms: u64, now: Duration) -> Self {
        Self {
            seen: (now_ms, now),
            noticed_ms: 0,
        }
    }

    /// The latest time, by the present clock, at which a past event dated `ms` may have happened.
    pub(crate) fn latest_ms(&mut self, ms: u64, now_ms: u64, now: Duration) -> u64 {
        let (then_ms, then) = std::mem::replace(&mut self.seen, (now_ms, now));
        let expected_ms = then_ms + now.saturating_sub(then).as_millis() as u64;
        if now_ms.abs_diff(expected_ms) >= STEP_MIN_MS {
            self.noticed_ms = now_ms;
        }
        ms.max(self.noticed_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_before_a_step_counts_as_of_the_step() {
        let start = Duration::from_secs(7);
        let mut steps = Steps::new(1000, start);
        let mut latest =
            |ms, now_ms, second| steps.latest_ms(ms, now_ms, start + Duration::from_secs(second));
        assert_eq!(latest(1500, 2000, 1), 1500);
        assert_eq!(latest(1500, 90_000, 2), 90_000);
        assert_eq!(latest(1500, 91_000, 3), 90_000);
        assert_eq!(latest(90_500, 92_000, 4), 90_500);
        // The clock is corrected.
        assert_eq!(latest(1500, 6000, 5), 6000);
    }
}
