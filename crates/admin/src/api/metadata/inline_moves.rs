//! Moves of inline objects into volumes on request.

use enfilade_gateway::inline::{self, COLD_DAYS_DEFAULT, COLD_DAYS_MAX};
use enfilade_gateway::jobs::JobSpec;

use crate::api::buckets::catalog::bucket_id;
use crate::api::cluster::jobs;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::Write;
use crate::api::table::{Route, post};
use crate::model::inline::InlineMoveRequest;
use crate::model::jobs::Job;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        post("/inline-moves", Write, start)
            .about("Moves inline objects into volumes (`meta move-inline`)."),
    ]
}

async fn start(cluster: Cluster, Json(request): Json<InlineMoveRequest>) -> Reply<Job> {
    let (view, documents) = (cluster.view().await?, cluster.documents().await?);
    let days = match request.days {
        Some(days) => days,
        None => inline::cold_days(&documents)?.unwrap_or(COLD_DAYS_DEFAULT),
    };
    if days > COLD_DAYS_MAX {
        return Err(invalid_age());
    }
    let bucket = request.bucket.map(|name| bucket_id(&view, &name));
    let spec = JobSpec::MoveInline {
        bucket: bucket.transpose()?,
        days,
        dry_run: request.dry_run,
    };
    Ok(Json(jobs::start(&cluster, spec).await?))
}

/// The refusal of an age above the maximum.
pub(in crate::api) fn invalid_age() -> AdminError {
    AdminError::bad_request(format!(
        "the age at which inline objects move must be from 0 to {COLD_DAYS_MAX} days"
    ))
}
