//! Repairs individual fragments of one blob.

use enfilade_meta::api::record::{Blob, Extent, Place};
use enfilade_placement::BlobId;

use super::{RepairError, ShardRepair};
use crate::agent::Context;
use crate::agent::gc::orphans::drop_outside;
use crate::api::Owner;
use crate::api::read::InventoryBlob;
use crate::api::shape::Shape;
use crate::rebuild::{OwnerLookup, Rebuild, RebuildError, Sources, Subject};

/// The reference state of a blob.
enum Reference {
    /// The blob is referenced; carries its record and owner.
    Held(Box<Blob>, Owner),
    /// The blob was committed and is no longer referenced.
    Dead,
    /// The blob is unreferenced: either dead or not yet committed.
    Not(Box<Owner>),
    /// No member holds the blob, so its owner is unknown.
    Nowhere,
}

impl ShardRepair {
    /// Repairs the given stripes of a blob that its committed extents place in this shard, and
    /// deletes the stripes outside those extents (PROTOCOLS 13).
    pub(super) async fn repair_blob(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        id: BlobId,
        runs: &[(u32, u32)],
    ) -> Result<(), RepairError> {
        let (engine, key) = (&self.target.engine, self.target.key);
        let here = self.here(id).await?;
        let (blob, owner) = match self.reference(context, id, here.as_ref()).await? {
            // Lost, or deleted everywhere. The node that deletes a blob removes its ledger rows.
            Reference::Nowhere => return Err(RepairError::Nowhere(id)),
            Reference::Held(blob, owner) => (blob, owner),
            // Nothing needs repair. Stop reporting its corrupt fragments until it is deleted.
            Reference::Dead => {
                context.ledger.set_aside(engine.id(), key, id);
                return Ok(());
            }
            // The log records corrupt fragments durably, so they are reported again if the blob is
            // committed later. Missing fragments are recorded only in the ledger.
            Reference::Not(owner) => {
                let known = |run: &(u32, u32)| {
                    let bad = here.iter().flat_map(|here| &here.bad);
                    bad.filter(|stripe| (run.0..=run.1).contains(*stripe))
                        .count() as u64
                        == u64::from(run.1 - run.0) + 1
                };
                if !runs.iter().all(known) {
                    let blob = (id, owner);
                    return self.repair_unreferenced(context, rebuild, blob, runs).await;
                }
                context.ledger.set_aside(engine.id(), key, id);
                return Ok(());
            }
        };
        let extents = self.extents(&blob);
        let wanted = runs.iter().flat_map(|run| inside(*run, &extents));
        let wanted: Vec<(u32, u32)> = wanted.collect();
        self.prove(context, rebuild, &blob, &wanted).await?;
        let marked = here.map(|here| here.bad).unwrap_or_default();
        let subject = (&*blob, &owner);
        match self.restore(context, rebuild, subject, &wanted).await {
            Err(few @ RepairError::Rebuild(RebuildError::TooFew { .. })) => {
                let sources =
                    Box::pin(self.proven_sources(context, rebuild, &blob, &wanted, &marked));
                let sources = sources.await?.ok_or(few)?;
                self.restore_from(&sources, rebuild, subject, &wanted)
                    .await?;
                tracing::info!(?key, blob = %id, "salvaged fragments that were marked as corrupt");
            }
            other => other?,
        }
        // Not only this member's extents: the others of a shortened blob still need their rows.
        let Place::Striped { extents, .. } = &blob.place else {
            return drop_outside(context, engine, key, id, &[]).await;
        };
        drop_outside(context, engine, key, id, extents).await
    }

    /// Like [`Self::repair_blob`], for a blob of which the shard holds nothing and whose record was
    /// read earlier. It may have died since, so a failure is left to the full procedure.
    pub(super) async fn add_blob(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        (blob, owner): &(Blob, Owner),
        runs: &[(u32, u32)],
    ) -> Result<(), RepairError> {
        let extents = self.extents(blob);
        let wanted = Vec::from_iter(runs.iter().flat_map(|run| inside(*run, &extents)));
        match self.restore(context, rebuild, (blob, owner), &wanted).await {
            Ok(()) => Ok(()),
            Err(_) => self.repair_blob(context, rebuild, blob.id, runs).await,
        }
    }

    /// Rebuilds inclusive runs of a referenced blob's stripes.
    async fn restore(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        (blob, owner): (&Blob, &Owner),
        runs: &[(u32, u32)],
    ) -> Result<(), RepairError> {
        let sources = self
            .sources
            .avoiding(self.listed_of(context, blob.id).await?);
        self.restore_from(&sources, rebuild, (blob, owner), runs)
            .await
    }

    async fn restore_from(
        &self,
        sources: &Sources,
        rebuild: &Rebuild,
        (blob, owner): (&Blob, &Owner),
        runs: &[(u32, u32)],
    ) -> Result<(), RepairError> {
        let subject = Subject { blob, owner };
        for &(first, last) in runs {
            let work = rebuild.restore(&self.target, sources, &subject, first..=last);
            let rebuilt = work.await?.rebuilt;
            let (key, blob) = (self.target.key, blob.id);
            tracing::debug!(?key, %blob, first, last, rebuilt, "rebuilt fragments");
        }
        Ok(())
    }

