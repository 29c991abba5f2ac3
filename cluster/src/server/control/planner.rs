//! Pure functions that derive drive and volume state changes from heartbeats and the root state.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::heartbeat::Heartbeat;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::api::space::{self, Protection};
use enfilade_placement::choose::{Fill, choose, is_below_fill_limit};
use enfilade_placement::{
    Drive, DriveState, EnclosureId, EnclosureState, Topology, Volume, VolumeId, VolumeKind,
    VolumeState,
};

use super::openings::{RESERVE, companion, of_kind, openings};
use crate::server::reports::heartbeats::VolumeSizes;

/// The latest heartbeat of each enclosure, with its arrival time.
pub(crate) type LatestHeartbeats = BTreeMap<EnclosureId, (Duration, Heartbeat)>;

/// Computes the space usage and load of each drive.
pub(crate) fn fill(view: &RootView, beats: &LatestHeartbeats) -> Fill {
    let mut fill = Fill::default();
    for (_, beat) in beats.values() {
        fill.used
            .extend(beat.drives.iter().map(|drive| (drive.drive, drive.used)));
    }
    for volume in view.volumes.values() {
        fill.count(volume);
    }
    fill
}

/// Returns commands for drives whose recorded state differs from the reported one. A returned drive
/// keeps its state until it is reconciled, and a replaced drive keeps it regardless of reports
/// (PROTOCOLS 26).
pub(super) fn drive_changes(view: &RootView, beats: &LatestHeartbeats) -> Vec<RootCommand> {
    let mut changes = Vec::new();
    for (_, beat) in beats.values() {
        for heard in &beat.drives {
            let Some(drive) = view.topology.drives.get(&heard.drive) else {
                continue;
            };
            let decided = drive.state == DriveState::Replaced
                || drive.state == DriveState::Returned && heard.state.is_served();
            let own = drive.enclosure == beat.enclosure && !decided;
            if own && drive.state != heard.state {
                changes.push(RootCommand::SetDrive {
                    drive: drive.id,
                    state: heard.state,
                });
            }
        }
    }
    changes
}

/// The inputs of volume planning other than the root state.
pub(crate) struct VolumeContext<'a> {
    /// The kind of volumes that is planned.
    pub(super) kind: VolumeKind,
    pub(super) catalog: &'a ClassCatalog,
    pub(crate) beats: &'a LatestHeartbeats,
    /// Enclosures without a recent heartbeat, regardless of their recorded state.
    pub(crate) silent: &'a BTreeSet<EnclosureId>,
    /// How long each volume has been observed as suspended.
    pub(super) suspended: &'a BTreeMap<VolumeId, Duration>,
    /// Sealed volumes that are less than half full.
    pub(super) underfilled: &'a [Volume],
    /// Whether the kind has so many volumes that reopening matters more than even load.
    pub(super) table_is_large: bool,
    /// Minimum suspension before a volume is resumed.
    pub(super) suspended_min: Duration,
    /// Suspension time after which a volume is sealed.
    pub(super) suspended_max: Duration,
    /// Maximum number of volumes to open now.
    pub(super) new_max: u32,
    /// Seed for member selection.
    pub(super) seed: u64,
}

/// Returns the commands that open, suspend, resume and seal the volumes of one kind (PROTOCOLS 12
/// and 14).
pub(crate) fn plan(view: &RootView, situation: &VolumeContext<'_>) -> Vec<RootCommand> {
    let doubted = doubted(view, situation);
    let everywhere = fit(view, &doubted);
    let topology = (situation.catalog).topology_of(&everywhere, situation.kind.pool);
    let fill = fill(view, situation.beats);
    let shortfall = shortfall(view, situation, &everywhere, &fill);
    let ground = PlacementInput {
        others: shortfall.is_none()
            && others_suffice(view, (&topology, &doubted), &fill, situation),
        shortfall,
        doubted,
        topology: &topology,
        everywhere: &everywhere,
        fill,
        sizes: VolumeSizes::new(situation.beats),
    };
    let mut commands: Vec<RootCommand> = of_kind(view, situation.kind)
        .filter_map(|volume| change(view, situation, &ground, volume))
        .collect();
    if shortfall.is_some() {
        return commands;
    }
    if situation.new_max > RESERVE {
        let size = |volume: &Volume| ground.sizes.of(volume);
        commands.extend(companion(view, &commands, size, situation.seed));
    }
    let opened = openings(view, situation, &ground, &commands);
    commands.extend(opened);
    commands
}

