//! Whether the cluster has space for new data (PROTOCOLS 15).

use std::collections::BTreeSet;

use enfilade_placement::choose::is_below_fill_limit;
use enfilade_placement::{DriveId, DriveState, EnclosureState, Volume, VolumeState};

use super::heartbeat::DriveReport;
use super::root::RootView;

/// Whether no volume accepts appends, and no suspended one is about to.
pub fn lacks_volumes(view: &RootView) -> bool {
    let accepts = |drive: DriveId| {
        let state = view.topology.drives.get(&drive).map(|drive| drive.state);
        view.topology.is_present(drive) && state != Some(DriveState::Full)
    };
    let writable = |volume: &Volume| {
        matches!(volume.state, VolumeState::Open | VolumeState::Suspended)
            && Some(volume.profile) == view.profile
            && volume.present().all(|(_, drive)| accepts(drive))
    };
    view.profile.is_some() && !view.volumes.values().any(writable)
}

/// Whether the cluster is full: no volume accepts appends, and only lack of space prevents a new
/// one. A drive that is temporarily absent counts with its space, because waiting for it helps.
pub fn is_full(view: &RootView, reports: &[DriveReport]) -> bool {
    let Some(profile) = view.profile.filter(|_| lacks_volumes(view)) else {
        return false;
    };
    let topology = &view.topology;
    let over_limit = reports.iter().filter(|report| {
        topology
            .drives
            .get(&report.beat.drive)
            .is_some_and(|drive| {
                drive.enclosure == report.enclosure
                    && !is_below_fill_limit(report.beat.used, drive.capacity)
            })
    });
    let over_limit: BTreeSet<DriveId> = over_limit.map(|report| report.beat.drive).collect();
    let draining = view.moves.leaving(topology);
    let (mut in_service, mut with_space) = (0, 0);
    for drive in topology.drives.values() {
        let enclosure = topology.enclosure_of(drive.id);
        let out = enclosure.is_none_or(|enclosure| enclosure.state == EnclosureState::Out);
        if drive.state.is_served() && !out && !draining.contains(&drive.id) {
            in_service += 1;
            with_space +=
                usize::from(drive.state != DriveState::Full && !over_limit.contains(&drive.id));
        }
    }
    with_space < profile.ack_floor() && in_service >= profile.ack_floor()
}

/// Whether deleted data should be freed early: a drive is full, or the cluster has run out of
/// volumes. The root state does not say how full the other drives are.
pub(crate) fn is_short(view: &RootView) -> bool {
    let mut drives = view.topology.drives.values();
    // With too few drives in service, the lack of volumes is an outage.
    let in_service = drives
        .clone()
        .filter(|drive| view.topology.takes_volumes(drive.id))
        .count();
    let enough = view
        .profile
        .is_some_and(|profile| in_service >= profile.ack_floor());
    drives.any(|drive| drive.state == DriveState::Full)
        || enough && view.sealed_volumes > 0 && lacks_volumes(view)
}
