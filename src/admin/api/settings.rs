//! Cluster-wide settings.

use axum::routing::get;
use enfilade_cluster::api::root::RootCommand;
use enfilade_cluster::api::tuning::Tuning;

use super::error::{AdminError, Reply};
use super::extract::{Cluster, Json};
use super::routes::Routes;
use crate::admin::model;

pub(super) fn routes() -> Routes {
    Routes::new().route("/settings", get(show).post(set))
}

async fn show(cluster: Cluster) -> Reply<model::Tuning> {
    Ok(Json(cluster.facts().await?.view.tuning.into()))
}

async fn set(cluster: Cluster, Json(request): Json<model::Tuning>) -> Reply<model::Tuning> {
    let tuning = request.over(cluster.facts().await?.view.tuning);
    tuning.check().map_err(AdminError::bad_request)?;
    cluster.submit(RootCommand::Tune(tuning)).await?;
    Ok(Json(tuning.into()))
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
}

impl From<Tuning> for model::Tuning {
    fn from(tuning: Tuning) -> Self {
        Self {
            drive_failures_ppm: Some(tuning.drive_failures),
            enclosure_losses_ppm: Some(tuning.enclosure_losses),
            repair_rate: Some(tuning.repair_rate),
            pace_floor: Some(tuning.pace_floor),
            pace_ceiling: Some(tuning.pace_ceiling),
        }
    }
}
