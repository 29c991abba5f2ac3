//! The recent S3 traffic and space of the cluster, and each process's part of it.

use std::sync::Arc;

use axum::extract::State;
use http::Method;

use crate::api::error::Reply;
use crate::api::extract::Json;
use crate::api::routes::Admin;
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, internal};
use crate::model::traffic::{LocalSample, Traffic, TrafficQuery};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/traffic", Read, cluster).about(
            "Returns up to 15 minutes of S3 traffic and space. Each process keeps its history \
             in memory, and loses it when it restarts. The responding process waits 2 seconds \
             for each.",
        ),
        internal(Method::POST, "/local/traffic", Write, local)
            .about("Returns the traffic of this process.")
            .for_peers(),
    ]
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
