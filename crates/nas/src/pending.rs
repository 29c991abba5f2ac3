//! The files whose content is not in the bucket yet. A survey finds them again after a restart.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use enfilade_net::Backoff;
use parking_lot::Mutex;

use crate::backing::Place;
use crate::clock::Clock;
use crate::filesystem::FileId;

const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(600);

struct Change {
    /// The time of the oldest write that the bucket lacks.
    since_ms: u64,
    /// When the file will have been idle for long enough, and when it may be tried again, in
    /// milliseconds of the monotonic clock. A million files may be pending, so each byte counts.
    idle_at: u64,
    retry_at: u64,
    place: Option<Place>,
    failures: u32,
    /// Why its last upload has failed.
    fault: Option<Arc<String>>,
    is_taken: bool,
}

/// A file whose upload is due.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) id: FileId,
    place: Option<Place>,
    /// Whether it has waited for the maximum delay.
    pub(crate) is_late: bool,
}

#[derive(Default)]
struct Table {
    files: HashMap<FileId, Change>,
    /// The names with an upload under way. Their next file waits, so that uploads keep their order.
    taken: HashSet<Place>,
}

pub(crate) struct Pending {
    clock: Arc<dyn Clock>,
    idle: Duration,
    max_delay: Duration,
    table: Mutex<Table>,
}

impl Pending {
    pub(crate) fn new(clock: Arc<dyn Clock>, idle: Duration, max_delay: Duration) -> Self {
        Self {
            clock,
            idle,
            max_delay,
            table: Mutex::default(),
        }
    }

    /// Records a change at a time. The upload is due when the file has been idle since then.
    pub(crate) fn add(&self, id: FileId, place: Option<Place>, at_ms: u64) {
        let age = Duration::from_millis(self.clock.now_ms().saturating_sub(at_ms));
        let idle_at = self.after(self.idle.saturating_sub(age));
        let mut table = self.table.lock();
        let change = table.files.entry(id).or_insert(Change {
            since_ms: at_ms,
            idle_at,
            retry_at: 0,
            place: None,
            failures: 0,
            fault: None,
            is_taken: false,
        });
        change.idle_at = change.idle_at.max(idle_at);
        change.place = place.or(change.place.take());
    }

    fn after(&self, time: Duration) -> u64 {
        (self.clock.elapsed() + time).as_millis() as u64
    }

    fn with(&self, id: FileId, work: impl FnOnce(&mut Change)) {
        self.table.lock().files.get_mut(&id).map(work);
    }

    pub(crate) fn set_place(&self, id: FileId, place: &Place) {
        self.with(id, |change| change.place = Some(place.clone()));
    }

    pub(crate) fn place(&self, id: FileId) -> Option<Place> {
        self.table.lock().files.get(&id)?.place.clone()
    }

    pub(crate) fn remove(&self, id: FileId) {
        self.table.lock().files.remove(&id);
    }

    /// Sets the time of the oldest write that the bucket lacks.
    pub(crate) fn set_since(&self, id: FileId, since_ms: u64) {
        self.with(id, |change| change.since_ms = since_ms);
    }

    /// As [`Self::set_since`], unless an older write is known.
    pub(crate) fn backdate(&self, id: FileId, since_ms: u64) {
        self.with(id, |change| change.since_ms = change.since_ms.min(since_ms));
    }

    pub(crate) fn set_fault(&self, id: FileId, fault: Option<Arc<String>>) {
        self.with(id, |change| change.fault = fault);
    }

    /// Takes files that are due, until [`Self::give_back`].
    pub(crate) fn take(&self, limit: usize) -> Vec<Due> {
        let now = self.after(Duration::ZERO);
        let now_ms = self.clock.now_ms();
        let Table { files, taken } = &mut *self.table.lock();
        let take = |(id, change): (&FileId, &mut Change)| {
            let is_late = now_ms >= change.since_ms + self.max_delay.as_millis() as u64;
            let is_due = (is_late || change.idle_at <= now) && change.retry_at <= now;
            let place = (is_due && !change.is_taken).then(|| change.place.clone())?;
            change.is_taken = place.clone().is_none_or(|place| taken.insert(place));
            let id = *id;
            change.is_taken.then_some(Due { id, place, is_late })
        };
        let mut due: Vec<_> = files.iter_mut().filter_map(take).take(limit).collect();
        due.sort_by_key(|due| due.id);
        due
    }

    pub(crate) fn give_back(&self, due: &Due, has_failed: bool) {
        if let Some(place) = &due.place {
            self.table.lock().taken.remove(place);
        }
        self.with(due.id, |change| {
            change.failures = if has_failed { change.failures + 1 } else { 0 };
            let pause = Backoff::new(RETRY_MIN, RETRY_MAX).after(change.failures);
            (change.retry_at, change.is_taken) = (self.after(pause), false);
        });
    }

    pub(crate) fn len(&self) -> usize {
        self.table.lock().files.len()
    }

    /// The time of the oldest change.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        let table = self.table.lock();
        table.files.values().map(|one| one.since_ms).min()
    }

    /// The number of files whose last upload has failed, and the cause for the oldest of them.
    pub(crate) fn faults(&self) -> (u64, Option<String>) {
        let table = self.table.lock();
        let failing = table.files.values().filter(|one| one.fault.is_some());
        let oldest = failing.clone().min_by_key(|one| one.since_ms);
        let cause = oldest.and_then(|one| one.fault.as_deref());
        (failing.count() as u64, cause.cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::world::World;

    #[test]
    fn a_further_write_delays_the_upload_until_the_maximum_and_keeps_the_age() {
        let clock = World::new(0);
        let minute = Duration::from_secs(60);
        let pending = Pending::new(Arc::clone(&clock) as _, minute, 3 * minute);
        let [quiet, busy] = [1, 2].map(|inode| FileId {
            inode,
            generation: 0,
        });
        let take = || Vec::from_iter(pending.take(10).iter().map(|due| (due.id, due.is_late)));
        let began_ms = clock.now_ms();
        pending.add(busy, None, began_ms);
        pending.add(quiet, None, began_ms + 1);
        for due in [vec![(quiet, false)], vec![], vec![(busy, true)]] {
            clock.sleep(minute);
            pending.add(busy, None, clock.now_ms());
            assert_eq!(take(), due);
        }
        assert_eq!(pending.oldest_ms(), Some(began_ms));
        pending.remove(busy);
        assert_eq!(pending.oldest_ms(), Some(began_ms + 1));
    }
}
