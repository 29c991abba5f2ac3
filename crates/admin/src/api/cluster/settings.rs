//! Cluster-wide settings.

use std::sync::Arc;
use std::time::Duration;

use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_gateway::{inline, jobs};
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::tuning::Tuning;
use enfilade_meta::env::spawn_blocking;
use tokio::time::timeout;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::metadata::inline_moves::invalid_age;
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::FACTS_TIMEOUT;
use crate::model;
use crate::model::identity::Name;
use crate::model::inline::InlineDays;
use crate::unreadable;
use enfilade_recovery::mirror;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/settings", Read, show).about("Returns the cluster's settings (`settings show`)."),
        post("/settings", Write, set).about("Changes the given settings (`settings set`)."),
        post("/settings/discard", Write, discard)
            .about("Deletes a stored setting that is unreadable (`settings discard`)."),
    ]
}

async fn show(cluster: Cluster) -> Reply<model::Tuning> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    describe(&cluster, view.tuning).await
}

async fn set(cluster: Cluster, Json(request): Json<model::Tuning>) -> Reply<model::Tuning> {
    let tuning = request.over(cluster.facts().await?.view.tuning);
    tuning.check().map_err(AdminError::bad_request)?;
    let mut edits = Vec::new();
    if let Some(seconds) = request.lifecycle_day_seconds {
        let range = "the lifecycle day must be from 1 second to 1 day";
        let edit = jobs::set_day(Duration::from_secs(seconds));
        edits.push(edit.ok_or_else(|| AdminError::bad_request(range))?);
    }
    if let Some(age) = request.inline_days {
        edits.push(inline::set_cold_days(age.days()).ok_or_else(invalid_age)?);
    }
    if let Some(name) = &request.backup_tier {
        let name = Some(name.as_str()).filter(|name| *name != "off");
        let documents = cluster.documents().await?;
        let is_fit = |one: Remote| one.kind == RemoteKind::Tier && !one.archives() && !one.removing;
        if let Some(name) = name
            && !remotes::by_name(&documents, name)?.is_some_and(is_fit)
        {
            return Err(AdminError::bad_request(format!(
                "cannot copy metadata to {name:?}: it is not a tier with an online storage class; \
                 see `enfilade tier list`"
            )));
        }
        edits.extend(mirror::set_tier(&documents, name));
    }
    if !edits.is_empty() {
        let command = RootCommand::EditDocuments {
            edits,
            expected: None,
        };
        cluster.submit(command).await?;
    }
    cluster.submit(RootCommand::Tune(tuning)).await?;
    describe(&cluster, tuning).await
}

async fn discard(cluster: Cluster, Json(request): Json<Name>) -> Reply<Name> {
    let (view, name) = (&cluster.view().await?, &request.name);
    let decide = |documents: Arc<Documents>| async move {
        let view = RootView::clone(view);
        let found = spawn_blocking(move || unreadable::all(&view, &documents)).await;
        let mut found = found.map_err(AdminError::internal)?.into_iter();
        match found.find(|it| it.key.to_string() == *name) {
            Some(found) => Ok((vec![DocumentEdit::delete(found.key)], ())),
            None => Err(AdminError::not_found(format!(
                "cannot discard {name:?}: it is not an unreadable setting; see `enfilade doctor`"
            ))),
        }
    };
    cluster.update(decide).await?;
    Ok(Json(request))
}

async fn describe(cluster: &Cluster, tuning: Tuning) -> Reply<model::Tuning> {
    let documents = cluster.documents().await?;
    // An unreadable age is left out, so that the other settings can still be shown and changed.
    let days = inline::cold_days(&documents).ok();
    Ok(Json(model::Tuning {
        drive_failures_ppm: Some(tuning.drive_failures),
        enclosure_losses_ppm: Some(tuning.enclosure_losses),
        repair_rate: Some(tuning.repair_rate),
        pace_floor: Some(tuning.pace_floor),
        pace_ceiling: Some(tuning.pace_ceiling),
        lifecycle_day_seconds: Some(jobs::day(&documents).as_secs()),
        inline_days: days.map(|days| days.map_or(InlineDays::Off, InlineDays::After)),
        backup_tier: mirror::tier(&documents),
    }))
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
