//! Describes remotes, as this process finds them now.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_gateway::jobs;
use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_gateway::tiering::rules::scrub_warning;
use enfilade_host::plural::counted;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::{RemoteUsage, WorkStatus};
use enfilade_remote::RemoteError;
use futures::{StreamExt as _, stream};
use tokio::time::timeout;

use super::{Collection, find, options};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::routes::Admin;
use crate::model::health::Finding;
use crate::model::remotes::{RemoteJson, RemoteState};
use crate::status::{Facts, codes};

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
        erase_days: (remote.is_cloud())
            .then(|| remote.options.erasure_days(&remote.endpoint.location)),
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
            client.probe().await?;
            Ok(None)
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

/// The findings of `status`. They come from the gateways' checks, so no remote is contacted.
pub(crate) async fn findings(admin: &Admin, facts: &Facts, documents: &Documents) -> Vec<Finding> {
    let all = remotes::all(documents);
    let (mut usage, mut found) = (BTreeMap::new(), Vec::new());
    if let Some(metadata) = admin.metadata.get().filter(|_| !all.is_empty())
        && let Ok(Ok(partitions)) = timeout(CHECK_TIMEOUT, metadata.work().status()).await
    {
        usage = remotes::usage(&partitions);
        for (job, count) in jobs::failing_queues(documents, &partitions) {
            let problem = format!(
                "job {job} has set aside {} that failed; see `enfilade job entries {job}`",
                counted(count, "entry", "entries")
            );
            found.push(codes::JOB_ENTRIES_FAILING.of(format!("job {job}"), problem));
        }
    }
    let mut faults = facts.inspection.remote_faults.clone();
    faults.extend(admin.remote_faults());
    found.extend(faults.get(crate::api::routes::VAULT).map(|fault| {
        let problem = format!(
            "Vault is failing: {fault}; objects with its keys are unavailable until it is \
             unsealed and accepts the token"
        );
        codes::VAULT_FAILING.of("Vault", problem)
    }));
    for remote in &all {
        let is_foreign =
            remote.kind == RemoteKind::Tier && !remote.is_owned(&facts.view, documents);
        let usage = usage.get(&remote.id).copied().unwrap_or_default();
        found.extend(of_remote(
            remote,
            faults.get(&remote.name),
            usage,
            is_foreign,
        ));
        let subject = format!("tier {}", remote.name);
        let scrub = scrub_warning(&facts.view, documents, remote);
        found.extend(scrub.map(|problem| codes::TIER_SCRUB_FAULTS.of(subject, problem)));
    }
    found
}

fn of_remote(
    remote: &Remote,
    fault: Option<&String>,
    usage: RemoteUsage,
    is_foreign: bool,
) -> Vec<Finding> {
    let Remote { name, kind, .. } = remote;
    let subject = format!("{kind} {name}");
    let mut found = Vec::new();
    if let Some(fault) = fault {
        let failing = codes::REMOTE_FAILING.of(&subject, format!("{subject} is failing"));
        found.push(failing.with_detail(format!(": {fault}")));
        if let Ok(count @ 1..) = u64::try_from(usage.migrated + usage.sources) {
            let versions = counted(count, "object version", "object versions");
            let problem = format!("{subject} is unreachable, and has the data of {versions}");
            found.push(codes::ONLY_COPIES_UNREACHABLE.of(&subject, problem));
        }
        let command = if *kind == RemoteKind::Tier {
            "tier"
        } else {
            "remote"
        };
        (found.iter_mut()).for_each(|it| it.command = format!("enfilade {command} list"));
    }
    if is_foreign {
        let problem = format!(
            "tier {name} is read-only, because it belongs to {}; see `enfilade tier claim --help`",
            remote.owner
        );
        found.push(codes::TIER_READ_ONLY.of(&subject, problem));
    }
    if usage.damaged > 0 {
        let problem = format!(
            "tier {name} has {} missing or changed copies; run `enfilade tier audit {name} \
             --repair`",
            usage.damaged
        );
        found.push(codes::TIER_DAMAGED.of(&subject, problem));
    }
    found
}
