//! Audits of a tier, and recovery from it.

use enfilade_gateway::jobs::{self, JobSpec};
use enfilade_gateway::remotes::{self, Remote};
use enfilade_meta::env;

use super::tier_moves::find_tier;
use crate::api::cluster::jobs::{describe, start};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};
use crate::model::jobs::Job;
use crate::model::tier_audit::{Audit, AuditRequest, RecoverRequest};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/tiers/{name}/audit", Write, audit)
            .about("Checks the copies on a tier (`tier audit`)."),
        post("/tiers/{name}/recover", Write, recover)
            .about("Recovers objects from a tier (`tier recover`)."),
    ]
}

async fn audit(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(AuditRequest {
        quick,
        sample,
        repair,
    }): Json<AuditRequest>,
) -> Reply<Audit> {
    if sample && quick {
        return Err(AdminError::bad_request("choose either quick or sample"));
    }
    let (remote, owner) = reachable_tier(&cluster, &name).await?;
    let (root, documents) = (cluster.view().await?, cluster.documents().await?);
    let us = remotes::identity(&root, &documents);
    if repair && (remote.owner != us || owner != us) {
        return Err(AdminError::conflict(format!(
            "cannot repair tier {name}: it is read-only for this cluster; take it over with \
             `enfilade tier claim {name}`"
        )));
    }
    let (tier, deep) = (remote.id, !quick);
    let copies = match sample {
        true => JobSpec::Sample { tier, repair },
        false => JobSpec::Audit { tier, deep, repair },
    };
    Ok(Json(Audit {
        copies: start_once(&cluster, copies).await?,
        unreferenced: start_once(&cluster, JobSpec::Sweep { tier, repair }).await?,
    }))
}

async fn recover(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(RecoverRequest { dry_run }): Json<RecoverRequest>,
) -> Reply<Job> {
    let tier = reachable_tier(&cluster, &name).await?.0.id;
    Ok(Json(
        start_once(&cluster, JobSpec::Recover { tier, dry_run }).await?,
    ))
}

/// A tier and the owner in its marker. A job would wait for a tier that is down, so this fails.
async fn reachable_tier(cluster: &Cluster, name: &str) -> Result<(Remote, String), AdminError> {
    let remote = find_tier(&*cluster.documents().await?, Some(name))?;
    let (tier, keyring) = (remote.clone(), cluster.admin.keyring.clone());
    // Opening reads the system's certificates.
    let opened = env::spawn_blocking(move || tier.open_tier(&keyring)).await;
    let opened = opened.map_err(AdminError::unavailable)?;
    match async { opened?.expected_marker().await }.await {
        Ok(marker) => Ok((remote, marker.owner)),
        Err(error) => Err(AdminError::unavailable(format!(
            "tier {name} is down: {error}"
        ))),
    }
}

/// Submits a job, or returns the same one if it is unfinished, so that a command can be repeated.
async fn start_once(cluster: &Cluster, spec: JobSpec) -> Result<Job, AdminError> {
    let unfinished = jobs::unfinished(&*cluster.documents().await?);
    match unfinished.into_iter().find(|(_, other)| *other == spec) {
        Some((id, _)) => describe(cluster, id).await,
        None => start(cluster, spec).await,
    }
}
