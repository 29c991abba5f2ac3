//! Bucket names, usage and extents.

use std::time::Duration;

use enfilade_meta::api::root::RootView;
use enfilade_placement::BucketId;
use tokio::time::timeout;

use super::bucket_settings;
use super::conversion_estimate;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::FACTS_TIMEOUT;
use crate::model;
use enfilade_recovery::extents;

/// The timeout for a page of extents, which reads hundreds of records.
const EXTENTS_TIMEOUT: Duration = Duration::from_secs(60);

pub(in crate::api) fn routes() -> Vec<Route> {
    let mut routes = vec![
        get("/buckets", Read, list).about("Lists the names of the buckets."),
        get("/buckets/{name}", Read, bucket_settings::show)
            .about("Returns the settings of a bucket (`bucket show`)."),
        post("/buckets/{name}", Write, bucket_settings::set)
            .about(
                "Changes the settings of a bucket (`bucket set`). Before setting `class` for a \
             large bucket, complete the estimate, as the command does.",
            )
            .fails(
                409,
                "The first page of the estimate lacks space, or `extract_again` is set while \
             extraction is off.",
            ),
        post(
            "/buckets/{name}/estimate",
            Write,
            conversion_estimate::estimate,
        )
        .about(
            "Estimates a conversion (`bucket set --dry-run`). A request reads about two \
             seconds of records, and returns running totals. Send the whole response as \
             `previous` until `next` is `null`.",
        ),
        get("/buckets/{name}/access", Read, access).about(
            "Returns a bucket's owner and this process's gateway (`share smb`, `share nfs`).",
        ),
        get("/buckets/{name}/usage", Read, usage)
            .about("Returns the counters of a bucket (`bucket du`)."),
        get("/buckets/{name}/survey", Read, super::survey::sizes)
            .about(
                "Measures a bucket by class and tier (`bucket du`). Sum the entries of all pages.",
            )
            .query("after", "The `next` of the previous page."),
        post("/buckets/{name}/extents", Write, list_extents).about(
            "Lists the locations of a bucket's blobs (`bucket extents`). Each page is \
             consistent, but writes continue between pages.",
        ),
        post("/buckets/{name}/rollback", Write, super::rollback::start)
            .about("Returns a versioned bucket to an earlier time (`bucket rollback`).")
            .fails(
                409,
                "The bucket keeps no versions of that time, or is being rolled back.",
            ),
        post("/buckets/{name}/import", Write, super::import::start).about(
            "Imports a remote bucket (`bucket import`). The response is the job that lists \
             the source.",
        ),
    ];
    routes.extend(super::live_import::routes());
    routes
}

async fn list(cluster: Cluster) -> Reply<Vec<String>> {
    let facts = cluster.facts().await?;
    Ok(Json(facts.view.buckets.keys().cloned().collect()))
}

async fn access(
    Param(name): Param<String>,
    cluster: Cluster,
    parts: http::request::Parts,
) -> Reply<model::BucketAccess> {
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let bucket = view.buckets.get(&name).ok_or_else(|| no_bucket(&name))?;
    Ok(Json(model::BucketAccess {
        account: enfilade_gateway::bucket_account(bucket).to_owned(),
        s3: cluster.admin.s3.get().copied(),
        tls: cluster
            .admin
            .security
            .ingress
            .suggests_https(crate::server::Client::of(&parts).secure),
    }))
}

async fn usage(Param(name): Param<String>, cluster: Cluster) -> Reply<model::BucketUsage> {
    let usage = async {
        let view = cluster.view().await?;
        let usage = cluster.metadata.usage(bucket_id(&view, &name)?).await?;
        Ok::<_, AdminError>(usage)
    };
    let usage = timeout(FACTS_TIMEOUT, usage).await??;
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
            extents::page(cluster.metadata.as_ref(), bucket, request)
                .await?
                .0,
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
