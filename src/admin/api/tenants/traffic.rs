//! The recent S3 traffic and space of the cluster, and each process's part of it.

use std::sync::Arc;

use axum::extract::State;
use axum::routing::{get, post};

use crate::api::error::Reply;
use crate::api::extract::Json;
use crate::api::routes::{Admin, Routes};
use crate::model::traffic::{LocalSample, Traffic, TrafficQuery};

pub(in crate::api) fn routes() -> Routes {
    Routes::new()
        .route("/traffic", get(cluster))
        .route("/local/traffic", post(local))
}

async fn cluster(State(admin): State<Arc<Admin>>) -> Reply<Traffic> {
    Ok(Json(admin.traffic.cluster(&admin).await?))
}

async fn local(
    State(admin): State<Arc<Admin>>,
    Json(query): Json<TrafficQuery>,
) -> Json<Vec<LocalSample>> {
    Json(admin.traffic.local(&admin, query))
}
