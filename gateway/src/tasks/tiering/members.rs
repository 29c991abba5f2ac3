//! Learns the state of all members of a pack with a few requests.
//!
//! Such a reading only ever shows that a member is in order. In any doubt, the caller examines the
//! member by itself, with the repeated reads that tell damage from a fault in transit.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::{RemoteError, TierStore};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::check::PackData;
use super::estimate;
use super::manifest::{self, Manifest};
use crate::jobs::{Charge, JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::tier::format::crc64;
use crate::store::tier::pack::{self, Folder, OBJECT_MAX, Part, Slots, Table};
use crate::store::tier::shared::{Members, Places};

/// The fewest members that share a reading. A listing and an index cost as much as 50 small reads,
/// and a member by itself as much as 19.
pub(super) const SHARED_MIN: usize = 3;

/// The most packs that a scan has begun and not finished, at about 150 bytes each: 40 MB for 67
/// million members. It examines the members of further packs one by one.
const OPEN_MAX: usize = 1 << 18;

/// The folder and the index of a pack.
pub(super) struct Reading {
    pub(super) folder: Folder,
    /// The table of the index, unless that is missing or damaged.
    pub(super) table: Option<Table>,
    /// The intact manifests in the index.
    pub(super) indexed: BTreeMap<u8, Manifest>,
}

impl Reading {
    pub(super) async fn of(tier_store: &TierStore, pack: &str) -> Result<Self, TierError> {
        let folder = Folder::list(tier_store, pack).await?;
        let (object, mut index) = (Part::Index.object(pack), Bytes::new());
        if folder.objects.contains_key(&object) {
            index = match tier_store.get_bytes(&object, OBJECT_MAX).await {
                Err(
                    RemoteError::NotFound(_) | RemoteError::Changed(_) | RemoteError::Archived(_),
                ) => index,
                read => read?,
            };
        }
        let table = Part::Index.decode(pack, &index);
        let members = table.as_ref().and_then(|table| table.members(&index));
        let intact = |(slot, (bytes, crc)): (u8, (Bytes, u64))| {
            let found: Manifest = manifest::decode(&bytes).ok()?;
            let is_intact = crc64(&[&bytes]) == crc && found.name == pack::member_name(pack, slot);
            is_intact.then_some((slot, found))
        };
        let indexed = members.into_iter().flatten().filter_map(intact).collect();
        Ok(Self {
            folder,
            table,
            indexed,
        })
    }

    /// The manifest of a member that has neither a tombstone nor a later manifest.
    pub(super) fn unchanged(&self, slot: u8) -> Option<&Manifest> {
        let found = self.indexed.get(&slot);
        found.filter(|it| {
            !self.folder.released.contains(slot) && !self.folder.has_manifest(&it.name)
        })
    }

    /// The slots of all such members.
    pub(super) fn unchanged_slots(&self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(|slot| self.unchanged(*slot).is_some())
    }
}

/// Reads the pack of the copy `name` for all visits that ask at about the same time. Every request
/// is sent after this call began, so the result is as recent as the member's own would be. `None`
/// if too few ask, or the copy is no member.
pub(super) async fn read_together(
    task: &TaskContext,
    (tier, tier_store): (RemoteId, &TierStore),
    name: &str,
) -> Result<Option<Arc<(Reading, PackData)>>, JobError> {
    let Some((pack, _)) = pack::member(name) else {
        return Ok(None);
    };
    let read = |visits: BTreeMap<u8, Vec<Bytes>>| async move {
        if visits.len() < SHARED_MIN {
            return Ok(None);
        }
        let reading = Reading::of(tier_store, pack).await?;
        let data = PackData::find(tier_store, pack).await?;
        Ok(data.map(|data| Arc::new((reading, data))))
    };
    let seat = task.seat(format!("{tier}/check/{pack}"), 0);
    Box::pin(seat.fill(&task.store().env, Vec::new(), read)).await
}

/// Whether a visit holds money for its part of a shared download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Payment {
    Held,
    /// The download asks the budget itself, because its cost depends on the gaps between members.
    Due,
}

