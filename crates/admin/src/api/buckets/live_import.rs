//! Imports that follow a source until their cut-over.

use enfilade_gateway::import::{self, CutOver, LiveImport};
use enfilade_gateway::jobs::{JobError, PassOptions, submitted_name};
use enfilade_gateway::remotes;
use enfilade_meta::env::Env;
use tokio::time::timeout;

use super::catalog::bucket_id;
use super::import::source;
use crate::api::cluster::jobs;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::import::{
    CutOverRequest, ImportPass, ImportState, MappedVersion, PassRequest, VersionMap,
    VersionMapRequest,
};

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/imports", Read, list).about("Lists the buckets that `import` has created."),
        post("/imports/{name}/passes", Write, start_pass)
            .about(
                "Gives a bucket the configurations of its source, and starts a pass (`import`). \
                 The first pass creates the bucket.",
            )
            .fails(
                409,
                "The bucket has another origin, was cut over, or has a running pass.",
            ),
        post("/imports/{name}/cut-over", Write, cut_over)
            .about(
                "Makes a bucket writable, and ends its passes (`import --cut-over`). First stop \
                 the writes to the source, and then run passes until it is `settled`.",
            )
            .fails(409, "The import is not settled, or has a running pass."),
        post("/imports/{name}/versions", Write, versions)
            .about("Returns a page of the map of version ids (`import --version-map`)."),
    ]
}

async fn list(cluster: Cluster) -> Reply<Vec<ImportState>> {
    let (view, documents) = (cluster.view().await?, cluster.documents().await?);
    let states = view.buckets.values().filter_map(|bucket| {
        let import = LiveImport::of(&documents, bucket.id).ok()??;
        Some(ImportState {
            bucket: bucket.name.clone(),
            remote: remotes::by_id(&documents, import.source).map(|remote| remote.name),
            endpoint: import.endpoint,
            settled: import.is_settled,
            cut_over: import.is_cut_over,
            pass: import.pass.map(submitted_name),
        })
    });
    Ok(Json(states.collect()))
}

async fn start_pass(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<PassRequest>,
) -> Reply<ImportPass> {
    import::check_bucket_name(&name).map_err(AdminError::bad_request)?;
    if cluster.view().await?.is_recovering() {
        return Err(JobError::Interrupted.into());
    }
    let documents = cluster.documents().await?;
    let remote = source(&documents, &request.from)?;
    let client = remote.open_bucket(&cluster.admin.keyring);
    let client = client.map_err(AdminError::unavailable)?;
    let settings = import::read_settings(&client, &name, &documents).await?;
    let options = PassOptions {
        dry_run: request.dry_run,
        skip_unreadable: request.skip_unreadable,
        accept_loss: request.accept_loss,
        listing_only: request.listing_only,
        allow_deletes: request.allow_deletes,
    };
    let clients = (&*cluster.metadata, &Env::real(), cluster.admin.documents()?);
    let id = import::start_pass(clients, (&name, remote.id), options, &settings).await?;
    Ok(Json(ImportPass {
        job: jobs::describe(&cluster, id).await?,
        not_kept: settings.not_kept,
    }))
}

async fn cut_over(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<CutOverRequest>,
) -> Reply<String> {
    let bucket = bucket_id(&*cluster.view().await?, &name)?;
    let proof = match request.force {
        true => CutOver::Forced,
        false => CutOver::Settled,
    };
    let clients = (&*cluster.metadata, &Env::real(), cluster.admin.documents()?);
    import::cut_over(clients, (&name, bucket), proof).await?;
    tracing::info!(bucket = name, request.force, "cut an import over");
    Ok(Json(name))
}

async fn versions(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<VersionMapRequest>,
) -> Reply<VersionMap> {
    let bucket = bucket_id(&*cluster.view().await?, &name)?;
    let after = request.after.unwrap_or_default();
    let page = import::version_ids(&*cluster.metadata, bucket, &after);
    let (ids, next) = timeout(FACTS_TIMEOUT, page).await??;
    let versions = ids.into_iter().map(|ids| MappedVersion {
        bucket: name.clone(),
        key: ids.key,
        source_version_id: ids.source,
        version_id: ids.local,
        delete_marker: ids.is_marker,
    });
    let versions = versions.collect();
    Ok(Json(VersionMap { versions, next }))
}
