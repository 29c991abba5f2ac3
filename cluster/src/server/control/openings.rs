//! Pure functions that decide how many volumes are open, and on which drives (PROTOCOLS 14).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_meta::api::root::{AUTOMATIC_OPEN_VOLUMES, RootCommand, RootView};
use enfilade_placement::choose::{Choice, Fill, complete, is_below_fill_limit};
use enfilade_placement::coverage::Coverage;
use enfilade_placement::seed::SplitMix64;
use enfilade_placement::{
    Drive, DriveId, EnclosureId, PoolId, Topology, Volume, VolumeId, VolumeKind, VolumeState,
};

use super::planner::{PlacementInput, VolumeContext};

/// Time for which a suspended volume counts towards the number of open volumes. An enclosure is a
/// member of many, and its restart must not add a substitute for each to the table.
const SUBSTITUTE_AFTER: Duration = Duration::from_secs(60);

/// Placement attempts per iteration to include an idle enclosure. Most attempts succeed, because
/// its drives carry no load.
const IDLE_TRIES: u64 = 4;

/// Volumes per iteration that are considered for replacement.
const REPLACEMENT_TRIES: usize = 32;

/// The part of the limit on new volumes that is kept for failures and full volumes. No writable
/// volume is sealed early unless more than this is left.
pub(super) const RESERVE: u32 = 16;

/// Whether the number of open volumes follows the drives, because no operator has fixed it.
pub(super) const fn is_automatic(view: &RootView) -> bool {
    view.open_volumes == AUTOMATIC_OPEN_VOLUMES
}

/// The number of volumes of a kind to keep open. `coverage` has the drives of its pool.
pub(super) fn target(view: &RootView, kind: VolumeKind, coverage: &Coverage<'_>) -> u32 {
    let needed = is_automatic(view).then(|| coverage.volumes_needed(kind.profile));
    needed.unwrap_or(0).max(view.open_volumes)
}

/// The unsealed volumes of a kind.
pub(super) fn of_kind(view: &RootView, kind: VolumeKind) -> impl Iterator<Item = &Volume> {
    let volumes = view.volumes.values();
    volumes.filter(move |volume| volume.kind() == kind)
}

/// Returns the commands that restore the target number of open volumes, after the state `changes`
/// of the same iteration.
pub(super) fn openings(
    view: &RootView,
    situation: &VolumeContext<'_>,
    ground: &PlacementInput<'_>,
    changes: &[RootCommand],
) -> Vec<RootCommand> {
    let (kind, topology, fill) = (situation.kind, ground.topology, &ground.fill);
    // Redundancy matters more than the label, so other drives fill the vacancies of a pool.
    let borrow = |choice: Choice, seed| match choice.members.contains(&None) {
        true => complete(ground.everywhere, fill, kind.profile, choice.members, seed),
        false => choice,
    };
    let mut coverage = Coverage::new(topology, fill);
    let (mut open, mut awaited) = (0, 0);
    for (volume, state) in next_states(view, kind, changes) {
        let waited = situation.suspended.get(&volume.id).copied();
        if state == VolumeState::Open {
            coverage.add(&volume.members);
            open += 1;
        } else if state == VolumeState::Suspended && waited < Some(SUBSTITUTE_AFTER) {
            awaited += 1;
        }
    }
    let wanted = target(view, kind, &coverage).saturating_sub(awaited);
    let missing = wanted.max(view.open_volumes).saturating_sub(open);
    let mut commands = Vec::new();
    for turn in 0..missing.min(situation.new_max) {
        let seed = situation.seed.wrapping_add(u64::from(turn));
        let choice = match coverage.choose(kind.profile, seed) {
            Ok(choice) => borrow(choice, seed),
            Err(error) => {
                tracing::debug!(%error, ?kind, "failed to place a new volume");
                break;
            }
        };
        // Prefer reopening an equally well placed underfilled volume, to keep the table small.
        // Reopen at most one per iteration: root may reject it, and writers need open volumes.
        let overlap = coverage.overlap(&choice.members);
        let as_well = |volume: &&Volume| {
            volume.kind() == kind
                && (!volume.violation || choice.violation.is_some())
                && (situation.table_is_large || coverage.overlap(&volume.members) <= overlap)
                && reopens(view, topology, fill, volume)
        };
        let mut underfilled = situation.underfilled.iter().filter(|_| turn == 0);
        if let Some(old) = underfilled.find(as_well) {
            coverage.add(&old.members);
            let (volume, epoch) = (old.id, old.epoch);
            commands.push(RootCommand::ResumeVolume { volume, epoch });
        } else {
            coverage.add(&choice.members);
            commands.push(opening(kind, choice));
        }
    }
    if commands.is_empty() && situation.new_max > 0 && !is_automatic(view) {
        let choice = for_idle_enclosure(view, kind, topology, &coverage, situation.seed);
        commands.extend(choice.map(|choice| opening(kind, borrow(choice, situation.seed))));
    }
    commands
}

