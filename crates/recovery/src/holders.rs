//! The enclosures that hold backups and saved changes.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_meta::api::root::RootView;
use enfilade_placement::{DriveState, EnclosureId, EnclosureState};

use crate::progress::groups;

/// The m+1 enclosures that take backups: those with the lowest ids, spread over the chains, among
/// the enclosures that run and have a healthy drive. m is the largest of any storage class.
pub fn chosen(view: &RootView) -> Vec<EnclosureId> {
    choose(view, &[DriveState::Healthy])
}

/// Like [`chosen`], but full drives count too. These save the changes of a single-process cluster.
pub fn savers(view: &RootView) -> Vec<EnclosureId> {
    choose(view, &[DriveState::Healthy, DriveState::Full])
}

/// The number of drives that each of so many enclosures uses, so that m+1 drives hold a copy.
pub(crate) fn copies(view: &RootView, enclosures: usize) -> usize {
    (view.largest_parity() + 1).div_ceil(enclosures.max(1))
}

/// The fewest enclosures with drives that hold replicas of one group.
pub(crate) fn fewest_hosts(view: &RootView) -> usize {
    let drives = view.topology.drives.values();
    let with_drives = BTreeSet::from_iter(drives.map(|drive| drive.enclosure));
    let count = |hosts: &[EnclosureId]| hosts.iter().filter(|id| with_drives.contains(id)).count();
    groups(view).map(count).min().unwrap_or(0)
}

fn choose(view: &RootView, states: &[DriveState]) -> Vec<EnclosureId> {
    let drives = view.topology.drives.values();
    let healthy = drives.filter(|drive| states.contains(&drive.state));
    let with_drive: BTreeSet<EnclosureId> = healthy.map(|drive| drive.enclosure).collect();
    let mut per_chain: BTreeMap<_, usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    for enclosure in view.topology.enclosures.values() {
        let runs = matches!(
            enclosure.state,
            EnclosureState::Up | EnclosureState::Suspect
        );
        if runs && with_drive.contains(&enclosure.id) {
            let rank = per_chain.entry(enclosure.chain).or_default();
            ranked.push((*rank, enclosure.id));
            *rank += 1;
        }
    }
    ranked.sort_unstable();
    ranked.truncate(view.profile.map_or(0, |_| view.largest_parity() + 1));
    ranked.into_iter().map(|(_, id)| id).collect()
}
