//! Compares the contents of drives with the metadata. After a restore, each may contain blobs that
//! the other lacks (PROTOCOLS 9).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::record::Layout;
use enfilade_meta::api::restore::{FoundQuery, FoundShard};
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::{MetadataClient, Result as MetadataResult};
use enfilade_placement::{
    BlobId, BucketId, DriveId, Epoch, PartitionId, Profile, Volume, VolumeId,
};
use enfilade_storage_node::api::read::{InventoryBlob, InventoryPage, InventoryRequest};
use enfilade_storage_node::api::shape::Shape;
use enfilade_storage_node::api::{Nodes, Owner, ShardAddress};
use futures::future::join_all;
use futures::stream::{self, StreamExt as _};

use crate::lost_volumes::is_given_up;
use crate::model::extents::BlobPlace;
use crate::model::recovery::{GoneBlob, NewerBlob, NewerCursor, NewerPage};

/// Blobs per inventory page.
const BLOBS: u32 = 500;
/// The maximum number of shards per volume: its members, and copies left behind by moves.
const SHARDS: u32 = 1000;
/// Concurrent record and blob lookups.
const CONCURRENCY: usize = 32;
/// The limit for reading a volume's dead blobs; above the length of any garbage queue.
const DEAD_MAX: usize = 1 << 20;

/// Queries drives for their blobs and compares them with the metadata.
pub struct Inventory {
    /// The root state, for the topology, buckets and partitions.
    pub view: RootView,
    pub metadata: Arc<dyn MetadataClient>,
    /// The storage nodes that serve the drives.
    pub nodes: Arc<dyn Nodes>,
}

#[derive(Debug, Clone, Copy)]
struct ShardLocation {
    drive: DriveId,
    volume: VolumeId,
    member: u8,
    epoch: Epoch,
}

impl Inventory {
    /// Reads the next blobs of a shard. Returns `None` if its drive does not respond.
    async fn page(
        &self,
        at: ShardLocation,
        after: Option<BlobId>,
        limit: u32,
    ) -> Option<InventoryPage> {
        let drive = self.view.topology.drives.get(&at.drive)?;
        let node = self.nodes.node(drive.enclosure)?;
        let at = ShardAddress {
            cluster: self.view.cluster,
            incarnation: self.view.incarnation,
            drive: drive.id,
            generation: drive.generation,
            volume: at.volume,
            epoch: at.epoch,
            member: at.member,
        };
        let request = InventoryRequest { at, after, limit };
        node.inventory(request).await.ok()
    }

    /// Lists blobs on drives that no record references, ordered by volume and blob.
    ///
    /// # Errors
    /// When the metadata service is unavailable.
    pub async fn newer(&self, from: Option<NewerCursor>) -> MetadataResult<NewerPage> {
        let (first, after) = match from {
            None => (0, None),
            Some(from) => (from.volume, from.blob.and_then(|blob| blob.parse().ok())),
        };
        let before = first.checked_sub(1).map(VolumeId::new);
        let query = FoundQuery {
            after: before.map(|volume| (volume, u8::MAX, DriveId::new(u128::MAX))),
            limit: SHARDS,
        };
        let found = self.metadata.found_shards(query).await?;
        let Some(volume) = found.first().map(|(_, shard)| shard.volume) else {
            return Ok(NewerPage::default());
        };
        let place = |(drive, shard): &(DriveId, FoundShard)| ShardLocation {
            drive: *drive,
            volume,
            member: shard.member,
            epoch: shard.epoch,
        };
        let shards = Vec::from_iter(found.iter().filter(|(_, shard)| shard.volume == volume));
        let after = after.filter(|_| volume.get() == first);
        let asks = shards
            .iter()
            .map(|shard| self.page(place(shard), after, BLOBS));
        let pages = join_all(asks).await;
        let silent = pages.iter().filter(|page| page.is_none()).count();
        let known = self.metadata.volumes(&[volume]).await?.pop();
        let pages = shards
            .iter()
            .zip(pages)
            .filter_map(|((drive, shard), page)| {
                let is_member =
                    |known: &Volume| known.member_of(*drive) == Some(shard.member.into());
                Some((known.as_ref().is_none_or(is_member), page?))
            });
        let (held, end) = merged(pages.collect());
        let blobs = self.unnamed((volume, known.is_some()), held).await?;
        let next = match end {
            Some(end) => (volume.get(), Some(end.to_string())),
            None => (volume.get().saturating_add(1), None),
        };
        let (volume, blob) = next;
        Ok(NewerPage {
            blobs,
            silent,
            next: Some(NewerCursor { volume, blob }),
        })
    }

