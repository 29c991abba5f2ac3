//! Reads from the other members of a volume, as sources for a rebuild.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::api::root::RootView;
use enfilade_placement::{BlobId, DriveId, Volume};
use futures::future::join_all;

use super::{PeerInventory, RebuildError};
use crate::api::error::ShardError;
use crate::api::read::{
    Completeness, FragmentRange, FragmentRead, InventoryBlob, InventoryPage, InventoryRequest,
    ReadRequest,
};
use crate::api::shape::Shape;
use crate::api::{Cause, Nodes, Owner, ShardAddress, ShardClient};

/// Ranges per request. Keeps both range count and bytes well below a node's limits.
const RANGES_MAX: usize = 1024;

/// The available members of a volume, excluding the one under repair.
#[derive(Clone)]
pub(crate) struct Sources {
    members: Vec<Source>,
    /// The number of members that should hold a shard but are unavailable.
    silent: usize,
    cause: Cause,
    /// Fragments that must not be used, as member and inclusive stripe run.
    avoided: Vec<(usize, (u32, u32))>,
}

#[derive(Clone)]
pub(super) struct Source {
    pub(super) member: usize,
    pub(super) client: Arc<dyn ShardClient>,
    pub(super) at: ShardAddress,
}

/// One member's inventory entry for a blob.
pub(crate) struct Holding {
    pub(crate) member: usize,
    /// `None` if the member has no fragment of the blob.
    pub(crate) held: Option<InventoryBlob>,
    /// Whether the member's inventory is complete.
    pub(crate) complete: bool,
}

/// The result of asking the other members for a blob's owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OwnerLookup {
    /// A member named the owner.
    Owner(Owner),
    /// All members responded, and none has the blob.
    Nowhere,
    /// No member named the owner, but some did not respond or hold the blob without one.
    Unsure,
}

impl Source {
    /// The source for a member, unless it is known to be unavailable.
    pub(super) fn of(
        view: &RootView,
        nodes: &dyn Nodes,
        volume: &Volume,
        member: usize,
        drive: DriveId,
    ) -> Option<Self> {
        let drive = view.topology.drives.get(&drive)?;
        let there = view.topology.is_present(drive.id);
        let client = nodes.node(drive.enclosure).filter(|_| there)?;
        let at = ShardAddress {
            cluster: view.cluster,
            incarnation: view.incarnation,
            drive: drive.id,
            generation: drive.generation,
            volume: volume.id,
            epoch: volume.epoch,
            member: u8::try_from(member).ok()?,
        };
        Some(Self { member, client, at })
    }
}

/// The current copy of a shard that is being moved.
pub(crate) struct Original {
    source: Source,
    cause: Cause,
}

impl Original {
    /// The shard of a member, unless it is known to be unavailable.
    pub(crate) fn of(
        view: &RootView,
        nodes: &dyn Nodes,
        volume: &Volume,
        member: u8,
        cause: Cause,
    ) -> Option<Self> {
        let member = usize::from(member);
        let drive = volume.members.get(member).copied()??;
        let source = Source::of(view, nodes, volume, member, drive)?;
        Some(Self { source, cause })
    }

    /// Lists the shard's blobs after `after`.
    ///
    /// # Errors
    /// If the request to its node fails.
    pub(crate) async fn blobs(
        &self,
        after: Option<BlobId>,
        limit: u32,
    ) -> Result<InventoryPage, ShardError> {
        page(&self.source, after, limit).await
    }

    /// Whether the shard may hold any of a blob's inclusive runs of stripes, corrupt or not.
    ///
    /// # Errors
    /// If the request to its node fails.
    pub(crate) async fn may_hold(
        &self,
        blob: BlobId,
        runs: &[(u32, u32)],
    ) -> Result<bool, ShardError> {
        let before = blob.get().checked_sub(1).map(BlobId::new);
        let page = self.blobs(before, 1).await?;
        let held = page.blobs.iter().filter(|held| held.blob == blob);
        let mut held = held.flat_map(|held| &held.stripes);
        let is_wanted = |run: &(u32, u32)| runs.iter().any(|it| it.0 <= run.1 && run.0 <= it.1);
        Ok(page.knows < Completeness::Referenced || held.any(is_wanted))
    }

