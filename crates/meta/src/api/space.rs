//! Whether the cluster, or one of its storage classes, has space for new data (PROTOCOLS 15).

use std::collections::BTreeSet;

use enfilade_placement::choose::{Fill, choose, complete, is_below_fill_limit};
pub use enfilade_placement::tolerance::Protection;
use enfilade_placement::{
    Drive, DriveId, DriveState, EnclosureState, Topology, Volume, VolumeKind, VolumeState,
};

use super::class::ClassCatalog;
use super::heartbeat::DriveReport;
use super::root::RootView;

/// [`lacks_volumes_of`] for the class `STANDARD`.
pub fn lacks_volumes(view: &RootView) -> bool {
    let standard = view.profile.map(VolumeKind::anywhere);
    standard.is_some_and(|kind| lacks_volumes_of(view, kind))
}

/// Whether no volume of a kind accepts appends, and no suspended one is about to.
pub fn lacks_volumes_of(view: &RootView, kind: VolumeKind) -> bool {
    let accepts = |drive: DriveId| {
        let state = view.topology.drives.get(&drive).map(|drive| drive.state);
        view.topology.is_present(drive) && state != Some(DriveState::Full)
    };
    let writable = |volume: &Volume| {
        matches!(volume.state, VolumeState::Open | VolumeState::Suspended)
            && volume.kind() == kind
            && volume.present().all(|(_, drive)| accepts(drive))
    };
    !view.volumes.values().any(writable)
}

/// [`is_full_for`] the class `STANDARD`.
pub fn is_full(view: &RootView, reports: &[DriveReport]) -> bool {
    view.profile.is_some_and(|profile| {
        let catalog = ClassCatalog::from_parts(profile, [], []);
        is_full_for(view, &catalog, VolumeKind::anywhere(profile), reports)
    })
}

/// Whether the classes of a kind are full: no volume accepts appends, and lack of space would
/// prevent a new one or lower its protection. A drive that is temporarily absent counts with its
/// space, because waiting for it helps.
pub fn is_full_for(
    view: &RootView,
    catalog: &ClassCatalog,
    kind: VolumeKind,
    reports: &[DriveReport],
) -> bool {
    if !lacks_volumes_of(view, kind) {
        return false;
    }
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
    let is_over_limit = |drive: &Drive| over_limit.contains(&drive.id);
    shortfall(view, catalog, kind, is_over_limit, |_| true).is_some()
}

/// The protection of a new volume on `drives`, whatever their state. `None` if they are too few.
fn protection_on(
    drives: &BTreeSet<DriveId>,
    topology: &Topology,
    catalog: &ClassCatalog,
    VolumeKind { profile, pool }: VolumeKind,
) -> Option<Protection> {
    let (mut ideal, fill) = (topology.clone(), Fill::default());
    ideal.drives.retain(|id, drive| {
        drive.state = DriveState::Healthy;
        drives.contains(id)
    });
    for enclosure in ideal.enclosures.values_mut() {
        enclosure.state = EnclosureState::Up;
    }
    let choice = choose(&catalog.topology_of(&ideal, pool), &fill, profile, 0).ok()?;
    let choice = complete(&ideal, &fill, profile, choice.members, 0);
    Some(Protection::of(topology, profile, &choice.members))
}

/// The protection that a new volume would have if no drive were full, but only if the drives with
/// space cannot provide it. Of those, only the ones that are in service and `is_usable` count.
pub fn shortfall(
    view: &RootView,
    catalog: &ClassCatalog,
    kind: VolumeKind,
    is_over_limit: impl Fn(&Drive) -> bool,
    is_usable: impl Fn(DriveId) -> bool,
) -> Option<Protection> {
    let topology = &view.topology;
    let draining = view.moves.leaving(topology);
    let (mut full, mut with_space) = (BTreeSet::new(), BTreeSet::new());
    for drive in topology.drives.values() {
        let enclosure = topology.enclosure_of(drive.id);
        let out = enclosure.is_none_or(|enclosure| enclosure.state == EnclosureState::Out);
        if !drive.state.is_served() || out || draining.contains(&drive.id) {
            continue;
        }
        if drive.state == DriveState::Full || is_over_limit(drive) {
            full.insert(drive.id);
        } else if is_usable(drive.id) {
            with_space.insert(drive.id);
        }
    }
    if full.is_empty() {
        return None;
    }
    let required = protection_on(&(&full | &with_space), topology, catalog, kind)?;
    let possible = protection_on(&with_space, topology, catalog, kind);
    (!possible.is_some_and(|possible| possible.covers(required))).then_some(required)
}

/// Whether a drive is full, so that deleted data should be freed early. The root state does not
/// say how full the other drives are, nor which classes need volumes; see [`has_run_out`].
pub fn is_short(view: &RootView) -> bool {
    let mut drives = view.topology.drives.values();
    drives.any(|drive| drive.state == DriveState::Full)
}

/// Whether any class lacks volumes although enough of its drives are in service. With too few, the
/// lack of volumes is an outage.
pub fn has_run_out(view: &RootView, catalog: &ClassCatalog) -> bool {
    let has_drives = |kind: VolumeKind| {
        let drives = view.topology.drives.keys().copied();
        let in_service =
            |id: &_| catalog.admits(kind.pool, *id) && view.topology.takes_volumes(*id);
        drives.filter(in_service).count() >= kind.profile.ack_floor()
    };
    let mut kinds = catalog.kinds().into_iter();
    view.sealed_volumes > 0 && kinds.any(|kind| lacks_volumes_of(view, kind) && has_drives(kind))
}
