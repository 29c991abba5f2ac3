//! Predicts the requests and bytes with which a version would reach its goal.

use enfilade_core::api::record::ObjectRecord;
use enfilade_core::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_core::api::root::Bucket;

use super::place::migrates;
use super::{Goal, Local, copy_in, rules};
use crate::jobs::{Charge, JobError, TaskContext};
use crate::store::remotes::Remote;
use crate::store::tier::pack::{self, PACK_MAX, SLOTS, TABLE_LEN};
use crate::store::tier::{format, is_archive, is_packed};

/// The typical length of a manifest.
const MANIFEST_LEN: u64 = 700;

/// Adds a version to the bill of a dry run.
pub(super) fn estimate(
    task: &TaskContext,
    (bucket, key): (&Bucket, &str),
    record: &ObjectRecord,
    goal: &Goal,
) -> Result<(), JobError> {
    let store = task.store();
    let charge = |tier: RemoteId, of: &dyn Fn(&Remote) -> Charge| {
        if let Some(tier) = store.remotes.get(tier).filter(|tier| tier.is_cloud()) {
            task.charge(&tier, of(&tier));
        }
    };
    let (len, mut needed) = (record.stored_len(), goal.copies.clone());
    if let Local::Drop { class } = goal.local {
        needed.extend(rules::requirement(store, bucket, key)?.copies);
        needed.push(class);
        let existing = copy_in(record, class, CopyState::Verified);
        if let Some(copy) = existing.filter(|_| migrates(record, class)) {
            charge(class, &|tier| check(tier, copy, len));
        }
    }
    needed.sort_unstable();
    needed.dedup();
    needed.retain(|tier| copy_in(record, *tier, CopyState::Verified).is_none());
    for tier in &needed {
        charge(*tier, &|tier| {
            upload(tier, len, key, is_packed(store, tier, key, record))
        });
    }
    let reads = match goal.local {
        _ if record.is_local() => 0,
        Local::Recall { .. } => 1,
        _ => needed.len(),
    };
    let sources = record.residency().in_state(CopyState::Verified);
    if let Some(copy) = sources.min_by_key(|copy| is_archive(store, copy.remote)) {
        for index in 0..reads {
            charge(copy.remote, &|tier| {
                download(copy, len, tier.archives() && index == 0)
            });
        }
    }
    Ok(())
}

fn upload(tier: &Remote, len: u64, key: &str, is_packed: bool) -> Charge {
    let chunks = format::chunk_count(len);
    let last = format::chunk_object_len(len, chunks.saturating_sub(1), key);
    let mut up =
        chunks.saturating_sub(1) * format::chunk_object_len(len, 0, key) + last + MANIFEST_LEN;
    // Thousandths of the objects that hold data, and of those that hold manifests.
    let (data, manifests) = match is_packed {
        true => {
            let share = 1000u64.div_ceil((PACK_MAX / last).min(SLOTS as u64));
            up += 2 * TABLE_LEN as u64 * share / 1000;
            (share, share)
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
        (charge.milli_reads, charge.down) = (charge.milli_writes, up);
    }
    charge
}

/// The check of a copy that a version comes to depend on.
fn check(tier: &Remote, copy: &RemoteCopy, len: u64) -> Charge {
    let reads_back = tier.options.trusted_checksum().is_none() && !tier.archives();
    let chunks = format::chunk_count(len) * if reads_back { 3 } else { 1 };
    // The tombstone and the manifest. Each missing object also costs a read of the marker.
    let rest = if pack::member(&copy.name).is_some() {
        6
    } else {
        3
    };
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

fn download(copy: &RemoteCopy, len: u64, restores: bool) -> Charge {
    let (chunks, is_member) = (format::chunk_count(len), pack::member(&copy.name).is_some());
    // A restore is looked at before it starts and after it has finished.
    let reads = 1 + u64::from(is_member) + 2 * u64::from(restores);
    Charge {
        milli_reads: 1000 * chunks * reads,
        milli_restores: 1000 * chunks * u64::from(restores),
        down: format::encoded_len(len) + chunks * u64::from(is_member) * TABLE_LEN as u64,
        ..Charge::default()
    }
}
