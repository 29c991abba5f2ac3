//! Bounds the number of running queries, and with it their memory (PROTOCOLS 16).

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The places of a gateway's queries. A query that is throttled or has a slow client keeps its
/// place for long, so one caller may hold only three quarters of them.
pub(super) struct Places {
    all: Arc<Semaphore>,
    caller_max: usize,
    /// The callers that hold or await a place.
    callers: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// The right to run one query; released when dropped.
pub(super) struct Place {
    _of_caller: OwnedSemaphorePermit,
    _of_all: OwnedSemaphorePermit,
}

impl Places {
    /// `count` must be at least 2.
    pub(super) fn new(count: usize) -> Self {
        Self {
            all: Arc::new(Semaphore::new(count)),
            caller_max: count - count.div_ceil(4),
            callers: Mutex::default(),
        }
    }

    /// Waits for a place, first in, first out.
    pub(super) async fn take(&self, caller: &str) -> Place {
        let of_caller = self.share_of(caller).acquire_owned().await;
        let of_all = Arc::clone(&self.all).acquire_owned().await;
        Place {
            _of_caller: of_caller.expect("the semaphore is never closed"),
            _of_all: of_all.expect("the semaphore is never closed"),
        }
    }

    fn share_of(&self, caller: &str) -> Arc<Semaphore> {
        let mut callers = self.callers.lock();
        if let Some(share) = callers.get(caller).and_then(Weak::upgrade) {
            return share;
        }
        callers.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(self.caller_max));
        callers.insert(caller.to_owned(), Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn one_caller_leaves_a_quarter_of_the_places_to_the_others() {
        let places = Places::new(4);
        let take = |caller| places.take(caller).now_or_never();
        let mut held: Vec<_> = std::iter::from_fn(|| take("busy")).collect();
        assert_eq!(held.len(), 3);
        let other = take("other");
        assert!(other.is_some() && take("third").is_none());
        held.pop();
        assert!(take("third").is_some());
        drop((held, other));
        assert!(take("fourth").is_some());
        assert_eq!(places.callers.lock().len(), 1);
    }

    #[test]
    fn one_caller_never_holds_all_places() {
        for count in 2..=16 {
            let places = Places::new(count);
            let take = |caller| places.take(caller).now_or_never();
            let held: Vec<_> = std::iter::from_fn(|| take("busy")).collect();
            assert_eq!(held.len(), count * 3 / 4);
            assert!(take("other").is_some());
        }
    }
}