/// The protection that lack of space denies to a new volume on the drives of `everywhere`. No
/// volume is opened while there is one (PROTOCOLS 15).
pub(super) fn shortfall(
    view: &RootView,
    situation: &VolumeContext<'_>,
    everywhere: &Topology,
    fill: &Fill,
) -> Option<Protection> {
    space::shortfall(
        view,
        situation.catalog,
        situation.kind,
        |drive| !is_below_fill_limit(fill.used_on(drive.id), drive.capacity),
        |drive| everywhere.takes_volumes(drive),
    )
}

/// Placement data shared by all volumes in one iteration.
pub(super) struct PlacementInput<'a> {
    /// Whether a complete volume can be opened on healthy drives, so that volumes with a slow
    /// member are not needed.
    others: bool,
    shortfall: Option<Protection>,
    doubted: BTreeSet<EnclosureId>,
    /// The topology available to new volumes, with only the drives of the pool.
    pub(super) topology: &'a Topology,
    /// The same with all drives.
    pub(super) everywhere: &'a Topology,
    pub(super) fill: Fill,
    sizes: VolumeSizes,
}

/// Returns the enclosures that writers should avoid although they are not down yet: those that
/// announced a shutdown, and silent ones that are also members of a suspended volume. Silence alone
/// is not enough: no writer may have needed them, or only their heartbeats may be late.
fn doubted(view: &RootView, situation: &VolumeContext<'_>) -> BTreeSet<EnclosureId> {
    let beats = situation.beats.values().map(|(_, beat)| beat);
    let leaving = beats.filter(|beat| beat.leaves).map(|beat| beat.enclosure);
    let suspended = |volume: &&Volume| volume.state == VolumeState::Suspended;
    let members = view.volumes.values().filter(suspended);
    let members = members.flat_map(Volume::present);
    let enclosures = members.filter_map(|(_, drive)| view.topology.enclosure_of(drive));
    let blamed = enclosures.map(|enclosure| enclosure.id);
    leaving
        .chain(blamed.filter(|id| situation.silent.contains(id)))
        .collect()
}

/// Returns the topology for new volumes, in which draining and doubted drives count as full.
pub(super) fn fit<'a>(view: &'a RootView, doubted: &BTreeSet<EnclosureId>) -> Cow<'a, Topology> {
    let mut topology = Cow::Borrowed(&view.topology);
    let mut unfit = view.moves.leaving(&view.topology);
    let drives = view.topology.drives.values();
    let doubted = drives.filter(|drive| doubted.contains(&drive.enclosure));
    unfit.extend(doubted.map(|drive| drive.id));
    for id in unfit {
        if let Some(drive) = topology.to_mut().drives.get_mut(&id) {
            drive.state = DriveState::Full;
        }
    }
    topology
}

/// Whether a complete volume can be placed without slow or doubted drives. If not, open volumes
/// stay open.
fn others_suffice(
    view: &RootView,
    (topology, doubted): (&Topology, &BTreeSet<EnclosureId>),
    fill: &Fill,
    situation: &VolumeContext<'_>,
) -> bool {
    let slow = |drive: &Drive| drive.state == DriveState::Slow;
    if doubted.is_empty() && !view.topology.drives.values().any(slow) {
        return true;
    }
    let choice = choose(topology, fill, situation.kind.profile, situation.seed);
    choice.is_ok_and(|choice| choice.members.iter().all(Option::is_some))
}

