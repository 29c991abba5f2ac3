//! Cluster-wide routes: status, topology, token, TLS, bootstrap, and reports between processes.

use std::future::ready;
use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use enfilade_crypto::tls::peer::Mode;
use enfilade_host::credentials::Token;
use enfilade_host::transport::policy::{self, Policy, Progress};
use enfilade_meta::api::document::Documents;
use enfilade_meta::env::{Env, spawn_blocking};
use enfilade_placement::Topology;
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::routes::{Admin, Starting};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, internal, post};
use crate::backups;
use crate::model;
use crate::model::directory::ProcessVersion;

/// The body of `POST tls`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct SwitchTls {
    enabled: bool,
    /// Proceeds without the enclosures that do not respond.
    #[serde(default)]
    force: bool,
}

/// The body of `POST token/rotate`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct RotateToken {
    /// Proceeds without the enclosures that do not respond.
    #[serde(default)]
    force: bool,
}

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/status", Read, status).about(
            "Returns the health of the cluster (`status`). It always succeeds, within 15 \
             seconds: an unreachable metadata service is one of the `reasons`.",
        ),
        get("/doctor", Read, doctor).about("Checks the hosts and the network (`doctor`)."),
        get("/capacity", Read, capacity)
            .about("Returns a sample of the space for each day of the last year."),
        get("/topology", Read, topology).about("Returns the chains, enclosures and drives."),
        get("/token", Write, token).about("Returns the cluster token (`cluster token`)."),
        post("/token/rotate", Write, rotate_token)
            .about("Replaces the cluster token (`cluster token rotate`)."),
        get("/tls", Read, tls).about("Returns the mode of mutual TLS (`cluster tls status`)."),
        post("/tls", Write, switch_tls)
            .about("Switches mutual TLS (`cluster tls enable`, `disable`)."),
        internal(Method::POST, "/birth", Write, bootstrap)
            .about("Bootstraps the cluster (`cluster init`)."),
        internal(Method::POST, "/local", Write, local_report)
            .about("Reports this process's host, folders and devices, and probes ports.")
            .for_peers(),
        internal(Method::POST, "/local/version", Write, local_version)
            .about("Returns the build of this process.")
            .for_peers(),
        internal(Method::GET, "/backups", Read, local_backups)
            .about("Lists the scheduled backups on this process's drives.")
            .for_peers(),
        internal(Method::POST, "/backups", Write, request_backup)
            .about("Asks for a backup on this process's drives, unless one is recent enough.")
            .for_peers(),
    ]
}

/// Always succeeds: an unreachable metadata service is reported as a reason in the status.
async fn status(State(admin): State<Arc<Admin>>) -> Json<model::Status> {
    let (mut status, processes) = tokio::join!(admin.status(), admin.directory.versions());
    status.processes = processes;
    Json(status)
}

async fn local_version(State(admin): State<Arc<Admin>>) -> Reply<ProcessVersion> {
    Ok(Json(admin.directory.own_version().ok_or(Starting)?))
}

/// Always succeeds, like the status.
async fn doctor(State(admin): State<Arc<Admin>>) -> Json<model::doctor::Diagnosis> {
    Json(admin.diagnose().await)
}

async fn capacity(cluster: Cluster) -> Reply<Vec<model::growth::CapacitySample>> {
    Ok(Json(crate::status::growth::history(
        &*cluster.documents().await?,
    )?))
}

async fn topology(cluster: Cluster) -> Reply<Topology> {
    Ok(Json(cluster.facts().await?.view.topology))
}

async fn token(State(admin): State<Arc<Admin>>) -> Json<model::TokenText> {
    let token = admin.transport.token().text();
    Json(model::TokenText { token })
}

async fn tls(cluster: Cluster) -> Reply<Progress> {
    let view = cluster.view().await?;
    progress(&*cluster.documents().await?, &view.topology)
}

async fn switch_tls(cluster: Cluster, Json(request): Json<SwitchTls>) -> Reply<Progress> {
    change(&cluster, |policy, documents, topology| {
        if let Some(name) = policy::requiring_tls(documents, topology) {
            anyhow::ensure!(
                request.enabled,
                "cannot disable mutual TLS: {name} has tls.required set; unset it and restart \
                 that process first"
            );
        }
        policy.switch_tls(request.enabled, request.force)
    })
    .await
}

async fn rotate_token(cluster: Cluster, Json(request): Json<RotateToken>) -> Reply<Progress> {
    let (admin, new) = (&cluster.admin, Token::generate(&Env::real()).credential);
    let begun = change(&cluster, |policy, _, _| {
        let old = admin.transport.token().credential;
        policy.rotate((&old, &new), &admin.keyring, request.force)
    });
    let progress = begun.await?;
    super::join::revoke_all(&cluster).await?;
    Ok(progress)
}

/// Begins or resumes a change of the transport policy. The processes carry it out.
pub(super) async fn change(
    cluster: &Cluster,
    decide: impl Fn(Policy, &Documents, &Topology) -> anyhow::Result<Policy>,
) -> Reply<Progress> {
    let view = cluster.view().await?;
    let edit = |documents: &Documents| {
        let edit = Policy::read(documents)
            .and_then(|policy| decide(policy, documents, &view.topology)?.edit())
            .map_err(|error| AdminError::conflict(format!("{error:#}")))?;
        Ok((vec![edit], ()))
    };
    cluster.update(|documents| ready(edit(&documents))).await?;
    progress(&cluster.admin.documents()?.current(), &view.topology)
}

fn progress(documents: &Documents, topology: &Topology) -> Reply<Progress> {
    let policy = Policy::read(documents).map_err(AdminError::internal)?;
    Ok(Json(policy.progress(documents, topology)))
}

async fn bootstrap(
    State(admin): State<Arc<Admin>>,
    body: Result<Json<model::BootstrapRequest>, AdminError>,
) -> Reply<Value> {
    let Some(bootstrap) = admin.birth.get() else {
        return Err(AdminError::conflict(
            "this process is not waiting to bootstrap a cluster",
        ));
    };
    let Json(request) = body?;
    let mode = if request.plaintext_peers {
        Mode::Off
    } else {
        Mode::Required
    };
    bootstrap
        .begin(request)
        .await
        .map_err(AdminError::conflict)?;
    let transport = admin.transport.clone();
    let found = spawn_blocking(move || transport.found(mode)).await;
    found
        .map_err(AdminError::internal)?
        .map_err(AdminError::internal)?;
    Ok(Json(json!({})))
}

async fn local_report(
    State(admin): State<Arc<Admin>>,
    Json(query): Json<model::LocalQuery>,
) -> Reply<model::LocalReport> {
    let report = admin.local_report(&query).await;
    report.map(Json).map_err(AdminError::unavailable)
}

async fn local_backups() -> Response {
    Json(backups::local_reports()).into_response()
}

async fn request_backup(Json(request): Json<backups::Request>) -> Response {
    Json(backups::request_locally(request)).into_response()
}
