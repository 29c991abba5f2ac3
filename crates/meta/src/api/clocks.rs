//! The wall clocks of the root group's replicas, and the time on which they agree (PROTOCOLS 3).

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::EnclosureId;
use serde::{Deserialize, Serialize};

use super::command::GroupTime;
use super::document::DocumentKey;

/// A clock that differs by more than this from the agreed time is wrong.
pub const DEVIATION_MAX: Duration = Duration::from_secs(60);

/// The clock of a metadata service, in milliseconds of Unix time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// Its reading.
    pub wall_ms: u64,
    /// The same, less a jump that awaits confirmation. `None` just after a start.
    pub trusted_ms: Option<u64>,
}

/// The readings of the services that responded, as of one instant.
pub type ClockReadings = BTreeMap<EnclosureId, ClockReading>;

impl ClockReading {
    /// The reading some time later.
    #[must_use]
    pub(crate) fn after(self, time: Duration) -> Self {
        let later = |ms: u64| ms.saturating_add(time.as_millis() as u64);
        Self {
            wall_ms: later(self.wall_ms),
            trusted_ms: self.trusted_ms.map(later),
        }
    }

    /// Whether the clock has jumped, and the jump is neither corrected nor confirmed.
    pub fn has_jumped(self) -> bool {
        self.trusted_ms.is_some_and(|ms| ms != self.wall_ms)
    }
}

/// The latest time that the clocks of a majority of `voters` have reached; `None` if too few tell.
pub fn agreed_ms(readings: &ClockReadings, voters: &[EnclosureId]) -> Option<u64> {
    let times = voters.iter().filter_map(|id| readings.get(id)?.trusted_ms);
    let mut times = Vec::from_iter(times);
    times.sort_unstable();
    times.into_iter().rev().nth(voters.len() / 2)
}

/// The document that exists while a jump of a single replica's clock awaits confirmation. Its body
/// is the time before the jump, in decimal. Deleting it confirms the jump.
pub fn jump_key() -> DocumentKey {
    DocumentKey::cluster("clock-jump", "")
}

/// The document that holds an encoded [`TrustedTime`]. Requires level 5.
pub fn trusted_key() -> DocumentKey {
    DocumentKey::cluster("trusted-time", "")
}

/// The latest time that the cluster has trusted. It is tied to root's time, which runs only while
/// the cluster does, so it also tells when the cluster stopped or crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TrustedTime {
    /// The time, in milliseconds of Unix time.
    pub ms: u64,
    /// Root's time at that moment.
    pub root_time: GroupTime,
    /// Whether a jump awaits confirmation that was found at a start, not while the replica ran.
    pub is_after_stop: bool,
}

impl TrustedTime {
    /// The trusted time at a later time of root.
    pub const fn ms_at(self, root_time: GroupTime) -> u64 {
        let elapsed = root_time.0.saturating_sub(self.root_time.0);
        self.ms.saturating_add(elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_cannot_advance_the_time_and_a_silent_majority_gives_none() {
        for (voters, times, expected) in [
            (1, &[7][..], Some(7)),
            (2, &[7, 900], Some(7)),
            (3, &[7, 8, 900], Some(8)),
            (3, &[1, 7, 8], Some(7)),
            (3, &[7, 900], Some(7)),
            (3, &[900], None),
            (3, &[7, 8, 900, 900, 900], Some(8)),
            (5, &[7, 900, 900], Some(7)),
            (5, &[7, 7, 900, 900, 900], Some(900)),
        ] {
            let reading = |ms: &u64| ClockReading {
                wall_ms: *ms,
                trusted_ms: Some(*ms),
            };
            let ids = (1..).map(EnclosureId::new);
            let readings = ids.clone().zip(times.iter().map(reading)).collect();
            let voters = Vec::from_iter(ids.take(voters));
            assert_eq!(agreed_ms(&readings, &voters), expected, "{times:?}");
        }
    }
}
