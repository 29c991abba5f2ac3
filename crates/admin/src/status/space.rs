//! Used, free, usable and reclaimable space, computed from heartbeats and the inspection.

use std::collections::BTreeMap;

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::space::is_full_for;
use enfilade_placement::capacity::{Capacity, Rooms, writable_bytes};
use enfilade_placement::units::ByteSize;
use enfilade_placement::{Drive, DriveId, DriveState, EnclosureState, PoolId, Topology};

use crate::model::Space;
use crate::model::classes::Stranded;
use crate::model::recovery::Recovery;
use crate::model::recovery::RecoveryState;
use crate::status::Facts;
use crate::status::drives::DriveReports;

/// Stranded space is reported from this fraction of the capacity on.
const STRANDED_DIVISOR: u64 = 20;

/// The space of each drive and of the cluster.
pub(crate) struct Spaces {
    drives: BTreeMap<DriveId, Space>,
    /// The raw bytes that each drive can still take.
    rooms: BTreeMap<DriveId, u64>,
    /// The bytes by which drives exceed the limit of writes.
    excess: BTreeMap<DriveId, u64>,
    /// The sum over all drives, with `usable` limited to what volumes of the default class can
    /// fill.
    pub(crate) cluster: Space,
    /// The result of filling the drives with that class.
    pub(crate) capacity: Capacity,
    /// Whether writes are refused for lack of space.
    pub(crate) full: bool,
}

impl Spaces {
    /// Computes the space of the drives that are present in `topology`.
    pub(crate) fn new(facts: &Facts, topology: &Topology, reports: &DriveReports<'_>) -> Self {
        let mut drives = BTreeMap::new();
        let mut file_systems: BTreeMap<_, (u64, Vec<DriveId>)> = BTreeMap::new();
        for drive in topology.drives.values() {
            let report = reports
                .owner(drive)
                .filter(|_| topology.is_present(drive.id));
            let Some(report) = report else { continue };
            let local = facts.inspection.drives.get(&drive.id);
            let backups = local.map_or(0, |one| one.backups);
            let space = Space {
                used: report.beat.logs.saturating_add(backups),
                free: report.beat.capacity.saturating_sub(report.beat.used),
                usable: 0,
                reclaimable: local.map_or(0, |one| one.reclaimable.min(report.beat.logs)),
                retained: local.map_or(0, |one| one.retained.min(report.beat.logs)),
            };
            drives.insert(drive.id, space);
            if let Some((local, shared)) = local.and_then(|l| Some((l, l.file_system.as_ref()?))) {
                let key = (facts.inspection.machine_of(local), shared.id);
                let entry = file_systems.entry(key);
                let (_, sharers) = entry.or_insert((shared.available, Vec::new()));
                sharers.push(drive.id);
            }
        }
        // Until the division below, `usable` holds raw bytes.
        let leaving = facts.view.moves.leaving(topology);
        let stays = |id: &DriveId| {
            let drive = topology.drives.get(id);
            drive.filter(|drive| drive.state != DriveState::Returned && !leaving.contains(id))
        };
        let reserve = |drive: &Drive| drive.capacity - writable(&facts.view, drive);
        let mut excess = BTreeMap::new();
        for (id, space) in &mut drives {
            excess.extend(stays(id).map(|drive| (*id, reserve(drive).saturating_sub(space.free))));
            let drive = stays(id).filter(|drive| drive.state != DriveState::Full);
            space.usable = drive.map_or(0, |drive| space.free.saturating_sub(reserve(drive)));
        }
        for (available, sharers) in file_systems.into_values() {
            divide(&mut drives, &sharers, available);
        }
        let (catalog, full) = (facts.catalog(), is_full(facts, &facts.view));
        let profile = catalog.as_ref().map(|it| it.default_class().profile);
        let profile = profile.filter(|_| !full);
        let staying = drives.iter().filter(|(id, _)| stays(id).is_some());
        let rooms: BTreeMap<_, _> = staying.map(|(id, one)| (*id, one.usable)).collect();
        for space in drives.values_mut() {
            space.usable = profile.map_or(0, |p| space.usable / p.width() as u64 * p.k() as u64);
        }
        let room = |drive: &Drive| rooms.get(&drive.id).copied();
        let capacity = catalog.map(|catalog| default_capacity(topology, &catalog, room));
        let capacity = capacity.unwrap_or_default();
        let cluster = Space {
            usable: if full { 0 } else { capacity.usable },
            ..drives.values().copied().sum()
        };
        Self {
            drives,
            rooms,
            excess,
            cluster,
            capacity,
            full,
        }
    }

