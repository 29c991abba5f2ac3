//! Builds the data of a pack from the cluster's own drives, which spares a download and a restore.

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::jobs::JobError;
use crate::store::Store;
use crate::store::tier::format::{ChunkEncoder, Trailer, crc64};
use crate::store::tier::pack::{self, Members, PACKED_MAX, Part};
use crate::tasks::tiering::erase::MarkedPack;
use crate::tasks::tiering::fetch;
use crate::tasks::tiering::inventory::IN_FLIGHT;
use crate::tasks::tiering::manifest::{BucketDescription, Manifest};
use crate::tasks::tiering::members::Reading;

/// A version that has local data, and a member as its copy.
type Source = (ObjectKey, FetchedObject);

/// The members that are not deleted, of which it downloads those without local data. `None` if they
/// are more than half, or if any member cannot be read.
pub(super) async fn rebuild(pack: &MarkedPack<'_>) -> Result<Option<Members>, JobError> {
    let (store, name) = (pack.task.store(), pack.name);
    let Reading {
        table, mut indexed, ..
    } = Reading::of(&pack.tier_store, name).await?;
    let Some(table) = table else {
        return Ok(None);
    };
    let live = table
        .slots
        .into_keys()
        .filter(|slot| !pack.deleted.contains(slot));
    let live = Vec::from_iter(live.map(|slot| (slot, indexed.remove(&slot))));
    let locate = |(slot, manifest): (u8, Option<Manifest>)| async move {
        Ok::<_, JobError>((slot, source(store, manifest).await?))
    };
    let located = stream::iter(live).map(locate).buffered(IN_FLIGHT);
    let mut located: Vec<_> = located.boxed().try_collect().await?;
    if 2 * located.iter().filter(|(_, it)| it.is_none()).count() > located.len() {
        return Ok(None);
    }
    // Downloads first, because they fail at once if the pack is offline.
    located.sort_by_key(|(_, source)| source.is_some());
    let read = |(slot, source): (u8, Option<Source>)| async move {
        let bytes = match source {
            Some(source) => encode(store, &pack::member_name(name, slot), source).await,
            None => Part::Data.read(&pack.tier_store, name, slot).await.ok(),
        };
        let crc = bytes.as_ref().map(|bytes| crc64(&[bytes]));
        bytes.zip(crc).map(|member| (slot, member)).ok_or(())
    };
    let members = stream::iter(located).map(read).buffered(IN_FLIGHT);
    Ok(members.boxed().try_collect().await.ok())
}

/// Only the cluster that wrote a pack has the bucket ids in its trailers.
async fn source(store: &Store, manifest: Option<Manifest>) -> Result<Option<Source>, JobError> {
    let Some(manifest) = manifest else {
        return Ok(None);
    };
    let root = store.view.root();
    let mut ids = root.buckets.values().map(|bucket| bucket.id);
    let is_named = |id: &_| BucketDescription::name_of(root.cluster, *id) == manifest.bucket;
    let Some(bucket) = ids.find(is_named) else {
        return Ok(None);
    };
    let at = ObjectKey::new(bucket, manifest.key.as_str());
    let found = fetch(store, &at, manifest.stamp).await?;
    let is_source = |FetchedObject { record, .. }: &FetchedObject| {
        let mut copies = record.residency().copies.iter();
        copies.any(|copy| copy.name == manifest.name)
            && record.is_local()
            && record.stored_len() < PACKED_MAX
    };
    Ok(found
        .map(|(found, _)| found)
        .filter(is_source)
        .map(|found| (at, found)))
}

/// The chunk of the copy `name`, as an upload makes it: from a whole read, which is verified.
async fn encode(store: &Store, name: &str, (at, found): Source) -> Option<Bytes> {
    let (len, stamp) = (found.record.stored_len(), found.record.stamp);
    let mut pieces = store
        .path
        .read(at.clone(), found.into(), 0..len)
        .await
        .ok()?;
    let mut encoder = ChunkEncoder::new(name, len, 0, &at.key);
    while let Some(mut piece) = pieces.try_next().await.ok()? {
        encoder.fill(&mut piece);
        if !piece.is_empty() {
            return None;
        }
    }
    let (bucket, key) = (at.bucket, at.key.clone());
    (encoder.is_full()).then(|| encoder.finish(&Trailer { bucket, key, stamp }))
}
