//! Dry runs: the data movement that a change would cause, and its effect on durability.

mod outcome;

use std::collections::{BTreeMap, BTreeSet};

use enfilade_host::plural::counted;
use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::outlook::MoveForecast;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env;
use enfilade_placement::plan::pools::{self, ShardBytes};
use enfilade_placement::plan::{self, Input, Refusal, Summary, Violations, Wait};
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ChainId, Drive, DriveId, DriveState, EnclosureId, Topology, VolumeState};

use self::outcome::Outcome;
use super::actions::removal_blockers;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::Read;
use crate::api::table::{Route, post};
use crate::model;
use crate::model::{MoveRequest, MoveResponse};
use crate::status::{Facts, blocked, durability};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/plan/add", Read, plan_add)
            .about("Plans a new enclosure (`plan add`). It uses `drives`, `capacity` and `chain`."),
        post("/plan/drain", Read, plan_drain)
            .about("Plans a drain (`plan drain`). It uses `enclosures` and `drive_ids`."),
        post("/plan/fail", Read, plan_fail)
            .about("Plans the loss of a `drive` or an `enclosure` (`plan fail`)."),
        post("/plan/remove", Read, plan_remove)
            .about("Plans the removal of a `drive` or an `enclosure` (`plan remove`)."),
    ]
}

async fn plan_add(cluster: Cluster, Json(request): Json<MoveRequest>) -> Reply<MoveResponse> {
    let change = Change::Add {
        drives: request.drives.unwrap_or(24).clamp(1, 1000),
        capacity: request.capacity,
        chain: request.chain.map(ChainId::new),
    };
    let facts = cluster.planning_facts().await?;
    Ok(Json(dry_run(&facts, &change).await?.shown.into()))
}

async fn plan_drain(cluster: Cluster, Json(request): Json<MoveRequest>) -> Reply<MoveResponse> {
    let change = Change::Drain(subjects(&request)?);
    let facts = cluster.planning_facts().await?;
    Ok(Json(
        dry_run(&facts, &change)
            .await?
            .with_refusals(Vec::new())
            .into(),
    ))
}

async fn plan_fail(cluster: Cluster, Json(request): Json<MoveRequest>) -> Reply<MoveResponse> {
    let change = Change::Fail(subject(&request)?);
    let facts = cluster.planning_facts().await?;
    Ok(Json(dry_run(&facts, &change).await?.shown.into()))
}

async fn plan_remove(cluster: Cluster, Json(request): Json<MoveRequest>) -> Reply<MoveResponse> {
    let subject = subject(&request)?;
    let facts = cluster.planning_facts().await?;
    let planned = dry_run(&facts, &Change::Drain(vec![subject])).await?;
    Ok(Json(
        planned
            .with_refusals(removal_blockers(&facts, subject))
            .into(),
    ))
}

/// A hypothetical change to the cluster.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    Add {
        drives: u32,
        capacity: Option<u64>,
        chain: Option<ChainId>,
    },
    /// Drains the subjects together, so that no shard moves from one of them to another.
    Drain(Vec<Subject>),
    Fail(Subject),
}

/// The single drive or enclosure that a request specifies.
///
/// # Errors
/// 400 unless it specifies exactly one.
pub(super) fn subject(request: &MoveRequest) -> Result<Subject, AdminError> {
    match subjects(request)?[..] {
        [subject] => Ok(subject),
        _ => Err(AdminError::bad_request(
            "specify exactly one drive or enclosure",
        )),
    }
}

/// The drives and enclosures that a request specifies.
///
/// # Errors
/// 400 if it specifies none, or a drive id is malformed.
pub(super) fn subjects(request: &MoveRequest) -> Result<Vec<Subject>, AdminError> {
    let enclosures = request.enclosure.iter().chain(&request.enclosures);
    let enclosures = enclosures.map(|id| Ok(Subject::Enclosure(EnclosureId::new(*id))));
    let drives = request.drive.iter().chain(&request.drive_ids).map(|drive| {
        let id = drive.parse();
        id.map(Subject::Drive)
            .map_err(|_| AdminError::bad_request("invalid drive id: expected a UUID"))
    });
    let named: Vec<Subject> = enclosures
        .chain(drives)
        .collect::<Result<_, AdminError>>()?;
    match named.is_empty() {
        true => Err(AdminError::bad_request("specify a drive or an enclosure")),
        false => Ok(named),
    }
}

/// A plan and its summary for the response.
pub(crate) struct DryRun {
    plan: plan::Plan,
    pub(super) shown: model::Plan,
}

impl DryRun {
    /// The objections to a drain, if any.
    pub(crate) fn refusal(&self) -> Option<String> {
        let refusal = self.plan.allowed().err()?;
        let amount = match (refusal, self.shown.unplaced) {
            (Refusal::OneEnclosureLoses { .. }, _) => return Some(refusal.to_string()),
            (Refusal::NoRoom { bytes }, 0) => format!("{} of shards have", ByteSize::bytes(bytes)),
            (_, shards) => counted(shards, "shard has", "shards have"),
        };
        let cause = self.shown.unplaced_cause.as_deref().unwrap_or_default();
        Some(format!("{amount} no target drive: {cause}"))
    }

    /// The summary of a drain, with `refusals` followed by its own.
    fn with_refusals(self, mut refusals: Vec<String>) -> model::Plan {
        refusals.extend(self.refusal());
        model::Plan {
            refusals,
            ..self.shown
        }
    }
}