/// Downloads a member together with the others of its pack that the task wants now.
pub(super) async fn download_together(
    task: &TaskContext,
    tier: RemoteId,
    (pack, slot): (&str, u8),
    payment: Payment,
) -> Result<Result<Arc<Members>, TierError>, JobError> {
    let afford = |charge: Charge| async move {
        match payment {
            Payment::Held => Ok(None),
            Payment::Due => task.afford(tier, |_| charge).await.map(Some),
        }
    };
    let download = |visits: BTreeMap<u8, Vec<Bytes>>| async move {
        let slots = visits.into_values().flatten().collect::<Vec<_>>().concat();
        let hold = afford(estimate::table()).await?;
        let places = match Places::find(task.store(), tier, pack, &slots).await {
            Ok(places) => places,
            Err(error) => return Ok(Err(error)),
        };
        if let Some(hold) = hold {
            hold.finish();
        }
        let hold = afford(estimate::requests(&places.spans())).await?;
        let members = places.download(task.store()).await;
        if let (Ok(_), Some(hold)) = (&members, hold) {
            hold.finish();
        }
        Ok(members.map(Arc::new))
    };
    let seat = task.seat(format!("{tier}/download/{payment:?}/{pack}"), 0);
    Box::pin(seat.fill(&task.store().env, vec![vec![slot].into()], download)).await
}

/// The members that a scan has found in order before it has reached them, so that it reads each
/// pack once, however their keys are scattered. `T` is what else it keeps of a pack.
///
/// An entry can be as old as the scan, so nothing may be erased on its word.
pub(super) struct Vouchers<T>(Mutex<Packs<T>>);

type Voucher<T> = Option<(Slots, T)>;

struct Packs<T> {
    by_id: HashMap<u128, Arc<OnceCell<Mutex<Voucher<T>>>>>,
    /// The packs without a slot left, which make room for others.
    spent: Vec<u128>,
    limit: usize,
}

impl<T: Copy + Send> Vouchers<T> {
    pub(super) fn new() -> Self {
        Self::with_limit(OPEN_MAX)
    }

    fn with_limit(limit: usize) -> Self {
        let (by_id, spent) = (HashMap::new(), Vec::new());
        Self(Mutex::new(Packs {
            by_id,
            spent,
            limit,
        }))
    }

    /// Returns `Some` once for each member that is in order. The first visit to a pack runs
    /// `examine`, which finds those members.
    pub(super) async fn redeem<'n, F: Future<Output = Result<Voucher<T>, JobError>>>(
        &self,
        name: &'n str,
        examine: impl FnOnce(&'n str) -> F,
    ) -> Result<Option<T>, JobError> {
        let Some((pack, slot)) = pack::member(name) else {
            return Ok(None);
        };
        let id = pack::parse(pack).map(|name| name.id());
        let Some((id, cell)) = id.and_then(|id| Some((id, self.admit(id)?))) else {
            return Ok(None);
        };
        let examine = || async move {
            let voucher = examine(pack).await?.filter(|(slots, _)| !slots.is_empty());
            if voucher.is_none() {
                self.0.lock().spent.push(id);
            }
            Ok::<_, JobError>(Mutex::new(voucher))
        };
        let mut voucher = cell.get_or_try_init(examine).await?.lock();
        let kept = (voucher.as_mut()).and_then(|(slots, kept)| slots.remove(slot).then_some(*kept));
        if voucher.take_if(|(slots, _)| slots.is_empty()).is_some() {
            self.0.lock().spent.push(id);
        }
        Ok(kept)
    }

    fn admit(&self, id: u128) -> Option<Arc<OnceCell<Mutex<Voucher<T>>>>> {
        let mut packs = self.0.lock();
        if packs.by_id.len() >= packs.limit && !packs.by_id.contains_key(&id) {
            let spent = packs.spent.pop()?;
            packs.by_id.remove(&spent);
        }
        Some(Arc::clone(packs.by_id.entry(id).or_default()))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pack_is_examined_once_and_makes_room_only_when_its_members_were_visited() {
        let (vouchers, examined) = (Vouchers::with_limit(2), Cell::new(0));
        let is_vouched = async |pack: u8, slot: u8| {
            let name = format!("{pack:032x}-{:032x}-3-2a-p{slot:03}", 2);
            let examine = |_| async {
                examined.set(examined.get() + 1);
                Ok(Some((Slots::from_iter([0, 9]), ())))
            };
            vouchers.redeem(&name, examine).await.unwrap().is_some()
        };
        assert!(is_vouched(1, 0).await && is_vouched(2, 9).await);
        assert!(!is_vouched(1, 5).await && !is_vouched(3, 0).await);
        assert!(is_vouched(1, 9).await && !is_vouched(1, 5).await);
        assert_eq!(examined.get(), 2);
        assert!(is_vouched(3, 0).await && is_vouched(2, 0).await);
        assert_eq!(examined.get(), 3);
    }
}
