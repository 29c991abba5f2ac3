//! Writes the tombstones of copies, and deletes copies from a tier.
//!
//! A member of a pack is only marked. Its bytes go with the pack's last member, or when
//! [`super::repack`] rewrites the pack.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::{RemoteError, TierStore};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::inventory::insist;
use crate::jobs::{JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::tier::format::{self, Component, DELETES_IN_FLIGHT};
use crate::store::tier::pack::{self, Folder, Part, Slots, Table};

/// The folder of the marks. A mark is empty, and named by its pack and a bitmap of slots.
pub(super) const MARKS: &str = "erase/";

/// Writes the tombstone of a released copy. The members of a pack that are released at about the
/// same time share one.
pub(super) async fn release(
    task: &TaskContext,
    tier: RemoteId,
    name: &str,
) -> Result<(), JobError> {
    let Some((pack, slot)) = pack::member(name) else {
        let tier_store = task.store().remotes.owned_tier(tier).await?;
        return Ok((tier_store.write(&Component::Tombstone.object(name), Bytes::new())).await?);
    };
    let write = |items: BTreeMap<u8, Vec<Bytes>>| {
        let slots = items.into_values().flatten().flatten().collect();
        write_tombstones(task, tier, pack, slots)
    };
    let seat = task.seat(format!("{tier}/release/{pack}"), 0);
    Box::pin(seat.fill(&task.store().env, vec![vec![slot].into()], write)).await
}

async fn write_tombstones(
    task: &TaskContext,
    tier: RemoteId,
    pack: &str,
    slots: Slots,
) -> Result<(), JobError> {
    let own = |slot| Component::Tombstone.object(&pack::member_name(pack, slot));
    let mut objects = Vec::from_iter(slots.iter().map(own));
    if objects.len() > 1 {
        objects = vec![pack::shared_tombstone(pack, slots)];
    }
    let write = |object: String| async move {
        let tier_store = task.store().remotes.owned_tier(tier).await?;
        Ok(tier_store.write(&object, Bytes::new()).await?)
    };
    let writes = stream::iter(objects).map(write);
    (writes
        .buffer_unordered(DELETES_IN_FLIGHT)
        .boxed()
        .try_collect())
    .await
}

/// Deletes a copy that nothing may need any more.
pub(super) async fn erase(task: &TaskContext, tier: RemoteId, name: &str) -> Result<(), JobError> {
    let tier_store = task.store().remotes.owned_tier(tier).await?;
    match pack::member(name) {
        Some(member) => mark(task, tier, member, Tombstone::Supplied)
            .await
            .map(drop),
        None => Ok(format::delete_copy(&tier_store, name).await?),
    }
}

/// Deletes a member of a pack if its tombstone is found at the first attempt. Returns whether it
/// did.
pub(super) async fn erase_if_released(
    task: &TaskContext,
    tier: RemoteId,
    name: &str,
) -> Result<bool, JobError> {
    match pack::member(name) {
        Some(member) => mark(task, tier, member, Tombstone::Expected).await,
        None => Ok(false),
    }
}

#[derive(Clone, Copy)]
enum Tombstone {
    /// It is written if it is missing. It keeps the member from being recovered until its erasure.
    Supplied,
    /// Without it, the member is left alone.
    Expected,
}

/// Marks a member that has a tombstone, together with the others of its pack that are deleted now.
async fn mark(
    task: &TaskContext,
    tier: RemoteId,
    (pack, slot): (&str, u8),
    tombstone: Tombstone,
) -> Result<bool, JobError> {
    let write = |items: BTreeMap<u8, Vec<Bytes>>| async move {
        let remotes = &task.store().remotes;
        let folder = Folder::list(&remotes.tier(tier).await?, pack).await?;
        let (mut marked, mut missing) = (Vec::new(), Vec::new());
        for item in items.values().flatten() {
            let (slot, is_supplied) = (item[0], item[1] == Tombstone::Supplied as u8);
            let is_released = folder.released.contains(slot);
            marked.extend((is_released || is_supplied).then_some(slot));
            missing.extend((!is_released && is_supplied).then_some(slot));
        }
        write_tombstones(task, tier, pack, Slots::from_iter(missing)).await?;
        let marked = Slots::from_iter(marked);
        if !marked.is_empty() {
            let mark = format!("{MARKS}{pack}/{}", hex::encode(marked.0));
            (remotes.owned_tier(tier).await?.write(&mark, Bytes::new())).await?;
            delete_pack_if_empty(task, tier, pack).await?;
        }
        Ok(marked)
    };
    let seat = task.seat(format!("{tier}/{MARKS}{pack}"), 0);
    let item = vec![Bytes::from(vec![slot, tombstone as u8])];
    let marked = Box::pin(seat.fill(&task.store().env, item, write)).await?;
    Ok(marked.contains(slot))
}

/// The slots that a mark names.
pub(super) fn marked_by(mark: &str) -> impl Iterator<Item = u8> + use<> {
    Slots::parse(mark.rsplit('/').next().unwrap_or_default()).iter()
}

/// Deletes what remains of a pack whose members are all marked.
pub(super) async fn delete_pack_if_empty(
    task: &TaskContext,
    tier: RemoteId,
    pack: &str,
) -> Result<(), JobError> {
    let marked = MarkedPack::load(task, tier, pack).await?;
    if marked.marks.is_empty() {
        return Ok(());
    }
    match marked.table().await {
        Ok(table) => (marked.delete_if_empty(table.as_ref(), false).await).map(drop),
        Err(error @ TierError::Unavailable(_)) => Err(error.into()),
        // The daily pass deals with these.
        Err(TierError::Damaged(_) | TierError::Offline(_)) => Ok(()),
    }
}

/// A pack, with the marks of its deleted members.
pub(super) struct MarkedPack<'a> {
    pub(super) task: &'a TaskContext,
    pub(super) tier: RemoteId,
    pub(super) tier_store: TierStore,
    pub(super) name: &'a str,
    pub(super) deleted: BTreeSet<u8>,
    marks: Vec<String>,
}