    /// Selects the blobs of a volume that are neither referenced nor queued for garbage collection.
    /// A record does not count if the root state lacks the volume, because it cannot be read.
    async fn unnamed(
        &self,
        (volume, is_known): (VolumeId, bool),
        held: BTreeMap<BlobId, StoredBlob>,
    ) -> MetadataResult<Vec<NewerBlob>> {
        let look = |(blob, held): (BlobId, StoredBlob)| {
            let owner = held.owner.clone()?;
            Some(async move {
                let named = self.metadata.blob(&owner.at, blob).await?;
                Ok((named.is_none() || !is_known).then_some((blob, owner, held)))
            })
        };
        let looks: Vec<_> = held.into_iter().filter_map(look).collect();
        let looked: Vec<MetadataResult<_>> =
            stream::iter(looks).buffered(CONCURRENCY).collect().await;
        let mut unnamed = Vec::new();
        for found in looked {
            unnamed.extend(found?);
        }
        if unnamed.is_empty() {
            return Ok(Vec::new());
        }
        let mut dead = BTreeSet::new();
        for partition in self.view.partitions.keys() {
            dead.extend(self.dead(*partition, volume).await?);
        }
        let newer = unnamed
            .into_iter()
            .filter(|(blob, ..)| !dead.contains(blob));
        let show = |(blob, owner, held): (BlobId, Owner, StoredBlob)| NewerBlob {
            partition: self
                .view
                .partition_of(owner.at.row_prefix().as_bytes())
                .map(|one| one.id)
                .unwrap_or_default(),
            bucket: self.bucket(owner.at.bucket),
            key: owner.at.key,
            part: owner.upload.is_some(),
            blob: blob.to_string(),
            volume: volume.get(),
            stored: held.stored,
            committed: held.is_committed,
        };
        Ok(newer.map(show).collect())
    }

    async fn dead(&self, partition: PartitionId, volume: VolumeId) -> MetadataResult<Vec<BlobId>> {
        self.metadata.dead(partition, volume, DEAD_MAX).await
    }

    /// The name of a bucket, or else its id.
    pub fn bucket(&self, id: BucketId) -> String {
        let mut buckets = self.view.buckets.values();
        let known = buckets.find(|bucket| bucket.id == id);
        known.map_or_else(|| id.to_string(), |bucket| bucket.name.clone())
    }

    /// The owner of a blob in a volume, if a member knows it.
    pub async fn owner_of(&self, volume: &Volume, blob: BlobId) -> Option<Owner> {
        let shape = Shape {
            blob,
            profile: volume.profile,
            layout: Layout::Full,
        };
        let mut held = self.members(volume, shape).await.into_iter().flatten();
        held.find_map(|held| held.owner)
    }

    /// Selects the referenced blobs that have lost stripes.
    ///
    /// # Errors
    /// When the metadata service is unavailable.
    pub async fn gone(&self, bucket: &str, named: &[BlobPlace]) -> MetadataResult<Vec<GoneBlob>> {
        let extents = named.iter().flat_map(|blob| &blob.extents);
        let ids: BTreeSet<VolumeId> = extents.map(|extent| VolumeId::new(extent.volume)).collect();
        let ids: Vec<VolumeId> = ids.into_iter().collect();
        let volumes = self.metadata.volumes(&ids).await?;
        let volumes: BTreeMap<VolumeId, Volume> = volumes
            .into_iter()
            .map(|volume| (volume.id, volume))
            .collect();
        let looks: Vec<_> = named
            .iter()
            .map(|blob| self.look(bucket, blob, &volumes))
            .collect();
        let looked = stream::iter(looks).buffered(CONCURRENCY);
        Ok(looked.filter_map(std::future::ready).collect().await)
    }

