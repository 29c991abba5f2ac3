//! Orders of operators: drains, removals, maintenance, pauses; and plans of what they would do.

use enfilade_cluster::api::moves::{Reason, Stage, Subject};
use enfilade_cluster::api::root::{RootCommand, RootRefusal, RootReply};
use enfilade_cluster::api::tuning::Tuning;
use enfilade_cluster::api::{MetadataClient, damage};
use enfilade_cluster::env::Env;
use enfilade_placement::{
    ChainId, DriveId, DriveState, EnclosureId, EnclosureState, RequestId, VolumeState,
};
use hyper::StatusCode;

use super::plans::{Change, Failure, subject, subjects, what_if};
use crate::admin::model;
use crate::admin::status::Facts;

/// What is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    PlanAdd,
    PlanDrain,
    PlanFail,
    PlanRemove,
    Pause,
    Resume,
    Cancel,
    Drain(Subject),
    /// What the request names, at once.
    DrainAll,
    Out(EnclosureId),
    Maintain(EnclosureId),
    Fail(DriveId),
    Remove(Subject),
    Close(ChainId),
    Open(ChainId),
}

impl Asked {
    /// What a path asks for.
    pub(crate) fn of(segments: &[&str]) -> Option<Self> {
        Some(match segments {
            ["plan", "add"] => Self::PlanAdd,
            ["plan", "drain"] => Self::PlanDrain,
            ["plan", "fail"] => Self::PlanFail,
            ["plan", "remove"] => Self::PlanRemove,
            ["moves", "pause"] => Self::Pause,
            ["moves", "resume"] => Self::Resume,
            ["moves", "cancel"] => Self::Cancel,
            ["moves", "drain"] => Self::DrainAll,
            ["drives", id, "drain"] => Self::Drain(Subject::Drive(id.parse().ok()?)),
            ["drives", id, "fail"] => Self::Fail(id.parse().ok()?),
            ["drives", id, "remove"] => Self::Remove(Subject::Drive(id.parse().ok()?)),
            ["enclosures", id, "drain"] => Self::Drain(Subject::Enclosure(id.parse().ok()?)),
            ["enclosures", id, "out"] => Self::Out(id.parse().ok()?),
            ["enclosures", id, "maintenance"] => Self::Maintain(id.parse().ok()?),
            ["enclosures", id, "remove"] => Self::Remove(Subject::Enclosure(id.parse().ok()?)),
            ["chains", id, "close"] => Self::Close(id.parse().ok()?),
            ["chains", id, "open"] => Self::Open(id.parse().ok()?),
            _ => return None,
        })
    }

    /// The enclosure that is no part of the cluster any more when this was done.
    pub(crate) const fn removes(self) -> Option<EnclosureId> {
        match self {
            Self::Remove(Subject::Enclosure(id)) => Some(id),
            _ => None,
        }
    }
}

