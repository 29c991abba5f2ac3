//! Predicts the requests and bytes with which a version would reach its goal.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf as _, Bytes};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, RemoteCopy};
use enfilade_meta::api::root::Bucket;
use enfilade_remote::{Access, RestoreSpeed, Seal};

use super::archive::last_chunk;
use super::members::SHARED_MIN;
use super::place::migrates;
use super::{Goal, Local, copy_in, rules};
use crate::jobs::{Charge, JobError, TaskContext};
use crate::store::remotes::Remote;
use crate::store::tier::format::{self, Component};
use crate::store::tier::pack::{self, PACK_MAX, SLOTS, TABLE_LEN};
use crate::store::tier::shared::spans;
use crate::store::tier::{is_archive, is_packed};

/// The typical length of a manifest.
const MANIFEST_LEN: u64 = 700;

/// Adds a version to the bill of a dry run. It looks at one copy on each tier, and at each archived
/// pack, because the records do not tell what the provider will bill for them.
pub(super) async fn estimate(
    task: &TaskContext,
    (bucket, key): (&Bucket, &str),
    record: &ObjectRecord,
    goal: &Goal,
) -> Result<(), JobError> {
    let (store, len, mut needed) = (task.store(), record.stored_len(), goal.copies.clone());
    if let Local::Drop { class } = goal.local {
        needed.extend(rules::requirement(store, bucket, key)?.copies);
        needed.push(class);
        let existing = copy_in(record, class, CopyState::Verified);
        if let Some(copy) = existing.filter(|_| migrates(record, class)) {
            let charge = check(task, copy, len).await?;
            task.charge(class, |_| charge);
        }
    }
    needed.sort_unstable();
    needed.dedup();
    needed.retain(|tier| copy_in(record, *tier, CopyState::Verified).is_none());
    for tier in &needed {
        task.charge(*tier, |tier| upload(task, tier, key, record));
    }
    let reads = match goal.local {
        _ if record.is_local() => 0,
        Local::Recall { .. } => 1,
        _ => needed.len(),
    };
    let sources = record.residency().in_state(CopyState::Verified);
    let source = sources.min_by_key(|copy| is_archive(store, copy.remote));
    if let Some(copy) = source.filter(|_| reads > 0) {
        match (&goal.local, pack::member(&copy.name)) {
            (Local::Recall { .. }, Some(member)) => bill_member(task, copy, member, len).await?,
            _ => (0..reads).for_each(|_| task.charge(copy.remote, |_| download(copy, len))),
        }
        if let Some(last_len) = to_restore(task, copy, len).await {
            task.charge(copy.remote, |tier| restore(tier, len, last_len));
        }
    }
    Ok(())
}

/// The length of a copy's last chunk if the dry run must bill its restore. A pack is billed once.
async fn to_restore(task: &TaskContext, copy: &RemoteCopy, len: u64) -> Option<u64> {
    let last = format::chunk_count(len).checked_sub(1)?;
    if !is_archive(task.store(), copy.remote) {
        return None;
    }
    if pack::member(&copy.name).is_none() {
        return Some(format::chunk_object_len(len, last, ""));
    }
    match last_chunk(task, copy, len).await {
        Ok(state) if state.stored.access != Access::Offline => None,
        Ok(state) => state.restore.set(()).is_ok().then_some(state.stored.len),
        Err(_) => Some(PACK_MAX),
    }
}

/// Whether the check of a copy on this tier downloads it. Some providers enforce a checksum of an
/// upload, but do not report it afterwards.
async fn reads_back(task: &TaskContext, copy: &RemoteCopy) -> bool {
    let store = task.store();
    let Some(tier) = store
        .remotes
        .get(copy.remote)
        .filter(|it| it.is_cloud() && !it.archives())
    else {
        return false;
    };
    if tier.options.trusted_checksum().is_none() {
        return true;
    }
    let object = Component::Chunk(0).object(&copy.name);
    let sample = task.reads.state(store, tier.id, &tier.name, &object).await;
    sample.is_ok_and(|state| state.stored.seal == Seal::Unknown)
}

pub(super) fn upload(
    task: &TaskContext,
    tier: &Remote,
    key: &str,
    record: &ObjectRecord,
) -> Charge {
    let (len, is_packed) = (record.stored_len(), is_packed(tier, key, record));
    let chunks = format::chunk_count(len);
    let last = format::chunk_object_len(len, chunks.saturating_sub(1), key);
    let mut up =
        chunks.saturating_sub(1) * format::chunk_object_len(len, 0, key) + last + MANIFEST_LEN;
    // Thousandths of the objects that hold data, and of those that hold manifests.
    let (data, manifests) = match is_packed {
        true => {
            let share = 1000u64.div_ceil((PACK_MAX / last).min(SLOTS as u64));
            // The versions of a key are copied in turn, so no two of them share a pack.
            let turn = task.nth(format!("{}/key/{key}", tier.name));
            let packs = u64::from(task.begins(&format!("{}/{turn}", tier.name), share));
            up += 2 * TABLE_LEN as u64 * packs;
            (1000 * packs, 1000 * packs)
        }
        false => (1000 * chunks, 1000),
    };
    let mut charge = Charge {
        milli_writes: data + manifests,
        up,
        ..Charge::default()
    };
    if tier.options.trusted_checksum().is_none() {
        let class_changes = if tier.archives() { data } else { 0 };
        charge.milli_writes += class_changes;
        charge.down = up;
    }
    // Each write is verified by a HEAD or a GET.
    charge.milli_reads = charge.milli_writes;
    charge
}