    /// Counts the lost stripes of a blob. Returns `None` if there are none.
    async fn look(
        &self,
        bucket: &str,
        named: &BlobPlace,
        volumes: &BTreeMap<VolumeId, Volume>,
    ) -> Option<GoneBlob> {
        let blob: BlobId = named.blob.parse().ok()?;
        let (k, m) = (u8::try_from(named.k).ok()?, u8::try_from(named.m).ok()?);
        let shape = Shape {
            blob,
            profile: Profile::new(k, m).ok()?,
            layout: match named.shortened {
                true => Layout::Shortened,
                false => Layout::Full,
            },
        };
        let (mut stripes, mut gone, mut silent) = (0, 0, 0);
        for extent in &named.extents {
            let mut there = vec![0; extent.stripes as usize];
            stripes += there.len();
            if let Some(volume) = volumes.get(&VolumeId::new(extent.volume)) {
                for held in self.members(volume, shape).await {
                    match held {
                        None => silent += 1,
                        Some(held) => count(&held, extent.first_stripe, &mut there),
                    }
                }
            }
            gone += there
                .iter()
                .filter(|count| **count < shape.needed())
                .count();
        }
        (gone > 0).then(|| GoneBlob {
            bucket: bucket.to_owned(),
            key: named.key.clone(),
            version_id: named.version_id.clone(),
            blob: named.blob.clone(),
            bytes: named.bytes,
            stripes,
            gone,
            silent,
        })
    }

    /// Reads the blob's inventory entry from each member that stores its fragments. The entry is
    /// `None` for a member that is vacant, or does not respond and has not been given up.
    async fn members(&self, volume: &Volume, shape: Shape) -> Vec<Option<InventoryBlob>> {
        let before = shape.blob.get().checked_sub(1).map(BlobId::new);
        let asks = shape.stored().map(|member| async move {
            let place = ShardLocation {
                drive: volume.members.get(member).copied()??,
                volume: volume.id,
                member: u8::try_from(member).ok()?,
                epoch: volume.epoch,
            };
            let is_lost = is_given_up(&self.view, place.drive);
            let page = self.page(place, before, 1).await;
            let page = page.or_else(|| is_lost.then(InventoryPage::default))?;
            let mut blobs = page.blobs.into_iter();
            let nothing = InventoryBlob {
                blob: shape.blob,
                owner: None,
                committed: false,
                stripes: Vec::new(),
                lens: Vec::new(),
                bad: Vec::new(),
            };
            Some(
                blobs
                    .find(|held| held.blob == shape.blob)
                    .unwrap_or(nothing),
            )
        });
        join_all(asks).await
    }
}

/// The owner and stored size of a blob, summed over the shards of a volume.
#[derive(Debug, Default)]
struct StoredBlob {
    owner: Option<Owner>,
    stored: u64,
    /// The members that hold it.
    members: usize,
    is_committed: bool,
}

