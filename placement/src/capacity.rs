//! The capacity model: the object bytes that the placement rules let clients write.
//!
//! A formula over sums would overstate them. A new volume takes the best spread even where that
//! exhausts a small enclosure early, and none is opened with less protection than the first one had
//! (PROTOCOLS 15). So the model applies these rules, in steps that shrink with the free space.

use std::collections::{BTreeMap, BTreeSet};

use crate::choose::FILL_LIMIT_PERCENT;
use crate::ids::{ChainId, DriveId, EnclosureId};
use crate::intent::{ClassHardware, ClassIntent, SAVING_MIN, overhead};
use crate::profile::Profile;
use crate::tolerance::{MemberCounts, Tolerance};
use crate::topology::{Drive, EnclosureState, Topology};

/// The share of a drive above which appends are refused, in percent.
const APPEND_LIMIT_PERCENT: u64 = 95;

/// A step takes this fraction of a drive's room, and at least the second of its room at the start.
const STEP_DIVISOR: u64 = 4;
const STEP_MIN_DIVISOR: u64 = 128;

/// The least number of steps. Where volumes take nearly all drives, fewer would let some fall
/// behind for good.
const STEPS_MIN: u64 = 500;

/// The bytes of a drive that clients can fill. The volumes that are open when it reaches the fill
/// limit take half of `volume_target` more on average. A target of 0 is no limit.
pub fn writable_bytes(capacity: u64, volume_target: u64) -> u64 {
    let most = capacity / 100 * APPEND_LIMIT_PERCENT;
    match volume_target {
        0 => most,
        _ => most.min((capacity / 100 * FILL_LIMIT_PERCENT).saturating_add(volume_target / 2)),
    }
}

/// The result of filling drives with volumes of one profile.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Capacity {
    /// The object bytes that fit.
    pub usable: u64,
    /// The raw bytes that then stay free in each enclosure.
    pub stranded: BTreeMap<EnclosureId, u64>,
}

/// The drives that may take volumes, with their free space.
#[derive(Debug, Clone)]
pub struct Rooms {
    sites: Vec<Site>,
    /// Whether each chain is a ring.
    closed: Vec<bool>,
}

#[derive(Debug, Clone)]
struct Site {
    id: EnclosureId,
    /// An index into [`Rooms::closed`].
    chain: usize,
    /// In the order in which volumes take them.
    drives: Vec<Room>,
    /// The [`fill`] of those in the pool.
    fill: u64,
}

#[derive(Debug, Clone, Copy)]
struct Room {
    bytes: u64,
    capacity: u64,
    step_min: u64,
    /// A drive of another pool takes only the members for which the pool has none.
    is_foreign: bool,
}

/// Orders drives and enclosures from the emptiest.
fn fill(room: u64, capacity: u64) -> u64 {
    ((1.0 - room as f64 / capacity.max(1) as f64) * 1e9) as u64
}

impl Rooms {
    /// `room` gives the raw bytes that a drive can take: 0 if it is full, and `None` if it is out
    /// of service, which lowers the protection that new volumes need.
    pub fn new(
        topology: &Topology,
        room: impl Fn(&Drive) -> Option<u64>,
        is_in_pool: impl Fn(DriveId) -> bool,
    ) -> Self {
        let enclosures = topology.enclosures.values();
        let enclosures = enclosures.filter(|one| one.state != EnclosureState::Out);
        let chains = BTreeSet::from_iter(enclosures.clone().map(|one| one.chain));
        let mut sites = BTreeMap::from_iter(enclosures.map(|one| {
            let site = Site {
                id: one.id,
                chain: chains.range(..one.chain).count(),
                drives: Vec::new(),
                fill: 0,
            };
            (one.id, site)
        }));
        for drive in topology.drives.values() {
            if let (Some(site), Some(bytes)) = (sites.get_mut(&drive.enclosure), room(drive)) {
                site.drives.push(Room {
                    bytes,
                    capacity: drive.capacity,
                    step_min: bytes / STEP_MIN_DIVISOR + 1,
                    is_foreign: !is_in_pool(drive.id),
                });
            }
        }
        let is_closed = |id: &ChainId| topology.chains.get(id).is_some_and(|chain| chain.closed);
        let mut rooms = Self {
            sites: sites.into_values().collect(),
            closed: chains.iter().map(is_closed).collect(),
        };
        rooms.sort();
        rooms
    }

    /// The tolerance of a new volume while no drive is full.
    pub fn tolerance(&self, profile: Profile) -> Tolerance {
        let counts = self.choose(profile).map(|taken| self.count(&taken));
        counts.map_or_else(Tolerance::default, |counts| counts.tolerance(profile))
    }

    /// Fills the drives with volumes of `profile`.
    pub fn capacity(&self, profile: Profile) -> Capacity {
        let rough = self.fill(profile, u64::MAX).usable / profile.k() as u64;
        self.fill(profile, rough / STEPS_MIN + 1)
    }