/// The unsealed volumes of a kind, each with its state after `changes`.
fn next_states<'a>(
    view: &'a RootView,
    kind: VolumeKind,
    changes: &[RootCommand],
) -> impl Iterator<Item = (&'a Volume, VolumeState)> {
    let changes = changes.iter().filter_map(|command| match command {
        RootCommand::ResumeVolume { volume, .. } => Some((*volume, VolumeState::Open)),
        RootCommand::SuspendVolume { volume, .. } => Some((*volume, VolumeState::Suspended)),
        RootCommand::SealVolume { volume, .. } => Some((*volume, VolumeState::Sealing)),
        _ => None,
    });
    let changes: BTreeMap<VolumeId, VolumeState> = changes.collect();
    of_kind(view, kind).map(move |one| (one, changes.get(&one.id).copied().unwrap_or(one.state)))
}

/// Returns the seal of a second volume if `changes` seal a single one that has filled up. Its
/// successor would otherwise get the same drives, the only idle ones, and a lost drive would be
/// rebuilt from the same few forever. The second volume is at least half full.
pub(super) fn companion(
    view: &RootView,
    changes: &[RootCommand],
    size: impl Fn(&Volume) -> u64,
    seed: u64,
) -> Option<RootCommand> {
    let [RootCommand::SealVolume { volume, .. }] = changes else {
        return None;
    };
    let full = view.volumes.get(volume)?;
    if !is_automatic(view) || size(full) < view.volume_target {
        return None;
    }
    let fits = |other: &&Volume| {
        other.state == VolumeState::Open
            && size(other).saturating_mul(2) >= view.volume_target
            && other.present().any(|(_, id)| full.member_of(id).is_none())
    };
    let others: Vec<&Volume> = of_kind(view, full.kind()).filter(fits).collect();
    let other = others.get(SplitMix64::new(seed).index(others.len()))?;
    Some(sealing(other))
}

/// Returns commands that replace about `most` open volumes by volumes on less loaded drives, or
/// none if no replacement is found. `coverage` must have no volumes yet.
pub(super) fn replacements(
    view: &RootView,
    kind: VolumeKind,
    mut coverage: Coverage<'_>,
    most: u32,
    seed: u64,
) -> Vec<RootCommand> {
    let open = next_states(view, kind, &[]).filter(|(_, state)| *state == VolumeState::Open);
    let mut open: Vec<&Volume> = open.map(|(volume, _)| volume).collect();
    for volume in &open {
        coverage.add(&volume.members);
    }
    let mut random = SplitMix64::new(seed);
    random.shuffle(&mut open);
    let (mut commands, mut kept) = (Vec::new(), Vec::new());
    for _ in 0..REPLACEMENT_TRIES.min(open.len()) {
        open.sort_by_cached_key(|volume| Reverse(coverage.overlap(&volume.members)));
        let old = open.remove(0);
        match replace(&mut coverage, &[old], &mut random) {
            Some(replacement) => commands.extend(replacement),
            None => kept.push(old),
        }
        if commands.len() / 2 >= most as usize {
            break;
        }
    }
    if !commands.is_empty() {
        return commands;
    }
    // The volumes on the busiest drives may all have a member in the enclosure of an idle drive.
    // A second volume must then take that drive.
    let Some((busiest, others)) = kept.split_first() else {
        return commands;
    };
    let mut pairs = others.iter().map(|other| [*busiest, *other]);
    let replaced = pairs.find_map(|pair| replace(&mut coverage, &pair, &mut random));
    replaced.unwrap_or_default()
}

