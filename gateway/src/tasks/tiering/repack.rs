//! The daily job that rewrites a tier's packs without their deleted members.

mod local;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::bugs::Bug;
use enfilade_remote::{Access, RemoteError, TierStore};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};

use super::erase::{MARKS, MarkedPack, marked_by};
use crate::jobs::{Handler, JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::rules::day;
use crate::store::tier::format::{Component, crc64};
use crate::store::tier::pack::{self, Members, OBJECT_MAX, PACK_MAX, Part, Table};

/// The age in days at which a pack that has lost half of its members is rewritten. Such rewrites
/// halve a pack, so together they transfer it about twice.
const SPARSE_DAYS: u32 = 7;

/// Packs that are examined at the same time. Those that are rewritten wait for memory.
const IN_FLIGHT: usize = 8;

/// Downloads of an object whose members do not match their CRCs.
const READS: usize = 4;

/// The ages at which a pack is rewritten. Neither is within its minimum storage period.
#[derive(Clone, Copy)]
struct Ages {
    /// For any deleted member.
    deadline: Duration,
    /// For half of its members.
    sparse: Duration,
}

impl Ages {
    /// Whether a pack has both live and deleted members, and keeps them for now.
    fn defers(self, table: &Table, deleted: &BTreeSet<u8>, now_ms: u64) -> bool {
        let dead = table.slots.keys().filter(|it| deleted.contains(it)).count();
        let age = match 2 * dead >= table.slots.len() {
            true => self.sparse.min(self.deadline),
            false => self.deadline,
        };
        (1..table.slots.len()).contains(&dead)
            && Duration::from_millis(now_ms.saturating_sub(table.written_ms)) < age
    }
}

fn deferred() -> JobError {
    let reason = "a pack is rewritten when half of it is deleted, or after the tier's --erase-days";
    JobError::Waiting(reason.to_owned())
}

pub(super) struct Repack(pub(super) RemoteId);

impl Handler for Repack {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        let Some(tier) = store.remotes.get(self.0).filter(|it| it.is_cloud()) else {
            return Ok(());
        };
        if tier.removing || !store.remotes.confirm_owner(self.0).await? {
            return Ok(());
        }
        let tier_store = store.remotes.owned_tier(self.0).await?;
        let now_ms = task.agreed_ms().await?;
        tier_store.expire_restored(now_ms).await?;
        let (options, location) = (&tier.options, &tier.endpoint.location);
        let days = |days| day(&store.view.documents()).saturating_mul(days);
        let ages = Ages {
            deadline: days(options.erasure_days(location)),
            sparse: days(SPARSE_DAYS.max(options.billed_days(location))),
        };
        let tier_store = &tier_store;
        let visit = |(name, deleted): (String, BTreeSet<u8>)| async move {
            task.pace(0).await;
            let visit = async {
                // Most packs wait for months, and cost one small read a day.
                let table = Part::Index.table(tier_store, &name).await.ok().flatten();
                if table.is_some_and(|table| ages.defers(&table, &deleted, task.now_ms())) {
                    return Err(deferred());
                }
                visit(&MarkedPack::load(task, self.0, &name).await?, ages).await
            };
            match task.unless_stopped(visit).await {
                Ok(()) => {}
                Err(JobError::Interrupted) => return Err(JobError::Interrupted),
                Err(JobError::Waiting(reason)) => task.skip(reason),
                Err(error) => {
                    task.count_failure(&format!("pack {}", &name[..32]), &error.to_string())
                }
            }
            task.progress(|progress| progress.scanned += 1);
            Ok(())
        };
        let visits = marked_packs(tier_store)
            .map_err(JobError::from)
            .map_ok(visit);
        visits
            .try_buffer_unordered(IN_FLIGHT)
            .boxed()
            .try_collect()
            .await
    }
}

/// The packs that have marks, with the slots in those. Clouds list in order, so each comes once.
fn marked_packs(
    tier_store: &TierStore,
) -> BoxStream<'static, Result<(String, BTreeSet<u8>), RemoteError>> {
    let start = (
        tier_store.list(MARKS, None).fuse(),
        None::<(String, BTreeSet<u8>)>,
    );
    let packs = stream::try_unfold(start, |(mut marks, mut open)| async move {
        while let Some(mark) = marks.try_next().await? {
            let name = mark.name.split('/').nth(1).unwrap_or_default();
            if pack::parse(name).is_none() {
                continue;
            }
            let complete = open.take_if(|(other, _)| other != name);
            let (_, deleted) = open.get_or_insert_with(|| (name.to_owned(), BTreeSet::new()));
            deleted.extend(marked_by(&mark.name));
            if let Some(complete) = complete {
                return Ok(Some((complete, (marks, open))));
            }
        }
        Ok(open.map(|last| (last, (marks, None))))
    });
    packs.boxed()
}

