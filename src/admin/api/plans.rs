//! Moves in the admin API: how far they are, and what a change would move.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_cluster::api::moves::{Stage, Subject};
use enfilade_cluster::api::outlook::Outlook;
use enfilade_cluster::api::root::RootView;
use enfilade_placement::plan::{self, Input, Summary, Violated, Wait};
use enfilade_placement::{
    ChainId, Drive, DriveId, DriveState, Enclosure, EnclosureId, EnclosureState, Generation,
    Topology, Volume, VolumeState,
};
use hyper::StatusCode;

use crate::admin::model;
use crate::admin::status::durability;
use crate::admin::status::tally::Tally;
use crate::admin::status::{Facts, word};

/// A failure, with the status of the answer.
pub(crate) type Failure = (StatusCode, String);

/// How far moves are.
pub(crate) fn moves(facts: &Facts) -> model::Moves {
    let (moves, topology) = (&facts.view.moves, &facts.view.topology);
    let show = |intent: &enfilade_cluster::api::moves::Intent| model::Move {
        volume: intent.volume.get(),
        member: intent.member,
        from: intent.from.map(|drive| drive.to_string()),
        to: intent.to.to_string(),
        reason: intent.reason.word().to_owned(),
        stage: word(intent.stage),
    };
    let holds = |drive: DriveId, subject: Subject| match subject {
        Subject::Drive(id) => id == drive,
        Subject::Enclosure(id) => {
            let enclosure = topology.drives.get(&drive).map(|drive| drive.enclosure);
            enclosure == Some(id)
        }
    };
    let shards = |subject: Subject| facts.tally.shards_on(|drive| holds(drive, subject));
    let drain = |subject: &Subject| {
        let shards = shards(*subject);
        let (drive, enclosure) = match subject {
            Subject::Drive(id) => (Some(id.to_string()), None),
            Subject::Enclosure(id) => (None, Some(id.get())),
        };
        model::Drain {
            drive,
            enclosure,
            shards,
        }
    };
    let drains: Vec<model::Drain> = moves.drains.iter().map(drain).collect();
    model::Moves {
        waiting_for: waiting_for(&facts.view, &drains),
        paused: moves.paused,
        plan_bytes: moves.plan.bytes,
        bound_bytes: moves.plan.bound_bytes,
        moved_bytes: moves.done_bytes().min(moves.plan.bytes),
        backlog_bytes: moves.backlog_bytes(),
        rate: moves.rate,
        repair_rate: moves.repair_rate,
        unplaced: moves.plan.unplaced,
        unreadable: moves.plan.unreadable,
        rebuilt_bytes_total: moves.rebuilt_bytes,
        moved_bytes_total: moves.moved_bytes,
        under_way: moves.intents.iter().map(show).collect(),
        drains,
    }
}

/// The conditions that the remaining moves wait for, while none is being copied.
fn waiting_for(view: &RootView, drains: &[model::Drain]) -> Vec<String> {
    let moves = &view.moves;
    let remaining = moves.backlog_bytes() > 0 || drains.iter().any(|drain| drain.shards > 0);
    if !remaining || moves.intents.iter().any(|one| one.stage == Stage::Make) {
        return Vec::new();
    }
    let mut causes = Vec::new();
    if moves.paused {
        causes.push("`enfilade rebalance resume`".to_owned());
    }
    for id in drains.iter().filter_map(|drain| drain.enclosure) {
        let holds = |group| view.replicas_of(group).contains(&EnclosureId::new(id));
        if view.groups().any(holds) {
            causes.push(format!("metadata replicas to leave enclosure {id}"));
        }
    }
    let mut volumes = view.volumes.values();
    if volumes.any(|volume| volume.state == VolumeState::Sealing) {
        causes.push("volumes to be sealed".to_owned());
    }
    if moves.plan.unplaced > 0 {
        causes.push("free space on other drives".to_owned());
    }
    if causes.is_empty() {
        causes.push("the next plan".to_owned());
    }
    causes
}

/// A change of the cluster.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    Add {
        drives: u32,
        capacity: Option<u64>,
        chain: Option<ChainId>,
    },
    /// All of them at once: nothing goes to what is emptied as well.
    Drain(Vec<Subject>),
    Fail(Subject),
}

