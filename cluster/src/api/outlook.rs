//! What plans of moves start from, beside the root state: how full drives are by what nodes say,
//! and where shards will be when all moves that are under way are done. The root leader and dry
//! runs plan from the same.

use std::collections::BTreeMap;

use enfilade_placement::plan::MOVE_LIMIT_PERCENT;
use enfilade_placement::{DriveId, Volume, VolumeId};

use super::heartbeat::DriveHeartbeat;
use super::moves::Intent;
use super::root::RootView;

/// How things will be when what is under way is done.
#[derive(Debug, Clone, Default)]
pub struct MoveForecast {
    /// Where members are on their way to.
    targets: BTreeMap<(VolumeId, u8), DriveId>,
    /// Bytes in use on drives, as last heard, and those of shard logs among them; none of these
    /// where a drive is so full that moves onto it may have to wait.
    used: BTreeMap<DriveId, (u64, Option<u64>)>,
    /// Bytes of a shard of a full volume.
    grain: u64,
}

/// The former name of [`MoveForecast`].
pub type Outlook = MoveForecast;

impl MoveForecast {
    /// From what nodes said of their drives; intents that do not go on are none.
    pub fn new<'a>(
        view: &RootView,
        goes_on: impl Fn(&Intent) -> bool,
        drives: impl IntoIterator<Item = &'a DriveHeartbeat>,
    ) -> Self {
        let intents = view.moves.intents.iter().filter(|one| goes_on(one));
        let drives = drives.into_iter();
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
            used: drives
                .map(|drive| (drive.drive, (drive.used, logs(drive))))
                .collect(),
            grain: view.volume_target.max(1),
        }
    }

    /// Bytes in use on a drive, as last heard; 0: nobody said.
    pub fn used(&self, drive: DriveId) -> u64 {
        self.used.get(&drive).map_or(0, |(used, _)| *used)
    }

    /// Gives members that are on their way to the drives that get them.
    pub fn settle(&self, volume: &mut Volume) {
        let (first, last) = ((volume.id, 0), (volume.id, u8::MAX));
        for ((_, member), to) in self.targets.range(first..=last) {
            if let Some(place) = volume.members.get_mut(usize::from(*member)) {
                *place = Some(*to);
            }
        }
    }

    /// Bytes in use that are no shards, beside the bytes of shards on each drive, in whole shards:
    /// what is less says nothing. Dead fragments in logs and shards that were moved away count as
    /// shards: both go by themselves, and a plan that made room for them would be undone by the
    /// next. But not on a drive that is nearly full: nothing is to wait until they have gone.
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
