//! Running totals over volumes. Volumes are read in pages, because a million of them take about 300
//! MB.

use std::collections::BTreeMap;

use enfilade_placement::durability::{Hardware, Layouts};
use enfilade_placement::health::{Health, health, survival};
use enfilade_placement::plan::Exposure;
use enfilade_placement::spread::spread;
use enfilade_placement::tolerance::Tolerance;
use enfilade_placement::{DriveId, PoolId, Topology, Volume, VolumeKind, VolumeState};

/// Totals over volumes, evaluated against one topology.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tally {
    /// Counts by remaining redundancy.
    pub(crate) health: Health,
    /// Counts by state.
    pub(crate) by_state: BTreeMap<VolumeState, usize>,
    /// Volumes that span fewer failure domains than their profile requires.
    pub(crate) violations: usize,
    /// The number of members that the worst volume can still lose; `None` without volumes.
    pub(crate) least_spare: Option<usize>,
    /// The further losses that every volume survives; `None` without volumes.
    pub(crate) tolerance: Option<Tolerance>,
    /// The most members that any volume has in one enclosure.
    pub(crate) most_in_enclosure: usize,
    /// Bytes of shards that are missing.
    pub(crate) missing_bytes: u64,
    /// The missing shards of volumes that are unreadable.
    pub(crate) unreadable_shards: u64,
    /// The number and size of the shards on each drive.
    pub(crate) shards: BTreeMap<DriveId, (usize, u64)>,
    /// The input of the durability estimate.
    pub(crate) layouts: Layouts,
    /// Totals by profile and pool.
    pub(crate) kinds: BTreeMap<VolumeKind, KindTally>,
}

/// Totals over the volumes of one profile and pool.
#[derive(Debug, Clone, Default)]
pub(crate) struct KindTally {
    /// An upper bound on the object bytes in them.
    pub(crate) bytes: u64,
    /// The number of enclosures that the worst volume with data can lose. `None` if every such
    /// volume is whole and fully spread.
    pub(crate) least_survived: Option<usize>,
    /// The bytes of their shards on each drive. Empty if they may use any drive.
    pub(crate) pooled_shards: BTreeMap<DriveId, u64>,
    /// The volumes that span fewer failure domains than their profile requires, by exposure.
    pub(crate) exposures: BTreeMap<Exposure, usize>,
}

impl KindTally {
    fn add(&mut self, topology: &Topology, volume: &Volume, left: Tolerance) {
        let bytes = volume.bytes.saturating_mul(volume.profile.k() as u64);
        self.bytes = self.bytes.saturating_add(bytes);
        if volume.id.pool() != PoolId::ANY {
            for (_, drive) in volume.present() {
                *self.pooled_shards.entry(drive).or_default() += volume.bytes;
            }
        }
        if volume.violation {
            let exposure = Exposure::of(topology, volume);
            *self.exposures.entry(exposure).or_default() += 1;
        }
        if bytes > 0 && (volume.violation || left.drives < volume.profile.m()) {
            let survived = left.enclosures;
            self.least_survived = Some(self.least_survived.map_or(survived, |n| n.min(survived)));
        }
    }
}

impl Tally {
    /// Sums up volumes. Retired volumes hold no data and appear only in `by_state`.
    pub(crate) fn of<'a>(
        topology: &Topology,
        hardware: &Hardware,
        volumes: impl IntoIterator<Item = &'a Volume>,
    ) -> Self {
        let mut tally = Self::default();
        for volume in volumes {
            tally.add(topology, hardware, volume);
        }
        tally
    }

    /// Adds a volume.
    pub(crate) fn add(&mut self, topology: &Topology, hardware: &Hardware, volume: &Volume) {
        *self.by_state.entry(volume.state).or_default() += 1;
        if volume.state == VolumeState::Retired {
            return;
        }
        let one = health(topology, [volume]);
        let sum = &mut self.health;
        sum.whole += one.whole;
        sum.degraded += one.degraded;
        sum.at_risk += one.at_risk;
        sum.unreadable += one.unreadable;
        sum.missing_members += one.missing_members;
        let left = survival(topology, volume);
        self.missing_bytes += volume.bytes * left.missing.len() as u64;
        if left.spare.is_none() {
            self.unreadable_shards += left.missing.len() as u64;
        }
        let spare = left.spare.unwrap_or(0);
        self.least_spare = Some(self.least_spare.map_or(spare, |least| least.min(spare)));
        self.violations += usize::from(volume.violation);
        for (_, drive) in volume.present() {
            let (shards, bytes) = self.shards.entry(drive).or_default();
            *shards += 1;
            *bytes = bytes.saturating_add(volume.bytes);
        }
        let mut present = volume.members.clone();
        present.retain(|member| member.is_some_and(|drive| topology.is_present(drive)));
        let left = Tolerance::of(topology, volume.profile, &present);
        self.tolerance = Some(self.tolerance.map_or(left, |least| least.common(left)));
        self.most_in_enclosure = self
            .most_in_enclosure
            .max(spread(topology, &present).enclosure);
        let kind = self.kinds.entry(volume.kind()).or_default();
        kind.add(topology, volume, left);
        self.layouts.add_on(topology, hardware, volume);
    }

    /// Volumes that are not retired.
    pub(crate) fn live(&self) -> usize {
        let live = self.by_state.iter();
        live.filter(|(state, _)| **state != VolumeState::Retired)
            .map(|(_, count)| count)
            .sum()
    }

    /// The number of shards on the drives that `here` selects.
    pub(crate) fn shards_on(&self, here: impl Fn(DriveId) -> bool) -> usize {
        let shards = self.shards.iter().filter(|(drive, _)| here(**drive));
        shards.map(|(_, (count, _))| count).sum()
    }

    /// Bytes of shards on a drive.
    pub(crate) fn bytes_on(&self, drive: DriveId) -> u64 {
        self.shards.get(&drive).map_or(0, |(_, bytes)| *bytes)
    }

    /// Whether `topology` contains every drive that the volumes reference. A drive may have been
    /// added during the scan.
    pub(crate) fn is_known(&self, topology: &Topology) -> bool {
        let mut drives = self.shards.keys();
        drives.all(|drive| topology.drives.contains_key(drive))
    }
}