    /// Reads and verifies whole fragments of a blob, given as (stripe, length).
    ///
    /// # Errors
    /// If the request to its node fails.
    pub(crate) async fn read(
        &self,
        blob: BlobId,
        fragments: &[(u32, u32)],
    ) -> Result<Vec<FragmentRead>, ShardError> {
        let range = |&(stripe, len): &(u32, u32)| FragmentRange {
            stripe,
            offset: 0,
            len,
        };
        let request = ReadRequest {
            at: self.source.at,
            blob,
            ranges: fragments.iter().map(range).collect(),
            cause: self.cause,
        };
        self.source.client.read(request).await
    }
}

impl Sources {
    /// The members of a volume except `without`.
    pub(crate) fn of(
        view: &RootView,
        nodes: &dyn Nodes,
        volume: &Volume,
        without: u8,
        cause: Cause,
    ) -> Self {
        let (mut members, mut silent) = (Vec::new(), 0);
        for (member, drive) in volume.present() {
            if member == usize::from(without) {
                continue;
            }
            match Source::of(view, nodes, volume, member, drive) {
                Some(source) => members.push(source),
                None => silent += 1,
            }
        }
        Self {
            members,
            silent,
            cause,
            avoided: Vec::new(),
        }
    }

    /// All members of a volume.
    pub(crate) fn all(view: &RootView, nodes: &dyn Nodes, volume: &Volume, cause: Cause) -> Self {
        // No volume has a member with this index.
        Self::of(view, nodes, volume, u8::MAX, cause)
    }

    /// A copy for one blob that skips the given fragments (member and inclusive stripe run).
    /// Fragments in the ledger may be silently corrupt, and would corrupt anything rebuilt from
    /// them.
    pub(crate) fn avoiding(&self, avoided: Vec<(usize, (u32, u32))>) -> Self {
        Self {
            avoided,
            ..self.clone()
        }
    }

    /// Also reads the fragments that are marked as corrupt; see [`Cause::Salvage`].
    pub(super) const fn include_marked(&mut self) {
        self.cause = Cause::Salvage;
    }

    fn avoids(&self, source: &Source, stripe: u32) -> bool {
        let mut avoided = self.avoided.iter();
        avoided.any(|(member, run)| *member == source.member && (run.0..=run.1).contains(&stripe))
    }

    /// Reads exactly as many verified fragments of each stripe as decoding needs. An unreadable
    /// fragment is replaced from another member, for that stripe only.
    pub(super) async fn gather(
        &self,
        shape: Shape,
        stripes: &[(u32, u32)],
    ) -> Result<Vec<Vec<(usize, Bytes)>>, RebuildError> {
        let mut order: Vec<&Source> = self
            .members
            .iter()
            .filter(|source| shape.stores(source.member))
            .collect();
        // Start at a different member for each blob, to spread reads over all drives.
        let turn = usize::try_from(shape.blob.get() % order.len().max(1) as u128).unwrap_or(0);
        order.rotate_left(turn);
        let mut found: Vec<Vec<(usize, Bytes)>> = vec![Vec::new(); stripes.len()];
        let mut tried = vec![0; stripes.len()];
        loop {
            let mut asks: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
            for (place, found) in found.iter().enumerate() {
                for _ in found.len()..shape.needed() {
                    let avoids = |source: &&Source| self.avoids(source, stripes[place].0);
                    while order.get(tried[place]).is_some_and(avoids) {
                        tried[place] += 1;
                    }
                    if tried[place] == order.len() {
                        return Err(RebuildError::TooFew {
                            blob: shape.blob,
                            stripe: stripes[place].0,
                            present: found.len(),
                            needed: shape.needed(),
                        });
                    }
                    asks.entry(tried[place]).or_default().push(place);
                    tried[place] += 1;
                }
            }
            if asks.is_empty() {
                return Ok(found);
            }
            let reads = asks.into_iter().map(|(which, places)| {
                let source = order[which];
                async move {
                    let read = self.read(source, shape.blob, stripes, &places).await;
                    (source.member, places, read)
                }
            });
            for (member, places, read) in join_all(reads).await {
                for (place, read) in places.into_iter().zip(read) {
                    let whole = |bytes: &Bytes| bytes.len() == stripes[place].1 as usize;
                    if let Some(bytes) = read.ok().filter(whole) {
                        found[place].push((member, bytes));
                    }
                }
            }
        }
    }

