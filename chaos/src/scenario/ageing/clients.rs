//! Clients that wait for space: the main load's store, a slow reader, and a writer whose objects
//! expire.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::client::{Condition, Failure, S3, Store, Version};
use crate::history::{Entry, Value};
use crate::workload::body::{self, Body};

/// The longest wait for space: twice a new leader's minute and the short grace period.
const WAIT_MAX: Duration = Duration::from_secs(180);

const PAUSE: Duration = Duration::from_secs(1);

/// The length of the slow reader's object, and its rate. One read lasts twice [`WAIT_MAX`].
const FILM: (usize, u32) = (16 << 20, 45 << 10);

/// The length of an object that expires.
const EXPIRING: usize = 300 << 10;

/// Whether a write was refused for lack of space, and so had no effect.
fn lacks_space(failure: &Failure) -> bool {
    let (Failure::Refused(why) | Failure::Unknown(why)) = failure else {
        return false;
    };
    why.starts_with("507 ") || why.starts_with("503 SlowDown")
}

/// A bucket whose writes are repeated until there is space.
pub(super) struct Patient {
    s3: Arc<S3>,
    written: AtomicU64,
    /// The last failure of a write that waited in vain.
    starved: Mutex<Option<Failure>>,
    has_given_up: AtomicBool,
}

impl Patient {
    pub(super) fn new(s3: Arc<S3>) -> Patient {
        Patient {
            s3,
            written: AtomicU64::new(0),
            starved: Mutex::default(),
            has_given_up: AtomicBool::new(false),
        }
    }

    /// The bytes that were acknowledged.
    ///
    /// # Errors
    /// A write has waited for longer than [`WAIT_MAX`].
    pub(super) fn written(&self) -> anyhow::Result<u64> {
        if let Some(failure) = &*self.starved.lock() {
            bail!("no space came back for a write in {WAIT_MAX:?}: {failure:?}");
        }
        Ok(self.written.load(Ordering::Relaxed))
    }

    /// Lets writes fail instead of waiting.
    pub(super) fn give_up(&self) {
        self.has_given_up.store(true, Ordering::Relaxed);
    }
}

#[async_trait]
impl Store for Patient {
    async fn put(&self, key: &str, body: Body, condition: Condition) -> Result<String, Failure> {
        let began = Instant::now();
        let length: usize = match &body {
            Body::Whole(bytes) => bytes.len(),
            Body::Parts(parts) => parts.iter().map(Bytes::len).sum(),
        };
        loop {
            let failure = match self.s3.put(key, body.clone(), condition).await {
                Ok(etag) => {
                    self.written.fetch_add(length as u64, Ordering::Relaxed);
                    return Ok(etag);
                }
                Err(failure) => failure,
            };
            if began.elapsed() > WAIT_MAX {
                *self.starved.lock() = Some(failure.clone());
                return Err(failure);
            }
            if !lacks_space(&failure) || self.has_given_up.load(Ordering::Relaxed) {
                return Err(failure);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn delete(&self, key: &str) -> Result<(), Failure> {
        self.s3.delete(key).await
    }

    async fn get(&self, key: &str) -> Result<Option<Value>, Failure> {
        self.s3.get(key).await
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, Failure> {
        self.s3.get_range(key, range).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Failure> {
        self.s3.list(prefix).await
    }
}

/// The clients of two further buckets, whose objects are not in the history.
pub(super) struct Sideline {
    films: S3,
    film: Value,
    expiring: S3,
    seed: u64,
    has_stopped: AtomicBool,
}

impl Sideline {
    pub(super) async fn create(s3: &S3, seed: u64) -> anyhow::Result<Sideline> {
        let (films, expiring) = (s3.beside("films"), s3.beside("expiring"));
        let body = body::whole(seed, u64::MAX, FILM.0);
        let film = body::value(&body);
        let created = async {
            films.create_bucket().await?;
            films.put("film", body, Condition::None).await?;
            expiring.create_bucket().await?;
            expiring.expire_daily().await
        };
        let created = created.await;
        created.map_err(|failure| anyhow!("preparing the buckets: {failure:?}"))?;
        Ok(Sideline {
            films,
            film,
            expiring,
            seed,
            has_stopped: AtomicBool::new(false),
        })
    }

    /// Reads and writes until [`Self::stop`].
    ///
    /// # Errors
    /// A read broke or returned wrong bytes, or no write succeeded.
    pub(super) async fn work(&self) -> anyhow::Result<()> {
        let is_running = || !self.has_stopped.load(Ordering::Relaxed);
        let read = async {
            while is_running() {
                self.check_film().await?;
            }
            Ok(())
        };
        let write = async {
            let mut acked = 0_u64;
            while is_running() {
                let (key, body) = (acked.to_string(), body::whole(self.seed, acked, EXPIRING));
                acked += u64::from(self.expiring.put(&key, body, Condition::None).await.is_ok());
                tokio::time::sleep(PAUSE).await;
            }
            ensure!(acked > 0, "no object was written for the lifecycle rule");
            Ok(())
        };
        tokio::try_join!(read, write).map(drop)
    }

    pub(super) fn stop(&self) {
        self.has_stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn retarget(&self, gateway: SocketAddr) {
        self.films.retarget(gateway);
        self.expiring.retarget(gateway);
    }

    /// Reads the large object: slowly until [`Self::stop`].
    pub(super) async fn check_film(&self) -> anyhow::Result<()> {
        let read = self.films.get_slowly("film", FILM.1, &self.has_stopped);
        let read = read.await;
        ensure!(
            read == Ok(Some(self.film.clone())),
            "the slow reader got {read:?}"
        );
        Ok(())
    }

    pub(super) async fn check_expired(&self) -> anyhow::Result<()> {
        let left = self.expiring.list("").await.map(|entries| entries.len());
        ensure!(left == Ok(0), "objects that have not expired: {left:?}");
        Ok(())
    }

    /// The objects that remain, with their classes.
    pub(super) async fn list(&self) -> anyhow::Result<Vec<(Version, String)>> {
        let listed = self.films.versions("").await;
        listed.map_err(|failure| anyhow!("listing: {failure:?}"))
    }
}
