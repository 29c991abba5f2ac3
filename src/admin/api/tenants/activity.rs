//! Rankings of S3 traffic, and recent requests.
//!
//! The routes below `/top` name only users and buckets, which `admin:Read` can list anyway. Those
//! below `/activity` reveal object keys, and need `admin:Write`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use axum::extract::State;
use axum::routing::{MethodRouter, post};
use enfilade_host::activity::Summary;
use enfilade_host::activity::model::{
    RECENT_MAX, ROWS_MAX, Recent, RecentQuery, RecentRequest, Subject, Top, TopQuery,
    WINDOW_SECONDS_MAX,
};

use crate::api::error::{AdminError, Reply};
use crate::api::extract::Json;
use crate::api::routes::{Admin, Routes};
use crate::ranking::{self, LOCAL_REQUESTS, LOCAL_TOP, LocalTopQuery};

pub(in crate::api) fn routes() -> Routes {
    Routes::new()
        .route("/top/users", ranking(Subject::Users))
        .route("/top/buckets", ranking(Subject::Buckets))
        .route("/activity/prefixes", ranking(Subject::Prefixes))
        .route("/activity/requests", post(recent))
        .route(&format!("/{LOCAL_TOP}"), post(local_top))
        .route(&format!("/{LOCAL_REQUESTS}"), post(local_recent))
}

fn ranking(subject: Subject) -> MethodRouter<Arc<Admin>> {
    post(
        move |State(admin): State<Arc<Admin>>, Json(query): Json<TopQuery>| {
            top(admin, subject, query)
        },
    )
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