async fn names(tier_store: &TierStore, folder: &str) -> Result<Vec<String>, RemoteError> {
    let listing = tier_store.list(folder, None).map_ok(|listed| listed.name);
    listing.try_collect().await
}

impl<'a> MarkedPack<'a> {
    pub(super) async fn load(
        task: &'a TaskContext,
        tier: RemoteId,
        name: &'a str,
    ) -> Result<Self, JobError> {
        let tier_store = task.store().remotes.tier(tier).await?;
        let marks = names(&tier_store, &format!("{MARKS}{name}")).await?;
        let deleted = marks.iter().flat_map(|mark| marked_by(mark)).collect();
        Ok(Self {
            task,
            tier,
            tier_store,
            name,
            deleted,
            marks,
        })
    }

    /// The pack's members; `None` if neither of its objects was found.
    pub(super) async fn table(&self) -> Result<Option<Table>, TierError> {
        table_of(&self.tier_store, self.name).await
    }

    /// The objects in the pack's folder.
    pub(super) async fn objects(&self) -> Result<Vec<String>, RemoteError> {
        names(&self.tier_store, &pack::folder(self.name)).await
    }

    pub(super) fn has_spare(&self, objects: &[String]) -> bool {
        let spares = [Part::Data, Part::Index].map(|part| part.spare(self.name));
        spares.iter().any(|spare| objects.contains(spare))
    }

    /// Deletes the pack if all its members are deleted, and returns whether it did. Tombstones go
    /// after the members, and marks last, so that an interrupted deletion is repeated.
    ///
    /// A pack with a spare is left to the job that `is_rewriter`, which could write it back.
    pub(super) async fn delete_if_empty(
        &self,
        table: Option<&Table>,
        is_rewriter: bool,
    ) -> Result<bool, JobError> {
        let mut members = table.iter().flat_map(|table| table.slots.keys());
        if !members.all(|slot| self.deleted.contains(slot)) {
            tracing::trace!(target: "guard", "a pack with live members is kept");
            return Ok(false);
        }
        let (name, objects) = (self.name, self.objects().await?);
        if !is_rewriter && self.has_spare(&objects) {
            return Ok(false);
        }
        let parts = [Part::Data, Part::Index].map(|part| [part.spare(name), part.object(name)]);
        let (parts, mut rest): (Vec<_>, Vec<_>) =
            (objects.into_iter()).partition(|object| parts.as_flattened().contains(object));
        if table.is_none() && !parts.is_empty() {
            return Err(JobError::Retry(format!("pack {name} is being written")));
        } else if table.is_none() {
            // The pack was never written or is lost, so other members may have records. Their
            // manifests stay. The tombstones that a repack has left go.
            let manifest = |slot| Component::Manifest.object(&pack::member_name(name, slot));
            let others = (0..=u8::MAX).filter(|slot| !self.deleted.contains(slot));
            let kept = Slots::from_iter(others.filter(|slot| rest.contains(&manifest(*slot))));
            let manifests = BTreeSet::from_iter(kept.iter().map(manifest));
            rest.retain(|object| {
                let mut released = pack::released_by(object).iter();
                !manifests.contains(object) && !released.any(|slot| kept.contains(slot))
            });
        }
        // The index goes last, because the members of archived data cannot be listed without it.
        let (index, data) =
            (parts.into_iter()).partition(|it| it.starts_with(&Part::Index.object(name)));
        let (manifests, tombstones) = rest.into_iter().partition(|it| it.ends_with(".json"));
        for objects in [data, index, manifests, tombstones] {
            self.delete(objects).await?;
        }
        self.delete_marks().await.map(|()| true)
    }

    /// The names of one component of the deleted members.
    pub(super) fn of_deleted(&self, component: Component) -> BTreeSet<String> {
        let object = |slot: &u8| component.object(&pack::member_name(self.name, *slot));
        self.deleted.iter().map(object).collect()
    }

    pub(super) async fn delete_marks(&self) -> Result<(), JobError> {
        self.delete(self.marks.clone()).await
    }

    pub(super) async fn delete(&self, objects: Vec<String>) -> Result<(), JobError> {
        let tier_store = &self.task.store().remotes.owned_tier(self.tier).await?;
        let delete = |object: String| async move { tier_store.delete(&object).await };
        let deletes = stream::iter(objects).map(delete);
        Ok(deletes
            .buffer_unordered(DELETES_IN_FLIGHT)
            .try_collect()
            .await?)
    }
}

/// The members of a pack, from its index or else from its data.
pub(super) async fn table_of(
    tier_store: &TierStore,
    pack: &str,
) -> Result<Option<Table>, TierError> {
    match insist(|| Part::Index.table(tier_store, pack)).await {
        first @ (Ok(None) | Err(TierError::Damaged(_))) => {
            match insist(|| Part::Data.table(tier_store, pack)).await {
                // A corrupted upload was abandoned, but nothing on the tier proves that.
                Err(TierError::Damaged(cause)) if first.is_ok() => {
                    Err(TierError::Damaged(format!(
                        "{cause}, and its pack has no index; if audits a day apart report nothing \
                     else, no version needs that object: delete it on the tier"
                    )))
                }
                data => data?.map_or(first, |table| Ok(Some(table))),
            }
        }
        result => result,
    }
}
