//! Draining and removal, which drives and enclosures share.

use enfilade_host::plural::counted;
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::root::RootCommand;
use enfilade_placement::DriveId;

use super::plans::{Change, dry_run};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::model::{MoveRequest, MoveResponse};
use crate::status::Facts;

/// Starts or cancels the drain of `subjects`, and responds with one plan for all of them.
pub(super) async fn drain_subjects(
    cluster: &Cluster,
    subjects: Vec<Subject>,
    request: &MoveRequest,
) -> Reply<MoveResponse> {
    let facts = cluster.planning_facts().await?;
    let on = !request.undo;
    let mut response = MoveResponse::default();
    if on {
        let planned = dry_run(&facts, &Change::Drain(subjects.clone())).await?;
        if let Some(reason) = planned.refusal().filter(|_| !request.force) {
            return Err(AdminError::conflict(format!("{reason}, or use --force")));
        }
        response.plan = Some(planned.shown);
    }
    // The root leader replans after each command, before its previous plan has been carried out.
    for subject in subjects {
        cluster.submit(RootCommand::Drain { subject, on }).await?;
    }
    Ok(Json(response))
}

/// Removes a drive or an enclosure that holds no shards and no metadata replicas.
pub(super) async fn remove_subject(cluster: &Cluster, subject: Subject) -> Result<(), AdminError> {
    let facts = cluster.planning_facts().await?;
    if let Some(reason) = removal_blockers(&facts, subject).first() {
        return Err(AdminError::conflict(reason));
    }
    cluster.submit(RootCommand::Remove(subject)).await?;
    Ok(())
}

/// The reasons why a drive or an enclosure cannot be removed yet.
pub(super) fn removal_blockers(facts: &Facts, subject: Subject) -> Vec<String> {
    let topology = &facts.view.topology;
    let ours = |drive: DriveId| match subject {
        Subject::Drive(id) => id == drive,
        Subject::Enclosure(id) => topology.drives.get(&drive).map(|one| one.enclosure) == Some(id),
    };
    let moves = &facts.view.moves;
    let is_draining = match subject {
        Subject::Drive(id) => moves.leaving(topology).contains(&id),
        Subject::Enclosure(_) => moves.drains.contains(&subject),
    };
    let next_step = |start: &'static str| match (is_draining, moves.paused) {
        (false, _) => start,
        (true, false) => "wait for its drain to finish, then retry",
        (true, true) => "its drain is paused; run `enfilade rebalance resume`",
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
            let groups = counted(groups.len(), "group", "groups");
            let step =
                next_step("move them to other enclosures first, with `enfilade enclosure drain`");
            reasons.push(format!(
                "enclosure {id} holds metadata replicas of {groups}: {step}"
            ));
        }
    }
    let shards = facts.tally.shards_on(ours);
    let name = match subject {
        Subject::Drive(id) => format!("drive {id}"),
        Subject::Enclosure(id) => format!("enclosure {id}"),
    };
    if shards == 0 && facts.may_hold_last_fragments(ours) {
        reasons.push(format!(
            "{name} may hold the last fragments of unreadable objects: wait until they are \
             repaired, delete them, or give its data up with `enfilade drive fail --force`"
        ));
    }
    if shards > 0 {
        let shards = counted(shards, "shard", "shards");
        let step = next_step("drain it first");
        reasons.push(format!("{name} still holds {shards}: {step}"));
    }
    reasons
}
