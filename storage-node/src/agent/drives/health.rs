//! Derives a drive's state from its measurements, with hysteresis. Performs no I/O.
//!
//! A drive becomes slow after a period of high latency and recovers after a longer period of low
//! latency. Each relapse doubles the recovery period, so a flapping drive gets no new volumes. A
//! drive becomes full at the limit of PROTOCOLS 15 and recovers below the lower fill limit.

use std::time::Duration;

use enfilade_placement::DriveState;
use enfilade_placement::choose::FILL_LIMIT_PERCENT;

use crate::api::append::APPEND_BYTES_MAX;
use crate::settings::Settings;

/// The largest factor by which relapses extend the recovery period.
const RELAPSE_MAX: u32 = 16;

/// Measurements since the previous sample.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sample {
    /// Clock time of the sample.
    pub(crate) now: Duration,
    /// Mean I/O latency since the previous sample; `None` if the drive was idle.
    pub(crate) latency: Option<Duration>,
    /// How long the current operation has been in flight.
    pub(super) stuck: Duration,
    /// Capacity and usage in bytes.
    pub(crate) capacity: u64,
    pub(crate) used: u64,
}

/// Measures how long a drive has not responded, in rounds of its monitor. The clock would also
/// count a suspension of the whole machine, which is no fault of the drive.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HangTimer {
    /// How long no read has ended, while some are in flight.
    pub(super) reads: Duration,
    /// How long a write or a probe has been in flight.
    pub(super) others: Duration,
    read_progress: Option<u64>,
}

impl HangTimer {
    /// Adds a round. `busy` is the age of the oldest write or probe by the clock.
    pub(super) fn tick(&mut self, round: Duration, busy: Duration, reads: Option<u64>) -> Self {
        let before = std::mem::replace(&mut self.read_progress, reads);
        self.reads = match reads.is_some() && reads == before {
            true => self.reads + round,
            false => Duration::ZERO,
        };
        self.others = busy.min(self.others + round);
        *self
    }
}

/// The hysteresis state of one drive.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Health {
    full: bool,
    slow: bool,
    /// Start of the current streak: of high latency if the drive is not slow, otherwise of low
    /// latency.
    since: Option<Duration>,
    /// How often the drive became slow again shortly after recovering.
    relapses: u32,
    /// When the drive last recovered.
    quick_at: Option<Duration>,
}

impl Health {
    /// Applies a sample. Returns the new state and, unless it is healthy, the reason.
    pub(crate) fn judge(
        &mut self,
        sample: &Sample,
        settings: &Settings,
    ) -> (DriveState, Option<String>) {
        self.judge_speed(sample, settings);
        let limit = settings.append_limit(sample.capacity);
        // Appends that would cross the limit are rejected, so the drive is full one append earlier.
        let append = (APPEND_BYTES_MAX as u64).min(sample.capacity / 64);
        let some = u128::from(sample.capacity) * u128::from(FILL_LIMIT_PERCENT) / 100;
        if sample.used >= limit.saturating_sub(append) {
            self.full = true;
        } else if u128::from(sample.used) < some {
            self.full = false;
        }
        if self.full {
            let text = format!("{} of {} bytes are in use", sample.used, sample.capacity);
            return (DriveState::Full, Some(text));
        }
        if self.slow {
            let text = match sample.latency {
                _ if sample.stuck >= settings.slow_latency => {
                    format!(
                        "an I/O operation has been in flight for {} s",
                        sample.stuck.as_secs()
                    )
                }
                Some(latency) => format!("mean I/O latency is {} ms", latency.as_millis()),
                None => "I/O latency was high and has not stayed low for long enough".to_owned(),
            };
            return (DriveState::Slow, Some(text));
        }
        (DriveState::Healthy, None)
    }

