//! The standing job that keeps the findings of the safeguards current, so that `status` only reads
//! documents. It also submits the scrubs of tiers, and the repairs from them.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_meta::api::document::{DocumentKey, OBJECT_LOCK};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::ScannedVersion;
use enfilade_remote::{Expiry, RemoteError, TierStore};
use futures::TryStreamExt as _;

use super::safeguards::{self, Allowance, EXPIRY, MIGRATED_LOCKS, MigratedLocks, is_locked};
use super::survey::for_each_version;
use super::{buckets, scrub};
use crate::jobs::{Handler, JobError, TaskContext};
use crate::store::Store;
use crate::store::remotes::{self, RemoteKind};
use crate::tasks::tiering::repair;

/// A pause lasts this many times as long as the count before it, which bounds the cost of scans.
const PAUSE_FACTOR: u32 = 9;

/// The interval between checks of the expiries during a long count or its pause.
const EXPIRY_PERIOD: Duration = Duration::from_secs(10);

/// The most buckets that a finding names.
const BUCKETS_MAX: usize = 5;

pub(super) struct Watch;

impl Handler for Watch {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let clock = &task.store().env.clock;
        check_tiers(task).await;
        let locks = async {
            let began = clock.now();
            count_locks(task).await?;
            let took = clock.now().saturating_sub(began);
            clock.sleep(took * PAUSE_FACTOR).await;
            Ok::<_, JobError>(())
        };
        let mut locks = std::pin::pin!(locks);
        loop {
            let expiries = async {
                clock.sleep(EXPIRY_PERIOD).await;
                check_tiers(task).await;
            };
            tokio::select! {
                result = &mut locks => return result,
                () = expiries => {}
            }
        }
    }
}

fn tiers(store: &Store) -> Vec<RemoteId> {
    let mut all = store.remotes.all();
    all.retain(|remote| remote.kind == RemoteKind::Tier && !remote.removing);
    all.iter().map(|remote| remote.id).collect()
}

/// Counts the locked versions that have migrated. Only buckets with object lock are scanned, and
/// only while a tier without the allowance holds migrated versions.
async fn count_locks(task: &TaskContext) -> Result<(), JobError> {
    let store = task.store();
    let (documents, mut buckets) = (store.view.documents(), buckets(store));
    buckets.retain(|one| (documents.get(&DocumentKey::bucket(one.id, OBJECT_LOCK))).is_some());
    let mut found = BTreeMap::new();
    if !buckets.is_empty() {
        for (tier, usage) in remotes::usage(&store.metadata.work().status().await?) {
            if usage.migrated > 0 && !Allowance::load(&documents, tier).is_ok_and(|it| it.locked) {
                found.insert(tier, MigratedLocks::default());
            }
        }
    }
    if found.is_empty() {
        buckets.clear();
    }
    let now_ms = task.now_ms();
    for bucket in &buckets {
        let count = |ScannedVersion { record, .. }: &ScannedVersion| {
            let is_exposed = !record.is_local() && is_locked(record, now_ms);
            let tier = record.residency().class.filter(|_| is_exposed);
            if let Some(locks) = tier.and_then(|tier| found.get_mut(&tier)) {
                locks.versions += 1;
                if locks.buckets.len() < BUCKETS_MAX && !locks.buckets.contains(&bucket.name) {
                    locks.buckets.push(bucket.name.clone());
                }
            }
        };
        for_each_version(task, bucket, count).await?;
    }
    for tier in tiers(store) {
        let locks = found.get(&tier).filter(|locks| locks.versions > 0);
        safeguards::publish(store, MIGRATED_LOCKS, tier, locks).await?;
    }
    Ok(())
}

/// Records the announcements that this gateway has received, and withdraws outdated ones. A tier
/// that is down keeps its finding. Submits the scrubs and the repair that are due.
async fn check_tiers(task: &TaskContext) {
    let store = task.store();
    let check = |tier: RemoteId| async move {
        if let Err(error) = scrub::submit_if_due(store, tier).await {
            tracing::debug!(%tier, %error, "failed to submit the scrub of a tier");
        }
        if let Err(error) = check_expiry(store, tier).await {
            tracing::debug!(%tier, %error, "failed to check whether a tier expires its objects");
        }
    };
    futures::future::join_all(tiers(store).into_iter().map(check)).await;
    if let Err(error) = repair::submit_if_due(task).await {
        tracing::debug!(%error, "failed to look for local data that a tier can repair");
    }
}

async fn check_expiry(store: &Store, tier: RemoteId) -> Result<(), JobError> {
    let tier_store = store.remotes.tier(tier).await?;
    let known = safeguards::announced_expiry(&store.view.documents(), tier);
    let earlier: Vec<Expiry> = known
        .iter()
        .cloned()
        .chain(tier_store.last_expiry())
        .collect();
    for Expiry { object, .. } in earlier {
        if let Some(expiry) = ask(&tier_store, &object).await? {
            return safeguards::publish(store, EXPIRY, tier, Some(&expiry)).await;
        }
    }
    match known {
        Some(_) => safeguards::publish::<Expiry>(store, EXPIRY, tier, None).await,
        None => Ok(()),
    }
}

/// The expiry of an object. One that is gone may have expired, so another stands in for it.
async fn ask(tier_store: &TierStore, object: &str) -> Result<Option<Expiry>, RemoteError> {
    match tier_store.expiry_of(object).await {
        Err(RemoteError::NotFound(_)) => {}
        result => return result,
    }
    let other = tier_store.list("objects", None).try_next().await?;
    match other {
        Some(other) => tier_store.expiry_of(&other.name).await,
        None => Ok(None),
    }
}