/// The drive or enclosure that a request names.
///
/// # Errors
/// When it names none, or both.
pub(crate) fn subject(how: &model::MoveAsk) -> Result<Subject, Failure> {
    match subjects(how)?[..] {
        [subject] => Ok(subject),
        _ => Err(wrong("name one drive or one enclosure")),
    }
}

/// The drives and enclosures that a request names.
///
/// # Errors
/// When it names none.
pub(crate) fn subjects(how: &model::MoveAsk) -> Result<Vec<Subject>, Failure> {
    let enclosures = how.enclosure.iter().chain(&how.enclosures);
    let enclosures = enclosures.map(|id| Ok(Subject::Enclosure(EnclosureId::new(*id))));
    let drives = how.drive.iter().chain(&how.drive_ids).map(|drive| {
        let id = drive.parse();
        id.map(Subject::Drive)
            .map_err(|_| wrong("a drive's id is no UUID"))
    });
    let named: Vec<Subject> = enclosures.chain(drives).collect::<Result<_, Failure>>()?;
    match named.is_empty() {
        true => Err(wrong("name a drive or an enclosure")),
        false => Ok(named),
    }
}

fn wrong(text: &str) -> Failure {
    (StatusCode::BAD_REQUEST, text.to_owned())
}

/// A plan, and what it comes to for people.
pub(crate) struct WhatIf {
    pub(crate) plan: plan::Plan,
    pub(crate) shown: model::Plan,
}

/// What a change would move, and how safe data is before and after. Changes nothing.
///
/// # Errors
/// When there is nothing to be changed.
pub(crate) async fn what_if(facts: &Facts, change: &Change) -> Result<WhatIf, Failure> {
    let mut topology = facts.view.topology.clone();
    let mut leaving = facts.view.moves.leaving(&topology);
    match change {
        Change::Add {
            drives,
            capacity,
            chain,
        } => add(&mut topology, *drives, *capacity, *chain),
        Change::Drain(subjects) => {
            for subject in subjects {
                leaving.extend(drives_of(&topology, *subject)?);
            }
        }
        Change::Fail(subject) => {
            for id in drives_of(&topology, *subject)? {
                if let Some(drive) = topology.drives.get_mut(&id) {
                    drive.state = DriveState::Gone;
                }
            }
        }
    }
    let waiting = match change {
        Change::Fail(_) => BTreeMap::new(),
        Change::Add { .. } | Change::Drain(_) => waiting(&facts.view, &leaving),
    };
    let drives = facts.reports.iter().map(|report| &report.beat);
    let outlook = Outlook::new(&facts.view, |_| true, drives);
    let (view, volumes) = (facts.view.clone(), facts.volumes.clone());
    let hardware = facts.inspection.hardware();
    let planned = tokio::task::spawn_blocking(move || {
        let safe = |topology: &Topology, volumes: &[Volume]| {
            durability::durability(
                &view,
                topology,
                &hardware,
                &Tally::of(topology, &hardware, volumes),
            )
        };
        let now = safe(&view.topology, &volumes);
        // As the root leader plans: what is under way counts as done.
        let mut settled = volumes;
        settled.retain(|volume| volume.state != VolumeState::Retired);
        settled.iter_mut().for_each(|one| outlook.settle(one));
        let shards = Tally::of(&topology, &hardware, &settled).shards.into_iter();
        let shards = shards.map(|(drive, (_, bytes))| (drive, bytes)).collect();
        let input = Input {
            topology: &topology,
            leaving: &leaving,
            waiting: &waiting,
            damaged: &BTreeSet::new(),
            other: &outlook.other(&shards),
            seed: 1,
        };
        let plan = plan::plan(&input, &settled);
        let mut shown = shown(&plan, view.moves.rate);
        shown.before.durability = now;
        let mut after = settled.into_iter().map(|one| (one.id, one)).collect();
        plan::apply(&plan, &mut after);
        let after: Vec<Volume> = after.into_values().collect();
        shown.after.durability = safe(&topology, &after);
        WhatIf { plan, shown }
    });
    planned.await.map_err(|_| {
        let text = "the planner stopped".to_owned();
        (StatusCode::INTERNAL_SERVER_ERROR, text)
    })
}

