//! Lists, drains, fails, removes, replaces and locates drives.

use enfilade_host::hardware::service::{self, Request};
use enfilade_host::plural::counted;
use enfilade_meta::api::damage;
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::root::RootCommand;
use enfilade_placement::{DriveId, DriveState, VolumeState};
use http::Method;
use serde_json::{Value, json};

use super::actions::{drain_subjects, remove_subject};
use super::plans::{Change, dry_run};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param, Target};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, internal, post};
use crate::client::AdminClient;
use crate::health::Sources;
use crate::model::service::{BayLed, LocateDrive};
use crate::model::{MoveRequest, MoveResponse};
use crate::status::gather::Volumes;
use crate::{model, status};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/drives", Read, list).about("Lists the drives (`drive list`)."),
        post("/drives/{id}/drain", Write, drain)
            .about("Drains one drive. It uses `force` and `undo`."),
        post("/drives/{id}/fail", Write, fail)
            .about("Marks a drive as failed (`drive fail`). It uses `force`."),
        post("/drives/{id}/remove", Write, remove)
            .about("Removes an empty drive (`drive remove`)."),
        post("/drives/{id}/replace", Write, replace)
            .about("Replaces a drive (`drive replace`). The response is empty."),
        post("/drives/{id}/locate", Write, locate)
            .about("Switches the LED of a drive's bay (`drive locate`).")
            .fails(
                409,
                "The bay is unknown, or its host cannot switch an LED for it.",
            ),
        internal(Method::POST, "/local/locate", Write, switch_led)
            .about("Switches the LED of a bay of this host.")
            .for_peers(),
    ]
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Drive>> {
    let facts = cluster
        .facts_with(Volumes::Sums, Sources::Processes)
        .await?;
    Ok(Json(status::drives::list(
        &facts,
        &cluster.admin.processes(),
    )))
}

async fn drain(
    Target(id): Target<DriveId>,
    cluster: Cluster,
    Json(request): Json<MoveRequest>,
) -> Reply<MoveResponse> {
    drain_subjects(&cluster, vec![Subject::Drive(id)], &request).await
}

/// Marks a drive as failed, whether or not it works, so that its shards are rebuilt.
async fn fail(
    Target(id): Target<DriveId>,
    cluster: Cluster,
    Json(request): Json<MoveRequest>,
) -> Reply<MoveResponse> {
    let facts = cluster.planning_facts().await?;
    let plan = dry_run(&facts, &Change::Fail(Subject::Drive(id)))
        .await?
        .shown;
    let before = &facts.view.topology;
    let mut topology = before.clone();
    if let Some(drive) = topology.drives.get_mut(&id) {
        drive.state = DriveState::Replaced;
    }
    // Nothing can be read from a drive that its node does not have, so it cannot be drained.
    let is_given_up = request.force && facts.unreported.drives.contains(&id);
    let present = before.is_present(id) && !is_given_up;
    let live = facts.volumes.iter();
    let live = live.filter(|one| one.state != VolumeState::Retired && one.member_of(id).is_some());
    let (mut unreadable, mut stranded, mut at_risk) = (0usize, 0usize, 0usize);
    let live: Vec<_> = live.filter(|_| present).collect();
    let ledger = damage::rows_of(cluster.metadata.as_ref(), &live).await?;
    for volume in live {
        match damage::spare(&topology, volume, &ledger) {
            None if damage::keeps_readable_blobs(before, &topology, volume, &ledger) => {
                stranded += 1;
            }
            None => unreadable += 1,
            Some(0) => at_risk += 1,
            Some(_) => {}
        }
    }
    if unreadable > 0 {
        return Err(AdminError::conflict(format!(
            "{} would be unreadable without this drive: drain it instead",
            counted(unreadable, "volume", "volumes")
        )));
    }
    if stranded > 0 && !request.force {
        return Err(AdminError::conflict(format!(
            "{} unreadable objects, which may not recover without this drive: see `enfilade \
             status`, or use --force",
            counted(stranded, "volume has", "volumes have")
        )));
    }
    if at_risk > 0 && !request.force {
        return Err(AdminError::conflict(format!(
            "{} would have no redundancy until rebuilt: drain the drive instead, or use --force",
            counted(at_risk, "volume", "volumes")
        )));
    }
    // Drain first, so that a drive that comes back serves reads but receives no new data.
    let (subject, on) = (Subject::Drive(id), true);
    cluster.submit(RootCommand::Drain { subject, on }).await?;
    let state = DriveState::Replaced;
    cluster
        .submit(RootCommand::SetDrive { drive: id, state })
        .await?;
    Ok(Json(plan.into()))
}

async fn remove(
    Target(id): Target<DriveId>,
    cluster: Cluster,
    _: Json<MoveRequest>,
) -> Reply<MoveResponse> {
    remove_subject(&cluster, Subject::Drive(id)).await?;
    Ok(Json(MoveResponse::default()))
}

async fn replace(
    Param(old): Param<DriveId>,
    cluster: Cluster,
    Json(request): Json<model::ReplaceDrive>,
) -> Reply<Value> {
    let new = request.by;
    cluster
        .submit(RootCommand::ReplaceDrive { old, new })
        .await?;
    super::labels::inherit(&cluster, old, new).await?;
    Ok(Json(json!({})))
}

async fn locate(
    Target(id): Target<DriveId>,
    cluster: Cluster,
    Json(request): Json<LocateDrive>,
) -> Reply<BayLed> {
    let facts = cluster
        .facts_with(Volumes::Sums, Sources::Processes)
        .await?;
    let topology = &facts.view.topology;
    let Some((drive, enclosure)) = topology.drives.get(&id).zip(topology.enclosure_of(id)) else {
        let text = format!("drive {id} is not part of the cluster; see `enfilade drive list`");
        return Err(AdminError::not_found(text));
    };
    let name = facts.inventory.describe(drive);
    let failed = |cause: &str| AdminError::conflict(format!("cannot locate {name}: {cause}"));
    let bay = facts.inventory.device(drive).and_then(|it| it.bay.clone());
    let bay = bay.ok_or_else(|| failed("its bay is unknown; look for its serial number"))?;
    let (led, transport) = (
        BayLed {
            bay,
            on: !request.off,
        },
        &cluster.admin.transport,
    );
    let host = AdminClient::peer(&enclosure.admin_address, transport, false);
    let switched = host
        .map_err(AdminError::internal)?
        .post("local/locate", &led)
        .await;
    switched
        .map(Json)
        .map_err(|error| failed(&format!("{error:#}")))
}

async fn switch_led(Json(led): Json<BayLed>) -> Reply<BayLed> {
    let BayLed { bay, on } = led.clone();
    let switched = service::ask(&Request::Locate { bay, on }).await;
    switched.map_err(|error| AdminError::conflict(format!("{error:#}")))?;
    Ok(Json(led))
}
