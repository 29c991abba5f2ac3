//! The failures that a volume survives.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::ids::DriveId;
use crate::intent::enclosures_survived;
use crate::profile::Profile;
use crate::spread::{spread, wanted};
use crate::topology::Topology;

/// The failures that leave data readable. Each applies by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tolerance {
    /// The number of drives that may be lost at once.
    pub drives: usize,
    /// The number of enclosures that may be lost at once.
    pub enclosures: usize,
    /// Whether any one chain may be cut.
    pub chain_cut: bool,
}

impl Tolerance {
    /// The tolerance of a volume with these members. A vacant member counts as lost.
    pub fn of(topology: &Topology, profile: Profile, members: &[Option<DriveId>]) -> Self {
        MemberCounts::of(topology, members).tolerance(profile)
    }

    /// The failures that both survive.
    #[must_use]
    pub fn common(self, other: Self) -> Self {
        Self {
            drives: self.drives.min(other.drives),
            enclosures: self.enclosures.min(other.enclosures),
            chain_cut: self.chain_cut && other.chain_cut,
        }
    }

    /// Whether this survives every failure that `other` does.
    pub fn covers(self, other: Self) -> bool {
        self.common(other) == other
    }
}

/// The spread that a new volume must have, however full the drives are (PROTOCOLS 15).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Protection {
    members: usize,
    /// The number of enclosures that may be lost at once.
    enclosures: usize,
    /// The most members in one enclosure.
    in_enclosure: usize,
    /// The most members in one chain, or the number that the profile allows if that is larger.
    in_chain: usize,
}

impl Protection {
    /// The protection of a volume with these members.
    pub fn of(topology: &Topology, profile: Profile, members: &[Option<DriveId>]) -> Self {
        MemberCounts::of(topology, members).protection(profile, wanted(topology, profile).chain)
    }

    /// Whether this is in no respect weaker than `other`.
    pub const fn covers(self, other: Self) -> bool {
        self.members >= other.members
            && self.enclosures >= other.enclosures
            && self.in_enclosure <= other.in_enclosure
            && self.in_chain <= other.in_chain
    }
}

/// The numbers of a volume's members in its failure domains.
pub(crate) struct MemberCounts {
    /// Those of each enclosure, largest first.
    enclosures: Vec<usize>,
    /// The most in one open chain.
    in_chain: usize,
}

impl MemberCounts {
    pub(crate) fn new(mut enclosures: Vec<usize>, in_chain: usize) -> Self {
        enclosures.sort_unstable_by_key(|count| Reverse(*count));
        Self {
            enclosures,
            in_chain,
        }
    }

    fn of(topology: &Topology, members: &[Option<DriveId>]) -> Self {
        let mut counts = BTreeMap::new();
        for drive in members.iter().flatten() {
            if let Some(enclosure) = topology.enclosure_of(*drive) {
                *counts.entry(enclosure.id).or_insert(0) += 1;
            }
        }
        let in_chain = spread(topology, members).chain;
        Self::new(counts.into_values().collect(), in_chain)
    }

    fn members(&self) -> usize {
        self.enclosures.iter().sum()
    }

    pub(crate) fn tolerance(&self, profile: Profile) -> Tolerance {
        let Some(spare) = self.members().checked_sub(profile.k()) else {
            return Tolerance::default();
        };
        Tolerance {
            drives: spare,
            enclosures: enclosures_survived(spare, self.enclosures.iter().copied()),
            chain_cut: self.in_chain <= spare,
        }
    }

    /// `chain_limit` is the number of members that the profile allows in one chain.
    pub(crate) fn protection(&self, profile: Profile, chain_limit: usize) -> Protection {
        Protection {
            members: self.members(),
            enclosures: self.tolerance(profile).enclosures,
            in_enclosure: self.enclosures.first().copied().unwrap_or(0),
            in_chain: self.in_chain.max(chain_limit),
        }
    }
}
