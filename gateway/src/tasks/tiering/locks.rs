//! Protects the locks in inherited manifests that this cluster has never had (PROTOCOLS G).
//!
//! A record without the lock of its manifest has either missed what a former owner set, or was
//! unlocked by a client. Only the second comes with a [`Lift`] in the queue of manifests.

use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::Lock;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::{OutboxEntry, Queue};
use enfilade_placement::Stamp;

use super::inventory::{exists, insist};
use super::manifest::Manifest;
use super::{find_bucket, reload};
use crate::jobs::{JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::Store;
use crate::store::tier::format::Component;
use crate::store::tier::is_ours;
use crate::store::tier::lift::Lift;

/// The most entries that one delete adds to a queue: a release and a lift for each of 16 copies.
const DELETE_ENTRIES_MAX: u32 = 32;

/// Combines two locks. Compliance retention that still applies outranks a later date.
pub(super) fn stronger(one: &Lock, other: &Lock, now_ms: u64) -> Lock {
    let both = one.retain_until.into_iter().chain(other.retain_until);
    Lock {
        retain_until: both.max_by_key(|it| (it.1 && it.0 > now_ms, *it)),
        legal_hold: one.legal_hold || other.legal_hold,
    }
}

/// The parts of `lock` that still apply and exceed `known`.
pub(super) fn beyond(lock: &Lock, known: &Lock, now_ms: u64) -> Lock {
    let exceeds = |&(end, compliance): &(u64, bool)| {
        let covers = |known: (u64, bool)| known.0 >= end && (known.1 || !compliance);
        end > now_ms && !known.retain_until.is_some_and(covers)
    };
    Lock {
        retain_until: lock.retain_until.filter(exceeds),
        legal_hold: lock.legal_hold && !known.legal_hold,
    }
}

/// Applies the [`Lift`] of an entry to the manifest of its copy.
pub(super) async fn apply_lift(
    task: &TaskContext,
    tier: RemoteId,
    entry: &OutboxEntry,
) -> Result<(), JobError> {
    let Some(lift) = Lift::of(&entry.item) else {
        return Ok(());
    };
    let store = task.store();
    let now_ms = task.agreed_ms().await?;
    let tier_store = store.remotes.tier(tier).await?;
    // A write could bring back a manifest that garbage collection is deleting.
    if exists(&tier_store, &lift.copy, Component::Tombstone).await? {
        return Ok(());
    }
    let Some(mut manifest) = read(store, tier, &lift.copy).await? else {
        return Ok(());
    };
    let own = own_lock(store, entry, manifest.stamp).await?;
    let unknown = beyond(&manifest.attributes.lock, &lift.lock, now_ms);
    let lock = stronger(&own, &unknown, now_ms);
    if lock != manifest.attributes.lock {
        manifest.attributes.lock = lock;
        let tier_store = store.remotes.owned_tier(tier).await?;
        manifest.write(&tier_store).await?;
    }
    Ok(())
}

/// Whether `entry` releases the copy `name` in ignorance of a lock that a former owner has set.
pub(super) async fn is_locked_on_tier(
    task: &TaskContext,
    tier: RemoteId,
    entry: &OutboxEntry,
    name: &str,
) -> Result<bool, JobError> {
    let store = task.store();
    if is_ours(store, tier, name) {
        return Ok(false);
    }
    let Some(manifest) = read(store, tier, name).await? else {
        return Ok(false);
    };
    if manifest.attributes.lock == Lock::default() {
        return Ok(false);
    }
    let now_ms = task.agreed_ms().await?;
    let mut unknown = beyond(&manifest.attributes.lock, &Lock::default(), now_ms);
    if unknown == Lock::default() {
        return Ok(false);
    }
    let own = own_lock(store, entry, manifest.stamp).await?;
    unknown = beyond(&unknown, &own, now_ms);
    // A delete that bypasses governance retention queues its lifts right after its releases.
    let (work, queue) = (store.metadata.work(), Queue::Manifests(tier));
    let next = work.outbox(task.partition(), queue, entry.sequence, DELETE_ENTRIES_MAX);
    for later in next.await? {
        if let Some(lift) = Lift::of(&later.item).filter(|lift| lift.copy == name) {
            unknown = beyond(&unknown, &lift.lock, now_ms);
        }
    }
    Ok(unknown != Lock::default())
}

/// The manifest of a copy, unless it is missing or corrupt.
async fn read(store: &Store, tier: RemoteId, name: &str) -> Result<Option<Manifest>, JobError> {
    let tier_store = store.remotes.tier(tier).await?;
    match insist(|| Manifest::read(&tier_store, name)).await {
        Err(TierError::Damaged(_)) => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// The lock of a version of the entry's key. A deleted version has none.
async fn own_lock(store: &Store, entry: &OutboxEntry, stamp: Stamp) -> Result<Lock, JobError> {
    let at = ObjectKey::new(entry.bucket, entry.key.as_str());
    if find_bucket(store, at.bucket).await?.is_some()
        && let Some((record, _)) = reload(store, &at, stamp).await?
    {
        return Ok(record.attributes.lock);
    }
    Ok(Lock::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(retain_until: Option<(u64, bool)>, legal_hold: bool) -> Lock {
        Lock {
            retain_until,
            legal_hold,
        }
    }

    #[test]
    fn a_retention_is_known_if_it_has_ended_or_the_own_is_as_long_and_as_strict() {
        for (found, known, is_known) in [
            ((10, true), None, true),
            ((20, false), None, false),
            ((20, false), Some((19, true)), false),
            ((20, false), Some((20, false)), true),
            ((20, false), Some((21, true)), true),
            ((20, true), Some((21, false)), false),
            ((20, true), Some((20, true)), true),
        ] {
            let rest = beyond(&lock(Some(found), true), &lock(known, true), 10);
            assert_eq!(rest, lock((!is_known).then_some(found), false));
        }
    }
}