/// Replaces `old` in `coverage` and returns the commands for it, if new volumes would be complete,
/// as well spread, and on less loaded drives. An equal load suffices to fill a vacancy.
fn replace(
    coverage: &mut Coverage<'_>,
    old: &[&Volume],
    random: &mut SplitMix64,
) -> Option<Vec<RootCommand>> {
    let (mut next, mut before, mut after) = (coverage.clone(), 0, 0);
    for volume in old {
        next.remove(&volume.members);
        before += next.overlap(&volume.members);
    }
    let mut commands = Vec::new();
    for volume in old {
        let choice = next.choose(volume.profile, random.bits()).ok()?;
        if choice.members.contains(&None) || choice.violation.is_some() && !volume.violation {
            return None;
        }
        after += next.overlap(&choice.members);
        next.add(&choice.members);
        commands.extend([opening(volume.kind(), choice), sealing(volume)]);
    }
    let completes = old.iter().any(|volume| volume.vacant() > 0);
    (after < before || after == before && completes).then(|| {
        *coverage = next;
        commands
    })
}

/// Whether a sealed volume can be reopened: all members are in the pool, are healthy, have free
/// space and are not being moved. Root checks for missing data.
fn reopens(view: &RootView, topology: &Topology, fill: &Fill, volume: &Volume) -> bool {
    let has_room = |drive: DriveId| {
        let capacity = topology.drives.get(&drive).map_or(0, |one| one.capacity);
        topology.takes_volumes(drive) && is_below_fill_limit(fill.used_on(drive), capacity)
    };
    let moves = (0..volume.members.len())
        .filter_map(|member| u8::try_from(member).ok())
        .any(|member| view.moves.intent(volume.id, member).is_some());
    let members = volume.members.iter();
    let well = members.copied().all(|drive| drive.is_some_and(has_room));
    well && !moves && !view.volumes.contains_key(&volume.id)
}

fn opening(VolumeKind { profile, pool }: VolumeKind, choice: Choice) -> RootCommand {
    let (members, violation) = (choice.members, choice.violation.is_some());
    match pool {
        PoolId::ANY => RootCommand::OpenVolume {
            profile,
            members,
            violation,
        },
        _ => RootCommand::OpenPoolVolume {
            pool,
            profile,
            members,
            violation,
        },
    }
}

pub(super) const fn sealing(volume: &Volume) -> RootCommand {
    RootCommand::SealVolume {
        volume: volume.id,
        epoch: volume.epoch,
    }
}

/// Places a volume beyond a fixed number, if an enclosure could host one but is in no open or
/// suspended one. Each such volume includes an idle enclosure, which bounds the excess.
fn for_idle_enclosure(
    view: &RootView,
    kind: VolumeKind,
    topology: &Topology,
    coverage: &Coverage<'_>,
    seed: u64,
) -> Option<Choice> {
    let takes = |drive: &&Drive| topology.takes_volumes(drive.id);
    let drives = topology.drives.values().filter(takes);
    let mut idle: BTreeSet<EnclosureId> = drives.map(|drive| drive.enclosure).collect();
    let enclosure = |drive: &DriveId| topology.enclosure_of(*drive).map(|one| one.id);
    for volume in of_kind(view, kind) {
        if matches!(volume.state, VolumeState::Open | VolumeState::Suspended) {
            for id in volume.members.iter().flatten().filter_map(enclosure) {
                idle.remove(&id);
            }
        }
    }
    if idle.is_empty() {
        return None;
    }
    let choose = |turn| coverage.choose(kind.profile, seed.wrapping_add(turn)).ok();
    (0..IDLE_TRIES).filter_map(choose).find(|choice| {
        let mut enclosures = choice.members.iter().flatten().filter_map(enclosure);
        enclosures.any(|id| idle.contains(&id))
    })
}
