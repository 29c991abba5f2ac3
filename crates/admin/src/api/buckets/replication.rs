//! Replication rules, their backlog, and backfills.

use enfilade_gateway::jobs::{self, JobReport, JobSpec, JobState};
use enfilade_gateway::remotes::{self, RemoteKind};
use enfilade_gateway::replication::{self, Rule, Rules};
use enfilade_host::parse;
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::api::work::Queue;
use tokio::time::timeout;

use super::catalog::bucket_id;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::replication::{
    BackfillRequest, Destination, ReplicationRule, ReplicationStatus, SetReplication,
};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/replication", Read, of_cluster)
            .about("Returns the replication of all buckets (`replication status`)."),
        get("/buckets/{name}/replication", Read, of_bucket)
            .about("Returns the replication of one bucket (`replication status`)."),
        post("/buckets/{name}/replication", Write, set)
            .about("Sets or removes replication (`replication set`, `remove`)."),
        post("/buckets/{name}/replication/backfill", Write, backfill)
            .about("Replicates existing versions (`replication backfill`)."),
    ]
}

async fn of_cluster(cluster: Cluster) -> Reply<ReplicationStatus> {
    timeout(FACTS_TIMEOUT, status(&cluster, None)).await?
}

async fn of_bucket(Param(name): Param<String>, cluster: Cluster) -> Reply<ReplicationStatus> {
    timeout(FACTS_TIMEOUT, status(&cluster, Some(&name))).await?
}

async fn status(cluster: &Cluster, only: Option<&str>) -> Reply<ReplicationStatus> {
    let (view, documents) = (cluster.view().await?, cluster.documents().await?);
    let warnings = replication::overlaps(&view, &documents, only);
    let only = only.map(|name| bucket_id(&view, name)).transpose()?;
    let mut rules = Vec::new();
    let buckets = view.buckets.values();
    for bucket in buckets.filter(|bucket| only.is_none_or(|id| id == bucket.id)) {
        let stored = documents.read_of::<Rules>(bucket.id)?;
        let stored = stored.into_iter().flat_map(|stored| stored.0);
        rules.extend(stored.map(|rule| to_model(&bucket.name, rule)));
    }
    let report = async |id| jobs::report(&*cluster.metadata, &view, &documents, id).await;
    let mut destinations = Vec::new();
    for remote in remotes::all(&documents) {
        let is_named = rules.iter().any(|rule| rule.remote == remote.name);
        if remote.kind == RemoteKind::Bucket && (is_named || only.is_none()) {
            let job = JobSpec::Queue(Queue::Replication(remote.id)).standing_id();
            let Some(job) = job else { continue };
            let found = report(job).await?;
            let found = found.map(|report| destination(remote.name, report));
            destinations.extend(found.filter(|one| is_named || one.backlog > 0));
        }
    }
    let mut backfills = Vec::new();
    for (id, spec) in jobs::unfinished(&documents) {
        if matches!(spec, JobSpec::Backfill { bucket, .. } if only.is_none_or(|id| id == bucket)) {
            backfills.extend(report(id).await?);
        }
    }
    Ok(Json(ReplicationStatus {
        rules,
        destinations,
        backfills,
        warnings,
    }))
}

fn to_model(bucket: &str, rule: Rule) -> ReplicationRule {
    ReplicationRule {
        bucket: bucket.to_owned(),
        id: rule.id,
        enabled: rule.enabled,
        prefix: rule.prefix,
        tags: rule.tags,
        remote: rule.remote,
        delete_markers: rule.delete_markers,
        permanent_deletes: rule.permanent_deletes,
    }
}

fn destination(remote: String, report: JobReport) -> Destination {
    let backlog = report.backlog.unwrap_or_default();
    Destination {
        remote,
        backlog: backlog.entries,
        oldest_seconds: backlog.oldest_seconds,
        dropped: backlog.dropped,
        replicated: report.objects,
        bytes: report.bytes,
        skipped: report.skipped,
        failed: report.failed,
        paused: report.state == JobState::Paused,
        error: report.error,
        notes: report.notes,
    }
}

async fn set(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(mut request): Json<SetReplication>,
) -> Reply<ReplicationStatus> {
    request.prefix = parse::prefix(&request.prefix).map_err(AdminError::bad_request)?;
    let bucket = bucket_id(&*cluster.view().await?, &name)?;
    let documents = cluster.documents().await?;
    let mut rules = Rules(Vec::new());
    request.remotes.sort_unstable();
    request.remotes.dedup();
    for remote in &request.remotes {
        let found = remotes::by_name(&documents, remote)?;
        if !found.is_some_and(|found| found.kind == RemoteKind::Bucket && !found.removing) {
            return Err(AdminError::bad_request(format!(
                "no remote bucket is named {remote:?}; register it with `enfilade remote add`"
            )));
        }
        let mut rule = Rule::default();
        rule.remote.clone_from(remote);
        rule.prefix.clone_from(&request.prefix);
        rule.delete_markers = request.delete_markers;
        rule.permanent_deletes = request.permanent_deletes;
        rules.0.push(rule);
    }
    let is_kept = |old: &Rule| {
        old.is_plain() && old.prefix == request.prefix && request.remotes.contains(&old.remote)
    };
    let loses_rules = match documents.read_of::<Rules>(bucket) {
        Ok(stored) => stored.is_some_and(|stored| !stored.0.iter().all(is_kept)),
        Err(_) => true,
    };
    if loses_rules && !request.replace {
        return Err(AdminError::conflict(format!(
            "bucket {name} has other replication rules; use --replace to discard them"
        )));
    }
    let edits = vec![rules.edit(bucket).map_err(AdminError::bad_request)?];
    let expected = None;
    let command = RootCommand::EditDocuments { edits, expected };
    cluster.submit_with_timeout(command).await?;
    of_bucket(Param(name), cluster).await
}

async fn backfill(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<BackfillRequest>,
) -> Reply<JobReport> {
    let spec = JobSpec::Backfill {
        bucket: bucket_id(&*cluster.view().await?, &name)?,
        recheck: request.recheck,
        dry_run: request.dry_run,
    };
    Ok(Json(
        crate::api::cluster::jobs::start(&cluster, spec).await?,
    ))
}