async fn visit(pack: &MarkedPack<'_>, ages: Ages) -> Result<(), JobError> {
    let (task, name) = (pack.task, pack.name);
    let table = match pack.table().await {
        Err(TierError::Offline(_)) => return await_online(pack).await,
        table => table?,
    };
    let is_deleted = pack.delete_if_empty(table.as_ref(), true).await?;
    let Some(table) = table.filter(|_| !is_deleted) else {
        return Ok(());
    };
    let objects = pack.objects().await?;
    let is_begun = pack.has_spare(&objects);
    if is_begun || table.slots.keys().any(|slot| pack.deleted.contains(slot)) {
        if !is_begun && ages.defers(&table, &pack.deleted, task.now_ms()) {
            return Err(deferred());
        }
        let _memory = task.reserve(pack.tier, 2 * PACK_MAX).await;
        // The index goes last, because it tells that the work is done.
        for part in [Part::Data, Part::Index] {
            match rewrite(pack, part, &table, &objects).await {
                Ok(true) => {}
                Err(error) if !matches!(pack.table().await, Ok(None)) => return Err(error),
                _deleted_meanwhile => return Ok(()),
            }
        }
        task.progress(|progress| progress.objects += 1);
    }
    // The tombstones stay, in case a gateway that has lost its lease writes an older pack.
    let mut rest = pack.of_deleted(Component::Manifest);
    rest.retain(|manifest| objects.contains(manifest));
    rest.extend([Part::Data, Part::Index].map(|part| part.spare(name)));
    pack.delete(rest.into_iter().collect()).await?;
    pack.delete_marks().await
}

async fn await_online(pack: &MarkedPack<'_>) -> Result<(), JobError> {
    match pack
        .tier_store
        .restore(&Part::Data.object(pack.name))
        .await?
    {
        Access::Online => Ok(()),
        Access::Offline | Access::Restoring => Err(JobError::Waiting(
            "the provider is restoring a pack".to_owned(),
        )),
    }
}

/// Replaces one object of a pack. Its members are in a verified spare meanwhile, because an upload
/// may arrive corrupted, and Azure replaces no archived blob. Returns whether the pack remains.
async fn rewrite(
    pack: &MarkedPack<'_>,
    part: Part,
    table: &Table,
    objects: &[String],
) -> Result<bool, JobError> {
    let (task, object, spare) = (pack.task, part.object(pack.name), part.spare(pack.name));
    let mut kept = None;
    if objects.contains(&spare) {
        kept = download(pack, part, &spare, false).await?;
    }
    let has_spare = kept.is_some();
    let exists = objects.contains(&object);
    if !has_spare && exists && part == Part::Data {
        kept = Box::pin(local::rebuild(pack)).await?;
    }
    if kept.is_none() && exists {
        kept = match download(pack, part, &object, true).await {
            Err(error @ TierError::Offline(_)) => {
                return await_online(pack).await.and(Err(error.into()));
            }
            kept => Some(kept?.ok_or_else(|| damaged(&object))?),
        };
    }
    let Some(kept) = kept else {
        return Ok(true);
    };
    let bytes = part.encode(pack.name, task.now_ms(), &kept);
    drop(kept);
    task.pace(bytes.len() as u64).await;
    let owned = async || {
        // Also fails if the lease is lost.
        task.save(Bytes::new()).await?;
        Ok::<_, JobError>(task.store().remotes.owned_tier(pack.tier).await?)
    };
    if !has_spare {
        owned().await?.write(&spare, bytes.clone()).await?;
    }
    if !remains(pack, table, objects).await? {
        return Ok(owned().await?.delete(&spare).await.map(|()| false)?);
    }
    let tier_store = owned().await?;
    match part {
        Part::Index => tier_store.write(&object, bytes.clone()).await?,
        Part::Data => match tier_store.write_data(&object, bytes.clone()).await {
            Err(RemoteError::Archived(_)) => {
                owned().await?.delete(&object).await?;
                tier_store.write_data(&object, bytes.clone()).await?;
            }
            result => result?,
        },
    }
    task.progress(|progress| progress.bytes += bytes.len() as u64);
    Ok(true)
}

/// Whether a pack still has members, now that it has a spare. A deletion that did not see the spare
/// has either left its marks, or deleted the index.
async fn remains(
    pack: &MarkedPack<'_>,
    table: &Table,
    before: &[String],
) -> Result<bool, JobError> {
    let pack = MarkedPack::load(pack.task, pack.tier, pack.name).await?;
    if pack.delete_if_empty(Some(table), true).await? {
        return Ok(false);
    }
    let (after, parts) = (pack.objects().await?, [Part::Index, Part::Data]);
    let witness = (parts.iter().map(|part| part.object(pack.name))).find(|it| before.contains(it));
    Ok(witness.is_none_or(|witness| after.contains(&witness)))
}

fn damaged(object: &str) -> JobError {
    JobError::Failed(format!(
        "cannot rewrite {object}: it is damaged; run `enfilade tier audit --repair`"
    ))
}

/// The members that are not deleted; `None` if they cannot be trusted. With `keeps_damage`, a
/// member that is damaged on the tier keeps its bytes and its CRC, so that an audit still finds it.
async fn download(
    pack: &MarkedPack<'_>,
    part: Part,
    object: &str,
    keeps_damage: bool,
) -> Result<Option<Members>, TierError> {
    let mut previous = None;
    for _ in 0..READS {
        let bytes = pack.tier_store.get_bytes(object, OBJECT_MAX).await?;
        let Some(mut table) = part.decode(pack.name, &bytes) else {
            continue;
        };
        table.slots.retain(|slot, _| !pack.deleted.contains(slot));
        if Bug::RepackDropsNeighbour.is_on() {
            let follows_deleted = |slot: &u8| pack.deleted.contains(&slot.wrapping_sub(1));
            table.slots.retain(|slot, _| !follows_deleted(slot));
        }
        let members = table.members(&bytes);
        let is_intact = (members.iter().flatten()).all(|(_, (bytes, crc))| crc64(&[bytes]) == *crc);
        let whole = Some(crc64(&[&bytes]));
        if is_intact || (keeps_damage && std::mem::replace(&mut previous, whole) == whole) {
            return Ok(members);
        }
    }
    Ok(None)
}
