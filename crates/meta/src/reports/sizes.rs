//! The live sizes of shards, kept in the root leader's memory (PROTOCOLS 15).
//!
//! A volume's row has the size that its shards once reached. Deletes do not lower it, so plans use
//! the sizes that nodes report. A million volumes take 70 MB at 4+2, and 90 MB at 8+3.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_placement::{DriveId, Topology, Volume, VolumeId};

use crate::api::heartbeat::ShardHeartbeat;
use crate::bugs::Bug;

/// Sizes are kept in this unit, which allows for shards of 4 TiB.
const UNIT: u64 = 1024;
/// The size of a member that has not been reported.
const UNKNOWN: u32 = u32::MAX;
/// Changes below this fraction are ignored. Until the source of a move learns of it, two nodes
/// report the member, with slightly different sizes.
const NOISE: u32 = 128;
/// The denominator of [`LiveSizes::shares`].
const WHOLE: u128 = 1 << 20;

/// The bytes that each shard would take if it were moved or rebuilt now.
#[derive(Default)]
pub struct LiveSizes {
    /// The reported size of each member, in [`UNIT`]s.
    reported: BTreeMap<VolumeId, Box<[u32]>>,
    /// When the first report arrived.
    since: Option<Duration>,
    /// Drives whose last reports are outdated, because they miss deletes.
    absent: BTreeSet<DriveId>,
    /// For each drive, the part of its unreported volumes' recorded size that its usage can hold.
    shares: BTreeMap<DriveId, u128>,
}

impl LiveSizes {
    /// Records a reported size.
    pub fn hear(&mut self, shard: &ShardHeartbeat, now: Duration) {
        self.since.get_or_insert(now);
        let (members, member) = (self.reported.entry(shard.volume), usize::from(shard.member));
        let members = members.or_default();
        if members.len() <= member {
            let mut longer = std::mem::take(members).into_vec();
            longer.resize(member + 1, UNKNOWN);
            *members = longer.into();
        }
        let size = u32::try_from(shard.bytes.div_ceil(UNIT)).unwrap_or(UNKNOWN - 1);
        let known = &mut members[member];
        if *known == UNKNOWN || known.abs_diff(size) > *known / NOISE {
            *known = size;
        }
    }

    /// When the first report arrived.
    pub const fn since(&self) -> Option<Duration> {
        self.since
    }

    /// The mean size of a volume's shards. They differ, because a small blob has only one data
    /// fragment (PROTOCOLS 17).
    pub fn mean(&self, volume: &Volume) -> u64 {
        let Some(sizes) = self.members(volume) else {
            return self.estimate(volume);
        };
        sizes.sum::<u64>() / volume.members.len().max(1) as u64
    }

    /// The size of one shard.
    pub fn member(&self, volume: &Volume, member: u8) -> u64 {
        let size = self.members(volume);
        let size = size.and_then(|mut sizes| sizes.nth(member.into()));
        size.unwrap_or_else(|| self.estimate(volume))
    }

    /// The size of each member; `None` if none has been reported. A member without a current report
    /// is at most as large as the largest that has one.
    fn members<'a>(&'a self, volume: &'a Volume) -> Option<impl Iterator<Item = u64> + 'a> {
        let reported = self.reported.get(&volume.id);
        let reported = reported.filter(|_| !Bug::RecordedSizes.is_on())?;
        let of = |member: usize| reported.get(member).copied().unwrap_or(UNKNOWN);
        let is_known = |size: &u32| *size != UNKNOWN;
        let current = volume.present().filter(|one| !self.absent.contains(&one.1));
        let current = current.map(|(member, _)| of(member)).filter(is_known);
        let outdated = || reported.iter().copied().filter(is_known).max();
        let most = current.max().or_else(outdated)?;
        let size = move |member| reported.get(member).map_or(most, |size| most.min(*size));
        Some((0..volume.members.len()).map(move |member| u64::from(size(member)) * UNIT))
    }

    /// The size of an unreported volume's shards: the recorded size, scaled down to the usage of
    /// its drives.
    fn estimate(&self, volume: &Volume) -> u64 {
        if Bug::RecordedSizes.is_on() {
            return volume.bytes;
        }
        let shares = volume.present().filter_map(|one| self.shares.get(&one.1));
        let (sum, count) = shares.fold((0, 0), |(sum, count), share| (sum + share, count + 1));
        let bytes = (u128::from(volume.bytes) * sum).checked_div(count * WHOLE);
        bytes.map_or(volume.bytes, |bytes| bytes.try_into().unwrap_or(u64::MAX))
    }

    /// Adopts the result of a pass over all volumes, and forgets those that no longer exist. `logs`
    /// has the bytes of shard logs on each drive that reports them.
    pub fn calibrate(
        &mut self,
        census: &Census,
        topology: &Topology,
        logs: impl Fn(DriveId) -> Option<u64>,
    ) {
        let mut ids = census.volumes.iter().peekable();
        self.reported.retain(|id, _| {
            while ids.next_if(|next| *next < id).is_some() {}
            ids.peek() == Some(&id)
        });
        let drives = topology.drives.keys().copied();
        self.absent = drives.filter(|id| !topology.is_present(*id)).collect();
        let share = |(drive, (reported, recorded)): (&DriveId, &(u64, u64))| {
            let rest = logs(*drive).filter(|_| topology.is_present(*drive))?;
            let rest = u128::from(rest.saturating_sub(*reported));
            let share = (rest * WHOLE).checked_div(u128::from(*recorded))?;
            Some((*drive, share.min(WHOLE)))
        };
        self.shares = census.drives.iter().filter_map(share).collect();
    }
}

/// What a pass over the volume table finds out about the reports.
#[derive(Default)]
pub struct Census {
    volumes: Vec<VolumeId>,
    /// For each drive, the live bytes of reported volumes and the recorded bytes of the others.
    drives: BTreeMap<DriveId, (u64, u64)>,
}

impl Census {
    /// Counts a volume. Volumes must come in the order of their ids.
    pub fn count(&mut self, sizes: &LiveSizes, volume: &Volume) {
        self.volumes.push(volume.id);
        let mut members = sizes.members(volume);
        for drive in &volume.members {
            let size = members.as_mut().and_then(Iterator::next);
            let Some(drive) = drive else { continue };
            let (reported, recorded) = self.drives.entry(*drive).or_default();
            match size {
                Some(size) => *reported = reported.saturating_add(size),
                None => *recorded = recorded.saturating_add(volume.bytes),
            }
        }
    }

    /// Whether the size of some volume with data is an estimate.
    pub fn has_estimates(&self) -> bool {
        self.drives.values().any(|(_, recorded)| *recorded > 0)
    }
}
