//! Cluster-wide routes: status, topology, token and bootstrap, and the reports between processes.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use enfilade_placement::Topology;
use serde_json::{Value, json};

use super::error::{AdminError, Reply};
use super::extract::{Cluster, Json};
use super::routes::{Admin, Routes};
use crate::admin::model;
use crate::role::backups;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route("/status", get(status))
        .route("/topology", get(topology))
        .route("/token", get(token))
        .route("/birth", post(bootstrap))
        .route("/local", post(local_report))
        .route("/backups", get(local_backups))
}

/// Always succeeds: an unreachable metadata service is reported as a reason in the status.
async fn status(State(admin): State<Arc<Admin>>) -> Json<model::Status> {
    Json(admin.status().await)
}

async fn topology(cluster: Cluster) -> Reply<Topology> {
    Ok(Json(cluster.facts().await?.view.topology))
}

async fn token(State(admin): State<Arc<Admin>>) -> Json<model::TokenText> {
    let token = admin.token.text();
    Json(model::TokenText { token })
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
    bootstrap
        .begin(request)
        .await
        .map_err(AdminError::conflict)?;
    Ok(Json(json!({})))
}

async fn local_report(
    cluster: Cluster,
    Json(query): Json<model::LocalQuery>,
) -> Reply<model::LocalReport> {
    let report = cluster.admin.local_report(&query).await;
    report.map(Json).map_err(AdminError::unavailable)
}

async fn local_backups() -> Response {
    Json(backups::local_reports()).into_response()
}
