//! The files whose content is not in the bucket yet. A survey finds them again after a restart.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::backing::{FileId, Place};
use crate::mark::now_ms;

const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(600);

struct Change {
    /// The time of the oldest write that the bucket lacks.
    since_ms: u64,
    due: Instant,
    place: Option<Place>,
    failures: u32,
    is_taken: bool,
}

pub(crate) struct Pending {
    idle: Duration,
    files: Mutex<HashMap<FileId, Change>>,
}

impl Pending {
    pub(crate) fn new(idle: Duration) -> Self {
        let files = Mutex::default();
        Self { idle, files }
    }

    /// Records a change at a time. The upload is due when the file has been idle since then.
    pub(crate) fn add(&self, id: FileId, place: Option<Place>, at_ms: u64) {
        let age = Duration::from_millis(now_ms().saturating_sub(at_ms));
        let due = Instant::now() + self.idle.saturating_sub(age);
        let mut files = self.files.lock();
        let change = files.entry(id).or_insert(Change {
            since_ms: at_ms,
            due,
            place: None,
            failures: 0,
            is_taken: false,
        });
        change.due = change.due.max(due);
        change.place = place.or(change.place.take());
    }

    fn with(&self, id: FileId, work: impl FnOnce(&mut Change)) {
        self.files.lock().get_mut(&id).map(work);
    }

    pub(crate) fn set_place(&self, id: FileId, place: &Place) {
        self.with(id, |change| change.place = Some(place.clone()));
    }

    pub(crate) fn place(&self, id: FileId) -> Option<Place> {
        self.files.lock().get(&id)?.place.clone()
    }

    pub(crate) fn remove(&self, id: FileId) {
        self.files.lock().remove(&id);
    }

    /// The bucket has the content of a time, and the file has changed since.
    pub(crate) fn advance(&self, id: FileId, to_ms: u64) {
        self.with(id, |change| change.since_ms = to_ms);
    }

    /// Takes files that are due, until [`Self::give_back`].
    pub(crate) fn take(&self, limit: usize) -> Vec<FileId> {
        let (now, mut files) = (Instant::now(), self.files.lock());
        let due = files.iter_mut();
        let due = due.filter(|(_, change)| !change.is_taken && change.due <= now);
        let take = |(id, change): (&FileId, &mut Change)| {
            change.is_taken = true;
            *id
        };
        due.take(limit).map(take).collect()
    }

    pub(crate) fn give_back(&self, id: FileId, has_failed: bool) {
        self.with(id, |change| {
            change.failures = if has_failed { change.failures + 1 } else { 0 };
            let pause = RETRY_MIN.saturating_mul(1 << change.failures.min(16));
            change.due = change.due.max(Instant::now() + pause.min(RETRY_MAX));
            change.is_taken = false;
        });
    }

    pub(crate) fn len(&self) -> usize {
        self.files.lock().len()
    }

    /// The time of the oldest change.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        self.files.lock().values().map(|one| one.since_ms).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_further_write_delays_the_upload_and_keeps_the_age() {
        let pending = Pending::new(Duration::from_secs(3600));
        let [quiet, busy] = [1, 2].map(|inode| FileId {
            inode,
            generation: 0,
        });
        pending.add(quiet, None, 2000);
        pending.add(busy, None, 1000);
        pending.add(busy, None, now_ms());
        assert_eq!(pending.take(10), [quiet]);
        assert_eq!(pending.take(10), []);
        assert_eq!(pending.oldest_ms(), Some(1000));
        pending.remove(busy);
        assert_eq!(pending.oldest_ms(), Some(2000));
    }
}