/// Answers what is asked for.
///
/// # Errors
/// Why not.
pub(crate) async fn answer(
    metadata: &dyn MetadataClient,
    facts: &Facts,
    asked: Asked,
    how: model::MoveAsk,
) -> Result<model::MoveAnswer, Failure> {
    let mut answer = model::MoveAnswer::default();
    match asked {
        Asked::PlanAdd | Asked::PlanDrain | Asked::PlanFail | Asked::PlanRemove => {
            let planned = what_if(facts, &change(asked, &how)?).await?;
            let mut shown = planned.shown;
            if asked == Asked::PlanRemove {
                shown.refusals = in_the_way(facts, subject(&how)?);
            }
            if matches!(asked, Asked::PlanDrain | Asked::PlanRemove) {
                let refusal = planned.plan.allowed().err();
                shown.refusals.extend(refusal.map(|why| why.to_string()));
            }
            answer.plan = Some(shown);
        }
        Asked::Pause => drop(order(metadata, RootCommand::PauseMoves(true)).await?),
        Asked::Resume => drop(order(metadata, RootCommand::PauseMoves(false)).await?),
        Asked::Cancel => {
            order(metadata, RootCommand::PauseMoves(true)).await?;
            let intents = facts.view.moves.intents.iter();
            let ended = intents
                .filter(|one| one.stage == Stage::Make && one.reason != Reason::Repair)
                .map(|one| one.id);
            let ended: Vec<_> = ended.collect();
            answer.cancelled = ended.len();
            order(metadata, RootCommand::CancelMoves(ended)).await?;
        }
        Asked::Out(id) => {
            let enclosure = facts.view.topology.enclosures.get(&id);
            if enclosure.is_some_and(|one| one.state == EnclosureState::Up) {
                return Err(conflict("the enclosure is up: drain it, or stop it first"));
            }
            let lost = Change::Fail(Subject::Enclosure(id));
            answer.plan = Some(what_if(facts, &lost).await?.shown);
            let state = EnclosureState::Out;
            order(metadata, RootCommand::SetEnclosure { id, state }).await?;
        }
        Asked::Maintain(id) => {
            let for_ms = if how.undo {
                0
            } else {
                let wrong = "say for how many seconds: for_seconds";
                let seconds = how.for_seconds.filter(|seconds| *seconds > 0);
                let seconds = seconds.ok_or((StatusCode::BAD_REQUEST, wrong.to_owned()))?;
                seconds.saturating_mul(1000)
            };
            order(metadata, RootCommand::Maintain { id, for_ms }).await?;
        }
        Asked::Close(id) | Asked::Open(id) => {
            let closed = asked == Asked::Close(id);
            order(metadata, RootCommand::SetChain { id, closed }).await?;
        }
        Asked::Fail(id) => answer.plan = Some(fail(metadata, facts, id, how.force).await?),
        Asked::Remove(subject) => {
            if let Some(reason) = in_the_way(facts, subject).into_iter().next() {
                return Err(conflict(&reason));
            }
            order(metadata, RootCommand::Remove(subject)).await?;
        }
        Asked::Drain(subject) => answer.plan = drain(metadata, facts, vec![subject], &how).await?,
        Asked::DrainAll => {
            answer.plan = drain(metadata, facts, subjects(&how)?, &how).await?;
        }
    }
    Ok(answer)
}

/// Has drives and enclosures emptied, or takes that back; the plan for all of them.
async fn drain(
    metadata: &dyn MetadataClient,
    facts: &Facts,
    subjects: Vec<Subject>,
    how: &model::MoveAsk,
) -> Result<Option<model::Plan>, Failure> {
    let on = !how.undo;
    let mut shown = None;
    if on {
        let planned = what_if(facts, &Change::Drain(subjects.clone())).await?;
        if let Some(reason) = planned.plan.allowed().err().filter(|_| !how.force) {
            return Err(conflict(&format!("{reason}, or say --force")));
        }
        shown = Some(planned.shown);
    }
    // The root leader plans anew after each: what it planned before was not carried out by then.
    for subject in subjects {
        order(metadata, RootCommand::Drain { subject, on }).await?;
    }
    Ok(shown)
}

/// Sets the figures that operators may set.
///
/// # Errors
/// Why not.
pub(crate) async fn tune(
    metadata: &dyn MetadataClient,
    facts: &Facts,
    wanted: &model::Tuning,
) -> Result<model::Tuning, Failure> {
    let tuning = wanted.over(facts.view.tuning);
    tuning
        .check()
        .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    order(metadata, RootCommand::Tune(tuning)).await?;
    Ok(tuning.into())
}

/// Gives a drive up at once, whether it works or not: what it holds is rebuilt.
async fn fail(
    metadata: &dyn MetadataClient,
    facts: &Facts,
    id: DriveId,
    force: bool,
) -> Result<model::Plan, Failure> {
    let lost = Change::Fail(Subject::Drive(id));
    let shown = what_if(facts, &lost).await?.shown;
    let mut topology = facts.view.topology.clone();
    if let Some(drive) = topology.drives.get_mut(&id) {
        drive.state = DriveState::Replaced;
    }
    let present = facts.view.topology.is_present(id);
    let live = facts.volumes.iter();
    let live = live.filter(|one| one.state != VolumeState::Retired && one.member_of(id).is_some());
    let (mut unreadable, mut bare) = (0usize, 0usize);
    let live: Vec<_> = live.filter(|_| present).collect();
    let ledger = damage::rows_of(metadata, &live).await;
    let ledger = ledger.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    for volume in live {
        match damage::spare(&topology, volume, &ledger) {
            None => unreadable += 1,
            Some(0) => bare += 1,
            Some(_) => {}
        }
    }
    if unreadable > 0 {
        let text = format!("{unreadable} volumes would be unreadable without this drive");
        return Err(conflict(&format!("{text}: drain it instead")));
    }
    if bare > 0 && !force {
        let text = format!("{bare} volumes could lose no more members until they are rebuilt");
        return Err(conflict(&format!(
            "{text}: drain the drive instead, or say --force"
        )));
    }
    // First: if it comes back it is read from, and takes nothing new.
    let (subject, on) = (Subject::Drive(id), true);
    order(metadata, RootCommand::Drain { subject, on }).await?;
    let state = DriveState::Replaced;
    order(metadata, RootCommand::SetDrive { drive: id, state }).await?;
    Ok(shown)
}

