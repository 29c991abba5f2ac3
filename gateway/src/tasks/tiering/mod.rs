//! Copies of versions on tiers: writing, recalling and deleting them.
//!
//! `place` decides the steps that bring a version to a goal; `upload` and `recall` move the
//! bytes. `manifest` describes the copies, `describe` keeps that current, and `handlers` connects
//! all this to jobs and queues. `archive` restores offline copies, and `erase` and `repack` delete
//! copies. `repair` replaces corrupt local data from them. `members` lets those in a pack share
//! their requests. The format of chunks and packs, and reads, are in `store::tier`.

mod archive;
pub(crate) mod audit;
mod check;
mod describe;
mod erase;
mod estimate;
mod handlers;
mod inventory;
mod locks;
pub(crate) mod manifest;
mod members;
mod moves;
mod place;
mod recall;
pub(crate) mod recover;
mod repack;
mod repair;
pub mod rules;
mod sweep;
#[cfg(test)]
mod tests;
pub(crate) mod undone;
mod upload;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_meta::api::root::Bucket;
use enfilade_placement::{BucketId, Stamp};
use enfilade_remote::{RemoteError, TierStore};

pub(crate) use self::archive::await_online;
pub(crate) use self::describe::{describe_bucket, refresh_descriptions, sync_manifest};
pub(crate) use self::handlers::handler;
pub(crate) use self::place::{Goal, Local, Version, drop_copies, place, place_publishing};
pub use self::undone::undone_after;
pub(crate) use self::upload::is_abandoned;
use crate::jobs::JobError;
use crate::path::types::TierError;
use crate::store::Store;
use crate::store::tier::format;
use crate::store::tier::pack::{self, Part};
pub use crate::store::tier::transfers::UPLOAD_MEMORY;

/// Reads a version again, and whether it is the newest of its key. `None` if it was deleted.
pub(crate) async fn reload(
    store: &Store,
    at: &ObjectKey,
    stamp: Stamp,
) -> Result<Option<(ObjectRecord, bool)>, MetadataError> {
    let found = fetch(store, at, stamp).await?;
    Ok(found.map(|(found, current)| (found.record, current)))
}

/// As [`reload`], with the version's inline bytes.
pub(crate) async fn fetch(
    store: &Store,
    at: &ObjectKey,
    stamp: Stamp,
) -> Result<Option<(FetchedObject, bool)>, MetadataError> {
    match store.metadata.object(at, None).await? {
        Some(newest) if newest.record.stamp == stamp => Ok(Some((newest, true))),
        _ => {
            let found = store.metadata.object(at, Some(stamp.into())).await?;
            Ok(found.map(|found| (found, false)))
        }
    }
}

/// The bucket with this id; `None` if it was deleted.
pub(crate) async fn find_bucket(
    store: &Store,
    id: BucketId,
) -> Result<Option<Bucket>, MetadataError> {
    if let Some(bucket) = store.view.bucket(id) {
        return Ok(Some(bucket));
    }
    store.view.refresh().await?;
    Ok(store.view.bucket(id))
}

/// A version's copy on `tier` in the given state.
fn copy_in(record: &ObjectRecord, tier: RemoteId, state: CopyState) -> Option<&RemoteCopy> {
    let mut copies = record.residency().copies.iter();
    copies.find(|copy| copy.remote == tier && copy.state == state)
}

/// The path of a copy's manifest below the root of its tier, or of the index of its pack.
pub fn manifest_path(copy: &str) -> String {
    match pack::member(copy) {
        Some((pack, _)) => Part::Index.object(pack),
        None => format::Component::Manifest.object(copy),
    }
}

/// Checks that a tier has the first chunk of a copy. An empty version has no data to lose.
///
/// # Errors
/// `NotFound` if the chunk is gone; others if the tier fails.
pub async fn find_copy(tier_store: &TierStore, copy: &str) -> Result<(), RemoteError> {
    if format::CopyName::parse(copy).is_none_or(|name| name.chunks == 0) {
        return Ok(());
    }
    let found = format::find(tier_store, copy, format::Component::Chunk(0)).await;
    found.map_err(|error| match error {
        TierError::Damaged(cause) => RemoteError::NotFound(cause),
        error => RemoteError::Unavailable(error.to_string()),
    })
}

fn contended(key: &str) -> JobError {
    JobError::Retry(format!("{key:?} changed repeatedly while it was moved"))
}
