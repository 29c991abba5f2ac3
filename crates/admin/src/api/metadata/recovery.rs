//! Metadata export for backups, and recovery after a restore (PROTOCOLS 9).

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use enfilade_gateway::jobs::{self, JobSpec};
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::api::restore::ExportQuery;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_placement::{BucketId, Drive, DriveState, EnclosureState};
use enfilade_recovery::inventory::Inventory;
use enfilade_recovery::{check, extents, online, undo};
use http::Method;
use tokio::time::{Instant, timeout};

use crate::api::buckets::catalog::bucket_id;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param, RawBody};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, internal, post};
use crate::health::Sources;
use crate::model::recovery::RecoveryState;
use crate::model::recovery::{FinishRequest, GonePage, NewerPage, NewerRequest, Recovery, Verdict};
use crate::status::gather::Volumes;
use crate::{model, status};

/// The timeout for a page, which queries drives for hundreds of blobs.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Partitions that do not all respond within this time count as not loaded.
const LOADED_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a listing waits for the reports of the drives, and the pause between two looks.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(20);
const REPORTS_POLL: Duration = Duration::from_millis(200);

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        internal(Method::POST, "/export", Write, export)
            .about("Returns a part of the metadata, in binary (`meta backup`)."),
        internal(Method::POST, "/restore/holdings", Write, holdings)
            .about("Describes this process's sources for the restore that is under way.")
            .for_peers(),
        get("/restore", Read, progress)
            .about("Returns the state of recovery (`meta restore status`)."),
        post("/restore/newer", Write, newer)
            .about("Lists the blobs that no record references (`meta restore status --newer`)."),
        post("/restore/finish", Write, finish).about("Ends recovery (`meta restore finish`)."),
        post("/buckets/{name}/gone", Write, gone)
            .about("Lists the data that is lost (`meta restore status --gone`)."),
    ]
}

/// Returns the next part of a group's rows. Both bodies use the cluster's internal encoding.
async fn export(cluster: Cluster, RawBody(body): RawBody) -> Result<Response, AdminError> {
    let query: ExportQuery = decode(&body)
        .map_err(|error| AdminError::bad_request(format!("invalid export request: {error}")))?;
    let part = timeout(PAGE_TIMEOUT, cluster.metadata.export(query)).await??;
    Ok(encode(&part).into_response())
}

async fn progress(cluster: Cluster) -> Reply<Recovery> {
    let mut recovery = describe(&cluster).await?;
    if recovery.state == RecoveryState::Recovering && !recovery.loading {
        recovery.verdict = Some(verdict(&cluster).await?);
    }
    if recovery.loading {
        let (services, view) = (cluster.admin.services()?, cluster.view().await?);
        recovery.load_failures = online::failures(&services, &view).await;
    }
    Ok(Json(recovery))
}

async fn holdings(cluster: Cluster) -> Response {
    Json(cluster.admin.holdings.lock().clone()).into_response()
}

async fn verdict(cluster: &Cluster) -> Result<Verdict, AdminError> {
    let verdict = online::verdict(&cluster.admin.services()?).await;
    verdict.map_err(AdminError::unavailable)
}

/// Refuses unless the restore is complete. It first waits a while for checks that are running.
async fn require_complete(cluster: &Cluster, force: bool) -> Result<(), AdminError> {
    let deadline = Instant::now() + REPORTS_TIMEOUT;
    loop {
        let verdict = verdict(cluster).await?;
        if verdict.pending.is_empty() || !verdict.losses.is_empty() || Instant::now() > deadline {
            let refusal = online::refusal(&verdict, force);
            return refusal.map_or(Ok(()), |text| Err(AdminError::conflict(text)));
        }
        tokio::time::sleep(REPORTS_POLL).await;
    }
}

async fn describe(cluster: &Cluster) -> Result<Recovery, AdminError> {
    // The shared view has the time of the last change, and the countdown needs the current time.
    let view = cluster.metadata.watch(0, Duration::ZERO).await?;
    let mut recovery = status::recovery(&view);
    if view.recovery.is_some() {
        let paused = jobs::paused(&*cluster.documents().await?);
        recovery.expiry_paused = paused.iter().any(|id| id == JobSpec::Lifecycle.kind());
    }
    if view.is_recovering()
        && let Some(loading) = cluster.metadata.loading().await?
    {
        let awaited = view.topology.enclosures.values().filter(|one| {
            view.partitions.is_empty()
                && one.state != EnclosureState::Out
                && loading.awaited.contains(&one.id)
        });
        recovery.awaited = awaited.map(|one| one.id.get()).collect();
        let answers = timeout(LOADED_TIMEOUT, cluster.metadata.work().status());
        recovery.loading = view.partitions.is_empty() || !matches!(answers.await, Ok(Ok(_)));
    }
    Ok(recovery)
}

