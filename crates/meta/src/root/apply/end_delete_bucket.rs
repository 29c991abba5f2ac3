//! Completes or rolls back the deletion of a bucket (PROTOCOLS 6).

use enfilade_placement::BucketId;

use crate::api::root::{Bucket, RootRefusal, RootReply};
use crate::root::keys;
use crate::root::state::{ApplyError, State, not_found};

use super::edit_documents;

pub(super) fn apply(
    state: &mut State<'_, '_>,
    id: BucketId,
    revision: u64,
    empty: bool,
) -> Result<RootReply, ApplyError> {
    let found = state.load::<Bucket>(&keys::bucket(id))?;
    let mut bucket = found.ok_or_else(|| not_found(format!("bucket: {id}")))?;
    if !bucket.deleting || bucket.revision != revision {
        return Err(RootRefusal::BucketBusy.into());
    }
    if empty {
        state.unset(keys::bucket_name(&bucket.name))?;
        state.unset(keys::bucket(id))?;
        edit_documents::delete_of_bucket(state, id)?;
        return Ok(RootReply::Done);
    }
    bucket.deleting = false;
    bucket.revision += 1;
    state.set(keys::bucket(id), &bucket)?;
    Ok(RootReply::Bucket(bucket))
}