    /// This shard's inventory entry for a blob.
    pub(super) async fn here(&self, id: BlobId) -> Result<Option<InventoryBlob>, RepairError> {
        let Some(before) = id.get().checked_sub(1) else {
            return Ok(None);
        };
        let after = Some(BlobId::new(before));
        let (blobs, _) = self
            .target
            .engine
            .inventory(self.target.key, after, 1)
            .await?;
        Ok(blobs.into_iter().find(|held| held.blob == id))
    }

    /// Asks the owning partition whether it references a blob (PROTOCOLS 20).
    async fn reference(
        &self,
        context: &Context,
        id: BlobId,
        here: Option<&InventoryBlob>,
    ) -> Result<Reference, RepairError> {
        let owner = match here.and_then(|here| here.owner.clone()) {
            Some(owner) => owner,
            None => match self.sources.owner(id).await {
                OwnerLookup::Owner(owner) => owner,
                OwnerLookup::Nowhere if here.is_none() => {
                    return self.reference_of_unheld(context, id).await;
                }
                // Only a record can settle it now: a silent member may have a commit mark.
                OwnerLookup::Nowhere | OwnerLookup::Unsure => {
                    let unknown = || RepairError::OwnerUnknown(id);
                    let owner = context.ledger.owner(id).ok_or_else(unknown)?;
                    let blob = context.metadata.blob(&owner.at, id).await?;
                    return Ok(Reference::Held(Box::new(blob.ok_or_else(unknown)?), owner));
                }
            },
        };
        if let Some(blob) = context.metadata.blob(&owner.at, id).await? {
            return Ok(Reference::Held(Box::new(blob), owner));
        }
        // A commit mark proves that the blob was once referenced.
        if here.is_some_and(|here| here.committed) {
            return Ok(Reference::Dead);
        }
        if !self.is_marked(id).await {
            return Ok(Reference::Not(Box::new(owner)));
        }
        // The commit may have happened after the first lookup.
        Ok(match context.metadata.blob(&owner.at, id).await? {
            Some(blob) => Reference::Held(Box::new(blob), owner),
            None => Reference::Dead,
        })
    }

    /// The reference state of a blob of which no member holds anything.
    async fn reference_of_unheld(
        &self,
        context: &Context,
        id: BlobId,
    ) -> Result<Reference, RepairError> {
        let Some(owner) = context.ledger.owner(id) else {
            // An entry can arrive after its blob was dropped, as with a flip.
            let is_overdue = context.ledger.is_overdue(id, context.now());
            return Ok(match is_overdue && context.census.is_unnamed(id) {
                true => Reference::Dead,
                false => Reference::Nowhere,
            });
        };
        Ok(match context.metadata.blob(&owner.at, id).await? {
            // The members have dropped stripes that the upload wrote again in another volume.
            Some(blob) if self.extents(&blob).is_empty() => Reference::Held(Box::new(blob), owner),
            None if self.is_gone(context, id, &owner).await? => Reference::Dead,
            _ => Reference::Nowhere,
        })
    }

    /// Whether another member has a commit mark for a blob.
    async fn is_marked(&self, id: BlobId) -> bool {
        let after = id.get().checked_sub(1).map(BlobId::new);
        let others = self.sources.hear(after, 1).await.blobs;
        others.iter().any(|held| held.blob == id && held.committed)
    }

    /// Whether a blob that was unreferenced earlier is now known to be dead: every member has
    /// deleted it and its owner does not reference it. Deleting a blob removes its ledger rows, but
    /// this one had none at the time.
    pub(super) async fn is_gone(
        &self,
        context: &Context,
        id: BlobId,
        owner: &Owner,
    ) -> Result<bool, RepairError> {
        let here = self.here(id).await?;
        if here.is_some() || self.sources.owner(id).await != OwnerLookup::Nowhere {
            return Ok(false);
        }
        Ok(context.metadata.blob(&owner.at, id).await?.is_none())
    }

    /// The extents of a blob that have fragments in this shard.
    pub(super) fn extents(&self, blob: &Blob) -> Vec<Extent> {
        let member = usize::from(self.target.key.member);
        let stores = Shape::of(blob).is_some_and(|shape| shape.stores(member));
        match &blob.place {
            Place::Striped { extents, .. } if stores => {
                let here = |extent: &&Extent| extent.volume == self.volume.id;
                extents.iter().filter(here).copied().collect()
            }
            Place::Striped { .. } | Place::Inline => Vec::new(),
        }
    }
}

/// The parts of an inclusive run of stripes that lie inside the extents.
fn inside((first, last): (u32, u32), extents: &[Extent]) -> Vec<(u32, u32)> {
    let part = |extent: &Extent| {
        let end = extent.first_stripe.checked_add(extent.stripes)?;
        let part = (
            first.max(extent.first_stripe),
            last.min(end.checked_sub(1)?),
        );
        (part.0 <= part.1).then_some(part)
    };
    extents.iter().filter_map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_placement::VolumeId;

    #[test]
    fn the_parts_of_a_run_in_extents_are_found() {
        let extent = |first_stripe, stripes| Extent {
            volume: VolumeId::new(1),
            first_stripe,
            stripes,
        };
        let extents = [extent(0, 3), extent(5, 2), extent(9, 0)];
        assert_eq!(inside((0, 20), &extents), [(0, 2), (5, 6)]);
        assert_eq!(inside((2, 5), &extents), [(2, 2), (5, 5)]);
        assert_eq!(inside((3, 4), &extents), []);
        assert_eq!(inside((6, 6), &extents), [(6, 6)]);
    }
}
