//! Rankings of S3 traffic, and recent requests.
//!
//! The routes below `/top` name only users and buckets, which `admin:Read` can list anyway. Those
//! below `/activity` reveal object keys, and need `admin:Write`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use axum::extract::State;
use enfilade_host::activity::Summary;
use enfilade_host::activity::model::{
    RECENT_MAX, ROWS_MAX, Recent, RecentQuery, RecentRequest, Subject, Top, TopQuery,
    WINDOW_SECONDS_MAX,
};
use http::Method;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::Json;
use crate::api::routes::Admin;
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, internal, post};
use crate::ranking::{self, LOCAL_REQUESTS, LOCAL_TOP, LocalTopQuery};

pub(in crate::api) fn routes() -> Vec<Route> {
    let ranking = |subject| move |State(admin), Json(query)| top(admin, subject, query);
    let (top_path, recent_path) = (format!("/{LOCAL_TOP}"), format!("/{LOCAL_REQUESTS}"));
    vec![
        post("/top/users", Read, ranking(Subject::Users))
            .about("Ranks users by their S3 traffic (`top users`)."),
        post("/top/buckets", Read, ranking(Subject::Buckets))
            .about("Ranks buckets by their S3 traffic (`top buckets`)."),
        post("/activity/prefixes", Write, ranking(Subject::Prefixes))
            .about("Ranks prefixes by their S3 traffic (`top prefixes`)."),
        post("/activity/requests", Write, recent).about(
            "Lists recent S3 requests. The filters select among the last 200 requests and the \
             last 200 failed ones of each gateway.",
        ),
        internal(Method::POST, &top_path, Write, local_top)
            .about("Returns this process's part of a ranking.")
            .for_peers(),
        internal(Method::POST, &recent_path, Write, local_recent)
            .about("Returns this process's recent requests.")
            .for_peers(),
    ]
}

async fn top(admin: Arc<Admin>, subject: Subject, query: TopQuery) -> Reply<Top> {
    require_range("limit", query.limit as u64, 1..=ROWS_MAX as u64)?;
    require_range(
        "window_seconds",
        query.window_seconds,
        10..=WINDOW_SECONDS_MAX,
    )?;
    require_range("depth", query.depth.into(), 1..=2)?;
    Ok(Json(ranking::top(&admin, subject, query).await?))
}

async fn recent(State(admin): State<Arc<Admin>>, Json(query): Json<RecentQuery>) -> Reply<Recent> {
    require_range("limit", query.limit as u64, 1..=RECENT_MAX as u64)?;
    Ok(Json(ranking::recent(&admin, &query).await?))
}

async fn local_top(
    State(admin): State<Arc<Admin>>,
    Json(query): Json<LocalTopQuery>,
) -> Json<Option<Summary>> {
    Json(ranking::local_top(&admin, &query))
}

async fn local_recent(
    State(admin): State<Arc<Admin>>,
    Json(query): Json<RecentQuery>,
) -> Json<Option<Vec<RecentRequest>>> {
    Json(ranking::local_recent(&admin, &query))
}

fn require_range(field: &str, value: u64, range: RangeInclusive<u64>) -> Result<(), AdminError> {
    if range.contains(&value) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(AdminError::bad_request(format!(
        "invalid {field} {value}: use a value from {min} to {max}"
    )))
}
