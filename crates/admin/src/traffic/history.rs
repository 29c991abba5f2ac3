//! Recent readings of one process's counters, and the rates between any two times.

use std::collections::VecDeque;
use std::time::Duration;

use crate::model::Space;
use crate::model::traffic::{Flow, LocalSample};

/// The time that one sample covers.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// The number of samples in a full series.
pub(super) const INTERVALS_MAX: u32 = 180;

/// The minimum time between readings. Together with [`RETENTION`], it bounds their number.
pub(super) const READING_PAUSE: Duration = Duration::from_secs(1);

/// How long a reading is kept: a full series, and a margin for a query that is delayed.
const RETENTION: Duration = INTERVAL.saturating_mul(INTERVALS_MAX + 12);

/// The state of a process at one time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) time: Duration,
    /// The traffic since the process started; `None` if it runs no gateway.
    pub(super) totals: Option<Flow>,
    pub(super) space: Option<Space>,
}

/// Readings in order of time.
pub(super) struct History(VecDeque<Reading>);

impl History {
    /// Creates the history of a process that starts at `time`.
    pub(super) fn new(time: Duration) -> Self {
        Self(VecDeque::from([Reading {
            time,
            totals: None,
            space: None,
        }]))
    }

    /// Whether enough time has passed for another reading.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        let last = self.0.back();
        last.is_none_or(|last| last.time + READING_PAUSE <= now)
    }

    /// Adds a reading that is due, and drops those that have expired.
    pub(super) fn push(&mut self, reading: Reading) {
        self.0.retain(|old| old.time + RETENTION >= reading.time);
        self.0.push_back(reading);
    }

    /// At most `count` consecutive intervals, from the one that ends at `end` back to the oldest
    /// reading.
    pub(super) fn samples(&self, end: Duration, count: u32) -> Vec<LocalSample> {
        let ends = (0..count.min(INTERVALS_MAX)).map_while(|n| end.checked_sub(INTERVAL * n));
        ends.map_while(|end| self.sample(end)).collect()
    }

    fn sample(&self, end: Duration) -> Option<LocalSample> {
        let (before, after) = self.around(end)?;
        let start = self.totals_at(end.saturating_sub(INTERVAL))?;
        let per_second = |end: f64, start: f64| (end - start).max(0.0) / INTERVAL.as_secs_f64();
        let rates = self.totals_at(end)?.combine(start, per_second);
        (before.time < end).then_some(LocalSample {
            rates: after.totals.map(|_| rates),
            space: after.space.or(before.space),
        })
    }

    /// Interpolates the counters, so that the intervals of different processes line up.
    fn totals_at(&self, time: Duration) -> Option<Flow> {
        let (before, after) = self.around(time)?;
        let [from, to] = [before, after].map(|reading| reading.totals.unwrap_or_default());
        if before.time == after.time {
            return Some(to);
        }
        let share = (time - before.time).div_duration_f64(after.time - before.time);
        Some(from.combine(to, |from, to| from + (to - from) * share))
    }

    /// The readings on both sides of `time`; outside the history, the nearest one twice.
    fn around(&self, time: Duration) -> Option<(&Reading, &Reading)> {
        let index = self.0.partition_point(|reading| reading.time < time);
        let before = self.0.get(index.saturating_sub(1))?;
        Some((before, self.0.get(index).unwrap_or(before)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(seconds: u64, requests: f64) -> Reading {
        Reading {
            time: Duration::from_secs(seconds),
            totals: Some(Flow {
                requests,
                ..Flow::default()
            }),
            space: None,
        }
    }

    #[test]
    fn intervals_between_readings_account_for_every_request() {
        let mut history = History::new(Duration::from_secs(102));
        for (seconds, requests) in [(106, 40.0), (114, 120.0), (115, 170.0)] {
            history.push(reading(seconds, requests));
        }
        let samples = history.samples(Duration::from_secs(115), 10);
        let rates = samples.iter().map(|sample| sample.rates.unwrap().requests);
        assert_eq!(rates.collect::<Vec<_>>(), [18.0, 10.0, 6.0]);
        assert!(history.samples(Duration::from_secs(102), 10).is_empty());
    }

    #[test]
    fn readings_and_samples_are_bounded() {
        let mut history = History::new(Duration::ZERO);
        for seconds in 1..=3000 {
            history.push(reading(seconds, 0.0));
        }
        let end = Duration::from_secs(3000);
        assert!(!history.is_due(end) && history.is_due(end + READING_PAUSE));
        assert_eq!(history.0.len() as u64, RETENTION.as_secs() + 1);
        assert_eq!(history.samples(end, u32::MAX).len(), INTERVALS_MAX as usize);
    }
}
