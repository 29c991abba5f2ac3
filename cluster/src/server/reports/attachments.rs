//! Tracks how long the leader has observed each drive's current attachment.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::{DriveId, Generation, Topology, Volume};

/// Time for a node to compare a newly attached drive's shard logs with its peers'. Until then a
/// missing log goes undetected, and an append would create a new log in its place.
const LOOKED_THROUGH: Duration = Duration::from_secs(300);

/// When each attachment was first observed.
#[derive(Default)]
pub(crate) struct AttachmentTimes(BTreeMap<(DriveId, Generation), Duration>);

impl AttachmentTimes {
    /// Records the current attachments.
    pub(crate) fn see(&mut self, topology: &Topology, now: Duration) {
        let before = std::mem::take(&mut self.0);
        let drives = topology.drives.values();
        let drives = drives.map(|drive| (drive.id, drive.generation));
        let since = |one| (one, before.get(&one).copied().unwrap_or(now));
        self.0 = drives.map(since).collect();
    }

    /// Whether every drive of a volume has been attached long enough to be checked.
    pub(crate) fn is_known(&self, topology: &Topology, volume: &Volume, now: Duration) -> bool {
        volume.present().all(|(_, id)| {
            let drive = topology.drives.get(&id);
            let since = drive.and_then(|drive| self.0.get(&(id, drive.generation)));
            since.is_some_and(|since| now.saturating_sub(*since) >= LOOKED_THROUGH)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_placement::{
        Drive, DriveState, EnclosureId, Epoch, Profile, VolumeId, VolumeState,
    };

    #[test]
    fn a_drive_that_was_attached_lately_is_not_known_yet() {
        let (id, second) = (DriveId::new(7), Duration::from_secs(1));
        let drive = |generation| Drive {
            id,
            enclosure: EnclosureId::new(1),
            slot: 0,
            capacity: 1 << 40,
            state: DriveState::Healthy,
            generation: Generation::new(generation),
        };
        let volume = Volume {
            id: VolumeId::new(1),
            profile: Profile::new(2, 1).unwrap(),
            members: vec![Some(id), None, None],
            epoch: Epoch::FIRST,
            state: VolumeState::Sealed,
            bytes: 0,
            violation: false,
        };
        let (mut attached, mut topology) = (AttachmentTimes::default(), Topology::default());
        topology.drives.insert(id, drive(1));
        attached.see(&topology, second);
        let known = |attached: &AttachmentTimes, topology: &_, now| {
            attached.is_known(topology, &volume, now)
        };
        assert!(!known(&attached, &topology, LOOKED_THROUGH));
        assert!(known(&attached, &topology, second + LOOKED_THROUGH));
        // It was attached again.
        topology.drives.insert(id, drive(2));
        attached.see(&topology, second + LOOKED_THROUGH);
        assert!(!known(&attached, &topology, second + LOOKED_THROUGH));
    }
}
