//! Storage node heartbeats, kept in the root leader's memory (PROTOCOLS 23).

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_placement::{EnclosureId, Volume, VolumeId, VolumeState};
use parking_lot::Mutex;

use super::sizes::LiveSizes;
use crate::api::heartbeat::{DriveReport, Heartbeat};
use crate::call::Answer;

/// What nodes have reported to this leader.
#[derive(Default)]
pub struct HeartbeatTable {
    /// The latest heartbeat of each enclosure, without its live sizes, and its arrival time.
    latest: Mutex<BTreeMap<EnclosureId, (Duration, Heartbeat)>>,
    /// The live sizes of shards.
    pub sizes: Arc<Mutex<LiveSizes>>,
}

impl HeartbeatTable {
    /// Records a heartbeat.
    pub fn hear(&self, mut beat: Heartbeat, now: Duration) {
        let mut sizes = self.sizes.lock();
        for shard in beat.shards.extract_if(.., |shard| shard.is_live_size()) {
            sizes.hear(&shard, now);
        }
        drop(sizes);
        self.latest.lock().insert(beat.enclosure, (now, beat));
    }

    /// Returns a copy of the table.
    pub fn all(&self) -> BTreeMap<EnclosureId, (Duration, Heartbeat)> {
        self.latest.lock().clone()
    }

    /// Returns each node's latest report on each of its drives.
    pub fn drives(&self, now: Duration) -> Vec<DriveReport> {
        let beats = self.latest.lock();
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

    /// Gives the volumes in a response their live sizes.
    pub fn measured(&self, mut answer: Answer) -> Answer {
        if let Answer::Volumes(volumes) = &mut answer {
            let sizes = LazyCell::new(|| VolumeSizes::new(&self.latest.lock()));
            let grows = |state| !matches!(state, VolumeState::Sealed | VolumeState::Retired);
            for volume in volumes.iter_mut().filter(|one| grows(one.state)) {
                volume.bytes = sizes.of(volume);
            }
            let live = self.sizes.lock();
            for volume in volumes {
                volume.bytes = live.mean(volume);
            }
        }
        answer
    }

    /// Discards all live sizes, and the heartbeats from before `time`, which are stale.
    pub fn clear_before(&self, time: Duration) {
        self.latest.lock().retain(|_, (heard, _)| *heard >= time);
        *self.sizes.lock() = LiveSizes::default();
    }
}

/// The reported size of the largest shard of each unsealed volume.
pub struct VolumeSizes(BTreeMap<VolumeId, u64>);

impl VolumeSizes {
    pub fn new(beats: &BTreeMap<EnclosureId, (Duration, Heartbeat)>) -> Self {
        let mut sizes = BTreeMap::new();
        for shard in beats.values().flat_map(|(_, beat)| &beat.shards) {
            let size = sizes.entry(shard.volume).or_default();
            *size = shard.bytes.max(*size);
        }
        Self(sizes)
    }

    /// The size of a volume's largest shard, as last reported.
    pub fn of(&self, volume: &Volume) -> u64 {
        let heard = self.0.get(&volume.id).copied();
        heard.unwrap_or(0).max(volume.bytes)
    }
}

/// When the leader first observed each enclosure. A newly registered enclosure has had no time to
/// report, so its silence must not count from the election.
#[derive(Default)]
pub struct SilenceTracker(BTreeMap<EnclosureId, Duration>);

impl SilenceTracker {
    /// Returns how long each enclosure has been silent: since its last heartbeat, the election or
    /// its first observation, whichever is latest.
    pub fn silence(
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
    fn listings_have_live_sizes_while_sealing_follows_the_length_of_the_logs() {
        use enfilade_placement::{
            ClusterId, DriveId, Epoch, Incarnation, Profile, Volume, VolumeId,
        };

        use crate::api::heartbeat::ShardHeartbeat;

        let volume = |id, state| Volume {
            id: VolumeId::new(id),
            profile: Profile::new(2, 1).unwrap(),
            members: (1..=3).map(|id| Some(DriveId::new(id))).collect(),
            epoch: Epoch::FIRST,
            state,
            bytes: 1 << 20,
            violation: false,
        };
        let live = |id, member, bytes| ShardHeartbeat::live_size(VolumeId::new(id), member, bytes);
        let log = ShardHeartbeat {
            epoch: Epoch::FIRST,
            ..live(1, 0, 2 << 20)
        };
        let small_blobs = [live(2, 0, 3072), live(2, 1, 3072), live(2, 2, 6144)];
        let beat = Heartbeat {
            cluster: ClusterId::new(1),
            incarnation: Incarnation::new(1),
            enclosure: EnclosureId::new(1),
            drives: Vec::new(),
            shards: [&[log.clone(), live(1, 0, 1024)][..], &small_blobs[..]].concat(),
            leaves: false,
        };
        let table = HeartbeatTable::default();
        table.hear(beat, Duration::ZERO);
        assert_eq!(table.all()[&EnclosureId::new(1)].1.shards, [log]);
        let states = [VolumeState::Open, VolumeState::Sealed, VolumeState::Sealed];
        let volumes = (1..).zip(states).map(|(id, state)| volume(id, state));
        let Answer::Volumes(volumes) = table.measured(Answer::Volumes(volumes.collect())) else {
            panic!("not a listing");
        };
        let sizes: Vec<u64> = volumes.iter().map(|volume| volume.bytes).collect();
        assert_eq!(sizes, [1024, 4096, 1 << 20]);
    }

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
