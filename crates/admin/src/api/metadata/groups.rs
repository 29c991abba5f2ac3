//! Lists metadata groups, splits partitions and moves replicas.

use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::root::{RootCommand, RootReply};
use enfilade_placement::replicas::REPLICAS_MAX;
use enfilade_placement::{EnclosureId, PartitionId};

use crate::api::buckets::catalog::bucket_id;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::{model, status};

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/groups", Read, list).about("Lists the metadata groups (`partition list`)."),
        post("/groups", Write, limit_replicas)
            .about("Limits the replicas of a group (`partition replicas`)."),
        post("/groups/{id}/split", Write, split).about("Splits a partition (`partition split`)."),
        post("/groups/{id}/move", Write, move_replica).about("Moves a replica (`partition move`)."),
    ]
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Group>> {
    Ok(Json(status::build(&cluster.facts().await?, &[]).groups))
}

/// Starts a split at the given key, or at the middle of the partition.
async fn split(
    cluster: Cluster,
    Param(id): Param<u32>,
    Json(request): Json<model::SplitPartition>,
) -> Reply<model::SplitResponse> {
    let view = cluster.view().await?;
    let Some(partition) = view.partitions.get(&PartitionId::new(id)) else {
        return Err(AdminError::not_found(format!(
            "partition {id} does not exist"
        )));
    };
    let at = match &request.at {
        Some(name) => {
            let (bucket, key) = name.split_once('/').unwrap_or((name.as_str(), ""));
            RowPrefix::of_keys_from(bucket_id(&view, bucket)?, key)
        }
        None => {
            let middle = cluster.metadata.middle(partition.id).await?;
            middle.ok_or_else(|| {
                AdminError::conflict(format!("partition {id} has too few keys to split"))
            })?
        }
    };
    let command = RootCommand::BeginSplit {
        partition: partition.id,
        epoch: partition.epoch,
        at,
    };
    match cluster.submit(command).await? {
        RootReply::Split(split) => Ok(Json(model::SplitResponse {
            partition: split.partition.get(),
            child: split.child.get(),
            at: status::key_name(&view, &split.at),
        })),
        reply => Err(AdminError::internal(format!(
            "unexpected response from the root group: {reply:?}"
        ))),
    }
}

/// Starts to move a replica to another enclosure.
async fn move_replica(
    cluster: Cluster,
    Param(id): Param<u32>,
    Json(request): Json<model::MoveReplica>,
) -> Reply<model::ReplicaMoveResponse> {
    let facts = cluster.facts().await?;
    let group = PartitionId::new(id);
    let (from, to) = (EnclosureId::new(request.from), EnclosureId::new(request.to));
    let before = facts.view.replicas_of(group).to_vec();
    if !before.contains(&from) {
        let message = format!("group {group} has no replica in enclosure {from}");
        return Err(AdminError::not_found(message));
    }
    let target = facts.view.topology.enclosures.get(&to);
    if target.is_none_or(|enclosure| enclosure.meta_address.is_empty()) {
        let message = format!("enclosure {to} does not exist or runs no metadata service");
        return Err(AdminError::not_found(message));
    }
    let mut after: Vec<EnclosureId> = before.iter().copied().filter(|id| *id != from).collect();
    after.push(to);
    after.sort_unstable();
    let command = RootCommand::BeginReplicas {
        group,
        from: before,
        to: after.clone(),
        replaces: None,
        placed: Some(to),
    };
    cluster.submit(command).await?;
    Ok(Json(model::ReplicaMoveResponse {
        group: group.get(),
        to: after.iter().map(|id| id.get()).collect(),
    }))
}

/// Sets the maximum number of replicas per group.
async fn limit_replicas(
    cluster: Cluster,
    Json(request): Json<model::SetReplicas>,
) -> Reply<model::SetReplicas> {
    let most = request.most;
    let odd = usize::try_from(most).is_ok_and(|most| most % 2 == 1 && most <= REPLICAS_MAX);
    if most != 0 && !odd {
        return Err(AdminError::bad_request(format!(
            "the replica limit must be an odd number up to {REPLICAS_MAX}, or 0"
        )));
    }
    cluster.submit(RootCommand::SetReplicas { most }).await?;
    Ok(Json(request))
}
