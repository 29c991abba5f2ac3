//! Keeps a recovery from ending on a state that may lack the versions that the stubs of NAS volumes
//! name, while some enclosure holds a newer one (PROTOCOLS 9).

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use axum::response::{IntoResponse, Response};
use enfilade_core::api::level::Level;
use enfilade_core::api::root::RootView;
use enfilade_core::env;
use enfilade_placement::{DriveState, Enclosure, EnclosureState};
use futures::future::join_all;
use tokio::time::Instant;

use crate::api::error::AdminError;
use crate::api::extract::{Cluster, Json};
use crate::api::routes::Starting;
use crate::backups::newest::{self, Recency, SavedState};
use crate::client::AdminClient;

/// The time that a process has to read the root state from its drives.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a process waits for its drives to open, and the pause between two looks.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const START_POLL: Duration = Duration::from_millis(200);

/// Returns the newest state on the drives of this process.
pub(super) async fn newest(cluster: Cluster) -> Result<Response, AdminError> {
    Ok(Json(local(&cluster).await?).into_response())
}

async fn local(cluster: &Cluster) -> Result<Option<SavedState>, AdminError> {
    let deadline = Instant::now() + START_TIMEOUT;
    while cluster.admin.ready.get().is_none() || cluster.admin.local.is_opening() {
        if Instant::now() > deadline {
            return Err(Starting.into());
        }
        tokio::time::sleep(START_POLL).await;
    }
    let (id, drives) = (
        cluster.view().await?.cluster,
        cluster.admin.local.folders().drives,
    );
    let found = env::spawn_blocking(move || newest::on_drives(id, &drives)).await;
    found.map_err(|error| AdminError::unavailable(error.to_string()))
}

async fn ask(cluster: &Cluster, enclosure: &Enclosure) -> anyhow::Result<Option<SavedState>> {
    let asked = async {
        if cluster
            .admin
            .local
            .enclosures()
            .contains(&enclosure.id.get())
        {
            return local(cluster).await.map_err(|error| anyhow!(error.message));
        }
        let client = AdminClient::peer(&enclosure.admin_address, &cluster.admin.transport, false)?;
        client.post("backups/newest", &()).await
    };
    let answer = tokio::time::timeout(READ_TIMEOUT, asked).await;
    answer.context("it did not respond in time")?
}

/// Refuses if an enclosure holds a newer state that has NAS volumes or, unless `force`, if one
/// does not say what it holds.
pub(super) async fn check(
    cluster: &Cluster,
    view: &RootView,
    force: bool,
) -> Result<(), AdminError> {
    let Some(recovery) = view.recovery.filter(|_| view.is_recovering()) else {
        return Ok(());
    };
    let loading = cluster.metadata.loading().await?;
    let latest = loading.filter(|one| one.folder.is_none() && one.until_ms == u64::MAX);
    let mut recency = Recency {
        saved_ms: recovery.backup_ms,
        latest: latest.map(|one| (one.incarnation, one.revision)),
    };
    let drives = view.topology.drives.values();
    let drives = drives.filter(|drive| drive.state != DriveState::Replaced);
    let hosts = BTreeSet::from_iter(drives.map(|drive| drive.enclosure));
    let mut asked = Vec::from_iter(view.topology.enclosures.values());
    asked.retain(|one| hosts.contains(&one.id) && one.state != EnclosureState::Out);
    let own = cluster.admin.local.enclosures();
    asked.dedup_by(|one, other| own.contains(&one.id.get()) && own.contains(&other.id.get()));
    let answers = join_all(asked.iter().map(|one| ask(cluster, one))).await;
    let mut newer = None;
    for (id, answer) in asked.iter().map(|one| one.id).zip(answers) {
        match answer {
            Ok(Some(state)) if state.recency.exceeds(recency) => {
                recency = state.recency;
                newer = Some((id, state));
            }
            // Below level 3, a node may run a release that lacks the route.
            Err(error) if !force && Level::new(view.level) >= Level::THIRD => {
                return Err(AdminError::conflict(format!(
                    "cannot finish the restore: enclosure {id} has not reported its backups \
                     ({error:#}); retry once it runs, or pass --force if it is gone"
                )));
            }
            _ => {}
        }
    }
    match newer.filter(|(_, state)| !state.nas_buckets.is_empty()) {
        None => Ok(()),
        Some((id, state)) => Err(AdminError::conflict(format!(
            "cannot finish the restore: it may lack the only copy of files on the NAS volumes of \
             {}, and enclosure {id} holds a newer state. Stop the cluster and restore there with \
             {}, or pass --allow-lost-stubs to finish all the same",
            state.nas_buckets.join(", "),
            state.arguments
        ))),
    }
}
