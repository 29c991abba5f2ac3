//! Asks every member for its fragment of a stripe. A read would decode around a silent one.

use std::sync::Arc;

use enfilade_meta::api::key::ObjectKey;
use enfilade_placement::Volume;
use enfilade_storage_node::api::read::{FragmentFault, FragmentRange};
use futures::future::join_all;

use super::hedge::ask_member;
use super::missing::MissingFragments;
use crate::path::Inner;
use crate::path::shape::Shape;

/// Whether each member serves the first byte of its fragment. Missing ones are reported for repair.
pub(in crate::path) async fn is_complete(
    inner: &Inner,
    at: &ObjectKey,
    volume: Arc<Volume>,
    (shape, stripe): (Shape, u32),
) -> bool {
    let range = FragmentRange {
        stripe,
        offset: 0,
        len: 1,
    };
    let members: Vec<usize> = shape.stored().collect();
    let mut reads = Vec::new();
    for member in &members {
        let wanted = (shape.blob, vec![range]);
        reads.push(ask_member(inner, Arc::clone(&volume), *member, wanted));
    }
    let (mut complete, mut fragments) = (true, Vec::new());
    for (member, read) in members.into_iter().zip(join_all(reads).await) {
        let read = read.ok().and_then(|mut reads| reads.pop());
        complete &= matches!(read, Some(Ok(_)));
        if let (Some(Err(FragmentFault::Missing)), Ok(index)) = (read, u8::try_from(member)) {
            fragments.push((index, stripe));
        }
    }
    inner.missing.report(MissingFragments {
        at: at.clone(),
        volume: volume.id,
        blob: shape.blob,
        fragments,
    });
    complete
}