/// Absent drives that are not given up, as far as the root state tells: they are not part of the
/// change.
fn waiting(view: &RootView, leaving: &BTreeSet<DriveId>) -> BTreeMap<DriveId, Wait> {
    let topology = &view.topology;
    let kept = |drive: &&Drive| {
        let gone = drive.state == DriveState::Replaced || leaving.contains(&drive.id);
        !gone && !topology.is_present(drive.id)
    };
    let kept = topology.drives.values().filter(kept);
    let wait = |drive: &Drive| match view.maintenance.contains_key(&drive.enclosure) {
        true => Wait::Held,
        false => Wait::Usual,
    };
    kept.map(|drive| (drive.id, wait(drive))).collect()
}

fn drives_of(topology: &Topology, subject: Subject) -> Result<Vec<DriveId>, Failure> {
    let drives = topology.drives.values();
    let found: Vec<DriveId> = match subject {
        Subject::Drive(id) => drives
            .filter(|one| one.id == id)
            .map(|one| one.id)
            .collect(),
        Subject::Enclosure(id) => drives
            .filter(|one| one.enclosure == id)
            .map(|one| one.id)
            .collect(),
    };
    if found.is_empty() {
        let text = "there is no such drive, or the enclosure has none".to_owned();
        return Err((StatusCode::NOT_FOUND, text));
    }
    Ok(found)
}

/// Adds an enclosure that is not there.
fn add(topology: &mut Topology, drives: u32, capacity: Option<u64>, chain: Option<ChainId>) {
    let length = |id: ChainId| {
        topology
            .enclosures
            .values()
            .filter(|e| e.chain == id)
            .count()
    };
    let shortest = topology
        .chains
        .keys()
        .copied()
        .min_by_key(|id| (length(*id), *id));
    let chain = chain.or(shortest).unwrap_or(ChainId::new(1));
    let position = u32::try_from(length(chain)).unwrap_or(u32::MAX);
    let last = topology.enclosures.keys().next_back();
    let id = last.map_or(EnclosureId::new(1), |id| id.next());
    topology.enclosures.insert(
        id,
        Enclosure {
            id,
            chain,
            position,
            state: EnclosureState::Up,
            shard_address: String::new(),
            meta_address: String::new(),
            admin_address: String::new(),
        },
    );
    let largest = topology.drives.values().map(|drive| drive.capacity).max();
    let capacity = capacity.or(largest).unwrap_or(0);
    for slot in 0..drives {
        // Ids of drives are random; these are of no drive that there is.
        let number = (u128::from(id.get()) << 32) | u128::from(slot);
        let drive = DriveId::new(u128::MAX - number);
        topology.drives.insert(
            drive,
            Drive {
                id: drive,
                enclosure: id,
                slot,
                capacity,
                state: DriveState::Healthy,
                generation: Generation::new(1),
            },
        );
    }
}

fn shown(plan: &plan::Plan, rate: u64) -> model::Plan {
    let Summary {
        moved_bytes,
        bound_bytes,
        rebuilt_bytes,
        violations,
        fullest,
        emptiest,
        unplaced,
        unreadable,
        overflow_bytes,
        ..
    } = plan.summary;
    let side = |violated: Violated, fullest, emptiest| model::PlanSide {
        drive_violations: violated.drive,
        enclosure_violations: violated.enclosure,
        chain_violations: violated.chain,
        one_enclosure_loses: violated.one_enclosure_loses,
        fullest,
        emptiest,
        durability: model::Durability::default(),
    };
    model::Plan {
        moves: plan.moves.len(),
        bytes: moved_bytes,
        rebuilt_bytes,
        bound_bytes,
        rate,
        seconds: moved_bytes.checked_div(rate),
        seals: plan.seals.len(),
        before: side(violations.0, fullest.0, emptiest.0),
        after: side(violations.1, fullest.1, emptiest.1),
        unplaced,
        unreadable,
        overflow_bytes,
        refusals: Vec::new(),
    }
}

#[cfg(test)]
mod tests;
