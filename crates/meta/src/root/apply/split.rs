//! Starts and completes a partition split (PROTOCOLS 5).
//!
//! In between, the partition's leader performs the split. Parent and child must have the same
//! replicas, so splits and membership changes exclude each other.

use enfilade_placement::{Epoch, IntentId, PartitionId};

use crate::api::key::RowPrefix;
use crate::api::replicas::ReplicaChange;
use crate::api::root::{Partition, RootRefusal, RootReply};
use crate::api::split::Split;
use crate::root::keys;
use crate::root::state::{ApplyError, State, not_found};

fn unfit(text: impl Into<String>) -> ApplyError {
    RootRefusal::Unfit(text.into()).into()
}

/// The partition's split in progress, if any.
pub(super) fn running(state: &State<'_, '_>, id: PartitionId) -> Result<Option<Split>, ApplyError> {
    Ok(state.load(&keys::split(id))?)
}

pub(super) fn begin(
    state: &mut State<'_, '_>,
    id: PartitionId,
    epoch: Epoch,
    at: &RowPrefix,
) -> Result<RootReply, ApplyError> {
    let found = state.load::<Partition>(&keys::partition(id))?;
    let partition = found.ok_or_else(|| not_found(format!("partition: {id}")))?;
    if partition.epoch != epoch || running(state, id)?.is_some() {
        return Err(unfit(format!("partition {id} was or is being split")));
    }
    if state.load::<ReplicaChange>(&keys::replicas(id))?.is_some() {
        return Err(unfit(format!(
            "the replicas of partition {id} are changing"
        )));
    }
    let inside = *at > partition.start && partition.end.as_ref().is_none_or(|end| at < end);
    if !inside || !at.is_boundary() {
        return Err(unfit(format!("partition {id} cannot be split there")));
    }
    let split = Split {
        id: IntentId::new(state.head.next.intent),
        partition: id,
        child: PartitionId::new(state.head.next.partition),
        at: at.clone(),
    };
    state.head.next.intent += 1;
    state.head.next.partition += 1;
    state.set(keys::split(id), &split)?;
    Ok(RootReply::Split(split))
}

pub(super) fn end(
    state: &mut State<'_, '_>,
    id: PartitionId,
    split: IntentId,
) -> Result<RootReply, ApplyError> {
    let ended = || ApplyError::from(RootRefusal::IntentEnded(split));
    let running = running(state, id)?.filter(|one| one.id == split);
    let Split { child, at, .. } = running.ok_or_else(ended)?;
    let parent = state.load::<Partition>(&keys::partition(id))?;
    let parent = parent.ok_or_else(ended)?;
    // Mirrors the epoch and ranges that the partition set when it transferred the range.
    let epoch = parent.epoch.next();
    let given = Partition {
        id: child,
        epoch,
        start: at.clone(),
        ..parent.clone()
    };
    let kept = Partition {
        epoch,
        end: Some(at),
        ..parent
    };
    state.set(keys::partition(child), &given)?;
    state.set(keys::partition(id), &kept)?;
    state.unset(keys::split(id))?;
    Ok(RootReply::Done)
}
