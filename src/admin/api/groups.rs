//! Metadata groups: the operator's commands, and what the admin API does for them.

use std::time::Duration;

use enfilade_cluster::api::MetadataClient;
use enfilade_cluster::api::error::MetadataError;
use enfilade_cluster::api::key::RowPrefix;
use enfilade_cluster::api::root::{RootCommand, RootReply};
use enfilade_placement::replicas::REPLICAS_MAX;
use enfilade_placement::{EnclosureId, PartitionId};
use hyper::StatusCode;

use crate::admin::api::actions::order;
use crate::admin::api::plans::Failure;
use crate::admin::model;
use crate::admin::status::{Facts, key_name};

/// Begins to split a partition.
///
/// # Errors
/// Why not.
pub(crate) async fn begin_split(
    metadata: &dyn MetadataClient,
    id: u32,
    how: &model::SplitPartition,
) -> Result<model::SplitBegun, Failure> {
    let away = |error: MetadataError| (StatusCode::SERVICE_UNAVAILABLE, error.to_string());
    let view = metadata.watch(0, Duration::ZERO).await.map_err(away)?;
    let found = view.partitions.get(&PartitionId::new(id));
    let absent = || (StatusCode::NOT_FOUND, format!("there is no partition {id}"));
    let partition = found.ok_or_else(absent)?;
    let at = match &how.at {
        Some(name) => {
            let (bucket, key) = name.split_once('/').unwrap_or((name.as_str(), ""));
            let absent = || {
                (
                    StatusCode::NOT_FOUND,
                    format!("there is no bucket {bucket}"),
                )
            };
            let bucket = view.buckets.get(bucket).ok_or_else(absent)?;
            RowPrefix::of_keys_from(bucket.id, key)
        }
        None => {
            let middle = metadata.middle(partition.id).await.map_err(away)?;
            let few = || {
                let text = format!("partition {id} holds too few keys to have a middle");
                (StatusCode::CONFLICT, text)
            };
            middle.ok_or_else(few)?
        }
    };
    let command = RootCommand::BeginSplit {
        partition: partition.id,
        epoch: partition.epoch,
        at,
    };
    match order(metadata, command).await? {
        RootReply::Split(split) => Ok(model::SplitBegun {
            partition: split.partition.get(),
            child: split.child.get(),
            at: key_name(&view, &split.at),
        }),
        reply => {
            let text = format!("the root group answered {reply:?}");
            Err((StatusCode::INTERNAL_SERVER_ERROR, text))
        }
    }
}

/// Begins to move a replica.
///
/// # Errors
/// Why not.
pub(crate) async fn begin_move(
    metadata: &dyn MetadataClient,
    facts: &Facts,
    group: u32,
    how: &model::MoveReplica,
) -> Result<model::ReplicasBegun, Failure> {
    let group = PartitionId::new(group);
    let (from, to) = (EnclosureId::new(how.from), EnclosureId::new(how.to));
    let before = facts.view.replicas_of(group).to_vec();
    if !before.contains(&from) {
        let text = format!("group {group} has no replica in enclosure {from}");
        return Err((StatusCode::NOT_FOUND, text));
    }
    let serves = facts.view.topology.enclosures.get(&to);
    if serves.is_none_or(|enclosure| enclosure.meta_address.is_empty()) {
        let text = format!("enclosure {to} is not there, or runs no metadata service");
        return Err((StatusCode::NOT_FOUND, text));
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
    order(metadata, command).await?;
    Ok(model::ReplicasBegun {
        group: group.get(),
        to: after.iter().map(|id| id.get()).collect(),
    })
}

/// Sets how many replicas groups have at most.
///
/// # Errors
/// Why not.
pub(crate) async fn limit(
    metadata: &dyn MetadataClient,
    how: &model::SetReplicas,
) -> Result<(), Failure> {
    let most = how.most;
    let odd = usize::try_from(most).is_ok_and(|most| most % 2 == 1 && most <= REPLICAS_MAX);
    if most != 0 && !odd {
        let text = "an odd number of replicas up to 7 is needed, or 0".to_owned();
        return Err((StatusCode::BAD_REQUEST, text));
    }
    order(metadata, RootCommand::SetReplicas { most }).await?;
    Ok(())
}
