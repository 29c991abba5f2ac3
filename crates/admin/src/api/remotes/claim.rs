//! Makes this cluster the owner of a tier (PROTOCOLS G).

use enfilade_gateway::remotes::{self, LATER_STATE, OWNER_LEASE, Progress, Remote};
use enfilade_meta::api::work::Queue;
use enfilade_meta::bugs::Bug;
use enfilade_meta::env::Env;
use enfilade_remote::{Marker, RemoteError, TierStore};

use super::registration::{holds_copies, refusal};
use super::removal::empty_queues;
use super::{Collection, find, report, store};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::model::remotes::{Claim, ClaimRequest};

/// The name under which this cluster may take a tier.
pub(super) async fn identity(cluster: &Cluster) -> Result<String, AdminError> {
    cluster.admin.record_copy().await.map_err(|error| {
        AdminError::unavailable(format!("cannot record that the cluster is a copy: {error}"))
    })?;
    let (root, documents) = (cluster.view().await?, cluster.documents().await?);
    Ok(remotes::identity(&root, &documents))
}

pub(super) async fn claim(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<ClaimRequest>,
) -> Reply<Claim> {
    let (mut remote, mut revision) = find(&*cluster.documents().await?, Collection::Tiers, &name)?;
    if cluster.view().await?.is_recovering() {
        return Err(AdminError::conflict(format!(
            "cannot claim tier {name} during recovery; run `enfilade meta restore finish` first"
        )));
    }
    let us = identity(&cluster).await?;
    let failed = |error: RemoteError| refusal(error.context(format!("cannot claim tier {name}")));
    let (tier, mut owner) = inspect(&cluster, &remote, &request).await.map_err(failed)?;
    let progress = Progress::of(cluster.metadata.as_ref(), &remote, &tier, &us);
    if owner.as_ref() == Some(&us) && progress.is_behind().await.map_err(failed)? {
        owner = Some(LATER_STATE.to_owned());
    }
    // A former owner's document may still name it. Its queues must not resume with the marker.
    if let Some(owner) = owner.filter(|owner| *owner != us && remote.owner == us) {
        remote.owner = owner;
        let documents = store(&cluster, &remote, revision).await?;
        (remote, revision) = find(&documents, Collection::Tiers, &name)?;
    }
    let marker = Marker {
        tier: remote.marker,
        owner: us.clone(),
    };
    tier.set_marker(&marker).await.map_err(failed)?;
    let mut discarded = 0;
    if remote.owner != marker.owner {
        progress.overtake(&Env::real()).await.map_err(failed)?;
        Env::real().clock.sleep(OWNER_LEASE).await;
        if tier.expected_marker().await.map_err(failed)? != marker {
            return Err(AdminError::conflict(format!(
                "cannot claim tier {name}: another cluster claimed it at the same time"
            )));
        }
        let partitions = cluster.metadata.work().status().await?;
        let deletions = partitions
            .iter()
            .map(|it| it.queue(Queue::Garbage(remote.id)));
        discarded = deletions.flatten().map(|queue| queue.len).sum();
        if !Bug::RehearsalDeletes.is_on() {
            empty_queues(&cluster, remote.id).await?;
        }
        remote.owner = marker.owner;
        remote.begin_term(Env::real().random.next_u128() as u32);
        store(&cluster, &remote, revision).await?;
    }
    tracing::info!(tier = name, discarded, "claimed a tier");
    let Json(tier) = report::one(&cluster, &remote).await?;
    Ok(Json(Claim { tier, discarded }))
}

/// Probes the tier, and returns its owner; `None` if the marker is lost and may be restored.
async fn inspect(
    cluster: &Cluster,
    remote: &Remote,
    request: &ClaimRequest,
) -> Result<(TierStore, Option<String>), RemoteError> {
    let tier = remote.open_tier(&cluster.admin.keyring)?;
    if !request.restore_marker || tier.marker().await?.is_some() {
        let owner = tier.expected_marker().await?.owner;
        tier.probe(Env::real().random.next_u128()).await?;
        return Ok((tier, Some(owner)));
    }
    if !holds_copies(&remote.open_unmarked(&cluster.admin.keyring)?).await? {
        let text = "the place holds no copies, so it may be an empty mount point or another \
                    bucket; the marker was not written";
        return Err(RemoteError::Rejected(text.to_owned()));
    }
    Ok((tier, None))
}