    /// The space of a drive; all zero while the drive is absent.
    pub(crate) fn of(&self, drive: DriveId) -> Space {
        self.drives.get(&drive).copied().unwrap_or_default()
    }

    /// The raw bytes that a drive can still take; `None` if it is absent or will not stay.
    pub(super) fn room(&self, drive: DriveId) -> Option<u64> {
        self.rooms.get(&drive).copied()
    }

    /// The room of a drive after `arriving` bytes have moved to it, and `leaving` ones away.
    pub(crate) fn room_after(&self, drive: DriveId, arriving: u64, leaving: u64) -> Option<u64> {
        let taken = arriving.saturating_add(*self.excess.get(&drive)?);
        Some(
            self.room(drive)?
                .saturating_add(leaving)
                .saturating_sub(taken),
        )
    }

    /// The stranded space with its remedy, if there is much.
    pub(super) fn stranded(&self, facts: &Facts, topology: &Topology) -> Option<Stranded> {
        let is_much = |bytes: u64, here: &dyn Fn(&Drive) -> bool| {
            let drives = topology.drives.values();
            let drives = drives.filter(|drive| self.rooms.contains_key(&drive.id) && here(drive));
            bytes > drives.map(|drive| drive.capacity / STRANDED_DIVISOR).sum()
        };
        let bytes = self.capacity.stranded.values().sum();
        if !is_much(bytes, &|_| true) {
            return None;
        }
        let mut enclosures = self.capacity.stranded.clone();
        enclosures.retain(|id, bytes| is_much(*bytes, &|drive| drive.enclosure == *id));
        let empty = |drive: &Drive| self.room(drive.id).map(|_| writable(&facts.view, drive));
        let lasting = default_capacity(topology, &facts.catalog()?, empty).stranded;
        let remedy = match lasting.into_values().sum::<u64>() > bytes / 2 {
            true => {
                "each volume needs space in other enclosures too: add drives to the smaller \
                 enclosures, or add an enclosure, and compare with `enfilade plan add`"
            }
            false => {
                "other drives are fuller or absent: it becomes usable once they are back and \
                 the data is rebalanced; see `enfilade rebalance status`"
            }
        };
        Some(Stranded {
            bytes,
            enclosures: enclosures.keys().map(|id| id.get()).collect(),
            remedy: remedy.to_owned(),
        })
    }
}

/// The bytes of an empty drive that clients can fill.
pub(crate) fn writable(view: &RootView, drive: &Drive) -> u64 {
    writable_bytes(drive.capacity, view.volume_target)
}

/// The drives that have a `room`, as the volumes of a pool find them.
pub(super) fn rooms(
    topology: &Topology,
    (catalog, pool): (&ClassCatalog, PoolId),
    room: impl Fn(&Drive) -> Option<u64>,
) -> Rooms {
    Rooms::new(topology, room, |drive| catalog.admits(pool, drive))
}

/// Fills the drives that have a `room` with the default class.
pub(crate) fn default_capacity(
    topology: &Topology,
    catalog: &ClassCatalog,
    room: impl Fn(&Drive) -> Option<u64>,
) -> Capacity {
    let class = catalog.default_class();
    rooms(topology, (catalog, class.pool), room).capacity(class.profile)
}

/// Whether the default class is full in a state of the cluster.
fn is_full(facts: &Facts, view: &RootView) -> bool {
    let is_full =
        |it: ClassCatalog| is_full_for(view, &it, it.default_class().kind(), &facts.reports);
    facts.catalog().is_some_and(is_full)
}

/// Scales the free space of the drives on one file system so that their sum fits into it.
fn divide(drives: &mut BTreeMap<DriveId, Space>, sharers: &[DriveId], available: u64) {
    let spaces = sharers.iter().filter_map(|id| drives.get(id));
    let claimed: u128 = spaces.map(|space| u128::from(space.free)).sum();
    if claimed <= u128::from(available) {
        return;
    }
    let scale = |bytes: u64| {
        u64::try_from(u128::from(bytes) * u128::from(available) / claimed).unwrap_or(bytes)
    };
    for id in sharers {
        if let Some(space) = drives.get_mut(id) {
            (space.free, space.usable) = (scale(space.free), scale(space.usable));
        }
    }
}

