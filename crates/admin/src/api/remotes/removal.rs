//! Removes a remote that nothing refers to.
//!
//! Gateways act on cached documents, so one check would miss a copy that is being started. The
//! remote is marked first, and checked again once every gateway has seen the mark.

use bytes::Bytes;
use enfilade_gateway::import::LiveImport;
use enfilade_gateway::remotes::{self, Remote, RemoteKind};
use enfilade_gateway::settings::ViewSettings;
use enfilade_gateway::{jobs, notification, replication, tiering, transitions_to};
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::journal;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::{JobId, TaskOp};
use enfilade_meta::env::Env;

use super::{Collection, commit, find, report, store};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::model::remotes::{Removal, RemoveRequest};

/// Each round drops one batch from every queue.
const ROUNDS_MAX: usize = 10_000;

pub(super) async fn remove(
    of: Collection,
    cluster: Cluster,
    name: String,
    request: RemoveRequest,
) -> Reply<Removal> {
    // The task finishes without the client, whose disconnection must not leave the mark behind.
    let task = tokio::spawn(async move {
        let (mut remote, mut revision) = find(&*cluster.documents().await?, of, &name)?;
        let mut unused = check_unused(&cluster, &remote, &request).await;
        if unused.is_ok() {
            remote.removing = true;
            let documents = store(&cluster, &remote, revision).await?;
            (remote, revision) = find(&documents, of, &name)?;
            if !remote.removing {
                return Err(AdminError::conflict("an update has cancelled the removal"));
            }
            tokio::time::sleep(ViewSettings::default().lease.mul_f64(1.2)).await;
            unused = check_unused(&cluster, &remote, &request).await;
        }
        let discarded = report::queued(
            &cluster.metadata.work().status().await.unwrap_or_default(),
            remote.id,
        );
        if unused.is_ok() {
            unused = empty_queues(&cluster, remote.id).await;
        }
        if let Err(error) = unused {
            if std::mem::take(&mut remote.removing) {
                store(&cluster, &remote, revision).await?;
            }
            return Err(error);
        }
        // The operator may now empty the remote, so a restore must find what has left it.
        journal::await_recorded(cluster.metadata.work(), &*Env::real().clock, None).await?;
        let delete = DocumentEdit::delete(remote.key()).expecting(revision);
        commit(&cluster, vec![delete]).await?;
        tracing::info!(remote = name, "removed a remote");
        Ok(Json(Removal { name, discarded }))
    });
    task.await.map_err(AdminError::internal)?
}

/// Drops the overflow counts of a remote's queues, and at least the entries that they hold now.
pub(super) async fn empty_queues(cluster: &Cluster, id: RemoteId) -> Result<(), AdminError> {
    let work = cluster.metadata.work();
    let began = work.status().await?;
    for _ in 0..ROUNDS_MAX {
        let mut empty = true;
        for status in work.status().await? {
            let before = began.iter().find(|it| it.partition == status.partition);
            let is_new = |since| before.is_none_or(|before| since > before.now);
            let queues = status.queues.iter();
            let queues = queues.filter(|found| !found.head.is_some_and(|(_, since)| is_new(since)));
            for found in queues.filter(|found| found.queue.remote() == Some(id)) {
                empty = false;
                // Only a task can acknowledge entries. Gateways remove one without a job, so a
                // refusal is expected, and the next round continues.
                let job = JobId(Env::real().random.next_u128() as u64 >> 16);
                let (queue, count) = (found.queue, found.dropped);
                let claim = TaskOp::Claim {
                    holder: "removal".to_owned(),
                    lease_ms: 0,
                    fence: 0,
                    restart: false,
                };
                let acknowledge = TaskOp::Advance {
                    fence: 1,
                    lease_ms: 0,
                    cursor: None,
                    state: Bytes::new(),
                    done: true,
                    ack: Some((queue, u64::MAX - 1)),
                };
                let clear = TaskOp::ClearDropped { queue, count };
                for op in [claim, acknowledge, clear, TaskOp::Remove] {
                    drop(work.task(status.partition, job, op).await?);
                }
            }
        }
        if empty {
            return Ok(());
        }
    }
    Err(AdminError::unavailable(
        "the remote's queues are not empty yet; run the command again",
    ))
}

async fn check_unused(
    cluster: &Cluster,
    remote: &Remote,
    request: &RemoveRequest,
) -> Result<(), AdminError> {
    let (root, documents) = (cluster.view().await?, cluster.documents().await?);
    let partitions = cluster.metadata.work().status().await?;
    let Remote { id, name, kind, .. } = remote;
    let usage = remotes::usage(&partitions).remove(id).unwrap_or_default();
    let queued = report::queued(&partitions, *id);
    // Such a tier's queues are discarded in any case.
    let is_read_only = *kind == RemoteKind::Tier && !remote.is_owned(&root, &documents);
    let rule = tiering::rules::refers_to(&documents, *id)
        .or_else(|| replication::refers_to(&documents, *id))
        .or_else(|| notification::refers_to(&documents, *id));
    let transition = transitions_to(&documents, name).filter(|_| *kind == RemoteKind::Tier);
    let follower = root.buckets.values().find(|bucket| {
        let follows = |it: LiveImport| it.source == *id && !it.is_cut_over;
        LiveImport::of(&documents, bucket.id).map_or(true, |it| it.is_some_and(follows))
    });
    let mut running = jobs::unfinished(&documents).into_iter();
    let cause = if let Some(rule) = rule {
        format!("it is used by {rule}; change that first")
    } else if enfilade_recovery::mirror::tier(&documents).as_ref() == Some(name) {
        "it is the backup tier; run `enfilade settings set --backup-tier off` first".to_owned()
    } else if let Some(bucket) = transition {
        let named = root.buckets.values().find(|one| one.id == bucket);
        let bucket = named.map_or_else(|| bucket.to_string(), |one| one.name.clone());
        format!("a lifecycle rule of bucket {bucket} uses it; change that first")
    } else if let Some(bucket) = follower {
        let bucket = &bucket.name;
        format!("bucket {bucket} follows it; run `enfilade import --cut-over` first")
    } else if let Some((job, _)) = running.find(|(_, spec)| spec.remote() == Some(*id)) {
        let job = jobs::submitted_name(job);
        format!("job {job} uses it; wait for the job, or cancel it")
    } else if usage.sources > 0 {
        let count = usage.sources;
        format!("{count} versions still read from it; copy them with `enfilade tier recall BUCKET`")
    } else if usage.copies > 0 {
        let count = usage.copies;
        format!("it holds {count} copies; run `enfilade tier recall BUCKET --drop-remote` first")
    } else if queued > 0 && !request.discard_queue && !is_read_only {
        let next = match kind {
            RemoteKind::Tier => "wait, shorten --keep-deleted, or leave their objects on the tier",
            _ => "wait, or drop them",
        };
        format!("{queued} entries are queued for it; {next} with --discard-queue")
    } else {
        return Ok(());
    };
    Err(AdminError::conflict(format!(
        "cannot remove {kind} {name}: {cause}"
    )))
}
