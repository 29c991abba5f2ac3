//! NAS volumes. An administrator registers one, and its own user then follows the bucket.

use std::collections::BTreeSet;

use bytes::Bytes;
use enfilade_gateway::import::check_bucket_name;
use enfilade_gateway::jobs::JobSpec;
use enfilade_gateway::nas::{Volume, Volumes};
use enfilade_iam::{Caller, ROOT_ACCOUNT};
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_meta::api::root::{Bucket, RootCommand};
use enfilade_meta::api::work::{Queue, TaskOp};
use enfilade_meta::env::Env;
use enfilade_placement::PartitionId;
use http::StatusCode;
use http::request::Parts;

use super::catalog::no_bucket;
use crate::api::audit;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Authenticated, Read, Write};
use crate::api::table::{Route, get, post};
use crate::backups;
use crate::model::nas::{NasBackup, NasChanges, NasPosition, NasRequest, NasVolume};

/// The most partitions of a page of changes, so that their positions fit in a request.
const PARTITIONS_MAX: usize = 256;

pub(super) const NOT_ITS_USER: &str = "The caller is not the user of that volume.";

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/buckets/{name}/nas", Read, list).about("Lists the NAS volumes of a bucket."),
        post("/buckets/{name}/nas", Write, register)
            .about(
                "Registers a NAS volume (`nas init`, `nas restore`). For an attached one, it \
             creates the bucket if necessary, and enables versioning. The response lists the \
             registrations that it has replaced.",
            )
            .fails(409, "Another volume, or a later epoch, is attached."),
        post("/buckets/{name}/nas/remove", Write, remove)
            .about("Removes a NAS volume from its bucket (`nas forget`), and returns it."),
        post("/nas/{name}/changes", Authenticated, changes)
            .about("Returns the keys that others have changed, until they are acknowledged.")
            .fails(403, NOT_ITS_USER),
        post("/nas/{name}/backup", Authenticated, backup)
            .about("Returns the age of the newest metadata backup, and can ask for a new one.")
            .fails(403, NOT_ITS_USER),
        post("/nas/{name}/detach", Authenticated, detach)
            .about("Removes the caller's NAS volume from its bucket (`nas detach`).")
            .fails(403, NOT_ITS_USER),
    ]
}

/// A bucket with its volumes.
pub(super) struct Registry {
    bucket: Bucket,
    pub(super) volumes: Volumes,
    revision: u64,
}

impl Registry {
    pub(super) async fn read(cluster: &Cluster, name: &str) -> Result<Self, AdminError> {
        let view = cluster.view().await?;
        let bucket = view.buckets.get(name).ok_or_else(|| no_bucket(name))?;
        let stored = Volumes::of(&*cluster.documents().await?, bucket.id);
        let (volumes, revision) = stored.map_err(AdminError::internal)?;
        Ok(Self {
            bucket: bucket.clone(),
            volumes,
            revision,
        })
    }

    /// As [`Self::read`], for the user of one of the volumes.
    pub(super) async fn of_caller(
        cluster: &Cluster,
        name: &str,
        parts: &Parts,
        id: u64,
    ) -> Result<(Self, Volume), AdminError> {
        let caller = parts.extensions.get::<Caller>().map(Caller::arn);
        let found = match Self::read(cluster, name).await {
            Err(error) if error.status == StatusCode::NOT_FOUND => None,
            other => Some(other?),
        };
        let own = found.and_then(|registry| {
            let is_own = |one: &&Volume| one.id == id && Some(one.principal.as_str()) == caller;
            let volume = registry.volumes.0.iter().find(is_own)?.clone();
            Some((registry, volume))
        });
        own.ok_or_else(|| {
            let text = format!(
                "volume {id} is not registered with bucket {name:?} under this key: it was \
                 restored on another server, or removed. Otherwise repeat `enfilade nas init`"
            );
            AdminError::new(StatusCode::FORBIDDEN, text)
        })
    }

