//! Splits a partition, in two steps: the order, and its end (PROTOCOLS 5).
//!
//! Between them the partition's leader divides it, and parent and child have the same replicas: so
//! these do not change meanwhile, and no split begins while they do.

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

/// The split of a partition that is under way.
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
    // As the partition itself has them since it gave the range away.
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