    fn fill(&self, profile: Profile, step_max: u64) -> Capacity {
        let chain_limit = (profile.width().div_ceil(self.closed.len().max(1))).max(profile.m());
        let protection = |taken: &[usize]| self.count(taken).protection(profile, chain_limit);
        let required = self.choose(profile).map(|taken| protection(&taken));
        let (mut left, mut height) = (self.clone(), 0u64);
        loop {
            for site in &mut left.sites {
                site.drives.retain(|room| room.bytes > 0);
            }
            left.sort();
            let is_enough =
                |taken: &Vec<usize>| required.is_some_and(|it| protection(taken).covers(it));
            let Some(taken) = left.choose(profile).filter(is_enough) else {
                break;
            };
            let sites = left.sites.iter_mut().zip(taken);
            let members = Vec::from_iter(sites.flat_map(|(site, count)| &mut site.drives[..count]));
            let step = |room: &&mut Room| {
                (room.bytes / STEP_DIVISOR)
                    .max(room.step_min)
                    .min(room.bytes)
            };
            let step = members.iter().map(step).fold(step_max, u64::min);
            members.into_iter().for_each(|room| room.bytes -= step);
            height = height.saturating_add(step);
        }
        let stranded = left.sites.iter().map(|site| (site.id, site.own_bytes()));
        Capacity {
            usable: height.saturating_mul(profile.k() as u64),
            stranded: stranded.filter(|(_, bytes)| *bytes > 0).collect(),
        }
    }

    /// The profile that makes the most of these drives usable, among those that
    /// [improve](ClassHardware::improves) on `current`, meet `intent`, and survive all it does.
    pub fn widest(
        &self,
        resources: &ClassHardware,
        current: Profile,
        intent: &ClassIntent,
    ) -> Option<Profile> {
        let tolerance = self.tolerance(current);
        let least = self.capacity(current).usable as f64 * (1.0 + SAVING_MIN);
        let is_safe = |profile: Profile| {
            self.tolerance(profile).covers(tolerance)
                && resources.improves(current, profile)
                && (intent.is_empty() || resources.check(profile, intent).is_ok())
        };
        self.roomiest(resources.wide_profiles(), least, is_safe)
    }

    /// The first of `profiles` with about the most usable bytes, which must exceed `least`. They
    /// are in the order of their overhead.
    pub(crate) fn roomiest(
        &self,
        profiles: Vec<Profile>,
        mut least: f64,
        is_allowed: impl Fn(Profile) -> bool,
    ) -> Option<Profile> {
        /// Smaller differences are within the error of the model.
        const MARGIN: f64 = 1.01;
        let raw: f64 = self.sites.iter().map(|site| site.own_bytes() as f64).sum();
        let mut best = None;
        for profile in profiles {
            if raw / overhead(profile) <= least {
                break;
            }
            if !is_allowed(profile) {
                continue;
            }
            let usable = self.capacity(profile).usable as f64;
            if usable > least {
                (best, least) = (Some(profile), usable * MARGIN);
            }
        }
        best
    }

    fn sort(&mut self) {
        for site in &mut self.sites {
            (site.drives).sort_by_key(|room| (room.is_foreign, fill(room.bytes, room.capacity)));
            let own = site.drives.iter().filter(|room| !room.is_foreign);
            site.fill = fill(site.own_bytes(), own.map(|room| room.capacity).sum());
        }
    }

    /// The number of drives that a new volume takes from each enclosure, by the priorities of
    /// [`crate::choose`]. `None` if the pool has too few.
    fn choose(&self, profile: Profile) -> Option<Vec<usize>> {
        let mut taken = vec![0; self.sites.len()];
        let (mut chains, mut own) = (vec![0usize; self.closed.len()], 0);
        for _ in 0..profile.width() {
            let ranks = self.sites.iter().enumerate().filter_map(|(index, site)| {
                let room = site.drives.get(taken[index])?;
                let spread = (taken[index], chains[site.chain]);
                Some((room.is_foreign, spread, site.fill, index))
            });
            let Some((is_foreign, _, _, index)) = ranks.min() else {
                break;
            };
            taken[index] += 1;
            chains[self.sites[index].chain] += 1;
            own += usize::from(!is_foreign);
        }
        (own >= profile.ack_floor()).then_some(taken)
    }

    fn count(&self, taken: &[usize]) -> MemberCounts {
        let mut chains = vec![0; self.closed.len()];
        for (site, count) in self.sites.iter().zip(taken) {
            chains[site.chain] += count * usize::from(!self.closed[site.chain]);
        }
        let occupied = taken.iter().copied().filter(|count| *count > 0);
        MemberCounts::new(occupied.collect(), chains.into_iter().max().unwrap_or(0))
    }
}

impl Site {
    /// The room on the drives of the pool.
    fn own_bytes(&self) -> u64 {
        let own = self.drives.iter().filter(|room| !room.is_foreign);
        own.fold(0, |sum, room| sum.saturating_add(room.bytes))
    }
}

#[cfg(test)]
mod tests;
