//! Input to move planning beyond the root state: reported drive usage, and the placement of shards
//! after all in-flight moves finish. The root leader and dry runs use the same input.

use std::collections::BTreeMap;

use enfilade_placement::plan::MOVE_LIMIT_PERCENT;
use enfilade_placement::{DriveId, Volume, VolumeId};

use super::heartbeat::DriveHeartbeat;
use super::moves::Intent;
use super::root::RootView;

/// Drive usage and shard placement as expected once in-flight moves finish.
#[derive(Debug, Clone, Default)]
pub struct MoveForecast {
    /// Target drives of the moving members.
    targets: BTreeMap<(VolumeId, u8), DriveId>,
    /// Last reported used bytes per drive, and the part taken by shard logs. The latter is `None`
    /// if the drive is so full that moves onto it may have to wait.
    used: BTreeMap<DriveId, (u64, Option<u64>)>,
    /// Last reported bytes of shard logs per drive that is served.
    logs: BTreeMap<DriveId, u64>,
    /// Bytes of a shard of a full volume.
    grain: u64,
}

impl MoveForecast {
    /// Builds the forecast from drive heartbeats, ignoring intents that `goes_on` rejects.
    pub fn new<'a>(
        view: &RootView,
        goes_on: impl Fn(&Intent) -> bool,
        drives: impl IntoIterator<Item = &'a DriveHeartbeat>,
    ) -> Self {
        let intents = view.moves.intents.iter().filter(|one| goes_on(one));
        let drives: Vec<&DriveHeartbeat> = drives.into_iter().collect();
        let served = drives.iter().filter(|drive| drive.state.is_served());
        let logs = |drive: &DriveHeartbeat| {
            let percent = drive.capacity / 100;
            let shard = view.volume_target.clamp(2 * percent, 10 * percent);
            let fits = drive.used.saturating_add(shard) <= percent * MOVE_LIMIT_PERCENT;
            fits.then_some(drive.logs)
        };
        Self {
            targets: intents
                .map(|one| ((one.volume, one.member), one.to))
                .collect(),
            logs: served.map(|drive| (drive.drive, drive.logs)).collect(),
            used: drives
                .iter()
                .map(|drive| (drive.drive, (drive.used, logs(drive))))
                .collect(),
            grain: view.volume_target.max(1),
        }
    }

    /// A drive's last reported used bytes; 0 without a report.
    pub fn used(&self, drive: DriveId) -> u64 {
        self.used.get(&drive).map_or(0, |(used, _)| *used)
    }

    /// The last reported bytes of a drive's shard logs; `None` if it has no report of any.
    pub fn logs(&self, drive: DriveId) -> Option<u64> {
        self.logs.get(&drive).copied().filter(|logs| *logs > 0)
    }

    /// The bytes that a drive with `shards` live bytes uses once its dead data is reclaimed.
    pub fn occupied(&self, drive: DriveId, shards: u64) -> u64 {
        let other = |logs: &u64| self.used(drive).saturating_sub(shards.max(*logs));
        shards.saturating_add(self.logs.get(&drive).map_or(0, other))
    }

    /// Assigns a volume's moving members to their target drives.
    pub fn settle(&self, volume: &mut Volume) {
        let (first, last) = ((volume.id, 0), (volume.id, u8::MAX));
        for ((_, member), to) in self.targets.range(first..=last) {
            if let Some(place) = volume.members.get_mut(usize::from(*member)) {
                *place = Some(*to);
            }
        }
    }

    /// Used bytes per drive that `shards` does not account for, rounded down to whole shards
    /// because less is noise. Dead fragments and moved-away shards count as shard data: they are
    /// reclaimed automatically, and a plan that made space for them would be undone by the next.
    /// Nearly full drives are the exception, so that no move waits for that reclamation.
    pub fn other(&self, shards: &BTreeMap<DriveId, u64>) -> BTreeMap<DriveId, u64> {
        let more = |(drive, (used, logs)): (&DriveId, &(u64, Option<u64>))| {
            let own = shards.get(drive).copied().unwrap_or(0);
            let Some(logs) = logs else {
                return (*drive, used.saturating_sub(own));
            };
            let more = used.saturating_sub(own.max(*logs));
            (*drive, more - more % self.grain)
        };
        self.used.iter().map(more).collect()
    }
}