/// Plans a change without applying it, and estimates durability before and after.
///
/// # Errors
/// 404 if the drive or enclosure does not exist; 500 if the planner panics.
pub(crate) async fn dry_run(facts: &Facts, change: &Change) -> Result<DryRun, AdminError> {
    let (topology, leaving) = changed(facts, change)?;
    let waiting = match change {
        Change::Fail(_) => BTreeMap::new(),
        Change::Add { .. } | Change::Drain(_) => waiting(&facts.view, &leaving),
    };
    let drives = facts.reports.iter().map(|report| &report.beat);
    let outlook = MoveForecast::new(&facts.view, |_| true, drives);
    let (view, volumes) = (facts.view.clone(), facts.volumes.clone());
    let outcome = Outcome::new(facts);
    let catalog = facts.catalog();
    let labels = catalog.iter().flat_map(ClassCatalog::labels).collect();
    let (_, obstacle) = blocked::obstacle(facts, &topology, &leaving);
    let is_loss = matches!(change, Change::Fail(_));
    let planned = env::spawn_blocking(move || {
        let before = outcome.tally(&view.topology, &volumes);
        // Like the root leader, treat in-flight moves as complete.
        let mut settled = volumes;
        settled.retain(|volume| volume.state != VolumeState::Retired);
        settled.iter_mut().for_each(|one| outlook.settle(one));
        let mut bytes = ShardBytes::default();
        settled.iter().for_each(|one| bytes.count(one));
        let input = Input {
            topology: &topology,
            leaving: &leaving,
            waiting: &waiting,
            damaged: &BTreeSet::new(),
            other: &outlook.other(&bytes.totals()),
            seed: 1,
        };
        let of_pool = |pool| {
            settled
                .iter()
                .filter(move |one| one.id.pool() == pool)
                .cloned()
        };
        let plan = match is_loss {
            true => pools::plan_repair_first(&input, &labels, bytes, of_pool),
            false => pools::plan(&input, &labels, bytes, of_pool),
        };
        let mut shown = shown(&plan, &view);
        shown.unplaced_cause = (shown.unplaced > 0 || shown.overflow_bytes > 0).then_some(obstacle);
        outcome.describe_present(&view, &before, &mut shown.before);
        let mut after = settled.into_iter().map(|one| (one.id, one)).collect();
        plan::apply(&plan, &mut after);
        let after = outcome.tally(&topology, after.values());
        outcome.describe_planned(&view, (&input, &plan), &after, &mut shown.after);
        DryRun { plan, shown }
    });
    planned
        .await
        .map_err(|error| AdminError::internal(format!("the planner failed: {error}")))
}

/// The topology and the draining drives after a change.
fn changed(facts: &Facts, change: &Change) -> Result<(Topology, BTreeSet<DriveId>), AdminError> {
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
    Ok((topology, leaving))
}

/// Absent drives that are neither marked failed nor draining. The plan leaves their shards in
/// place, because they are not part of the change.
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

fn drives_of(topology: &Topology, subject: Subject) -> Result<Vec<DriveId>, AdminError> {
    match subject {
        Subject::Drive(id) if topology.drives.contains_key(&id) => Ok(vec![id]),
        Subject::Enclosure(id) if topology.enclosures.contains_key(&id) => {
            let drives = topology.drives.values().filter(|one| one.enclosure == id);
            Ok(drives.map(|one| one.id).collect())
        }
        Subject::Drive(id) => Err(AdminError::not_found(format!("drive {id} does not exist"))),
        Subject::Enclosure(id) => Err(AdminError::not_found(format!(
            "enclosure {id} does not exist"
        ))),
    }
}

/// Adds a hypothetical enclosure to the topology.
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
    let largest = topology.drives.values().map(|drive| drive.capacity).max();
    topology.add_planned(chain, position, drives, capacity.or(largest).unwrap_or(0));
}

/// The rate and the seconds of a plan. Rebuilds have a guaranteed rate; that of other moves depends
/// on the clients, and is known only once it has been measured.
fn duration(plan: &plan::Plan, view: &RootView) -> (u64, Option<u64>) {
    let (all, rate) = (plan.summary.moved_bytes, view.moves.rate);
    if plan.summary.rebuilt_bytes == 0 {
        return (rate, all.checked_div(rate));
    }
    let rebuilds = durability::rebuild_speed(view).seconds(plan);
    let seconds = match all - plan.summary.rebuilt_bytes {
        0 => Some(rebuilds),
        moved => moved.checked_div(rate).map(|moves| moves + rebuilds),
    };
    (seconds.map_or(0, |seconds| all / seconds.max(1)), seconds)
}

fn shown(plan: &plan::Plan, view: &RootView) -> model::Plan {
    let (rate, seconds) = duration(plan, view);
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
    let side = |violated: Violations, fullest, emptiest| model::PlanSide {
        drive_violations: violated.drive,
        enclosure_violations: violated.enclosure,
        chain_violations: violated.chain,
        one_enclosure_loses: violated.one_enclosure_loses,
        fullest,
        emptiest,
        ..model::PlanSide::default()
    };
    model::Plan {
        moves: plan.moves.len(),
        bytes: moved_bytes,
        rebuilt_bytes,
        bound_bytes,
        rate,
        seconds,
        seals: plan.seals.len(),
        before: side(violations.0, fullest.0, emptiest.0),
        after: side(violations.1, fullest.1, emptiest.1),
        unplaced,
        unplaced_cause: None,
        unreadable,
        overflow_bytes,
        refusals: Vec::new(),
    }
}

#[cfg(test)]
mod tests;
