//! Tracks member latency, and derives hedging delays and append timeouts from it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::path::settings::PathSettings;

/// The weight of each new sample in the average.
const WEIGHT: f64 = 0.05;

/// A read is hedged with parity after this multiple of the average.
const LATE: f64 = 3.0;

/// An append times out after this multiple of the average. That ends its extent, which only an
/// extreme stall justifies.
const LATE_APPEND: f64 = 16.0;

/// A moving average over all members: the bits of an `f64` of seconds, or 0 without a sample.
#[derive(Default)]
pub(crate) struct Latency(AtomicU64);

impl Latency {
    /// Adds a latency sample. One of two simultaneous samples may be lost.
    pub(crate) fn observe(&self, time: Duration) {
        let new = time.as_secs_f64();
        let average = self.average().map_or(new, |old| old + (new - old) * WEIGHT);
        let bits = average.max(f64::MIN_POSITIVE).to_bits();
        self.0.store(bits, Ordering::Relaxed);
    }

    fn average(&self) -> Option<f64> {
        let bits = self.0.load(Ordering::Relaxed);
        (bits != 0).then(|| f64::from_bits(bits))
    }

    /// The delay after which a read is hedged.
    pub(super) fn late_after(&self, settings: &PathSettings) -> Duration {
        let average = self.average();
        let late = average.map_or(settings.hedge_start, |a| Duration::from_secs_f64(a * LATE));
        late.max(settings.hedge_min).min(settings.hedge_max)
    }

    /// The timeout of an append (PROTOCOLS 14). A timed-out append is sampled at its timeout, so
    /// when all members are slow the timeout soon grows to match.
    pub(crate) fn append_late_after(&self, settings: &PathSettings) -> Duration {
        let average = self.average();
        let late = average.map_or(settings.append_deadline_min, |a| {
            Duration::from_secs_f64(a * LATE_APPEND)
        });
        late.max(settings.append_deadline_min)
            .min(settings.append_deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PROTOCOLS 14.
    #[test]
    fn the_append_deadline_follows_what_appends_take_between_two_and_ten_seconds() {
        let (latency, settings) = (Latency::default(), PathSettings::default());
        let after = |latency: &Latency| latency.append_late_after(&settings);
        assert_eq!(after(&latency), Duration::from_secs(2));
        for _ in 0..200 {
            latency.observe(Duration::from_millis(5));
        }
        assert_eq!(after(&latency), Duration::from_secs(2));
        for _ in 0..200 {
            latency.observe(Duration::from_millis(300));
        }
        let late = after(&latency).as_secs_f64();
        assert!((4.7..4.9).contains(&late), "{late}");
        // All drives are late: each time they are given longer.
        for _ in 0..20 {
            latency.observe(after(&latency));
        }
        assert_eq!(after(&latency), Duration::from_secs(10));
    }

    #[test]
    fn a_member_is_late_by_what_is_usual_within_limits() {
        let (latency, settings) = (Latency::default(), PathSettings::default());
        assert_eq!(latency.late_after(&settings), settings.hedge_start);
        latency.observe(Duration::from_millis(1));
        assert_eq!(latency.late_after(&settings), settings.hedge_min);
        for _ in 0..200 {
            latency.observe(Duration::from_millis(100));
        }
        let late = latency.late_after(&settings);
        assert!(
            late > Duration::from_millis(250) && late < Duration::from_millis(301),
            "{late:?}"
        );
        for _ in 0..200 {
            latency.observe(Duration::from_secs(9));
        }
        assert_eq!(latency.late_after(&settings), settings.hedge_max);
    }
}