    /// Replaces the volume with this id, and returns what it replaced.
    async fn replace(
        mut self,
        cluster: &Cluster,
        id: u64,
        new: Option<Volume>,
    ) -> Result<Vec<NasVolume>, AdminError> {
        let old = self.volumes.0.extract_if(.., |volume| volume.id == id);
        let old = old.map(|volume| describe(&volume)).collect();
        self.volumes.0.extend(new);
        let (bucket, revision) = (self.bucket.id, self.bucket.revision);
        let (edits, expected) = (self.volumes.edits(bucket, self.revision), None);
        (cluster.submit_with_timeout(RootCommand::EditDocuments { edits, expected })).await?;
        // Fences the writes that were prepared without the change (PROTOCOLS 6).
        let now = cluster.view().await?;
        let now = now.buckets.get(&self.bucket.name).map(|one| one.revision);
        let revision = now.unwrap_or(revision);
        (cluster.submit(RootCommand::RenewBucket { bucket, revision })).await?;
        Ok(old)
    }

    /// Removes a volume, and empties its queues.
    async fn remove(self, cluster: &Cluster, id: u64) -> Reply<Vec<NasVolume>> {
        let (removed, queue) = (self.replace(cluster, id, None).await?, Queue::Changes(id));
        if removed.is_empty() {
            return Err(AdminError::not_found(format!(
                "the bucket has no volume {id}"
            )));
        }
        loop {
            let all = cluster.metadata.work().status().await?;
            let left = all.iter().filter_map(|status| {
                Some(NasPosition {
                    partition: status.partition.get(),
                    sequence: u64::MAX - 1,
                    dropped: status.queue(queue)?.dropped,
                })
            });
            let left: Vec<_> = left.collect();
            if left.is_empty() {
                break;
            }
            acknowledge(cluster, queue, &left).await?;
        }
        Ok(Json(removed))
    }
}

pub(super) fn describe(volume: &Volume) -> NasVolume {
    let user = volume.principal.rsplit('/').next().unwrap_or_default();
    NasVolume {
        volume: volume.id,
        epoch: volume.epoch,
        user: user.to_owned(),
        attached: volume.attached,
    }
}

async fn list(Param(name): Param<String>, cluster: Cluster) -> Reply<Vec<NasVolume>> {
    let volumes = Registry::read(&cluster, &name).await?.volumes;
    Ok(Json(volumes.0.iter().map(describe).collect()))
}

async fn register(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(new): Json<NasVolume>,
) -> Reply<Vec<NasVolume>> {
    check_bucket_name(&name).map_err(AdminError::bad_request)?;
    let (view, documents) = (cluster.view().await?, cluster.documents().await?);
    // Two volumes with one id would take each other's changes.
    for other in view.buckets.values().filter(|other| other.name != name) {
        let (volumes, _) = Volumes::of(&documents, other.id).map_err(AdminError::internal)?;
        if volumes.0.iter().any(|volume| volume.id == new.volume) {
            return Err(AdminError::conflict(format!(
                "volume {} is registered with bucket {}: run `enfilade nas forget` for that one",
                new.volume, other.name
            )));
        }
    }
    let versioning = Versioning::Enabled;
    match view.buckets.get(&name).filter(|_| new.attached) {
        Some(bucket) if bucket.versioning != versioning || bucket.pending.is_some() => {
            let name = name.clone();
            (cluster.submit(RootCommand::SetVersioning { name, versioning })).await?;
        }
        None if new.attached => {
            let create = RootCommand::CreateBucketWith {
                name: name.clone(),
                owner: format!("account:{ROOT_ACCOUNT}"),
                created_ms: Env::real().clock.wall_ms(),
                versioning,
                documents: Vec::new(),
            };
            cluster.submit(create).await?;
        }
        _ => {}
    }
    let registry = Registry::read(&cluster, &name).await?;
    let is_in_the_way = |old: &&Volume| match old.id == new.volume {
        true => old.epoch > new.epoch,
        false => old.attached && new.attached,
    };
    if let Some(old) = registry.volumes.0.iter().find(is_in_the_way) {
        return Err(AdminError::conflict(format!(
            "bucket {name} is attached to volume {} in epoch {}, which another folder or server \
             holds. Take it over with `enfilade nas restore`, or use the bucket read-only",
            old.id, old.epoch
        )));
    }
    let account = enfilade_gateway::bucket_account(&registry.bucket);
    let volume = Volume {
        id: new.volume,
        epoch: new.epoch,
        principal: format!("arn:aws:iam::{account}:user/{}", new.user),
        attached: new.attached,
    };
    let replaced = registry.replace(&cluster, new.volume, Some(volume));
    Ok(Json(replaced.await?))
}

