//! The settings of a bucket, and the start of the jobs that apply them to its existing objects.

use std::sync::Arc;

use enfilade_gateway::extraction::{Change, Jobs, Setting};
use enfilade_gateway::jobs::{self, JobSpec, Replacement};
use enfilade_meta::api::class::{BucketStorage, ClassCatalog, STANDARD};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::JobId;
use enfilade_meta::env::Env;
use enfilade_placement::BucketId;
use tokio::time::timeout;

use super::catalog::{bucket_id, no_bucket};
use super::conversion_estimate;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::hardware::classes;
use crate::health::FACTS_TIMEOUT;
use crate::model::bucket_settings::{BucketSettings, EstimateRequest, SetBucket};

pub(super) async fn show(Param(name): Param<String>, cluster: Cluster) -> Reply<BucketSettings> {
    Ok(Json(describe(&cluster, name).await?))
}

pub(super) async fn set(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<SetBucket>,
) -> Reply<BucketSettings> {
    if request.all && request.class.is_none() {
        return Err(AdminError::bad_request(
            "`all` needs a `class` to convert to",
        ));
    }
    if request.etag.is_none() && !request.changes_storage() && request.extraction().is_none() {
        return Err(AdminError::bad_request(
            "the request changes nothing: give `etag`, `class`, `compression`, \
             `compress_encrypted`, `extract`, `extract_encrypted` or `extract_again`",
        ));
    }
    let (mut started, mut extracting) = (None, Jobs::default());
    if let Some(change) = request.extraction() {
        extracting = set_extraction(&cluster, &name, change).await?;
    }
    if request.changes_storage() {
        started = set_storage(&cluster, &name, &request).await?;
    }
    if let Some(etag) = request.etag {
        let (name, etag) = (name.clone(), etag.into());
        (cluster.submit_with_timeout(RootCommand::SetEtag { name, etag })).await?;
    }
    let mut settings = describe(&cluster, name).await?;
    // The new job may have ended already.
    settings.conversion = started.map(jobs::submitted_name).or(settings.conversion);
    let name = |id: Option<JobId>| id.map(jobs::submitted_name);
    settings.extraction = name(extracting.backfill).or(settings.extraction);
    settings.field_removal = name(extracting.removal).or(settings.field_removal);
    Ok(Json(settings))
}

/// Stores the extraction setting together with its jobs. Returns those.
async fn set_extraction(cluster: &Cluster, name: &str, change: Change) -> Result<Jobs, AdminError> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let bucket = bucket_id(&view, name)?;
    if view.is_recovering() {
        return Err(jobs::JobError::Interrupted.into());
    }
    let decide = |documents: Arc<Documents>| async move {
        let (metadata, env) = (&*cluster.metadata, Env::real());
        Ok(change.plan(metadata, &env, &documents, bucket).await?)
    };
    let (started, replacement) = cluster.update(decide).await?;
    cluster.finish(&replacement).await;
    Ok(started)
}

/// Stores the settings. A class is stored together with the job that converts the bucket to it,
/// and with the cancellation of earlier conversions. Returns that job.
async fn set_storage(
    cluster: &Cluster,
    name: &str,
    request: &SetBucket,
) -> Result<Option<JobId>, AdminError> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let (bucket, all) = (bucket_id(&view, name)?, request.all);
    if let Some(class) = request.class.clone() {
        if view.is_recovering() {
            return Err(jobs::JobError::Interrupted.into());
        }
        let previous = None;
        let first = EstimateRequest {
            class,
            all,
            previous,
        };
        let estimate = conversion_estimate::next_page(cluster, name, first).await?;
        if let Some(refusal) = estimate.refusal {
            return Err(AdminError::conflict(refusal));
        }
    }
    let profile = view.profile;
    let decide = |documents: Arc<Documents>| async move {
        let mut storage = BucketStorage::of(&documents, bucket)?;
        storage.compression = request.compression.map_or(storage.compression, Into::into);
        storage.compress_encrypted =
            (request.compress_encrypted).unwrap_or(storage.compress_encrypted);
        let Some(class) = request.class.clone() else {
            return Ok((vec![storage.put(bucket)], Replacement::default()));
        };
        // The class may have been removed since the estimate.
        let catalog = profile.map(|profile| ClassCatalog::new(&documents, profile));
        if catalog.is_none_or(|catalog| catalog.get(&class).is_none()) {
            return Err(classes::unknown(&class));
        }
        storage.class = Some(class.clone()).filter(|class| class != STANDARD);
        let earlier = conversions(&documents, bucket);
        let specs = vec![JobSpec::Reencode { bucket, class, all }];
        let edits = vec![storage.put(bucket)];
        let (metadata, env) = (&*cluster.metadata, Env::real());
        Ok(Replacement::plan(metadata, &env, &documents, earlier, specs, edits).await?)
    };
    let replacement = cluster.update(decide).await?;
    cluster.finish(&replacement).await;
    Ok(replacement.started.first().copied())
}

/// The conversions of a bucket that are running or paused.
fn conversions(documents: &Documents, id: BucketId) -> Vec<JobId> {
    let mut all = jobs::unfinished(documents);
    all.retain(|(_, spec)| matches!(spec, JobSpec::Reencode { bucket, .. } if *bucket == id));
    all.into_iter().map(|(job, _)| job).collect()
}

async fn describe(cluster: &Cluster, name: String) -> Result<BucketSettings, AdminError> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let bucket = view.buckets.get(&name).ok_or_else(|| no_bucket(&name))?;
    let documents = cluster.documents().await?;
    let mut storage = BucketStorage::of(&documents, bucket.id)?;
    let default = |profile| {
        ClassCatalog::new(&documents, profile)
            .default_class()
            .name
            .clone()
    };
    storage.class = storage.class.or_else(|| view.profile.map(default));
    let conversion = conversions(&documents, bucket.id).pop();
    let setting = Setting::of(&documents, bucket.id)?;
    let extracting = Jobs::unfinished(&documents, bucket.id);
    Ok(BucketSettings {
        name,
        etag: bucket.etag.into(),
        class: storage.class_name().to_owned(),
        compression: storage.compression.into(),
        compress_encrypted: storage.compress_encrypted,
        conversion: conversion.map(jobs::submitted_name),
        extract: setting.enabled,
        extract_encrypted: setting.encrypted,
        extraction: extracting.backfill.map(jobs::submitted_name),
        field_removal: extracting.removal.map(jobs::submitted_name),
    })
}
