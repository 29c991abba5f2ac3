use std::collections::BTreeMap;

use futures::FutureExt as _;
use futures::future::join_all;
use proptest::collection::vec;
use proptest::prelude::proptest;

use super::*;

const LIMIT: u64 = 2000;
const WINDOW: u64 = LIMIT / WINDOW_DIVISOR;

/// An unversioned bucket. Its clock stands still, so no reading ever expires.
#[derive(Default)]
struct Store {
    sizes: parking_lot::Mutex<BTreeMap<u8, u64>>,
    readings: AtomicU64,
}

impl Store {
    fn total(&self) -> u64 {
        self.sizes.lock().values().sum()
    }

    const fn write(&self, key: u8, len: u64) -> Write<'_> {
        Write {
            store: self,
            key,
            len,
        }
    }

    /// Reserves and commits, and lets other writers run `delay` times in between.
    async fn put(&self, meter: &Arc<Meter>, key: u8, len: u64, delay: u8) -> bool {
        let Ok(reservation) = meter.reserve(&self.write(key, len)).await.unwrap() else {
            return false;
        };
        for _ in 0..delay {
            tokio::task::yield_now().await;
        }
        self.sizes.lock().insert(key, len);
        drop(reservation);
        true
    }
}

struct Write<'a> {
    store: &'a Store,
    key: u8,
    len: u64,
}

const fn bytes(bytes: u64) -> Amount {
    Amount { bytes, objects: 0 }
}

impl Applicant for Write<'_> {
    fn quota(&self) -> (Quota, u64) {
        let (bytes, objects) = (Some(LIMIT), None);
        (Quota { bytes, objects }, 1)
    }

    fn amount(&self) -> Amount {
        bytes(self.len)
    }

    fn now(&self) -> Duration {
        Duration::ZERO
    }

    async fn used(&self) -> Result<Amount> {
        self.store.readings.fetch_add(1, Ordering::Relaxed);
        let total = self.store.total();
        tokio::task::yield_now().await;
        Ok(bytes(total))
    }

    async fn replaced(&self) -> Result<Amount> {
        let len = self.store.sizes.lock().get(&self.key).copied();
        tokio::task::yield_now().await;
        Ok(bytes(len.unwrap_or(0)))
    }
}

#[tokio::test(start_paused = true)]
async fn space_is_usable_in_the_instant_in_which_a_delete_frees_it() {
    let (store, meter) = (Store::default(), Arc::<Meter>::default());
    assert!(store.put(&meter, 0, LIMIT, 0).await);
    assert!(!store.put(&meter, 1, 1, 0).await);
    store.sizes.lock().clear();
    assert_eq!(meter.check(&store.write(1, 1)).await.unwrap(), Ok(LIMIT));
    assert!(store.put(&meter, 1, LIMIT, 0).await);
}

#[tokio::test(start_paused = true)]
async fn a_stale_reading_admits_one_window_and_no_more() {
    let (store, stale, other) = (Store::default(), Arc::<Meter>::default(), Arc::default());
    stale.check(&store.write(0, 1)).await.unwrap().unwrap();
    assert!(store.put(&other, 0, LIMIT, 0).await);
    let mut key = 1;
    while store.put(&stale, key, 1, 0).await {
        key += 1;
    }
    assert_eq!(store.total(), LIMIT + WINDOW);
}

#[tokio::test(start_paused = true)]
async fn writes_within_the_window_share_a_reading() {
    let (store, meter) = (Store::default(), Arc::default());
    for key in 0..100 {
        assert!(store.put(&meter, key, 1, 0).await);
    }
    assert_eq!(store.readings.load(Ordering::Relaxed), 100 / WINDOW);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_may_yet_fail_delays_another_but_does_not_refuse_it() {
    let (store, meter) = (Store::default(), Arc::<Meter>::default());
    let first = meter.reserve(&store.write(0, LIMIT)).await;
    let mut second = std::pin::pin!(store.put(&meter, 1, LIMIT, 0));
    for _ in 0..10 {
        assert_eq!(second.as_mut().now_or_never(), None);
    }
    drop(first);
    assert!(second.await);
}

proptest! {
    /// Each step of a writer is a key, a length, and a delay. One step in four deletes the key.
    #[test]
    fn concurrent_writes_and_deletes_stay_within_the_bound(
        gateways in 1..4_usize,
        len_max in 5..200_u64,
        writers in vec(vec((0..24_u8, 0..200_u64, 0..8_u8), 30), 8),
    ) {
        let store = Store::default();
        store.sizes.lock().insert(u8::MAX, LIMIT.saturating_sub(6 * len_max));
        let meters: Vec<Arc<Meter>> = (0..gateways).map(|_| Arc::default()).collect();
        let bound = LIMIT + (gateways as u64 - 1) * WINDOW.max(len_max);
        let run = async |steps: &Vec<(u8, u64, u8)>, meter: &Arc<Meter>| {
            for &(key, len, delay) in steps {
                if len % 4 == 0 {
                    store.sizes.lock().remove(&key);
                } else {
                    store.put(meter, key, 1 + len % len_max, delay).await;
                }
                assert!(store.total() <= bound, "{} > {bound}", store.total());
            }
        };
        let writers = writers.iter().zip(meters.iter().cycle());
        let writers = writers.map(|(steps, meter)| run(steps, meter));
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(join_all(writers));
    }
}