async fn remove(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(request): Json<NasRequest>,
) -> Reply<Vec<NasVolume>> {
    let registry = Registry::read(&cluster, &name).await?;
    registry.remove(&cluster, request.volume).await
}

async fn detach(
    Param(name): Param<String>,
    cluster: Cluster,
    parts: Parts,
    Json(request): Json<NasRequest>,
) -> Reply<Vec<NasVolume>> {
    let (registry, _) = Registry::of_caller(&cluster, &name, &parts, request.volume).await?;
    registry.remove(&cluster, request.volume).await
}

async fn backup(
    Param(name): Param<String>,
    cluster: Cluster,
    parts: Parts,
    Json(request): Json<NasRequest>,
) -> Reply<NasBackup> {
    let (_, volume) = Registry::of_caller(&cluster, &name, &parts, request.volume).await?;
    audit::omit(&parts);
    let view = cluster.view().await?;
    let agreed_ms = cluster.metadata.agreed_ms().await?;
    let max_age_ms = request.max_age_ms.filter(|_| volume.attached);
    let ask = backups::Request { max_age_ms };
    let age_ms = backups::request(&view, &cluster.admin, ask).await;
    let age_ms = age_ms.filter(|_| !view.is_recovering());
    Ok(Json(NasBackup { age_ms, agreed_ms }))
}

async fn changes(
    Param(name): Param<String>,
    cluster: Cluster,
    parts: Parts,
    Json(request): Json<NasRequest>,
) -> Reply<NasChanges> {
    let (registry, _) = Registry::of_caller(&cluster, &name, &parts, request.volume).await?;
    audit::omit(&parts);
    let (work, queue) = (cluster.metadata.work(), Queue::Changes(request.volume));
    acknowledge(&cluster, queue, &request.acknowledge).await?;
    let (mut keys, mut positions) = (BTreeSet::new(), Vec::new());
    for status in work.status().await? {
        let Some(pending) = status.queue(queue) else {
            continue;
        };
        let entries = work.outbox(status.partition, queue, 0, PAGE_MAX).await?;
        positions.push(NasPosition {
            partition: status.partition.get(),
            sequence: entries.last().map_or(0, |entry| entry.sequence),
            dropped: pending.dropped,
        });
        let own = entries.into_iter();
        let own = own.filter(|entry| entry.bucket == registry.bucket.id);
        keys.extend(own.map(|entry| entry.key));
        if keys.len() >= PAGE_MAX as usize || positions.len() >= PARTITIONS_MAX {
            break;
        }
    }
    Ok(Json(NasChanges {
        incarnation: cluster.view().await?.incarnation.get(),
        keys: keys.into_iter().collect(),
        positions,
    }))
}

/// Removes entries. All volumes share one task, and one that loses it gets its entries again.
async fn acknowledge(
    cluster: &Cluster,
    queue: Queue,
    positions: &[NasPosition],
) -> Result<(), AdminError> {
    let work = cluster.metadata.work();
    let job = JobSpec::Queue(queue).standing_id().unwrap_or_default();
    for position in positions {
        let partition = PartitionId::new(position.partition);
        let status = work.partition_status(partition).await?;
        let fence = status.task(job).map_or(0, |task| task.fence);
        let claim = TaskOp::Claim {
            holder: "nas".to_owned(),
            lease_ms: 0,
            fence,
            restart: true,
        };
        let advance = TaskOp::Advance {
            fence: fence + 1,
            lease_ms: 0,
            cursor: None,
            state: Bytes::new(),
            done: true,
            ack: Some((queue, position.sequence)),
        };
        let count = position.dropped;
        let clear = (count > 0).then_some(TaskOp::ClearDropped { queue, count });
        for op in [claim, advance].into_iter().chain(clear) {
            drop(work.task(partition, job, op).await?);
        }
    }
    Ok(())
}
