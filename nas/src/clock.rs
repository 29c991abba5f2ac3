//! Notices steps of the wall clock. After a step forward, an upload would look older than a
//! metadata backup that does not cover it.

use std::time::Instant;

/// A smaller difference between the two clocks may come from the delay between their readings.
const STEP_MIN_MS: u64 = 500;

/// The wall clock, as compared with the monotonic one.
pub(crate) struct Steps {
    /// The last readings of both.
    seen: (u64, Instant),
    /// The wall time at which the last step was noticed.
    noticed_ms: u64,
}

impl Steps {
    pub(crate) const fn new(now_ms: u64, now: Instant) -> Self {
        Self {
            seen: (now_ms, now),
            noticed_ms: 0,
        }
    }

    /// The latest time, by the present clock, at which a past event dated `ms` may have happened.
    pub(crate) fn latest_ms(&mut self, ms: u64, now_ms: u64, now: Instant) -> u64 {
        let (then_ms, then) = std::mem::replace(&mut self.seen, (now_ms, now));
        let expected_ms = then_ms + now.duration_since(then).as_millis() as u64;
        if now_ms.abs_diff(expected_ms) >= STEP_MIN_MS {
            self.noticed_ms = now_ms;
        }
        ms.max(self.noticed_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_event_before_a_step_counts_as_of_the_step() {
        let start = Instant::now();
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
