//! Divides a bounded resource among callers, such as the places of queries (PROTOCOLS 16).

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use enfilade_iam::Caller;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The units of a resource. A request that is throttled or has a slow client keeps its units for
/// long, so one caller may hold only three quarters of them.
pub(super) struct Shares {
    all: Arc<Semaphore>,
    caller_max: usize,
    /// The callers that hold or await a unit.
    callers: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// One unit; released when dropped.
pub(super) struct Place {
    _of_caller: OwnedSemaphorePermit,
    _of_all: OwnedSemaphorePermit,
}

/// The name under which a caller holds its share. The sessions of a role count as one caller, and
/// so do all anonymous requests.
pub(super) fn holder(caller: Option<&Caller>) -> String {
    let name = |caller: &Caller| format!("{}/{}", caller.account(), caller.name());
    caller.map(name).unwrap_or_default()
}

impl Shares {
    /// `count` must be at least 2.
    pub(super) fn new(count: usize) -> Self {
        Self {
            all: Arc::new(Semaphore::new(count)),
            caller_max: count - count.div_ceil(4),
            callers: Mutex::default(),
        }
    }

    /// Waits for one unit, first in, first out.
    pub(super) async fn take(&self, caller: &str) -> Place {
        let of_caller = self.of(caller).acquire_owned().await;
        let of_all = Arc::clone(&self.all).acquire_owned().await;
        Place {
            _of_caller: of_caller.expect("the semaphore is never closed"),
            _of_all: of_all.expect("the semaphore is never closed"),
        }
    }

    /// The share of a caller, from which it takes units before it takes them from [`Self::all`].
    pub(super) fn of(&self, caller: &str) -> Arc<Semaphore> {
        let mut callers = self.callers.lock();
        if let Some(share) = callers.get(caller).and_then(Weak::upgrade) {
            return share;
        }
        callers.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Semaphore::new(self.caller_max));
        callers.insert(caller.to_owned(), Arc::downgrade(&share));
        share
    }

    pub(super) const fn all(&self) -> &Arc<Semaphore> {
        &self.all
    }

    /// The size of a share.
    pub(super) const fn caller_max(&self) -> usize {
        self.caller_max
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn one_caller_leaves_a_quarter_of_the_places_to_the_others() {
        let places = Shares::new(4);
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
            let places = Shares::new(count);
            let take = |caller| places.take(caller).now_or_never();
            let held: Vec<_> = std::iter::from_fn(|| take("busy")).collect();
            assert_eq!(held.len(), count * 3 / 4);
            assert!(take("other").is_some());
        }
    }
}
