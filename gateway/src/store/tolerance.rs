//! The failures that a class survives on complete hardware.

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::root::RootView;
use enfilade_placement::VolumeKind;
use enfilade_placement::choose::{Fill, choose};
use enfilade_placement::tolerance::Tolerance;
use enfilade_placement::topology::{DriveState, EnclosureState};

/// The tolerance of a new volume of a kind, if all drives of its pool that are meant to stay were
/// healthy. An outage therefore does not lower it. `None` if they are too few.
pub(crate) fn of_kind(
    root: &RootView,
    catalog: &ClassCatalog,
    kind: VolumeKind,
) -> Option<Tolerance> {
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
    Some(Tolerance::of(&ideal, kind.profile, &choice.members))
}

#[cfg(test)]
mod tests {
    use enfilade_placement::sample;

    use super::*;

    fn of_kind(root: &RootView, profile: &str) -> Option<(usize, bool)> {
        let profile = profile.parse().unwrap();
        let catalog = ClassCatalog::from_parts(profile, [], []);
        let tolerance = super::of_kind(root, &catalog, VolumeKind::anywhere(profile))?;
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
