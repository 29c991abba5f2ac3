//! Describes remotes, as this process finds them now.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_core::api::document::Documents;
use enfilade_core::api::residency::RemoteId;
use enfilade_core::api::work::WorkStatus;
use enfilade_gateway::jobs;
use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_host::plural::counted;
use enfilade_remote::RemoteError;
use futures::{StreamExt as _, stream};
use tokio::time::timeout;

use super::{Collection, find, options};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::routes::Admin;
use crate::model::remotes::{RemoteJson, RemoteState};
use crate::status::Facts;

/// With 32 checks at a time, 256 silent remotes take 48 s, within the CLI's timeout.
const CHECK_TIMEOUT: Duration = Duration::from_secs(6);
const CHECKS_MAX: usize = 32;

pub(super) async fn list(of: Collection, cluster: Cluster) -> Reply<Vec<RemoteJson>> {
    let mut all = remotes::all(&*cluster.documents().await?);
    all.retain(|remote| Collection::of(remote.kind) == of);
    describe_all(&cluster, all).await.map(Json)
}

pub(super) async fn show(of: Collection, cluster: Cluster, name: String) -> Reply<RemoteJson> {
    let (remote, _) = find(&*cluster.documents().await?, of, &name)?;
    one(&cluster, &remote).await
}

pub(super) async fn one(cluster: &Cluster, remote: &Remote) -> Reply<RemoteJson> {
    let mut all = describe_all(cluster, vec![remote.clone()]).await?;
    Ok(Json(all.remove(0)))
}

async fn describe_all(cluster: &Cluster, all: Vec<Remote>) -> Result<Vec<RemoteJson>, AdminError> {
    let (root, documents) = (cluster.view().await?, cluster.documents().await?);
    let us = remotes::identity(&root, &documents);
    let partitions = cluster.metadata.work().status().await?;
    let described = stream::iter(all).map(|remote| describe(cluster, remote, &us, &partitions));
    Ok(described.buffered(CHECKS_MAX).collect().await)
}

async fn describe(
    cluster: &Cluster,
    remote: Remote,
    us: &str,
    partitions: &[WorkStatus],
) -> RemoteJson {
    let silent = || format!("no response within {} s", CHECK_TIMEOUT.as_secs());
    let checked = timeout(CHECK_TIMEOUT, check(&cluster.admin, &remote)).await;
    let checked = checked.unwrap_or_else(|_| Err(RemoteError::Unavailable(silent())));
    let is_tier = remote.kind == RemoteKind::Tier;
    let owner = match &checked {
        Ok(Some(owner)) if owner != us => owner,
        _ => &remote.owner,
    };
    let state = match &checked {
        _ if remote.removing => RemoteState::Removing,
        Err(_) => RemoteState::Down,
        Ok(_) if remote.kind == RemoteKind::Webhook => RemoteState::Unchecked,
        Ok(_) if is_tier && owner != us => RemoteState::ReadOnly,
        Ok(_) => RemoteState::Up,
    };
    let usage = remotes::usage(partitions).remove(&remote.id);
    let usage = usage.unwrap_or_default();
    let count = |sum: i64| u64::try_from(sum).unwrap_or(0);
    RemoteJson {
        id: remote.id.to_string(),
        kind: remote.kind,
        url: match remote.kind {
            RemoteKind::Webhook => remotes::abridged(&remote.endpoint.location.to_string()),
            _ => remote.endpoint.location.to_string(),
        },
        custom_ca: remote.endpoint.ca_pem.is_some(),
        credentials: remote.credential_source().to_owned(),
        state,
        owner: is_tier.then(|| owner.clone()),
        error: checked.err().map(|error| error.to_string()),
        keep_deleted_seconds: is_tier.then_some(remote.keep_deleted_ms / 1000),
        copies: count(usage.copies.max(usage.sources)),
        bytes: count(usage.bytes),
        migrated: count(usage.migrated),
        migrated_bytes: count(usage.migrated_bytes),
        damaged: count(usage.damaged),
        queued: queued(partitions, remote.id),
        options: options::describe(&remote),
        verification: options::verification(&remote),
        name: remote.name,
        endpoint: remote.endpoint.endpoint,
        region: remote.endpoint.region,
    }
}

/// Contacts a remote without writing to it, and returns the owner of a tier.
async fn check(admin: &Admin, remote: &Remote) -> Result<Option<String>, RemoteError> {
    match remote.kind {
        RemoteKind::Tier => {
            let marker = remote.open_tier(&admin.keyring)?.expected_marker().await?;
            Ok(Some(marker.owner))
        }
        RemoteKind::Bucket => {
            let client = remote.open_bucket(&admin.keyring)?;
            client.probe().await.map(|()| None)
        }
        RemoteKind::Webhook => match admin.remote_faults().remove(&remote.name) {
            Some(fault) => Err(RemoteError::Unavailable(fault)),
            None => Ok(None),
        },
    }
}

/// The number of entries in the queues of a remote.
pub(super) fn queued(partitions: &[WorkStatus], id: RemoteId) -> u64 {
    let queues = partitions.iter().flat_map(|status| &status.queues);
    let ours = queues.filter(|status| status.queue.remote() == Some(id));
    ours.map(|status| status.len).sum()
}

/// The warnings of `status`. They come from the gateways' checks, so no remote is contacted.
pub(crate) async fn warnings(admin: &Admin, facts: &Facts, documents: &Documents) -> Vec<String> {
    let all = remotes::all(documents);
    let (mut usage, mut warnings) = (BTreeMap::new(), Vec::new());
    if let Some(metadata) = admin.metadata.get().filter(|_| !all.is_empty())
        && let Ok(Ok(partitions)) = timeout(CHECK_TIMEOUT, metadata.work().status()).await
    {
        usage = remotes::usage(&partitions);
        let failing = jobs::failing_queues(documents, &partitions).into_iter();
        warnings.extend(failing.map(|(job, count)| {
            format!(
                "job {job} has set aside {} that failed; see `enfilade job entries {job}`",
                counted(count, "entry", "entries")
            )
        }));
    }
    let mut faults = facts.inspection.remote_faults.clone();
    faults.extend(admin.remote_faults());
    warnings.extend(faults.get(crate::api::routes::VAULT).map(|fault| {
        format!(
            "Vault is failing: {fault}; objects with its keys are unavailable until it is \
             unsealed and accepts the token"
        )
    }));
    for remote in &all {
        let Remote { name, kind, .. } = remote;
        if let Some(fault) = faults.get(name) {
            warnings.push(format!("{kind} {name} is failing: {fault}"));
        }
        if *kind == RemoteKind::Tier && !remote.is_owned(&facts.view, documents) {
            warnings.push(format!(
                "tier {name} is read-only, because it belongs to {}; see `enfilade tier claim \
                 --help`",
                remote.owner
            ));
        }
        if let Some(usage) = usage.get(&remote.id).filter(|usage| usage.damaged > 0) {
            warnings.push(format!(
                "tier {name} has {} missing or changed copies; run `enfilade tier audit {name} \
                 --repair`",
                usage.damaged
            ));
        }
    }
    warnings
}