/// Why something cannot be removed now, in words.
fn in_the_way(facts: &Facts, subject: Subject) -> Vec<String> {
    let topology = &facts.view.topology;
    let ours = |drive: DriveId| match subject {
        Subject::Drive(id) => id == drive,
        Subject::Enclosure(id) => topology.drives.get(&drive).map(|one| one.enclosure) == Some(id),
    };
    let mut reasons = Vec::new();
    if let Subject::Enclosure(id) = subject {
        let votes = facts
            .groups
            .iter()
            .filter(|group| group.voters.contains(&id));
        let placed = facts.view.partitions.values();
        let placed = placed.filter(|partition| partition.replicas.contains(&id));
        let mut groups: Vec<u32> = votes.map(|group| group.group.get()).collect();
        groups.extend(placed.map(|partition| partition.id.get()));
        groups.sort_unstable();
        groups.dedup();
        if !groups.is_empty() {
            let count = groups.len();
            reasons.push(format!(
                "enclosure {id} has metadata replicas of {count} groups: they must be placed \
                 elsewhere first"
            ));
        }
    }
    let shards = facts.tally.shards_on(ours);
    if shards > 0 {
        reasons.push(format!(
            "it still holds {shards} shards of volumes: drain it first"
        ));
    }
    reasons
}

fn change(asked: Asked, how: &model::MoveAsk) -> Result<Change, Failure> {
    Ok(match asked {
        Asked::PlanAdd => Change::Add {
            drives: how.drives.unwrap_or(24).clamp(1, 1000),
            capacity: how.capacity,
            chain: how.chain.map(ChainId::new),
        },
        Asked::PlanFail => Change::Fail(subject(how)?),
        _ => Change::Drain(subjects(how)?),
    })
}

fn conflict(text: &str) -> Failure {
    (StatusCode::CONFLICT, text.to_owned())
}

/// Has the root group carry out a command; what it refuses is told as it says it.
pub(crate) async fn order(
    metadata: &dyn MetadataClient,
    command: RootCommand,
) -> Result<RootReply, Failure> {
    let request = RequestId::new(Env::real().random.next_u128());
    match metadata.root(request, command).await {
        Ok(Ok(reply)) => Ok(reply),
        Ok(Err(refusal @ RootRefusal::NotFound(_))) => {
            Err((StatusCode::NOT_FOUND, refusal.to_string()))
        }
        Ok(Err(refusal)) => Err((StatusCode::CONFLICT, refusal.to_string())),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

impl model::Tuning {
    /// What is asked for, and the rest as it is.
    fn over(&self, now: Tuning) -> Tuning {
        Tuning {
            drive_failures: self.drive_failures_ppm.unwrap_or(now.drive_failures),
            enclosure_losses: self.enclosure_losses_ppm.unwrap_or(now.enclosure_losses),
            repair_rate: self.repair_rate.unwrap_or(now.repair_rate),
            pace_floor: self.pace_floor.unwrap_or(now.pace_floor),
            pace_ceiling: self.pace_ceiling.unwrap_or(now.pace_ceiling),
        }
    }
}

impl From<Tuning> for model::Tuning {
    fn from(tuning: Tuning) -> Self {
        Self {
            drive_failures_ppm: Some(tuning.drive_failures),
            enclosure_losses_ppm: Some(tuning.enclosure_losses),
            repair_rate: Some(tuning.repair_rate),
            pace_floor: Some(tuning.pace_floor),
            pace_ceiling: Some(tuning.pace_ceiling),
        }
    }
}

#[cfg(test)]
mod tests;