/// Lists blobs on drives that no record references.
async fn newer(cluster: Cluster, Json(request): Json<NewerRequest>) -> Reply<NewerPage> {
    await_reports(&cluster).await?;
    let inventory = inventory(&cluster).await?;
    Ok(Json(
        timeout(PAGE_TIMEOUT, inventory.newer(request.after)).await??,
    ))
}

/// Lists a bucket's blobs that have lost stripes, unless a tier holds their version, and the
/// versions that depend on remote copies that are gone.
async fn gone(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<model::extents::ExtentsRequest>,
) -> Reply<GonePage> {
    await_reports(&cluster).await?;
    let inventory = inventory(&cluster).await?;
    let bucket = bucket_id(&inventory.view, &name)?;
    let page = async {
        let (mut referenced, versions) = extents::page(&*cluster.metadata, bucket, request).await?;
        referenced.blobs.retain(|blob| !blob.on_tier);
        let services = cluster.admin.services()?;
        let lost = check::lost_copies(&services, &inventory, (bucket, &name), versions);
        let (versions, unchecked) = lost.await.map_err(AdminError::unavailable)?;
        Ok(Json(GonePage {
            blobs: inventory.gone(&name, &referenced.blobs).await?,
            versions,
            unchecked,
            next: referenced.next,
        }))
    };
    timeout(PAGE_TIMEOUT, page).await?
}

/// Ends recovery, so that the cluster accepts writes again.
async fn finish(cluster: Cluster, Json(request): Json<FinishRequest>) -> Reply<Recovery> {
    let view = cluster.view().await?;
    if describe(&cluster).await?.loading {
        return Err(AdminError::conflict(
            "cannot finish the restore: some partitions have not been loaded yet; see `enfilade \
             meta restore status`",
        ));
    }
    if view.is_recovering() && !request.allow_lost_writes {
        require_complete(&cluster, request.force).await?;
    }
    cluster.admin.record_copy().await.map_err(|error| {
        AdminError::unavailable(format!(
            "cannot finish the restore of a copy: {error}; retry"
        ))
    })?;
    let kept = undo::keep_undone(&cluster.admin.services()?).await;
    kept.map_err(AdminError::unavailable)?;
    if view.is_recovering() {
        // The backup may hold tokens that were revoked or used up later.
        crate::api::cluster::join::revoke_all(&cluster).await?;
    }
    if request.force && view.is_recovering() {
        // No node would ever report these as gone, so they would get new volumes.
        let facts = cluster
            .facts_with(Volumes::Sums, Sources::Processes)
            .await?;
        for drive in facts.unreported.drives {
            let state = DriveState::Gone;
            cluster
                .submit(RootCommand::SetDrive { drive, state })
                .await?;
        }
    }
    // The root group still waits for the listed drives that are present.
    let without = match request.force {
        true => view.topology.drives.keys().copied().collect(),
        false => Vec::new(),
    };
    cluster.submit(RootCommand::EndRecovery { without }).await?;
    if request.discard_newer {
        cluster.submit(RootCommand::EndRetention).await?;
    }
    progress(cluster).await
}

/// Whether a drive in service has yet to replay its journal and report its shards. Data that has
/// moved since the backup looks lost until then.
pub(crate) fn awaits_reports(view: &RootView) -> bool {
    let in_service = |drive: &&Drive| {
        let enclosure = view.topology.enclosures.get(&drive.enclosure);
        drive.state.is_served() && enclosure.is_some_and(|one| one.state < EnclosureState::Down)
    };
    let drives = view.topology.drives.values().filter(in_service).count();
    view.is_recovering()
        && (view.partitions.is_empty() || status::recovery(view).drives_told < drives)
}

async fn await_reports(cluster: &Cluster) -> Result<(), AdminError> {
    let deadline = Instant::now() + REPORTS_TIMEOUT;
    while awaits_reports(&*cluster.view().await?) {
        if online::have_told(&cluster.admin.services()?, &*cluster.view().await?).await {
            break;
        }
        if Instant::now() > deadline {
            return Err(AdminError::unavailable(
                "cannot compare the drives with the metadata: some have not reported their shards \
                 yet; watch `enfilade meta restore status`, then retry",
            ));
        }
        tokio::time::sleep(REPORTS_POLL).await;
    }
    Ok(())
}

async fn inventory(cluster: &Cluster) -> Result<Inventory, AdminError> {
    let inventory = cluster.admin.services()?.inventory().await;
    inventory.map_err(AdminError::unavailable)
}

/// Checks a prefix ahead of a recall or a pin; see [`check::settle`].
pub(in crate::api) async fn settle(
    cluster: &Cluster,
    bucket: BucketId,
    prefix: &str,
) -> Result<(), AdminError> {
    let services = cluster.admin.services()?;
    let settled = check::settle(&services, bucket, prefix).await;
    settled.map_err(AdminError::unavailable)
}
