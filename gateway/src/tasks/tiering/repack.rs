//! The daily job that rewrites a tier's packs without their deleted members.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use enfilade_core::api::residency::RemoteId;
use enfilade_remote::{Access, RemoteError};
use futures::{StreamExt as _, TryStreamExt as _, future};

use super::erase::{MARKS, MarkedPack};
use crate::jobs::{Handler, JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::rules::day;
use crate::store::tier::format::{Component, crc64};
use crate::store::tier::pack::{self, PACK_MAX, Part, Table};
use crate::store::tier::takes_packs;

/// A pack is rewritten at most once in this many days, or in its minimum storage period.
const AGE_DAYS_MIN: u32 = 7;

/// Packs that are examined at the same time. Those that are rewritten wait for memory.
const IN_FLIGHT: usize = 8;

/// The longest object that is rewritten. The manifests of a pack can exceed its data.
const OBJECT_MAX: usize = 64 << 20;

/// Downloads of an object whose members do not match their CRCs.
const READS: usize = 4;

type Members = BTreeMap<u8, (Bytes, u64)>;

pub(super) struct Repack(pub(super) RemoteId);

impl Handler for Repack {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        let Some(tier) = store
            .remotes
            .get(self.0)
            .filter(|it| takes_packs(store, it))
        else {
            return Ok(());
        };
        if tier.removing || !store.remotes.confirm_owner(self.0).await? {
            return Ok(());
        }
        let tier_store = store.remotes.owned_tier(self.0).await?;
        let now_ms = task.agreed_ms().await?;
        tier_store.expire_restored(now_ms).await?;
        let days = AGE_DAYS_MIN.max(tier.options.billed_days(&tier.endpoint.location));
        let age = day(&store.view.documents()).saturating_mul(days);
        let mut last = String::new();
        let packs = tier_store.list(MARKS, None).try_filter_map(move |mark| {
            let name = mark.name.split('/').nth(1).unwrap_or_default();
            let is_new = pack::parse(name).is_some() && name != last;
            name.clone_into(&mut last);
            future::ready(Ok(is_new.then(|| last.clone())))
        });
        let visit = |name: String| async move {
            task.pace(0).await;
            let visit = async { visit(&MarkedPack::load(task, self.0, &name).await?, age).await };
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
        let visits = packs.map_err(JobError::from).map_ok(visit);
        visits
            .try_buffer_unordered(IN_FLIGHT)
            .boxed()
            .try_collect()
            .await
    }
}

async fn visit(pack: &MarkedPack<'_>, age: Duration) -> Result<(), JobError> {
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
        let elapsed = Duration::from_millis(task.now_ms().saturating_sub(table.written_ms));
        if !is_begun && elapsed < age {
            let reason = "a pack is rewritten only after its minimum storage period";
            return Err(JobError::Waiting(reason.to_owned()));
        }
        if objects.contains(&Part::Data.object(name)) && !objects.contains(&Part::Data.spare(name))
        {
            await_online(pack).await?;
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
    if !has_spare && objects.contains(&object) {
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
        let member = |(slot, (range, crc)): (u8, (std::ops::Range<u64>, u64))| {
            let member =
                bytes.get(usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?)?;
            Some((slot, (bytes.slice_ref(member), crc)))
        };
        let members: Option<Members> = table.slots.into_iter().map(member).collect();
        let is_intact = (members.iter().flatten()).all(|(_, (bytes, crc))| crc64(&[bytes]) == *crc);
        let whole = Some(crc64(&[&bytes]));
        if is_intact || (keeps_damage && std::mem::replace(&mut previous, whole) == whole) {
            return Ok(members);
        }
    }
    Ok(None)
}
