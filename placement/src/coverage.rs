//! Covers the usable drives evenly with open volumes, so that every drive takes writes.
//!
//! Writers use all open volumes alike, so a drive's part of the writes is its *load*: the number of
//! open volumes that it is a member of. Each drive has one to [`SHARES_MAX`] *shares*, in
//! proportion to its capacity, and the load should be proportional to the shares.

use std::collections::BTreeMap;

use crate::choose::{Candidate, Choice, ChooseError, Fill, candidates, choose_among};
use crate::ids::{DriveId, EnclosureId};
use crate::profile::Profile;
use crate::topology::Topology;

/// The shares of the largest drives. This bounds the number of open volumes if sizes differ widely.
const SHARES_MAX: u64 = 4;

/// The factor by which one large enclosure may raise the number of open volumes.
const OVERSIZE_MAX: u64 = 4;

/// The resolution of load per share. It is divisible by every number of shares.
const SCALE: u64 = 12_000;

/// The load and the shares of a drive or an enclosure.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    load: u64,
    shares: u64,
}

impl Usage {
    fn per_share(self) -> u64 {
        self.load * SCALE / self.shares.max(1)
    }
}

/// The load of the drives that can take a new volume.
#[derive(Debug, Clone)]
pub struct Coverage<'a> {
    topology: &'a Topology,
    candidates: Vec<Candidate>,
    drives: BTreeMap<DriveId, (EnclosureId, Usage)>,
    enclosures: BTreeMap<EnclosureId, Usage>,
}

impl<'a> Coverage<'a> {
    /// Starts without open volumes. `fill` decides which drives have space, and breaks ties.
    pub fn new(topology: &'a Topology, fill: &Fill) -> Self {
        let candidates = candidates(topology, fill);
        let capacities = || candidates.iter().map(|candidate| candidate.capacity);
        let (smallest, largest) = (capacities().min(), capacities().max());
        let share = smallest.max(largest.map(|largest| largest.div_ceil(SHARES_MAX)));
        let share = share.unwrap_or(1);
        let (mut drives, mut enclosures) = (BTreeMap::new(), BTreeMap::<_, Usage>::new());
        for candidate in &candidates {
            let shares = candidate.capacity.saturating_add(share / 2) / share;
            let shares = shares.clamp(1, SHARES_MAX);
            let usage = Usage { load: 0, shares };
            drives.insert(candidate.drive, (candidate.enclosure, usage));
            enclosures.entry(candidate.enclosure).or_default().shares += shares;
        }
        Self {
            topology,
            candidates,
            drives,
            enclosures,
        }
    }

    /// The drives that can take a new volume.
    pub fn drives(&self) -> impl Iterator<Item = DriveId> + '_ {
        self.drives.keys().copied()
    }

    /// The number of open volumes that gives every share a member.
    pub fn volumes_needed(&self, profile: Profile) -> u32 {
        let width = profile.width() as u64;
        let shares = || self.enclosures.values().map(|usage| usage.shares);
        let even = shares().sum::<u64>().div_ceil(width);
        // The spread limits a volume's members in one enclosure, however large that is.
        let per_enclosure = width.div_ceil(self.enclosures.len().max(1) as u64);
        let largest = shares().max().unwrap_or(0).div_ceil(per_enclosure);
        u32::try_from(largest.clamp(even, even * OVERSIZE_MAX)).unwrap_or(u32::MAX)
    }

    /// Counts the members of an open volume.
    pub fn add(&mut self, members: &[Option<DriveId>]) {
        self.change(members, |load| load + 1);
    }

    /// Reverses [`Self::add`].
    pub fn remove(&mut self, members: &[Option<DriveId>]) {
        self.change(members, |load| load.saturating_sub(1));
    }

    fn change(&mut self, members: &[Option<DriveId>], change: impl Fn(u64) -> u64) {
        for drive in members.iter().flatten() {
            if let Some((enclosure, usage)) = self.drives.get_mut(drive) {
                usage.load = change(usage.load);
                let total = self.enclosures.entry(*enclosure).or_default();
                total.load = change(total.load);
            }
        }
    }

    /// The load per share that a new volume would find on its members, summed; 0 if all are idle.
    /// Replacing a volume by one with less overlap lowers the sum of `load × (load - 1) / shares`
    /// over all drives, so a sequence of such replacements ends.
    pub fn overlap(&self, members: &[Option<DriveId>]) -> u64 {
        let usable = members
            .iter()
            .flatten()
            .filter_map(|id| self.drives.get(id));
        usable.map(|(_, usage)| usage.per_share()).sum()
    }

    /// Chooses the members of a new volume as [`crate::choose::choose`] does, but among drives with
    /// equal spread it takes the least loaded, in the least loaded enclosures. The second criterion
    /// keeps the last idle drives from being all in one enclosure.
    ///
    /// # Errors
    /// When fewer than `k + 1` drives are usable.
    pub fn choose(&self, profile: Profile, seed: u64) -> Result<Choice, ChooseError> {
        let mut candidates = self.candidates.clone();
        for (candidate, (enclosure, usage)) in candidates.iter_mut().zip(self.drives.values()) {
            let total = self.enclosures.get(enclosure).copied().unwrap_or_default();
            candidate.load = (usage.per_share(), total.per_share());
        }
        choose_among(self.topology, candidates, profile, seed)
    }
}

#[cfg(test)]
mod tests;
