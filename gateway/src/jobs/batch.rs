//! Lets concurrent visits of a task share one request.
//!
//! A visit takes a seat, which names its place, and later fills it. All visits of a batch get the
//! outcome of one flush.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Env;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};

use super::{JobError, TaskContext};
use crate::store::tier::pack::{PACK_MAX, SLOTS};

/// A batch is flushed when nothing has joined it for this long.
const LINGER: Duration = Duration::from_millis(200);

/// A batch has free seats for at most this long, and waits as long again for those that are taken.
pub(super) const OPEN_MAX: Duration = Duration::from_secs(2);

/// The contents of the filled seats, by number.
pub(crate) type Items = BTreeMap<u8, Vec<Bytes>>;

/// The latest batch for each purpose.
#[derive(Default)]
pub(super) struct Batches(Mutex<HashMap<String, Weak<Batch>>>);

struct Batch {
    id: u128,
    opened: Duration,
    state: watch::Sender<State>,
    outcome: OnceCell<Result<Box<dyn Any + Send + Sync>, JobError>>,
}

#[derive(Default)]
struct State {
    seats: usize,
    bytes: u64,
    /// The seats that are neither filled nor given up.
    empty: usize,
    /// Whether no seat can be taken.
    is_closed: bool,
    /// Whether no seat can be filled.
    is_sealed: bool,
    items: Items,
}

/// A place in a batch. Dropping it leaves the place empty.
pub(crate) struct Seat {
    batch: Arc<Batch>,
    pub(crate) number: u8,
    is_filled: bool,
}

impl TaskContext {
    /// Takes a seat for `len` bytes in the open batch for this purpose.
    pub(crate) fn seat(&self, purpose: String, len: u64) -> Seat {
        self.batches.seat(&self.store().env, purpose, len)
    }
}

impl Batches {
    fn seat(&self, env: &Env, purpose: String, len: u64) -> Seat {
        let (mut batches, now) = (self.0.lock(), env.clock.now());
        let open = batches.get(&purpose).and_then(Weak::upgrade);
        if let Some(seat) = open.and_then(|batch| batch.admit(len, now)) {
            return seat;
        }
        let batch = Arc::new(Batch {
            id: env.random.next_u128(),
            opened: now,
            state: watch::Sender::default(),
            outcome: OnceCell::new(),
        });
        batches.retain(|_, batch| batch.strong_count() > 0);
        batches.insert(purpose, Arc::downgrade(&batch));
        batch.admit(len, now).expect("a new batch has room")
    }
}

impl Batch {
    fn admit(self: Arc<Self>, len: u64, now: Duration) -> Option<Seat> {
        let mut number = None;
        self.state.send_modify(|state| {
            let is_full = state.seats > 0 && state.bytes + len > PACK_MAX;
            state.is_closed |= is_full || now >= self.opened + OPEN_MAX;
            if !state.is_closed {
                number = u8::try_from(state.seats).ok();
                (state.seats, state.empty) = (state.seats + 1, state.empty + 1);
                state.bytes += len;
                state.is_closed = state.seats == SLOTS;
            }
        });
        Some(Seat {
            number: number?,
            batch: self,
            is_filled: false,
        })
    }

    /// Waits until the batch is due, and seals it.
    async fn gather(&self, env: &Env) -> Items {
        let (mut changes, mut is_quiet) = (self.state.subscribe(), false);
        loop {
            let is_complete = {
                let state = changes.borrow_and_update();
                state.is_sealed || (state.empty == 0 && (state.is_closed || is_quiet))
            };
            if is_complete || env.clock.now() >= self.opened + 2 * OPEN_MAX {
                break;
            }
            is_quiet = tokio::select! {
                biased;
                _ = changes.changed() => false,
                () = env.clock.sleep(LINGER) => true,
            };
        }
        (self.state).send_modify(|state| (state.is_closed, state.is_sealed) = (true, true));
        self.state.borrow().items.clone()
    }
}

impl Seat {
    /// The random id of its batch.
    pub(crate) fn batch(&self) -> u128 {
        self.batch.id
    }

    /// Adds an item, and returns the outcome of the flush, which begins after this call. One of the
    /// batch's visits runs its `flush`; if that visit is dropped, another starts again with the
    /// same items.
    pub(crate) async fn fill<
        T: Any + Clone + Send + Sync,
        F: Future<Output = Result<T, JobError>>,
    >(
        mut self,
        env: &Env,
        item: Vec<Bytes>,
        flush: impl FnOnce(Items) -> F,
    ) -> Result<T, JobError> {
        self.is_filled = self.batch.state.send_if_modified(|state| {
            if !state.is_sealed {
                state.items.insert(self.number, item);
                state.empty -= 1;
            }
            !state.is_sealed
        });
        if !self.is_filled {
            let text = "the metadata service was too slow for the batch; retrying";
            return Err(JobError::Retry(text.to_owned()));
        }
        let flush = || async {
            let outcome = flush(self.batch.gather(env).await).await;
            outcome.map(|value| Box::new(value) as Box<dyn Any + Send + Sync>)
        };
        let outcome = self.batch.outcome.get_or_init(flush).await;
        let value = outcome.as_ref().map_err(Clone::clone)?.downcast_ref::<T>();
        Ok(value.expect("a purpose has one kind of flush").clone())
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if !self.is_filled {
            self.batch.state.send_modify(|state| state.empty -= 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// Visits that arrive `gap` apart. Returns the size and the delay of each flush.
    async fn flushes(count: u32, len: u64, gap: Duration) -> Vec<(usize, Duration)> {
        let (env, batches, flushes) = (Env::seeded(1), Batches::default(), Mutex::new(Vec::new()));
        let visit = async |index: u32| {
            env.clock.sleep(gap * index).await;
            let (seat, since) = (batches.seat(&env, String::new(), len), env.clock.now());
            let flush = async |items: Items| {
                flushes.lock().push((items.len(), env.clock.now() - since));
                Ok(())
            };
            seat.fill(&env, Vec::new(), flush).await.unwrap();
        };
        join_all((0..count).map(visit)).await;
        flushes.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_flushed_when_it_is_full_quiet_or_old() {
        let sizes = |all: Vec<(usize, _)>| Vec::from_iter(all.into_iter().map(|(size, _)| size));
        assert_eq!(sizes(flushes(600, 1, Duration::ZERO).await), [256, 256, 88]);
        let large = flushes(70, PACK_MAX / 64, Duration::ZERO).await;
        assert_eq!(sizes(large), [64, 6]);
        assert_eq!(sizes(flushes(3, 1, 2 * LINGER).await), [1, 1, 1]);
        let steady = flushes(100, 1, LINGER / 2).await;
        assert!(steady.iter().all(|(_, delay)| *delay <= OPEN_MAX + LINGER));
        assert_eq!(sizes(steady), [20; 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_seat_that_stays_empty_delays_its_batch_by_less_than_five_seconds() {
        let (env, batches) = (Env::seeded(1), Batches::default());
        let [prompt, late] = [(); 2].map(|()| batches.seat(&env, String::new(), 1));
        let start = env.clock.now();
        let flush = async |items: Items| Err::<(), _>(JobError::Failed(items.len().to_string()));
        let outcome = prompt.fill(&env, Vec::new(), flush).await;
        assert_eq!(outcome, Err(JobError::Failed("1".to_owned())));
        assert!(env.clock.now() - start < Duration::from_secs(5));
        let outcome = late.fill(&env, Vec::new(), flush).await;
        assert!(matches!(outcome, Err(JobError::Retry(_))), "{outcome:?}");
    }
}
