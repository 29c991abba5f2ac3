//! Used, free, usable and reclaimable space, computed from heartbeats and the inspection.

use std::collections::BTreeMap;

use enfilade_core::api::level::Level;
use enfilade_core::api::space::is_full;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{Drive, DriveId, DriveState, EnclosureState, Profile, Topology};

use crate::model::Space;
use crate::model::recovery::Recovery;
use crate::status::Facts;
use crate::status::drives::DriveReports;

/// The share of each drive that is kept free for compaction and deletes, in percent.
const RESERVE_PERCENT: u64 = 5;

/// The space of each drive and of the cluster.
pub(crate) struct Spaces {
    drives: BTreeMap<DriveId, Space>,
    /// The raw bytes that each drive can still take.
    rooms: BTreeMap<DriveId, u64>,
    /// The sum over all drives, with `usable` limited to what whole stripes can fill.
    pub(crate) cluster: Space,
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
        for (id, space) in &mut drives {
            let drive = stays(id).filter(|drive| drive.state != DriveState::Full);
            space.usable = drive.map_or(0, |drive| space.free.saturating_sub(reserve(drive)));
        }
        for (available, sharers) in file_systems.into_values() {
            divide(&mut drives, &sharers, available);
        }
        let full = is_full(&facts.view, &facts.reports);
        let profile = facts.view.profile.filter(|_| !full);
        let staying = drives.iter().filter(|(id, _)| stays(id).is_some());
        let rooms: BTreeMap<_, _> = staying.map(|(id, one)| (*id, one.usable)).collect();
        for space in drives.values_mut() {
            space.usable = profile.map_or(0, |p| space.usable / p.width() as u64 * p.k() as u64);
        }
        let mut cluster: Space = drives.values().copied().sum();
        cluster.usable = profile.map_or(0, |profile| {
            object_bytes(rooms.values().copied().collect(), profile)
        });
        Self {
            drives,
            rooms,
            cluster,
            full,
        }
    }

    /// The space of a drive; all zero while the drive is absent.
    pub(crate) fn of(&self, drive: DriveId) -> Space {
        self.drives.get(&drive).copied().unwrap_or_default()
    }

    /// The raw bytes that a drive can still take.
    pub(super) fn room(&self, drive: DriveId) -> u64 {
        self.rooms.get(&drive).copied().unwrap_or(0)
    }
}

/// The bytes of a drive that objects cannot use.
pub(super) const fn reserve(drive: &Drive) -> u64 {
    drive.capacity / 100 * RESERVE_PERCENT
}

/// The object bytes that fit on drives with `rooms` raw bytes free. A full drive does not
/// make stripes narrower (PROTOCOLS 15).
pub(super) fn object_bytes(rooms: Vec<u64>, profile: Profile) -> u64 {
    let width = rooms.len().clamp(profile.ack_floor(), profile.width());
    stripe_height(rooms, width).saturating_mul(profile.k() as u64)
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

/// The bytes that each member of a stripe can take when every stripe needs `width` different
/// drives with `rooms` bytes free. A drive much larger than the others cannot be filled.
fn stripe_height(mut rooms: Vec<u64>, mut width: usize) -> u64 {
    rooms.sort_unstable();
    let mut sum = rooms.iter().copied().fold(0, u64::saturating_add);
    while let Some(largest) = rooms.pop() {
        let height = sum / width.max(1) as u64;
        if largest <= height {
            return height;
        }
        (sum, width) = (sum - largest, width - 1);
    }
    0
}

/// Describes the data that a restore keeps from being freed, and the next step.
fn restore_hold(recovery: &Recovery) -> Option<&'static str> {
    match recovery.kept_seconds {
        None if recovery.state == "recovering" => {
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
    (!down.is_empty() && !is_full(&view, &facts.reports)).then(|| {
        format!(
            "the cluster is full and refuses writes: deletes free no space in an enclosure that \
             is down; start enclosure {}, or accept less protection for new data with \
             `enfilade enclosure out`",
            down.join(" and ")
        )
    })
}

/// The reason for `status` when the cluster is full.
pub(crate) fn full_reason(space: &Space, level: Level, recovery: &Recovery) -> String {
    let hold = restore_hold(recovery);
    let when = match level >= Level::THIRD {
        _ if hold.is_some() => "unless the restore keeps it",
        // The source of a move notices it after `orphan_interval`, and then waits `move_grace`.
        true => "usually within a minute of a delete and about 11 minutes of a move",
        false => "after all reads that are running have ended",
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
        let reason = |reclaimable, retained, level| {
            let space = Space {
                reclaimable,
                retained,
                ..Space::default()
            };
            let text = full_reason(&space, level, &Recovery::default());
            (text.contains("within a minute"), text.contains("reads"))
        };
        assert_eq!(reason(9, 0, Level::THIRD), (true, false));
        assert_eq!(reason(9, 4, Level::THIRD), (true, true));
        assert_eq!(reason(9, 9, Level::THIRD), (false, true));
        assert_eq!(reason(9, 0, Level::SECOND), (false, true));
    }

    #[test]
    fn the_time_promised_for_moved_data_is_that_of_the_default_settings() {
        let node = enfilade_storage_node::settings::Settings::default();
        let minutes = (node.orphan_interval + node.move_grace).as_secs() / 60;
        let space = Space {
            reclaimable: 9,
            ..Space::default()
        };
        let text = full_reason(&space, Level::THIRD, &Recovery::default());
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
            ("recovering", None, "`enfilade meta restore finish`"),
            ("kept", Some(60), "--discard-newer"),
            ("kept", Some(0), "has been compared"),
        ] {
            let recovery = Recovery {
                state: state.to_owned(),
                kept_seconds,
                ..Recovery::default()
            };
            let text = full_reason(&space, Level::THIRD, &recovery);
            assert!(text.contains(step), "{text}");
            assert!(!text.contains("within a minute"), "{text}");
        }
    }

    #[test]
    fn a_drive_takes_one_member_of_each_stripe_at_most() {
        assert_eq!(stripe_height(vec![100; 6], 6), 100);
        assert_eq!(stripe_height(vec![100; 12], 6), 200);
        assert_eq!(stripe_height(vec![10, 10, 10, 10, 10, 1000], 6), 10);
        assert_eq!(stripe_height(vec![0, 0, 50, 50, 50, 50], 5), 0);
        assert_eq!(stripe_height(vec![50, 50], 5), 0);
    }

    #[test]
    fn a_full_drive_limits_the_usable_space_and_a_lost_one_does_not() {
        let profile = Profile::new(4, 2).unwrap();
        assert_eq!(object_bytes(vec![0, 50, 50, 50, 50, 50], profile), 0);
        assert_eq!(object_bytes(vec![50; 5], profile), 200);
    }
}
