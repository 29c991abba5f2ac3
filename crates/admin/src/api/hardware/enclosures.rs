//! Lists enclosures, manages their membership, and starts and stops their processes.

use enfilade_meta::api::level::Level;
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::roles::{Role, SILENCE};
use enfilade_meta::api::root::RootCommand;
use enfilade_placement::{EnclosureId, EnclosureState};

use super::actions::{drain_subjects, remove_subject};
use super::plans::{Change, dry_run};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, EnclosureControl, Json, Param, Target};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::Sources;
use crate::model::{MoveRequest, MoveResponse};
use crate::status::gather::Volumes;
use crate::{model, status};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/enclosures", Read, list).about("Lists the enclosures (`enclosure list`)."),
        post("/enclosures", Write, add)
            .about("Adds an enclosure to `up` (`enclosure add`).")
            .fails(501, "This process supervises no enclosures."),
        post("/enclosures/{id}/start", Write, start)
            .about("Starts an enclosure of `up` (`enclosure start`)."),
        post("/enclosures/{id}/stop", Write, stop)
            .about("Stops an enclosure of `up` (`enclosure stop`)."),
        post("/enclosures/{id}/drain", Write, drain)
            .about("Drains one enclosure. It uses `force` and `undo`."),
        post("/enclosures/{id}/out", Write, out)
            .about("Marks an enclosure that is not up as out (`enclosure out`)."),
        post("/enclosures/{id}/maintenance", Write, maintenance)
            .about(
                "Keeps an enclosure from being marked out (`enclosure maintenance`). It uses \
             `for_seconds`, `force` and `undo`.",
            )
            .fails(409, "Stopping the enclosure would cause an outage."),
        post("/enclosures/{id}/remove", Write, remove)
            .about("Removes an empty enclosure (`enclosure remove`)."),
    ]
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Enclosure>> {
    let processes = cluster.admin.processes();
    let facts = cluster
        .facts_with(Volumes::Sums, Sources::Processes)
        .await?;
    Ok(Json(status::build(&facts, &processes).enclosures))
}

async fn add(
    EnclosureControl(control): EnclosureControl,
    Json(request): Json<model::AddEnclosure>,
) -> Reply<model::EnclosureResponse> {
    Ok(Json(control.add(request).await?))
}

async fn start(
    EnclosureControl(control): EnclosureControl,
    Param(id): Param<u32>,
) -> Reply<model::EnclosureResponse> {
    Ok(Json(control.start(id).await?))
}

async fn stop(
    EnclosureControl(control): EnclosureControl,
    Param(id): Param<u32>,
    Json(request): Json<model::StopEnclosure>,
) -> Reply<model::EnclosureResponse> {
    Ok(Json(control.stop(id, request).await?))
}

async fn drain(
    Target(id): Target<EnclosureId>,
    cluster: Cluster,
    Json(request): Json<MoveRequest>,
) -> Reply<MoveResponse> {
    drain_subjects(&cluster, vec![Subject::Enclosure(id)], &request).await
}

/// Marks an enclosure that is not up as out, so that its shards are rebuilt.
async fn out(
    Target(id): Target<EnclosureId>,
    cluster: Cluster,
    _: Json<MoveRequest>,
) -> Reply<MoveResponse> {
    let facts = cluster.planning_facts().await?;
    let enclosure = facts.view.topology.enclosures.get(&id);
    let mut is_up = enclosure.is_some_and(|one| one.state == EnclosureState::Up);
    if Level::new(facts.view.level) < Level::FLOOR {
        // No leader judges enclosures there, so the state is that of the last stop.
        let reports = cluster.metadata.roles().await?;
        let mut recent = reports.iter().filter(|report| report.age <= SILENCE);
        is_up &= recent.any(|report| [Role::Meta(id), Role::Node(id)].contains(&report.role));
    }
    if is_up {
        let message = format!("enclosure {id} is up: drain it, or stop it first");
        return Err(AdminError::conflict(message));
    }
    let planned = dry_run(&facts, &Change::Fail(Subject::Enclosure(id))).await?;
    let state = EnclosureState::Out;
    cluster
        .submit(RootCommand::SetEnclosure { id, state })
        .await?;
    Ok(Json(planned.shown.into()))
}

async fn maintenance(
    Target(id): Target<EnclosureId>,
    cluster: Cluster,
    Json(request): Json<MoveRequest>,
) -> Reply<MoveResponse> {
    let for_ms = match request.for_seconds {
        _ if request.undo => 0,
        Some(seconds) if seconds > 0 => seconds.saturating_mul(1000),
        _ => {
            return Err(AdminError::bad_request(
                "for_seconds must be a positive number",
            ));
        }
    };
    if request.undo || request.force {
        cluster
            .submit_with_timeout(RootCommand::Maintain { id, for_ms })
            .await?;
    } else {
        super::stops::maintain(&cluster, id, for_ms).await?;
    }
    Ok(Json(MoveResponse::default()))
}

/// Removes an enclosure, and stops its process if this process supervises it.
async fn remove(
    Target(id): Target<EnclosureId>,
    cluster: Cluster,
    _: Json<MoveRequest>,
) -> Reply<MoveResponse> {
    remove_subject(&cluster, Subject::Enclosure(id)).await?;
    if let Some(control) = cluster.admin.enclosures.get() {
        control
            .forget(id.get())
            .await
            .map_err(AdminError::internal)?;
    }
    Ok(Json(MoveResponse::default()))
}