/// Returns the next state change of one volume.
fn change(
    view: &RootView,
    situation: &VolumeContext<'_>,
    ground: &PlacementInput<'_>,
    volume: &Volume,
) -> Option<RootCommand> {
    let (id, epoch) = (volume.id, volume.epoch);
    let seal = RootCommand::SealVolume { volume: id, epoch };
    let any = |wanted: DriveState| {
        let state = |drive| view.topology.drives.get(&drive).map(|drive| drive.state);
        let mut present = volume.present();
        present.any(|(_, drive)| state(drive) == Some(wanted))
    };
    let in_doubt = volume.present().any(|(_, drive)| {
        let enclosure = view.topology.enclosure_of(drive);
        enclosure.is_some_and(|one| ground.doubted.contains(&one.id))
    });
    let late = ground.others && (in_doubt || any(DriveState::Slow));
    let in_pool = |(_, drive): &(_, _)| situation.catalog.admits(id.pool(), *drive);
    let left_pool = volume.present().filter(in_pool).count() < volume.profile.ack_floor();
    // It was opened during an outage, and only lack of space keeps it from being replaced.
    let is_weak = ground.shortfall.is_some_and(|required| {
        !Protection::of(&view.topology, volume.profile, &volume.members).covers(required)
    });
    match volume.state {
        VolumeState::Open | VolumeState::Suspended if left_pool || is_weak => Some(seal),
        VolumeState::Open => {
            let absent = volume
                .present()
                .any(|(_, drive)| !view.topology.is_present(drive));
            if absent || late {
                return Some(RootCommand::SuspendVolume { volume: id, epoch });
            }
            // Appends need every member, so one full drive ends them (PROTOCOLS 11 and 15).
            if any(DriveState::Full) {
                return Some(seal);
            }
            (ground.sizes.of(volume) >= view.volume_target).then_some(seal)
        }
        VolumeState::Suspended => {
            let waited = situation.suspended.get(&id).copied().unwrap_or_default();
            let lost = is_lost(view, volume) || any(DriveState::Full);
            if waited >= situation.suspended_max || lost {
                return Some(seal);
            }
            let back =
                waited >= situation.suspended_min && is_back(view, situation, volume) && !late;
            back.then_some(RootCommand::ResumeVolume { volume: id, epoch })
        }
        VolumeState::Sealing | VolumeState::Sealed | VolumeState::Retired => None,
    }
}

/// Whether a member is permanently lost: its drive failed or its enclosure is marked out.
fn is_lost(view: &RootView, volume: &Volume) -> bool {
    volume.present().any(|(_, drive)| {
        let state = view.topology.drives.get(&drive).map(|drive| drive.state);
        let enclosure = view
            .topology
            .enclosure_of(drive)
            .map(|enclosure| enclosure.state);
        let may_be_back = match state {
            Some(DriveState::Healthy | DriveState::Slow | DriveState::Full) => true,
            // The drive may be plugged in again.
            Some(DriveState::Gone | DriveState::Foreign) => true,
            Some(DriveState::Failing | DriveState::Returned | DriveState::Replaced) | None => false,
        };
        !may_be_back || matches!(enclosure, None | Some(EnclosureState::Out))
    })
}

/// Whether all members are available again and none reports an epoch newer than the volume's.
fn is_back(view: &RootView, situation: &VolumeContext<'_>, volume: &Volume) -> bool {
    volume.present().all(|(_, drive)| {
        let Some(enclosure) = view.topology.enclosure_of(drive) else {
            return false;
        };
        let heard = situation.beats.get(&enclosure.id);
        let Some((_, beat)) = heard.filter(|_| !situation.silent.contains(&enclosure.id)) else {
            return false;
        };
        let shards = beat.shards.iter().filter(|shard| {
            let member = volume.members.get(usize::from(shard.member));
            shard.volume == volume.id && member == Some(&Some(drive))
        });
        let epochs_agree = shards.into_iter().all(|shard| shard.epoch <= volume.epoch);
        enclosure.state == EnclosureState::Up && view.topology.is_present(drive) && epochs_agree
    })
}

#[cfg(test)]
mod tests;