/// Describes the data that a restore keeps from being freed, and the next step.
fn restore_hold(recovery: &Recovery) -> Option<&'static str> {
    match recovery.kept_seconds {
        None if recovery.state == RecoveryState::Recovering => {
            Some("nothing is freed until `enfilade meta restore finish`")
        }
        None => None,
        Some(0) => Some("the restore keeps unreferenced data until every shard has been compared"),
        Some(_) => Some(
            "the restore keeps unreferenced data for a week, such as refused uploads and \
             some old shards; `enfilade meta restore finish --discard-newer` frees it now",
        ),
    }
}

/// The reason for `status` when the cluster is full only because of enclosures that are down.
/// Deletes cannot reach their drives, so [`full_reason`] would give the wrong advice.
pub(crate) fn full_while_down_reason(facts: &Facts) -> Option<String> {
    let (mut view, mut down) = (facts.view.clone(), Vec::new());
    for enclosure in view.topology.enclosures.values_mut() {
        if enclosure.state == EnclosureState::Down {
            enclosure.state = EnclosureState::Out;
            down.push(enclosure.id.to_string());
        }
    }
    (!down.is_empty() && !is_full(facts, &view)).then(|| {
        format!(
            "the cluster is full and refuses writes: deletes free no space in an enclosure that \
             is down; start enclosure {}, or accept less protection for new data with \
             `enfilade enclosure out`",
            down.join(" and ")
        )
    })
}

/// The reason for `status` when the cluster is full.
pub(crate) fn full_reason(space: &Space, recovery: &Recovery) -> String {
    let hold = restore_hold(recovery);
    let when = match hold {
        Some(_) => "unless the restore keeps it",
        // The source of a move notices it after `orphan_interval`, and then waits `move_grace`.
        None => "usually within a minute of a delete and about 11 minutes of a move",
    };
    let parts = [
        (space.reclaimable.saturating_sub(space.retained), when),
        (
            space.retained,
            "after the reads that may need it have ended",
        ),
    ];
    let parts = parts.iter().filter(|(bytes, _)| *bytes > 0);
    let pending = parts.fold(String::new(), |text, (bytes, when)| {
        let bytes = ByteSize::bytes(*bytes);
        format!("{text}{bytes} of deleted or moved data will be freed, {when}; ")
    });
    let rest = hold.unwrap_or("space used by refused uploads is reclaimed automatically");
    format!("the cluster is full and refuses writes: {pending}delete objects or add drives; {rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_that_reads_retain_is_not_promised_within_a_minute() {
        let reason = |reclaimable, retained| {
            let space = Space {
                reclaimable,
                retained,
                ..Space::default()
            };
            let text = full_reason(&space, &Recovery::default());
            (text.contains("within a minute"), text.contains("reads"))
        };
        assert_eq!(reason(9, 0), (true, false));
        assert_eq!(reason(9, 4), (true, true));
        assert_eq!(reason(9, 9), (false, true));
    }

    #[test]
    fn the_time_promised_for_moved_data_is_that_of_the_default_settings() {
        let node = enfilade_storage_node::settings::Settings::default();
        let minutes = (node.orphan_interval + node.move_grace).as_secs() / 60;
        let space = Space {
            reclaimable: 9,
            ..Space::default()
        };
        let text = full_reason(&space, &Recovery::default());
        assert!(
            text.contains(&format!("{minutes} minutes of a move")),
            "{text}"
        );
    }

    #[test]
    fn a_restore_that_keeps_space_is_named_with_the_next_step() {
        let space = Space {
            reclaimable: 9,
            ..Space::default()
        };
        for (state, kept_seconds, step) in [
            (
                RecoveryState::Recovering,
                None,
                "`enfilade meta restore finish`",
            ),
            (RecoveryState::Kept, Some(60), "--discard-newer"),
            (RecoveryState::Kept, Some(0), "has been compared"),
        ] {
            let recovery = Recovery {
                state,
                kept_seconds,
                ..Recovery::default()
            };
            let text = full_reason(&space, &recovery);
            assert!(text.contains(step), "{text}");
            assert!(!text.contains("within a minute"), "{text}");
        }
    }
}
