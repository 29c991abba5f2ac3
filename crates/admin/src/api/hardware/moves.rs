//! The progress of shard moves, and the operations that control them.

use enfilade_meta::api::moves::{Reason, Stage, Subject};
use enfilade_meta::api::root::RootCommand;
use enfilade_placement::{DriveId, EnclosureId, VolumeState};

use super::actions::drain_subjects;
use super::plans::subjects;
use crate::api::error::Reply;
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::model;
use crate::model::{Blocked, BlockedCause, MoveRequest, MoveResponse};
use crate::status::{Facts, blocked};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/moves", Read, show).about("Returns the progress of moves (`rebalance status`)."),
        post("/moves/pause", Write, pause)
            .about("Pauses all moves but repair (`rebalance pause`)."),
        post("/moves/resume", Write, resume).about("Resumes moves (`rebalance resume`)."),
        post("/moves/cancel", Write, cancel)
            .about("Pauses moves, and aborts those that are copying (`rebalance cancel`)."),
        post("/moves/drain", Write, drain).about(
            "Drains drives and enclosures together (`drive drain`, `enclosure drain`). It \
             uses `enclosures`, `drive_ids`, `force` and `undo`.",
        ),
    ]
}

async fn show(cluster: Cluster) -> Reply<model::Moves> {
    Ok(Json(moves(&cluster.facts().await?)))
}

async fn pause(cluster: Cluster, _: Json<MoveRequest>) -> Reply<MoveResponse> {
    cluster
        .submit_with_timeout(RootCommand::PauseMoves(true))
        .await?;
    Ok(Json(MoveResponse::default()))
}

async fn resume(cluster: Cluster, _: Json<MoveRequest>) -> Reply<MoveResponse> {
    cluster
        .submit_with_timeout(RootCommand::PauseMoves(false))
        .await?;
    Ok(Json(MoveResponse::default()))
}

/// Pauses moves and cancels those that are still copying. Repairs continue.
async fn cancel(cluster: Cluster, _: Json<MoveRequest>) -> Reply<MoveResponse> {
    // The pause comes first: a move that began in between would stay, paused.
    cluster.submit(RootCommand::PauseMoves(true)).await?;
    let view = cluster.view().await?;
    let intents = view.moves.intents.iter();
    let ids: Vec<_> = intents
        .filter(|one| one.stage == Stage::Make && one.reason != Reason::Repair)
        .map(|one| one.id)
        .collect();
    let cancelled = ids.len();
    cluster.submit(RootCommand::CancelMoves(ids)).await?;
    Ok(Json(MoveResponse {
        plan: None,
        cancelled,
    }))
}

/// Drains several drives and enclosures together, so that no shard moves from one to another.
async fn drain(cluster: Cluster, Json(request): Json<MoveRequest>) -> Reply<MoveResponse> {
    drain_subjects(&cluster, subjects(&request)?, &request).await
}

/// Summarizes the progress of moves and drains.
fn moves(facts: &Facts) -> model::Moves {
    let (moves, topology) = (&facts.view.moves, &facts.view.topology);
    let show = |intent: &enfilade_meta::api::moves::Intent| model::Move {
        volume: intent.volume.get(),
        member: intent.member,
        from: intent.from.map(|drive| drive.to_string()),
        to: intent.to.to_string(),
        reason: intent.reason.into(),
        stage: intent.stage.into(),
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
    let (unplaced, awaited) = (blocked::unplaced(facts), blocked::awaited(&facts.view));
    model::Moves {
        waiting_for: waiting_for(facts, &drains, unplaced.as_ref()),
        unplaced_cause: unplaced.map(|unplaced| unplaced.detail),
        missing_shards: facts.tally.health.missing_members,
        awaited_shards: facts.tally.shards_on(|drive| awaited.contains(&drive)),
        blocked: blocked::repairs(facts),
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
fn waiting_for(facts: &Facts, drains: &[model::Drain], unplaced: Option<&Blocked>) -> Vec<String> {
    let (view, moves) = (&facts.view, &facts.view.moves);
    let remaining = moves.backlog_bytes() > 0
        || facts.tally.health.missing_members > 0
        || drains.iter().any(|drain| drain.shards > 0);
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
    if let Some(unplaced) = unplaced {
        let cause = match unplaced.cause {
            BlockedCause::NoSpace | BlockedCause::Paused => "free space on other drives",
            _ => "more drives that accept data",
        };
        causes.push(cause.to_owned());
    }
    let awaited = blocked::awaited(view);
    if !awaited.is_disjoint(&moves.leaving(&view.topology)) {
        causes.push("draining drives that are unreachable".to_owned());
    } else if facts.tally.shards_on(|drive| awaited.contains(&drive)) > 0 {
        causes.push("absent drives to return or be written off".to_owned());
    }
    if causes.is_empty() {
        causes.push("the next plan".to_owned());
    }
    causes
}