/// Merges the pages of several shards up to the last blob that all of them cover. Also returns that
/// blob, or `None` if every page is the last of its shard.
///
/// Each page comes with whether its shard is a member. Only those prove a commit, and not one
/// alone: a shard that a move has left behind, or whose drive was away, may have missed a delete.
fn merged(pages: Vec<(bool, InventoryPage)>) -> (BTreeMap<BlobId, StoredBlob>, Option<BlobId>) {
    let witnesses = pages.iter().filter(|(is_member, _)| *is_member).count();
    let ends = pages.iter().map(|(_, page)| page).filter(|page| page.more);
    let end = ends
        .filter_map(|page| page.blobs.last())
        .map(|held| held.blob)
        .min();
    let mut all: BTreeMap<BlobId, StoredBlob> = BTreeMap::new();
    for (is_member, page) in pages {
        // An entry outlasts the stripes of a failed append, and no garbage is addressed to it.
        let reported = (page.blobs.into_iter()).filter(|held| !held.stripes.is_empty());
        for held in reported.filter(|held| end.is_none_or(|end| held.blob <= end)) {
            let one = all.entry(held.blob).or_default();
            one.stored += held.fragments().map(|(_, len)| u64::from(len)).sum::<u64>();
            one.members += usize::from(is_member);
            one.is_committed |= is_member && held.committed;
            one.owner = one.owner.take().or(held.owner);
        }
    }
    for one in all.values_mut() {
        one.is_committed &= one.members >= witnesses.min(2);
    }
    (all, end)
}

/// Adds a member's intact fragments to the per-stripe counts of the extent that starts at `first`.
fn count(held: &InventoryBlob, first: u32, there: &mut [usize]) {
    let good = held.fragments().map(|(stripe, _)| stripe);
    for stripe in good.filter(|stripe| !held.bad.contains(stripe)) {
        let place = stripe.checked_sub(first).map(|place| place as usize);
        if let Some(count) = place.and_then(|place| there.get_mut(place)) {
            *count += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(blob: u128, stripes: (u32, u32), bad: &[u32]) -> InventoryBlob {
        InventoryBlob {
            blob: BlobId::new(blob),
            owner: None,
            committed: true,
            stripes: vec![stripes],
            lens: vec![(stripes.1 - stripes.0 + 1, 4096)],
            bad: bad.to_vec(),
        }
    }

    fn page(blobs: &[u128], more: bool) -> InventoryPage {
        InventoryPage {
            blobs: blobs.iter().map(|blob| held(*blob, (0, 1), &[])).collect(),
            more,
            ..InventoryPage::default()
        }
    }

    #[test]
    fn shards_are_merged_as_far_as_all_have_told() {
        let pages = [
            page(&[1, 2, 5], true),
            page(&[2, 3], true),
            page(&[9], false),
        ];
        let (all, end) = merged(pages.map(|page| (true, page)).into());
        assert_eq!(end, Some(BlobId::new(3)));
        let stored: Vec<_> = all
            .iter()
            .map(|(id, held)| (id.get(), held.stored))
            .collect();
        assert_eq!(stored, [(1, 8192), (2, 16_384), (3, 8192)]);
        let (all, end) = merged(vec![(true, page(&[1], false)), (true, page(&[9], false))]);
        assert_eq!((all.len(), end), (2, None));
    }

    #[test]
    fn shards_that_are_left_behind_prove_no_commit() {
        let (holds, lacks) = (page(&[1], false), page(&[], false));
        for (holding, lacking, left, is_proven) in [
            (2, 1, 0, true),
            (1, 0, 0, true),
            (1, 2, 1, false),
            (0, 3, 2, false),
            (0, 0, 1, false),
        ] {
            let mut pages = vec![(true, holds.clone()); holding];
            pages.extend(vec![(true, lacks.clone()); lacking]);
            pages.extend(vec![(false, holds.clone()); left]);
            assert_eq!(merged(pages).0[&BlobId::new(1)].is_committed, is_proven);
        }
    }

    #[test]
    fn an_entry_without_fragments_is_no_blob() {
        let mut emptied = page(&[1, 2], false);
        emptied.blobs[0].stripes.clear();
        emptied.blobs[0].lens.clear();
        let (all, _) = merged(vec![(true, emptied); 3]);
        assert_eq!(Vec::from_iter(all.into_keys()), [BlobId::new(2)]);
    }

    #[test]
    fn only_good_fragments_of_the_extent_count() {
        let mut there = vec![0; 4];
        count(&held(1, (0, 7), &[5]), 4, &mut there);
        count(&held(1, (6, 9), &[]), 4, &mut there);
        assert_eq!(there, [1, 0, 2, 2]);
    }
}
