//! Guards a bucket command against the reuse of the bucket's name.

use enfilade_placement::BucketId;

use crate::api::root::{RootCommand, RootRefusal, RootReply};
use crate::root::keys;
use crate::root::state::{ApplyError, State, not_found};

use super::{begin_delete_bucket, set_versioning};

pub(super) fn apply(
    state: &mut State<'_, '_>,
    expected: &str,
    id: BucketId,
    command: &RootCommand,
) -> Result<RootReply, ApplyError> {
    if state.load(&keys::bucket_name(expected))? != Some(id) {
        return Err(not_found(format!("bucket: {expected}")));
    }
    match command {
        RootCommand::BeginDeleteBucket { name } if name == expected => {
            begin_delete_bucket::apply(state, name)
        }
        RootCommand::SetVersioning { name, versioning } if name == expected => {
            set_versioning::begin(state, name, *versioning)
        }
        _ => Err(RootRefusal::Unfit("the command does not change this bucket".to_owned()).into()),
    }
}