    fn judge_speed(&mut self, sample: &Sample, settings: &Settings) {
        let measured = match (sample.latency, sample.stuck) {
            (None, Duration::ZERO) => return,
            (latency, stuck) => latency.unwrap_or_default().max(stuck),
        };
        // An in-flight operation below the threshold is inconclusive.
        let known = sample.latency.is_some() || measured >= settings.slow_latency;
        if !known {
            return;
        }
        let goes_on = match self.slow {
            false => measured >= settings.slow_latency,
            true => measured <= settings.quick_latency,
        };
        if !goes_on {
            self.since = None;
            return;
        }
        let begun = *self.since.get_or_insert(sample.now);
        let lasted = sample.now.saturating_sub(begun);
        let recovery = settings.quick_period * 2u32.saturating_pow(self.relapses).min(RELAPSE_MAX);
        if !self.slow && lasted >= settings.slow_period {
            let soon = self
                .quick_at
                .is_some_and(|at| sample.now.saturating_sub(at) < recovery * 2);
            self.relapses = if soon { self.relapses + 1 } else { 0 };
            (self.slow, self.since) = (true, None);
        } else if self.slow && lasted >= recovery {
            (self.slow, self.since) = (false, None);
            self.quick_at = Some(sample.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATE: Duration = Duration::from_secs(3);
    const QUICK: Duration = Duration::from_millis(5);
    const BETWEEN: Duration = Duration::from_secs(1);

    struct Drive {
        health: Health,
        now: u64,
    }

    impl Drive {
        fn new() -> Self {
            let (health, now) = (Health::default(), 0);
            Self { health, now }
        }

        /// So many seconds like this; the state after them.
        fn run(&mut self, seconds: u64, latency: Option<Duration>) -> DriveState {
            let mut state = DriveState::Healthy;
            for _ in 0..seconds {
                self.now += 1;
                let sample = Sample {
                    now: Duration::from_secs(self.now),
                    latency,
                    capacity: 100,
                    ..Sample::default()
                };
                state = self.health.judge(&sample, &Settings::default()).0;
            }
            state
        }
    }

    #[test]
    fn a_drive_is_slow_after_a_while_and_healthy_after_a_longer_one() {
        let mut drive = Drive::new();
        assert_eq!(drive.run(9, Some(LATE)), DriveState::Healthy);
        assert_eq!(drive.run(1, Some(QUICK)), DriveState::Healthy);
        assert_eq!(drive.run(10, Some(LATE)), DriveState::Healthy, "begun anew");
        assert_eq!(drive.run(1, Some(LATE)), DriveState::Slow);
        assert_eq!(drive.run(59, Some(QUICK)), DriveState::Slow);
        assert_eq!(drive.run(1, Some(BETWEEN)), DriveState::Slow);
        assert_eq!(drive.run(60, Some(QUICK)), DriveState::Slow, "begun anew");
        assert_eq!(drive.run(1, Some(QUICK)), DriveState::Healthy);
    }

    /// PROTOCOLS 23.
    #[test]
    fn a_drive_that_flaps_stays_slow_for_longer_and_longer() {
        let mut drive = Drive::new();
        for recovery in [60, 120, 240] {
            assert_eq!(drive.run(11, Some(LATE)), DriveState::Slow);
            assert_eq!(drive.run(recovery, Some(QUICK)), DriveState::Slow);
            assert_eq!(drive.run(1, Some(QUICK)), DriveState::Healthy);
        }
        // After a long good time it is forgiven.
        drive.run(10_000, Some(QUICK));
        assert_eq!(drive.run(11, Some(LATE)), DriveState::Slow);
        assert_eq!(drive.run(61, Some(QUICK)), DriveState::Healthy);
    }

    #[test]
    fn an_idle_drive_stays_what_it_is_and_a_hanging_one_is_slow() {
        let mut drive = Drive::new();
        assert_eq!(drive.run(100, None), DriveState::Healthy);
        let mut state = DriveState::Healthy;
        for stuck in 1..=20 {
            drive.now += 1;
            let sample = Sample {
                now: Duration::from_secs(drive.now),
                stuck: Duration::from_secs(stuck),
                capacity: 100,
                ..Sample::default()
            };
            state = drive.health.judge(&sample, &Settings::default()).0;
        }
        assert_eq!(state, DriveState::Slow);
        assert_eq!(drive.run(1000, None), DriveState::Slow);
    }

    /// PROTOCOLS 25.
    #[test]
    fn a_hang_is_timed_in_rounds_and_ends_with_any_progress() {
        let (mut timer, second) = (HangTimer::default(), Duration::from_secs(1));
        let mut tick = |busy: u32, reads| {
            let hang = timer.tick(second, second * busy, reads);
            (hang.others.as_secs(), hang.reads.as_secs())
        };
        assert_eq!(tick(3600, Some(4)), (1, 0));
        assert_eq!(tick(3601, Some(4)), (2, 1));
        assert_eq!(tick(0, Some(4)), (0, 2));
        assert_eq!(tick(1, Some(5)), (1, 0));
        assert_eq!([tick(0, None), tick(0, None)], [(0, 0); 2]);
    }

    /// PROTOCOLS 15.
    #[test]
    fn a_drive_is_full_at_one_limit_and_not_below_another() {
        let mut health = Health::default();
        let mut at = |percent: u64| {
            let sample = Sample {
                capacity: 100 << 40,
                used: percent << 40,
                ..Sample::default()
            };
            health.judge(&sample, &Settings::default()).0
        };
        let states = [94, 95, 94, 90, 89, 94].map(&mut at);
        let (full, healthy) = (DriveState::Full, DriveState::Healthy);
        assert_eq!(states, [healthy, full, full, full, healthy, healthy]);
    }

    #[test]
    fn a_small_drive_is_full_when_its_reserve_is_what_is_left() {
        let (settings, capacity) = (Settings::default(), 96u64 << 20);
        let refused_above = settings.append_limit(capacity);
        assert!(refused_above * 100 < capacity * 95);
        let at = |used| {
            let sample = Sample {
                capacity,
                used,
                ..Sample::default()
            };
            Health::default().judge(&sample, &settings).0
        };
        assert_eq!(at(refused_above - (1 << 20)), DriveState::Full);
        assert_eq!(at(refused_above - (3 << 20)), DriveState::Healthy);
    }
}
