//! Chooses the members of a new volume.
//!
//! Spread comes first ([`crate::spread`]). Among drives with equal spread, [`DRAWS`] are sampled
//! with probability proportional to capacity, and the emptiest wins. Always taking the emptiest
//! drive would be more even, but would put all new volumes on the same few drives, creating a hot
//! spot and preventing declustered repair. Two or three samples are nearly as even.

use std::collections::BTreeMap;

use crate::ids::{ChainId, DriveId, EnclosureId};
use crate::profile::Profile;
use crate::seed::SplitMix64;
use crate::spread::{Tally, Violation, violations};
use crate::topology::Topology;
use crate::volume::{Volume, VolumeState};

/// A drive that is fuller than this, in percent, gets no new volumes (PROTOCOLS 15).
pub const FILL_LIMIT_PERCENT: u64 = 90;

/// The number of drives sampled for each member.
pub const DRAWS: usize = 3;

/// Each open volume counts as this percentage of an average drive, so that volumes opened before
/// any of them has grown still spread their load.
const OPEN_VOLUME_PERCENT: u128 = 1;

/// Whether a drive with `used` bytes has space for a new volume.
pub fn is_below_fill_limit(used: u64, capacity: u64) -> bool {
    u128::from(used) <= u128::from(capacity) * u128::from(FILL_LIMIT_PERCENT) / 100
}

/// The usage and load of drives. An unlisted drive is empty and idle.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fill {
    /// Bytes used.
    pub used: BTreeMap<DriveId, u64>,
    /// Open volumes that the drive is a member of.
    pub load: BTreeMap<DriveId, u32>,
}

impl Fill {
    /// Counts the members of a volume as load when it is open or may open again.
    pub fn count(&mut self, volume: &Volume) {
        if matches!(volume.state, VolumeState::Open | VolumeState::Suspended) {
            for (_, drive) in volume.present() {
                *self.load.entry(drive).or_default() += 1;
            }
        }
    }

    /// Bytes used on a drive.
    pub fn used_on(&self, drive: DriveId) -> u64 {
        self.used.get(&drive).copied().unwrap_or(0)
    }

    /// Open volumes on a drive.
    pub fn load_on(&self, drive: DriveId) -> u32 {
        self.load.get(&drive).copied().unwrap_or(0)
    }
}

/// The members of a volume to open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    /// One entry per member of the profile. Vacant members come last, in parity positions, so that
    /// reads of whole blobs need no decoding.
    pub members: Vec<Option<DriveId>>,
    /// The innermost domain in which the members violate the profile's spread, if any.
    pub violation: Option<Violation>,
}

/// No volume can be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChooseError {
    /// Too few drives are healthy, below their fill limit and in an enclosure that is up: add or
    /// free some, or use a narrower profile.
    #[error("a volume needs {needed} drives, but only {usable} are usable")]
    TooFewDrives {
        /// Drives that can take a member.
        usable: usize,
        /// The minimum number of drives for a volume of the profile.
        needed: usize,
    },
}

/// A drive that may become a member.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) drive: DriveId,
    pub(crate) enclosure: EnclosureId,
    chain: ChainId,
    pub(crate) capacity: u64,
    /// Among drives with equal spread, only those with the lowest value are sampled.
    pub(crate) load: (u64, u64),
    /// Used and expected bytes, in millionths of the capacity.
    fullness: u128,
}

/// Chooses the members of a new volume: by the best spread that the topology allows, then by fill
/// relative to capacity, then by load, and otherwise at random.
///
/// The result is deterministic. With fewer usable drives than the profile's width, up to `m - 1`
/// members are vacant, so that at least `k + 1` are present (PROTOCOLS 11).
///
/// # Errors
/// When fewer than `k + 1` drives are usable.
pub fn choose(
    topology: &Topology,
    fill: &Fill,
    profile: Profile,
    seed: u64,
) -> Result<Choice, ChooseError> {
    choose_among(topology, candidates(topology, fill), profile, seed)
}

/// Chooses the members of a new volume from `candidates`.
pub(crate) fn choose_among(
    topology: &Topology,
    mut candidates: Vec<Candidate>,
    profile: Profile,
    seed: u64,
) -> Result<Choice, ChooseError> {
    let (usable, needed) = (candidates.len(), profile.ack_floor());
    if usable < needed {
        return Err(ChooseError::TooFewDrives { usable, needed });
    }
    let mut random = SplitMix64::new(seed);
    let mut tally = Tally::default();
    let mut drives = Vec::with_capacity(profile.width());
    for _ in 0..profile.width().min(usable) {
        drives.push(take_best(&mut candidates, &mut tally, &mut random));
    }
    random.shuffle(&mut drives);
    isolate_parity(topology, &mut drives, profile.k());
    let mut members: Vec<Option<DriveId>> = drives.into_iter().map(Some).collect();
    members.resize(profile.width(), None);
    let violation = violations(topology, profile, &members).first().copied();
    Ok(Choice { members, violation })
}

