//! Cluster-wide settings.

use std::time::Duration;

use axum::routing::get;
use enfilade_cluster::api::root::RootCommand;
use enfilade_cluster::api::tuning::Tuning;
use enfilade_gateway::jobs;

use super::error::{AdminError, Reply};
use super::extract::{Cluster, Json};
use super::routes::Routes;
use crate::admin::model;

pub(super) fn routes() -> Routes {
    Routes::new().route("/settings", get(show).post(set))
}

async fn show(cluster: Cluster) -> Reply<model::Tuning> {
    let day = jobs::day(&*cluster.documents().await?);
    Ok(Json(model::Tuning::of(
        cluster.facts().await?.view.tuning,
        day,
    )))
}

async fn set(cluster: Cluster, Json(request): Json<model::Tuning>) -> Reply<model::Tuning> {
    let tuning = request.over(cluster.facts().await?.view.tuning);
    tuning.check().map_err(AdminError::bad_request)?;
    if let Some(seconds) = request.lifecycle_day_seconds {
        let range = "the lifecycle day must be from 1 second to 1 day";
        let edit = jobs::set_day(Duration::from_secs(seconds));
        let edits = vec![edit.ok_or_else(|| AdminError::bad_request(range))?];
        cluster.require_level_2("the lifecycle day").await?;
        let expected = None;
        (cluster.submit(RootCommand::EditDocuments { edits, expected })).await?;
    }
    cluster.submit(RootCommand::Tune(tuning)).await?;
    let day = jobs::day(&*cluster.documents().await?);
    Ok(Json(model::Tuning::of(tuning, day)))
}

impl model::Tuning {
    /// Overlays the requested settings on the current ones.
    fn over(&self, now: Tuning) -> Tuning {
        Tuning {
            drive_failures: self.drive_failures_ppm.unwrap_or(now.drive_failures),
            enclosure_losses: self.enclosure_losses_ppm.unwrap_or(now.enclosure_losses),
            repair_rate: self.repair_rate.unwrap_or(now.repair_rate),
            pace_floor: self.pace_floor.unwrap_or(now.pace_floor),
            pace_ceiling: self.pace_ceiling.unwrap_or(now.pace_ceiling),
        }
    }

    const fn of(tuning: Tuning, day: Duration) -> Self {
        Self {
            drive_failures_ppm: Some(tuning.drive_failures),
            enclosure_losses_ppm: Some(tuning.enclosure_losses),
            repair_rate: Some(tuning.repair_rate),
            pace_floor: Some(tuning.pace_floor),
            pace_ceiling: Some(tuning.pace_ceiling),
            lifecycle_day_seconds: Some(day.as_secs()),
        }
    }
}