    /// Reads and verifies every available fragment of the stripes, each with its member.
    pub(super) async fn read_all(
        &self,
        shape: Shape,
        stripes: &[(u32, u32)],
    ) -> Vec<Vec<(usize, Bytes)>> {
        let places: Vec<usize> = (0..stripes.len()).collect();
        let places = &places;
        let stored = self.members.iter().filter(|one| shape.stores(one.member));
        let reads = stored.map(|source| async move {
            let read = self.read(source, shape.blob, stripes, places).await;
            (source.member, read)
        });
        let mut found: Vec<Vec<(usize, Bytes)>> = vec![Vec::new(); stripes.len()];
        for (member, read) in join_all(reads).await {
            for ((found, read), (_, unit)) in found.iter_mut().zip(read).zip(stripes) {
                let whole = |bytes: &Bytes| bytes.len() == *unit as usize;
                found.extend(read.ok().filter(whole).map(|bytes| (member, bytes)));
            }
        }
        found
    }

    /// Reads whole fragments of the stripes at `places`. Returns one result each, or nothing if a
    /// request fails.
    async fn read(
        &self,
        source: &Source,
        blob: BlobId,
        stripes: &[(u32, u32)],
        places: &[usize],
    ) -> Vec<FragmentRead> {
        let mut answers = Vec::with_capacity(places.len());
        for places in places.chunks(RANGES_MAX) {
            let range = |place: &usize| FragmentRange {
                stripe: stripes[*place].0,
                offset: 0,
                len: stripes[*place].1,
            };
            let request = ReadRequest {
                at: source.at,
                blob,
                ranges: places.iter().map(range).collect(),
                cause: self.cause,
            };
            match source.client.read(request).await {
                Ok(read) => answers.extend(read),
                Err(error) => {
                    let (volume, member) = (source.at.volume, source.member);
                    tracing::debug!(%volume, member, %error, "failed to read from repair source");
                    return Vec::new();
                }
            }
        }
        answers
    }

    /// Asks the members for a blob's owner.
    pub(crate) async fn owner(&self, blob: BlobId) -> OwnerLookup {
        let Some(before) = blob.get().checked_sub(1) else {
            return OwnerLookup::Unsure;
        };
        let after = Some(BlobId::new(before));
        let pages = self.members.iter().map(|source| page(source, after, 1));
        let (mut unsure, mut seen) = (self.silent > 0, false);
        for page in join_all(pages).await {
            let Ok(page) = page else {
                unsure = true;
                continue;
            };
            for held in page.blobs.into_iter().filter(|held| held.blob == blob) {
                seen = true;
                if let Some(owner) = held.owner {
                    return OwnerLookup::Owner(owner);
                }
            }
        }
        if unsure || seen {
            OwnerLookup::Unsure
        } else {
            OwnerLookup::Nowhere
        }
    }

    /// The inventory entry for a blob from each member that responds.
    pub(crate) async fn holdings(&self, blob: BlobId) -> Vec<Holding> {
        let Some(before) = blob.get().checked_sub(1) else {
            return Vec::new();
        };
        let after = Some(BlobId::new(before));
        let pages = self.members.iter().map(|source| async move {
            let page = page(source, after, 1).await.ok()?;
            Some(Holding {
                member: source.member,
                held: page.blobs.into_iter().find(|held| held.blob == blob),
                complete: page.knows == Completeness::All,
            })
        });
        join_all(pages).await.into_iter().flatten().collect()
    }

    /// Fetches and merges the members' inventory pages after `after`.
    pub(crate) async fn hear(&self, after: Option<BlobId>, limit: u32) -> PeerInventory {
        let pages = self.members.iter().map(|source| page(source, after, limit));
        let pages = join_all(pages).await.into_iter();
        let members = self.members.iter().map(|source| source.member);
        let members = members.zip(pages.map(Result::ok));
        let told: Vec<(usize, InventoryPage)> = members
            .filter_map(|(member, page)| Some((member, page?)))
            .collect();
        let knows = told.iter().map(|(member, page)| (*member, page.knows));
        let knows = knows.collect();
        let pages: Vec<InventoryPage> = told.into_iter().map(|(_, page)| page).collect();
        let ends = pages.iter().filter(|page| page.more);
        let end = ends
            .filter_map(|page| page.blobs.last())
            .map(|b| b.blob)
            .min();
        let blobs = pages.into_iter().flat_map(|page| page.blobs);
        let told = blobs.filter(|held| end.is_none_or(|end| held.blob <= end));
        PeerInventory {
            blobs: told.collect(),
            end,
            knows,
        }
    }
}

async fn page(
    source: &Source,
    after: Option<BlobId>,
    limit: u32,
) -> Result<InventoryPage, ShardError> {
    let at = source.at;
    let request = InventoryRequest { at, after, limit };
    source.client.inventory(request).await
}
