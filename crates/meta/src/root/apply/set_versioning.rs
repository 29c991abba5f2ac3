//! Changes a bucket's versioning mode in two phases (PROTOCOLS 6).

use enfilade_placement::BucketId;

use crate::api::command::Versioning;
use crate::api::root::{Bucket, RootRefusal, RootReply};
use crate::root::keys;
use crate::root::state::{ApplyError, State, not_found};

use super::begin_delete_bucket::named;
use super::edit_documents::check_may_suspend;

/// A request for the change already in progress gets the same reply, so its sender can drive it
/// too.
pub(super) fn begin(
    state: &mut State<'_, '_>,
    name: &str,
    versioning: Versioning,
) -> Result<RootReply, ApplyError> {
    let found = named(state, name)?;
    let mut bucket = found.ok_or_else(|| not_found(format!("bucket: {name}")))?;
    if versioning != Versioning::Enabled {
        check_may_suspend(state, bucket.id)?;
    }
    let other = bucket.pending.is_some_and(|pending| pending != versioning);
    if bucket.deleting || other {
        return Err(RootRefusal::BucketBusy.into());
    }
    if bucket.pending.is_none() && bucket.versioning != versioning {
        bucket.pending = Some(versioning);
        bucket.revision += 1;
        state.set(keys::bucket(bucket.id), &bucket)?;
    }
    Ok(RootReply::Bucket(bucket))
}

/// Begins a change to the present mode, unless a change has superseded `revision` already.
pub(super) fn renew(
    state: &mut State<'_, '_>,
    id: BucketId,
    revision: u64,
) -> Result<RootReply, ApplyError> {
    let found = state.load::<Bucket>(&keys::bucket(id))?;
    let mut bucket = found.ok_or_else(|| not_found(format!("bucket: {id}")))?;
    let is_due = bucket.revision <= revision;
    if bucket.deleting || (is_due && bucket.pending.is_some()) {
        return Err(RootRefusal::BucketBusy.into());
    }
    if is_due {
        bucket.pending = Some(bucket.versioning);
        bucket.revision += 1;
        state.set(keys::bucket(id), &bucket)?;
    }
    Ok(RootReply::Bucket(bucket))
}

/// A bucket that was ever versioned keeps its versions: off becomes suspended, as in the
/// partitions.
pub(super) fn end(
    state: &mut State<'_, '_>,
    id: BucketId,
    revision: u64,
) -> Result<RootReply, ApplyError> {
    let found = state.load::<Bucket>(&keys::bucket(id))?;
    let mut bucket = found.ok_or_else(|| not_found(format!("bucket: {id}")))?;
    let Some(pending) = bucket.pending.filter(|_| bucket.revision == revision) else {
        return Err(RootRefusal::BucketBusy.into());
    };
    bucket.versioning = match (bucket.versioning, pending) {
        (Versioning::Enabled | Versioning::Suspended, Versioning::Off) => Versioning::Suspended,
        (_, pending) => pending,
    };
    bucket.pending = None;
    state.set(keys::bucket(id), &bucket)?;
    Ok(RootReply::Bucket(bucket))
}
