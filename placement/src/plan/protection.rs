//! Keeps moves from weakening volumes, and recognizes weakened ones (PROTOCOLS 15).
//!
//! A limit on the members per domain is not enough. On ten enclosures, 8+3 needs a limit of two,
//! but survives two lost enclosures only while a single one has two members. And the limit of a
//! chain can rise when hardware is added, although the stored volumes still survive any cut.

use std::collections::{BTreeMap, BTreeSet};

use super::sites::{Sites, VACANT};
use super::state::State;
use super::{Input, level};
use crate::ids::DriveId;
use crate::intent::enclosures_survived;
use crate::profile::Profile;
use crate::spread::spread;
use crate::topology::{DriveState, EnclosureState, Topology};
use crate::volume::Volume;

/// What the failures of enclosures and chains can take from a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Exposure {
    /// The most members in one enclosure.
    enclosure: usize,
    /// The most members in one open chain.
    chain: usize,
    /// The number of arbitrary enclosures that may be lost if no member is missing.
    survived: usize,
}

impl Exposure {
    /// The exposure of a volume's members, whatever their state.
    pub fn of(topology: &Topology, volume: &Volume) -> Self {
        let spread = spread(topology, &volume.members);
        let drives = volume.members.iter().flatten();
        let enclosures = drives.filter_map(|drive| Some(topology.enclosure_of(*drive)?.id));
        Self {
            enclosure: spread.enclosure,
            chain: spread.chain,
            survived: enclosures_survived(volume.profile.m(), counts(enclosures)),
        }
    }

    /// The exposure that plans reach on the selected drives, if all are healthy and have room.
    /// `None` if they are too few for a volume.
    ///
    /// A replaced drive counts only as the last one of its enclosure, which awaits a new one.
    pub fn least(
        topology: &Topology,
        profile: Profile,
        is_selected: impl Fn(DriveId) -> bool,
    ) -> Option<Self> {
        let mut ideal = topology.clone();
        ideal.drives.retain(|id, _| is_selected(*id));
        let drives = ideal.drives.values();
        let current = drives.filter(|drive| drive.state != DriveState::Replaced);
        let mut equipped: BTreeSet<_> = current.map(|drive| drive.enclosure).collect();
        ideal.drives.retain(|_, drive| {
            let state = std::mem::replace(&mut drive.state, DriveState::Healthy);
            state != DriveState::Replaced || equipped.insert(drive.enclosure)
        });
        for enclosure in ideal.enclosures.values_mut() {
            enclosure.state = EnclosureState::Up;
        }
        let sites = Sites::new(&Input {
            topology: &ideal,
            leaving: &BTreeSet::new(),
            waiting: &BTreeMap::new(),
            damaged: &BTreeSet::new(),
            other: &BTreeMap::new(),
            seed: 0,
        });
        let limits = level::best(&sites, profile);
        (sites.len() >= profile.width()).then_some(Self {
            enclosure: limits.enclosure,
            chain: limits.chain,
            survived: limits.survived,
        })
    }

    /// Whether this is worse than `other` in any respect.
    pub const fn exceeds(self, other: Self) -> bool {
        self.enclosure > other.enclosure
            || self.chain > other.chain
            || self.survived < other.survived
    }

    /// Whether a volume with `m` parity members survives a failure with `other`, but not with this.
    pub(super) const fn survives_less(self, other: Self, m: usize) -> bool {
        self.survived < other.survived || (other.chain <= m && self.chain > m)
    }
}

/// How often each distinct item occurs.
fn counts<T: Ord>(items: impl Iterator<Item = T>) -> impl Iterator<Item = usize> {
    let mut counts = BTreeMap::new();
    for item in items {
        *counts.entry(item).or_insert(0) += 1;
    }
    counts.into_values()
}

impl State<'_> {
    /// Whether a volume is spread over enclosures worse than the hardware allows.
    pub(super) fn is_concentrated(&self, volume: usize) -> bool {
        self.concentrates(volume, self.staying(volume, VACANT))
    }

    fn concentrates(&self, volume: usize, drives: impl Iterator<Item = u32>) -> bool {
        let limits = self.limits(volume);
        let m = self.table.profile_of(volume).m();
        let members: Vec<usize> = counts(drives.map(|d| self.sites.enclosure(d))).collect();
        let most = limits.survived.min(members.len());
        members.iter().any(|count| *count > limits.enclosure)
            || enclosures_survived(m, members) < most
    }

    /// Whether the volume would be concentrated with the member at `place` on `to`.
    pub(super) fn would_concentrate(&self, place: u32, to: u32) -> bool {
        let (volume, _) = self.table.at(place);
        let others = self.staying(volume, self.table.drive(place));
        self.concentrates(volume, others.chain([to]))
    }

    /// Whether moving a member that could stay weakens its volume. `here` and `there` are its
    /// [company](State::company) now and on `to`.
    pub(super) fn weakens(
        &self,
        place: u32,
        to: u32,
        here: (usize, usize),
        there: (usize, usize),
    ) -> bool {
        let (volume, _) = self.table.at(place);
        let profile = self.table.profile_of(volume);
        let members = || self.staying(volume, VACANT);
        // The limits are those of a whole volume; one that lacks members has less to spare.
        if there.0 > here.0
            && (members().count() < profile.width() || self.would_concentrate(place, to))
        {
            return true;
        }
        let chain = |drive: u32| self.sites.chain(self.sites.enclosure(drive));
        let is_open = |chain: &u32| !self.sites.closed[*chain as usize];
        let joined = chain(to);
        if there.1 < profile.m() || !is_open(&joined) || joined == chain(self.table.drive(place)) {
            return false;
        }
        // A cut only disconnects data, so the spread over enclosures comes first.
        let is_needed = there.0 < here.0 && self.is_concentrated(volume);
        !is_needed && counts(members().map(chain).filter(is_open)).all(|count| count <= there.1)
    }
}
