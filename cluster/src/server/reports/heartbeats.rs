//! Storage node heartbeats, kept in the root leader's memory (PROTOCOLS 23).

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::{EnclosureId, VolumeState};
use parking_lot::Mutex;

use crate::api::heartbeat::{DriveReport, Heartbeat};
use crate::call::Answer;
use crate::server::control::planner;

/// The latest heartbeat of each enclosure, with its arrival time.
#[derive(Default)]
pub(crate) struct HeartbeatTable(Mutex<BTreeMap<EnclosureId, (Duration, Heartbeat)>>);

impl HeartbeatTable {
    /// Records a heartbeat.
    pub(crate) fn hear(&self, beat: Heartbeat, now: Duration) {
        let mut beats = self.0.lock();
        beats.insert(beat.enclosure, (now, beat));
    }

    /// Returns a copy of the table.
    pub(crate) fn all(&self) -> BTreeMap<EnclosureId, (Duration, Heartbeat)> {
        self.0.lock().clone()
    }

    /// Returns each node's latest report on each of its drives.
    pub(crate) fn drives(&self, now: Duration) -> Vec<DriveReport> {
        let beats = self.0.lock();
        let of_beat = |(heard, beat): &(Duration, Heartbeat)| {
            let (enclosure, age) = (beat.enclosure, now.saturating_sub(*heard));
            let report = |beat| DriveReport {
                enclosure,
                age,
                beat,
            };
            beat.drives.iter().cloned().map(report).collect::<Vec<_>>()
        };
        beats.values().flat_map(of_beat).collect()
    }

    /// Updates the unsealed volumes in a response with the sizes that nodes have reported.
    pub(crate) fn measured(&self, mut answer: Answer) -> Answer {
        if let Answer::Volumes(volumes) = &mut answer {
            let sizes = LazyCell::new(|| planner::VolumeSizes::new(&self.0.lock()));
            let grows = |state| !matches!(state, VolumeState::Sealed | VolumeState::Retired);
            for volume in volumes.iter_mut().filter(|one| grows(one.state)) {
                volume.bytes = sizes.of(volume);
            }
        }
        answer
    }

    /// Discards all heartbeats. Those received in an earlier term are stale.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// When the leader first observed each enclosure. A newly registered enclosure has had no time to
/// report, so its silence must not count from the election.
#[derive(Default)]
pub(crate) struct SilenceTracker(BTreeMap<EnclosureId, Duration>);

impl SilenceTracker {
    /// Returns how long each enclosure has been silent: since its last heartbeat, the election or
    /// its first observation, whichever is latest.
    pub(crate) fn silence(
        &mut self,
        enclosures: impl Iterator<Item = EnclosureId>,
        beats: &BTreeMap<EnclosureId, (Duration, Heartbeat)>,
        elected: Duration,
        now: Duration,
    ) -> BTreeMap<EnclosureId, Duration> {
        let before = std::mem::take(&mut self.0);
        let mut silence = BTreeMap::new();
        for id in enclosures {
            let met = before.get(&id).copied().unwrap_or(now);
            let heard = beats.get(&id).map_or(elected, |(at, _)| *at);
            self.0.insert(id, met);
            silence.insert(id, now.saturating_sub(heard.max(elected).max(met)));
        }
        silence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enclosure_that_has_just_been_entered_is_not_silent() {
        let (mut met, seconds) = (SilenceTracker::default(), Duration::from_secs);
        let [old, new] = [1, 2].map(EnclosureId::new);
        let beats = BTreeMap::new();
        let at_first = met.silence([old].into_iter(), &beats, seconds(0), seconds(1));
        assert_eq!(at_first, BTreeMap::from([(old, seconds(0))]));
        let both = met.silence([old, new].into_iter(), &beats, seconds(0), seconds(60));
        assert_eq!(
            both,
            BTreeMap::from([(old, seconds(59)), (new, seconds(0))])
        );
        // Who leads anew counts from its election.
        let later = met.silence([old, new].into_iter(), &beats, seconds(65), seconds(70));
        assert_eq!(
            later,
            BTreeMap::from([(old, seconds(5)), (new, seconds(5))])
        );
    }
}