/// The check of a copy that a version comes to depend on. That of a member depends on how many of
/// its pack are checked together, so the visits of a task count themselves.
pub(super) async fn check(
    task: &TaskContext,
    copy: &RemoteCopy,
    len: u64,
) -> Result<Charge, JobError> {
    let reads_back = reads_back(task, copy).await;
    let Some((pack, slot)) = pack::member(&copy.name) else {
        return Ok(check_chunks(len, reads_back));
    };
    let count = |visits: BTreeMap<u8, Vec<Bytes>>| async move {
        let last = visits.values().flatten().map(|slot| slot[0]).max();
        Ok((visits.len() as u64, u64::from(last.unwrap_or(0)) + 1))
    };
    let seat = task.seat(format!("{}/count/{pack}", copy.remote), 0);
    let (visits, slots) =
        Box::pin(seat.fill(&task.store().env, vec![vec![slot].into()], count)).await?;
    let table = TABLE_LEN as u64;
    let is_shared = visits >= SHARED_MIN as u64;
    let mut charge = match is_shared {
        // The listing, the marker, the index and a HEAD.
        true => Charge {
            milli_writes: 1000u64.div_ceil(visits),
            milli_reads: 3000u64.div_ceil(visits),
            down: (table + slots * MANIFEST_LEN) / visits,
            ..Charge::default()
        },
        // The listing that shows no tombstone, and the reads of its data and its manifest.
        false => Charge {
            milli_writes: 1000,
            milli_reads: 6000,
            down: table + MANIFEST_LEN,
            ..Charge::default()
        },
    };
    if reads_back && len > 0 {
        let sharers = if is_shared { visits } else { 1 };
        charge.milli_reads += 2000u64.div_ceil(sharers);
        charge.down += table / sharers + format::encoded_len(len);
    }
    Ok(charge)
}

fn check_chunks(len: u64, reads_back: bool) -> Charge {
    let chunks = format::chunk_count(len) * if reads_back { 3 } else { 1 };
    // The manifest, and the missing tombstone, which also costs a read of the marker.
    let rest = 3;
    Charge {
        milli_reads: 1000 * (chunks + rest),
        down: MANIFEST_LEN
            + if reads_back {
                format::encoded_len(len)
            } else {
                0
            },
        ..Charge::default()
    }
}

/// Bills the download that a member shares with the others of its pack. The records do not tell the
/// lengths of the members between them, which count with the mean of the rest.
async fn bill_member(
    task: &TaskContext,
    copy: &RemoteCopy,
    (pack, slot): (&str, u8),
    len: u64,
) -> Result<(), JobError> {
    let bill = |visits: BTreeMap<u8, Vec<Bytes>>| async move {
        let member = |mut item: Bytes| (item.get_u8(), item.get_u64());
        let lens = BTreeMap::from_iter(visits.into_values().flatten().map(member));
        let (mean, mut end) = (lens.values().sum::<u64>() / lens.len().max(1) as u64, 0);
        let places = (0..=u8::MAX).filter_map(|slot| {
            let start = end;
            end += lens.get(&slot).unwrap_or(&mean);
            lens.contains_key(&slot).then_some(start..end)
        });
        task.charge(copy.remote, |_| table());
        task.charge(copy.remote, |_| requests(&spans(places)));
        Ok(())
    };
    let item = [&[slot][..], &transfer(len).down.to_be_bytes()].concat();
    let seat = task.seat(format!("{}/bill/{pack}", copy.remote), 0);
    Box::pin(seat.fill(&task.store().env, vec![item.into()], bill)).await
}

/// The read of a pack's table.
pub(super) fn table() -> Charge {
    Charge {
        milli_reads: 1000,
        down: TABLE_LEN as u64,
        ..Charge::default()
    }
}

/// A request for each range.
pub(super) fn requests(ranges: &[Range<u64>]) -> Charge {
    Charge {
        milli_reads: 1000 * ranges.len() as u64,
        down: ranges.iter().map(|range| range.end - range.start).sum(),
        ..Charge::default()
    }
}

/// The download of a copy by itself.
pub(super) fn download(copy: &RemoteCopy, len: u64) -> Charge {
    let (reads, table) = match pack::member(&copy.name) {
        Some(_) => (2, TABLE_LEN as u64),
        None => (format::chunk_count(len), 0),
    };
    Charge {
        milli_reads: 1000 * reads,
        down: transfer(len).down + table,
        ..Charge::default()
    }
}

/// The bytes of a download, without its requests.
pub(super) fn transfer(len: u64) -> Charge {
    Charge {
        down: format::encoded_len(len),
        ..Charge::default()
    }
}

/// The restore of a copy of `len` bytes, whose last chunk or whose pack has `last_len`.
pub(super) fn restore(tier: &Remote, len: u64, last_len: u64) -> Charge {
    let chunks = format::chunk_count(len);
    // The longest time that the providers announce.
    let hours = match (
        tier.options.storage_class.as_deref(),
        tier.options.restore_speed,
    ) {
        (_, RestoreSpeed::Expedited) => 1,
        (Some("GLACIER"), RestoreSpeed::Standard) => 5,
        (Some("DEEP_ARCHIVE"), RestoreSpeed::Bulk) => 48,
        _ => 12,
    };
    // A job looks ten times in the first quarter of an hour, and then once in each. Each chunk is
    // also looked at before its restore and afterwards.
    let looks = 10 + 4 * hours + 2 * chunks;
    Charge {
        milli_reads: 1000 * looks,
        milli_restores: 1000 * chunks,
        restored: chunks.saturating_sub(1) * format::encoded_len(format::CHUNK_LEN) + last_len,
        ..Charge::default()
    }
}
