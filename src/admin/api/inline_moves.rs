//! Moves of inline objects into volumes on request.

use axum::routing::post;
use enfilade_gateway::inline::{self, COLD_DAYS_DEFAULT, COLD_DAYS_MAX};
use enfilade_gateway::jobs::JobSpec;

use super::buckets::bucket_id;
use super::error::{AdminError, Reply};
use super::extract::{Cluster, Json};
use super::routes::Routes;
use crate::model::inline::InlineMoveRequest;
use crate::model::jobs::Job;

pub(super) fn routes() -> Routes {
    Routes::new().route("/inline-moves", post(start))
}

async fn start(cluster: Cluster, Json(request): Json<InlineMoveRequest>) -> Reply<Job> {
    cluster.require_level_2("moving inline objects").await?;
    let (view, documents) = (cluster.view().await?, cluster.documents().await?);
    let days = request.days.or_else(|| inline::cold_days(&documents));
    let days = days.unwrap_or(COLD_DAYS_DEFAULT);
    if days > COLD_DAYS_MAX {
        return Err(invalid_age());
    }
    let bucket = request.bucket.map(|name| bucket_id(&view, &name));
    let spec = JobSpec::MoveInline {
        bucket: bucket.transpose()?,
        days,
        dry_run: request.dry_run,
    };
    Ok(Json(super::jobs::start(&cluster, spec).await?))
}

/// The refusal of an age above the maximum.
pub(super) fn invalid_age() -> AdminError {
    AdminError::bad_request(format!(
        "the age at which inline objects move must be from 0 to {COLD_DAYS_MAX} days"
    ))
}
