//! Why missing shards are not rebuilt, and why draining ones do not move (PROTOCOLS 23).

use std::collections::BTreeSet;
use std::time::Duration;

use enfilade_host::plural::counted;
use enfilade_meta::api::outlook::MoveForecast;
use enfilade_meta::api::root::RootView;
use enfilade_placement::choose::Fill;
use enfilade_placement::liveness::{Observations, Settings, avalanche_limit, judge};
use enfilade_placement::{Drive, DriveId, DriveState, EnclosureState, Topology, VolumeKind};

use super::{Facts, codes};
use crate::model::{self, Blocked, BlockedCause};

/// Adds the blocked repairs and a blocked drain to a status.
pub(super) fn report(facts: &Facts, status: &mut model::Status) {
    status.missing.blocked = repairs(facts);
    let blocked = Vec::from_iter(status.missing.blocked.iter().map(Blocked::sentence));
    status.add(codes::REPAIR_BLOCKED, blocked);
    if status.missing.shards == 0
        && let Some(drain) = unplaced(facts)
    {
        let shards = counted(drain.shards, "shard", "shards");
        let text = format!("{shards} of draining drives cannot move: {}", drain.detail);
        status.add(codes::DRAIN_BLOCKED, [text]);
    }
}

/// The missing shards that are not rebuilt until something changes, by cause.
pub(crate) fn repairs(facts: &Facts) -> Vec<Blocked> {
    let missing = facts.tally.health.missing_members as u64;
    if missing == 0 {
        return Vec::new();
    }
    let causes = [
        unreadable(facts),
        unplaced(facts),
        braked_enclosures(facts),
        braked_drives(facts),
    ];
    let at_most_missing = |blocked: Blocked| Blocked {
        shards: blocked.shards.min(missing),
        ..blocked
    };
    let causes = causes.into_iter().flatten().map(at_most_missing);
    causes.filter(|blocked| blocked.shards > 0).collect()
}

/// The shards, missing or draining, for which the leader's last plan has no target.
pub(crate) fn unplaced(facts: &Facts) -> Option<Blocked> {
    let (moves, topology) = (&facts.view.moves, &facts.view.topology);
    let shards = Some(moves.plan.unplaced).filter(|shards| *shards > 0)?;
    let (mut cause, mut detail) = obstacle(facts, topology, &moves.leaving(topology));
    if cause == BlockedCause::NoSpace && moves.paused && moves.backlog_bytes() > 0 {
        cause = BlockedCause::Paused;
        detail = "the drives that could take them are full, and the moves that may free space \
                  there are paused; run `enfilade rebalance resume`, or add drives"
            .to_owned();
    }
    Some(Blocked {
        cause,
        shards,
        detail,
    })
}

/// The reason why a plan for `topology` leaves shards without a target, and the next step.
pub(crate) fn obstacle(
    facts: &Facts,
    topology: &Topology,
    leaving: &BTreeSet<DriveId>,
) -> (BlockedCause, String) {
    let stays = |drive: &&Drive| {
        drive.state.is_served() && !leaving.contains(&drive.id) && !is_out(topology, drive)
    };
    let remaining: Vec<&Drive> = topology.drives.values().filter(stays).collect();
    let remain = |count: usize| counted(count, "drive remains", "drives remain");
    let kinds = || facts.tally.kinds.keys();
    let widest = kinds().map(|kind| kind.profile).max_by_key(|p| p.width());
    if let Some(profile) = widest.filter(|profile| profile.width() > remaining.len()) {
        let (width, remain) = (profile.width(), remain(remaining.len()));
        let text = format!(
            "too few drives: {profile} needs {width}, and {remain}; add drives or an enclosure"
        );
        return (BlockedCause::TooFewDrives, text);
    }
    let catalog = facts.catalog();
    let drained = |kind: &VolumeKind| {
        let pool = catalog.as_ref()?.pool(kind.pool)?;
        (!pool.drives.is_disjoint(leaving)).then_some((kind.profile, pool))
    };
    let mut hint = String::new();
    for (profile, pool) in kinds().filter_map(drained) {
        let label = &pool.label;
        hint = format!(
            " (the data of a pool moves only to drives with its label, here {label}; see \
             `enfilade drive label`)"
        );
        let inside = remaining.iter().filter(|one| pool.drives.contains(&one.id));
        let (width, count) = (profile.width(), inside.count());
        if count < width {
            let remain = remain(count);
            let text = format!(
                "too few drives in the pool: {profile} needs {width}, and {remain}; \
                 add drives{hint}"
            );
            return (BlockedCause::Pool, text);
        }
    }
    let is_unavailable = |drive: &&&Drive| {
        let is_full = drive.state == DriveState::Full && topology.is_present(drive.id);
        !topology.takes_volumes(drive.id) && !is_full
    };
    let unavailable = remaining.iter().filter(is_unavailable).count();
    if widest.is_some_and(|profile| profile.width() > remaining.len() - unavailable) {
        let drives = counted(unavailable, "drive is", "drives are");
        let text = format!(
            "too few drives accept data: {drives} slow, unreachable or being reconciled; see \
             `enfilade drive list`"
        );
        return (BlockedCause::Unavailable, text);
    }
    let text = format!(
        "no space below the fill limit on the drives that could take them; add drives or delete \
         objects{hint}"
    );
    (BlockedCause::NoSpace, text)
}

