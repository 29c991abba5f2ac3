//! The effects of a read: a coarse access time, and recall on read. Neither delays the reader.

use std::collections::HashMap;
use std::hash::BuildHasher as _;

use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::Bucket;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::goal::{Calendar, is_demoted, last_use_ms, spill_tier};
use crate::path::watermarks::{Shortage, Watermarks};
use crate::store::rules::day;
use crate::store::rules::tiering::Policy;
use crate::store::{Change, Store, StoreError, StoreResult, Write};

/// The most updates in flight. Further reads are not recorded; the next read of the object is.
const IN_FLIGHT_MAX: usize = 256;

/// The most remembered updates: 256 KiB. Forgetting one only repeats it.
const RECENT_MAX: usize = 16 << 10;

/// The time for which further reads, such as parallel ranges, request no second recall.
const RECALL_HOLD_MS: u64 = 60_000;

/// The most attempts to update a version that keeps changing.
const ATTEMPTS_MAX: usize = 4;

/// The access time updates of one gateway.
#[derive(Default)]
pub(crate) struct AccessRecorder(Mutex<Updates>);

#[derive(Default)]
struct Updates {
    in_flight: JoinSet<()>,
    /// The time until which an update is not repeated, by its hash.
    recent: HashMap<u64, u64>,
}

impl AccessRecorder {
    /// Records a read in the background, if a rule or the watermarks depend on it.
    pub(crate) fn on_read(&self, store: &Store, bucket: &Bucket, key: &str, record: &ObjectRecord) {
        let documents = store.view.documents();
        // Nothing spills under unreadable watermarks.
        let marks = Watermarks::load(&documents).ok().flatten();
        let policy = store.config::<Policy>(bucket).ok().flatten();
        if policy.is_none() && marks.is_none() || store.view.root().is_recovering() {
            return;
        }
        let policy = policy.unwrap_or_default();
        let rule = policy.rule_for(key);
        let calendar = Calendar {
            now_ms: store.env.clock.wall_ms(),
            day: day(&documents),
        };
        let step_ms = calendar.access_step_ms(rule);
        // A cluster that is spilling has no room for recalled data.
        let is_migrated = !record.is_local() && record.residency().class.is_some();
        let is_away = |rule| is_migrated || is_demoted(rule, record);
        let recall = rule.is_some_and(|rule| rule.recall_on_read && is_away(rule))
            && Shortage::load(&documents).is_none();
        let is_tracked = rule.is_some_and(|rule| rule.quiet_seconds().is_some())
            || marks.is_some_and(|marks| spill_tier(marks, &policy, key, record).is_some());
        let is_outdated = calendar.now_ms.saturating_sub(last_use_ms(record)) >= step_ms;
        if !(recall || is_tracked && is_outdated) {
            return;
        }

        let mut updates = self.0.lock();
        while updates.in_flight.try_join_next().is_some() {}
        let identity = (bucket.id, key, record.content_stamp(), recall);
        let hash = updates.recent.hasher().hash_one(identity);
        let is_held = |until: &u64| calendar.now_ms < *until;
        if updates.in_flight.len() >= IN_FLIGHT_MAX
            || updates.recent.get(&hash).is_some_and(is_held)
        {
            return;
        }
        if updates.recent.len() >= RECENT_MAX {
            updates.recent.clear();
        }
        let hold_ms = match recall {
            true => RECALL_HOLD_MS,
            false => step_ms.min(RECALL_HOLD_MS),
        };
        updates.recent.insert(hash, calendar.now_ms + hold_ms);
        let (store, bucket) = (store.clone(), bucket.clone());
        let (key, record) = (key.to_owned(), record.clone());
        updates.in_flight.spawn(async move {
            if let Err(error) = update(&store, &bucket, &key, record, recall).await {
                tracing::debug!(%error, bucket = bucket.name, "failed to record an access time");
            }
        });
    }
}

async fn update(
    store: &Store,
    bucket: &Bucket,
    key: &str,
    mut record: ObjectRecord,
    recall: bool,
) -> StoreResult<()> {
    let at = ObjectKey::new(bucket.id, key);
    for _ in 0..ATTEMPTS_MAX {
        let op = store.amendment(&record, Amendment::Accessed);
        let change = match recall {
            true => Change::ReadRecalls,
            false => Change::Internal,
        };
        match store.commit(Write::new(bucket, key, op, change)).await? {
            Ok(_) => break,
            Err(Refusal::StaleVersion) => {}
            Err(refusal) => return Err(StoreError::Unavailable(refusal.to_string())),
        }
        let found = store.metadata.object(&at, Some(record.stamp.into()));
        match found.await? {
            Some(found) => record = found.record,
            None => break,
        }
    }
    Ok(())
}
