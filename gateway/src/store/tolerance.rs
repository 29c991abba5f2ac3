//! The failures that a volume survives, and those that a class survives on complete hardware.

use std::collections::BTreeMap;

use enfilade_core::api::class::ClassCatalog;
use enfilade_core::api::root::RootView;
use enfilade_placement::choose::{Fill, choose};
use enfilade_placement::spread::spread;
use enfilade_placement::topology::{DriveState, EnclosureState, Topology};
use enfilade_placement::{DriveId, Profile, VolumeKind};

/// The failures that leave the data of a volume readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Tolerance {
    /// The number of enclosures that may be lost at once.
    enclosures: usize,
    /// Whether any one chain may be cut.
    chain_cut: bool,
}

impl Tolerance {
    /// The tolerance of a volume with these members. A vacant member counts as lost.
    pub(crate) fn of(topology: &Topology, profile: Profile, members: &[Option<DriveId>]) -> Self {
        let mut counts = BTreeMap::new();
        for drive in members.iter().flatten() {
            if let Some(enclosure) = topology.enclosure_of(*drive) {
                *counts.entry(enclosure.id).or_insert(0) += 1;
            }
        }
        let mut counts: Vec<usize> = counts.into_values().collect();
        counts.sort_unstable();
        let spare = counts.iter().sum::<usize>().saturating_sub(profile.k());
        let losses = counts.iter().rev().scan(0, |lost, count| {
            *lost += count;
            Some(*lost)
        });
        Self {
            enclosures: losses.take_while(|lost| *lost <= spare).count(),
            chain_cut: spread(topology, members).chain <= spare,
        }
    }

    /// The tolerance of a new volume of a kind, if all drives of its pool that are meant to stay
    /// were healthy. An outage therefore does not lower it. `None` if they are too few.
    pub(crate) fn of_kind(
        root: &RootView,
        catalog: &ClassCatalog,
        kind: VolumeKind,
    ) -> Option<Self> {
        let (mut ideal, leaving) = (root.topology.clone(), root.moves.leaving(&root.topology));
        ideal.drives.retain(|id, drive| {
            let stays = drive.state != DriveState::Replaced && !leaving.contains(id);
            drive.state = DriveState::Healthy;
            stays && catalog.admits(kind.pool, *id)
        });
        for enclosure in ideal.enclosures.values_mut() {
            if enclosure.state != EnclosureState::Out {
                enclosure.state = EnclosureState::Up;
            }
        }
        let choice = choose(&ideal, &Fill::default(), kind.profile, 0).ok()?;
        Some(Self::of(&ideal, kind.profile, &choice.members))
    }

    /// The failures that both survive.
    pub(crate) fn common(self, other: Self) -> Self {
        Self {
            enclosures: self.enclosures.min(other.enclosures),
            chain_cut: self.chain_cut && other.chain_cut,
        }
    }

    /// Whether this survives every failure that `other` does.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.common(other) == other
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::sample;

    use super::*;

    fn of_kind(root: &RootView, profile: &str) -> Option<(usize, bool)> {
        let profile = profile.parse().unwrap();
        let catalog = ClassCatalog::from_parts(profile, [], []);
        let tolerance = Tolerance::of_kind(root, &catalog, VolumeKind::anywhere(profile))?;
        Some((tolerance.enclosures, tolerance.chain_cut))
    }

    #[test]
    fn an_outage_does_not_lower_the_tolerance_of_a_class() {
        let mut root = RootView {
            topology: sample::topology(&[&[2, 2], &[2, 2], &[2, 2]]),
            ..RootView::default()
        };
        for (state, expected) in [
            (EnclosureState::Up, (2, true)),
            (EnclosureState::Down, (2, true)),
            (EnclosureState::Out, (1, true)),
        ] {
            root.topology.enclosures.values_mut().next().unwrap().state = state;
            assert_eq!(of_kind(&root, "4+2"), Some(expected), "{state:?}");
        }
    }

    #[test]
    fn the_fullest_enclosures_are_lost_first() {
        let on = |enclosures: usize| RootView {
            topology: sample::topology(&[&vec![3; enclosures]]),
            ..RootView::default()
        };
        let survived = [4, 6, 10, 11].map(|enclosures| of_kind(&on(enclosures), "8+3").unwrap().0);
        assert_eq!(survived, [1, 1, 2, 3]);
        assert_eq!(of_kind(&on(2), "8+3"), None);
    }
}