fn is_out(topology: &Topology, drive: &Drive) -> bool {
    let enclosure = topology.enclosure_of(drive.id);
    enclosure.is_none_or(|one| one.state == EnclosureState::Out)
}

/// The absent drives that are not written off: no operator has failed or drained them, and their
/// enclosures are not out.
pub(crate) fn awaited(view: &RootView) -> BTreeSet<DriveId> {
    let (topology, leaving) = (&view.topology, view.moves.leaving(&view.topology));
    let is_awaited = |drive: &&Drive| {
        let drained = leaving.contains(&drive.id) && !drive.state.is_served();
        let written_off = drained || drive.state == DriveState::Replaced || is_out(topology, drive);
        !written_off && !topology.is_present(drive.id)
    };
    let drives = topology.drives.values().filter(is_awaited);
    drives.map(|drive| drive.id).collect()
}

fn unreadable(facts: &Facts) -> Option<Blocked> {
    let volumes = Some(facts.view.moves.plan.unreadable).filter(|volumes| *volumes > 0)?;
    let volumes = counted(volumes, "volume has", "volumes have");
    Some(Blocked {
        cause: BlockedCause::TooFewSources,
        shards: facts.tally.unreadable_shards,
        detail: format!(
            "{volumes} too few readable shards to rebuild from; bring absent drives and \
             enclosures back"
        ),
    })
}

/// The enclosures that are down, and that the brake holds if they stay silent.
fn braked_enclosures(facts: &Facts) -> Option<Blocked> {
    let (view, topology) = (&facts.view, &facts.view.topology);
    let enclosures = topology.enclosures.values();
    let down = enclosures.filter(|one| one.state == EnclosureState::Down);
    let ago = |at: u64| Duration::from_millis(view.time.0.saturating_sub(at));
    let observed = Observations {
        silence: down.map(|one| (one.id, Duration::MAX)).collect(),
        heard: BTreeSet::new(),
        held: view.maintenance.keys().copied().collect(),
        outs: view.outs.iter().map(|(id, at)| (*id, ago(at.0))).collect(),
    };
    let forecast = MoveForecast::new(view, |_| true, facts.reports.iter().map(|one| &one.beat));
    let used = |id: &DriveId| (*id, forecast.occupied(*id, facts.tally.bytes_on(*id)));
    let fill = Fill {
        used: topology.drives.keys().map(used).collect(),
        ..Fill::default()
    };
    let braked = judge(topology, &fill, &observed, &Settings::default()).braked;
    let (id, reason) = braked.first().map(|one| (one.enclosure, one.reason))?;
    let is_held = |drive| {
        let enclosure = topology.enclosure_of(drive).map(|one| one.id);
        braked.iter().any(|one| Some(one.enclosure) == enclosure)
    };
    let enclosures = counted(braked.len(), "enclosure", "enclosures");
    let detail = format!(
        "the brake holds {enclosures}: {reason}; bring them back, or start each rebuild as in \
         `enfilade enclosure out {id}`"
    );
    braked_shards(facts, is_held, detail)
}

/// The failed drives, if there are more than are rebuilt automatically and nothing is moving.
fn braked_drives(facts: &Facts) -> Option<Blocked> {
    let (view, topology) = (&facts.view, &facts.view.topology);
    let mut failed = awaited(view);
    failed.retain(|id| {
        let drive = &topology.drives[id];
        !drive.state.is_served() && !view.maintenance.contains_key(&drive.enclosure)
    });
    let capacity: u64 = failed.iter().map(|id| topology.drives[id].capacity).sum();
    if capacity <= avalanche_limit(topology) || view.moves.backlog_bytes() > 0 {
        return None;
    }
    let detail = format!(
        "{} drives have failed, more than the brake lets rebuild within an hour; bring them back, \
         or start each rebuild with `enfilade drive drain`",
        failed.len()
    );
    braked_shards(facts, |drive| failed.contains(&drive), detail)
}

/// The brake holds only volumes that have redundancy left.
fn braked_shards(
    facts: &Facts,
    is_held: impl Fn(DriveId) -> bool,
    detail: String,
) -> Option<Blocked> {
    (facts.tally.health.degraded > 0).then(|| Blocked {
        cause: BlockedCause::Brake,
        shards: facts.tally.shards_on(is_held) as u64,
        detail,
    })
}
