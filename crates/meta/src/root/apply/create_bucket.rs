//! Creates a bucket.

use bytes::Bytes;
use enfilade_placement::BucketId;

use crate::api::command::Versioning;
use crate::api::document::{DocumentEdit, DocumentKey, OBJECT_LOCK};
use crate::api::root::{Bucket, EtagKind, RootRefusal, RootReply};
use crate::root::keys;
use crate::root::state::{ApplyError, State};

use super::begin_delete_bucket::named;
use super::edit_documents;

/// A reused name gets a new id, so that nothing of the former bucket is visible. Partitions
/// assume that a bucket is unversioned, so any other mode starts as pending (PROTOCOLS 6).
pub(super) fn apply(
    state: &mut State<'_, '_>,
    name: &str,
    owner: &str,
    created_ms: u64,
    versioning: Versioning,
    documents: &[(String, Bytes)],
) -> Result<RootReply, ApplyError> {
    if let Some(bucket) = named(state, name)? {
        return Err(RootRefusal::BucketExists(bucket).into());
    }
    if versioning != Versioning::Enabled && documents.iter().any(|(kind, _)| kind == OBJECT_LOCK) {
        return Err(RootRefusal::ObjectLockNeedsVersioning.into());
    }
    let pending = (versioning != Versioning::Off).then_some(versioning);
    let bucket = Bucket {
        id: BucketId::new(state.head.next.bucket),
        name: name.to_owned(),
        owner: owner.to_owned(),
        created_ms,
        revision: 1 + u64::from(pending.is_some()),
        versioning: Versioning::Off,
        deleting: false,
        etag: EtagKind::default(),
        pending,
    };
    state.head.next.bucket += 1;
    state.set(keys::bucket_name(name), &bucket.id)?;
    state.set(keys::bucket(bucket.id), &bucket)?;
    let put = |(kind, body): &(String, Bytes)| {
        DocumentEdit::put(DocumentKey::bucket(bucket.id, kind), body.clone())
    };
    edit_documents::write_all(state, &documents.iter().map(put).collect::<Vec<_>>())?;
    Ok(RootReply::Bucket(bucket))
}