/// Moves drives that share their enclosure with the fewest others to the parity positions, which
/// begin at `k`, and one per enclosure if possible.
///
/// A shortened stripe has one data fragment and all parity (PROTOCOLS 17). Where members must share
/// enclosures, as during an outage, its fragments then still lie in different ones.
fn isolate_parity(topology: &Topology, drives: &mut [DriveId], k: usize) {
    let enclosure = |drive: &DriveId| topology.drives.get(drive).map(|drive| drive.enclosure);
    for position in (k..drives.len()).rev() {
        let (rest, parity) = drives.split_at(position + 1);
        let sharing = |index: &usize| {
            let is_beside = |other: &&DriveId| enclosure(other) == enclosure(&rest[*index]);
            [parity, rest].map(|others| others.iter().filter(is_beside).count())
        };
        let best = (0..=position).rev().min_by_key(sharing);
        drives.swap(position, best.unwrap_or(position));
    }
}

/// Fills the vacancies of a choice that was made among fewer drives, by the rules of [`choose`].
/// A vacancy remains only if `topology` has no usable drive left.
pub fn complete(
    topology: &Topology,
    fill: &Fill,
    profile: Profile,
    mut members: Vec<Option<DriveId>>,
    seed: u64,
) -> Choice {
    let mut candidates = candidates(topology, fill);
    candidates.retain(|candidate| !members.contains(&Some(candidate.drive)));
    let (mut tally, mut random) = (Tally::of(topology, &members), SplitMix64::new(seed));
    let vacancies = members.iter_mut().filter(|member| member.is_none());
    for member in vacancies.take(candidates.len()) {
        *member = Some(take_best(&mut candidates, &mut tally, &mut random));
    }
    let violation = violations(topology, profile, &members).first().copied();
    Choice { members, violation }
}

/// Removes the next member from `candidates`, which must not be empty, and counts it in `tally`.
fn take_best(
    candidates: &mut Vec<Candidate>,
    tally: &mut Tally,
    random: &mut SplitMix64,
) -> DriveId {
    let index = emptiest_drawn(candidates, best_spread(candidates, tally), random);
    let taken = candidates.swap_remove(index);
    tally.add(taken.enclosure, taken.chain);
    taken.drive
}

/// The drives that may take a member, in the order of their ids.
pub(crate) fn candidates(topology: &Topology, fill: &Fill) -> Vec<Candidate> {
    let drives = topology.drives.values();
    let mut candidates: Vec<Candidate> = drives
        .filter(|drive| drive.capacity > 0 && topology.takes_volumes(drive.id))
        .filter(|drive| is_below_fill_limit(fill.used_on(drive.id), drive.capacity))
        .filter_map(|drive| {
            let enclosure = topology.enclosure_of(drive.id)?;
            Some(Candidate {
                drive: drive.id,
                enclosure: enclosure.id,
                chain: enclosure.chain,
                capacity: drive.capacity,
                load: (0, 0),
                fullness: 0,
            })
        })
        .collect();
    let sum: u128 = candidates.iter().map(|c| u128::from(c.capacity)).sum();
    let mean = sum / candidates.len().max(1) as u128;
    for candidate in &mut candidates {
        let expected = u128::from(fill.load_on(candidate.drive)) * mean * OPEN_VOLUME_PERCENT / 100;
        let bytes = u128::from(fill.used_on(candidate.drive)) + expected;
        candidate.fullness = bytes * 1_000_000 / u128::from(candidate.capacity);
    }
    candidates
}

/// The indices of the candidates that give the best spread and, among those, have the least load.
fn best_spread(candidates: &[Candidate], tally: &Tally) -> Vec<usize> {
    let mut best = Vec::new();
    let mut least = ((usize::MAX, usize::MAX), (0, 0));
    for (index, candidate) in candidates.iter().enumerate() {
        let rank = (
            tally.rank(candidate.enclosure, candidate.chain),
            candidate.load,
        );
        if rank < least {
            least = rank;
            best.clear();
        }
        if rank == least {
            best.push(index);
        }
    }
    best
}

/// The emptiest of [`DRAWS`] capacity-weighted samples from `pool`; ties go to the first. The pool
/// must not be empty.
fn emptiest_drawn(
    candidates: &[Candidate],
    mut pool: Vec<usize>,
    random: &mut SplitMix64,
) -> usize {
    let mut best: Option<usize> = None;
    for _ in 0..DRAWS.min(pool.len()) {
        let weight = |index: &usize| u128::from(candidates[*index].capacity);
        let mut left = random.below(pool.iter().map(weight).sum());
        let passed = pool.iter().take_while(|index| {
            let passes = left >= weight(index);
            left = left.saturating_sub(weight(index));
            passes
        });
        let place = passed.count();
        let drawn = pool.swap_remove(place);
        if best.is_none_or(|best| candidates[drawn].fullness < candidates[best].fullness) {
            best = Some(drawn);
        }
    }
    best.expect("there are candidates left, as many as members are chosen")
}

#[cfg(test)]
mod tests;
