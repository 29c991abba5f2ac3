//! Bucket names, usage and extents.

use std::time::Duration;

use axum::routing::{get, post};
use enfilade_core::api::level::Level;
use enfilade_core::api::root::RootView;
use enfilade_placement::BucketId;
use tokio::time::timeout;

use super::bucket_settings;
use super::conversion_estimate;
use super::extents;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::routes::Routes;
use crate::health::FACTS_TIMEOUT;
use crate::model;

/// The timeout for a page of extents, which reads hundreds of records.
const EXTENTS_TIMEOUT: Duration = Duration::from_secs(60);

pub(in crate::api) fn routes() -> Routes {
    Routes::new()
        .route("/buckets", get(list))
        .route(
            "/buckets/{name}",
            get(bucket_settings::show).post(bucket_settings::set),
        )
        .route(
            "/buckets/{name}/estimate",
            post(conversion_estimate::estimate),
        )
        .route("/buckets/{name}/access", get(access))
        .route("/buckets/{name}/usage", get(usage))
        .route("/buckets/{name}/survey", get(super::survey::sizes))
        .route("/buckets/{name}/extents", post(list_extents))
        .route("/buckets/{name}/import", post(super::import::start))
}

async fn list(cluster: Cluster) -> Reply<Vec<String>> {
    let facts = cluster.facts().await?;
    Ok(Json(facts.view.buckets.keys().cloned().collect()))
}

async fn access(Param(name): Param<String>, cluster: Cluster) -> Reply<model::BucketAccess> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let bucket = view.buckets.get(&name).ok_or_else(|| no_bucket(&name))?;
    Ok(Json(model::BucketAccess {
        account: enfilade_gateway::bucket_account(bucket).to_owned(),
        s3: cluster.admin.s3.get().copied(),
        tls: cluster.admin.transport.certificate().is_some(),
    }))
}

async fn usage(Param(name): Param<String>, cluster: Cluster) -> Reply<model::BucketUsage> {
    let usage = async {
        let view = cluster.view().await?;
        let usage = cluster.metadata.usage(bucket_id(&view, &name)?).await?;
        Ok::<_, AdminError>((usage, Level::new(view.level)))
    };
    let (usage, level) = timeout(FACTS_TIMEOUT, usage).await??;
    Ok(Json(model::BucketUsage {
        name,
        objects: usage.objects,
        bytes: usage.bytes,
        older_versions: usage.older,
        older_bytes: usage.older_bytes,
        delete_markers: usage.markers,
        uploads: usage.uploads,
        parts: usage.parts,
        part_bytes: usage.part_bytes,
        can_survey: level >= Level::SECOND,
    }))
}

async fn list_extents(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<model::extents::ExtentsRequest>,
) -> Reply<model::extents::Page> {
    let page = async {
        let bucket = bucket_id(&*cluster.view().await?, &name)?;
        Ok(Json(
            extents::page(cluster.metadata.as_ref(), bucket, request).await?,
        ))
    };
    timeout(EXTENTS_TIMEOUT, page).await?
}

/// Resolves a bucket name, or fails with 404.
pub(in crate::api) fn bucket_id(view: &RootView, name: &str) -> Result<BucketId, AdminError> {
    let id = view.buckets.get(name).map(|bucket| bucket.id);
    id.ok_or_else(|| no_bucket(name))
}

pub(super) fn no_bucket(name: &str) -> AdminError {
    let name = name.escape_debug();
    AdminError::not_found(format!("bucket {name} does not exist"))
}
