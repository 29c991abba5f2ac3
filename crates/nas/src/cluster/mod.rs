//! A volume's operations on its cluster, built from the requests in `bucket`.

pub(crate) mod addresses;
pub(crate) mod bucket;
pub(crate) mod marker;
pub(crate) mod routes;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use enfilade_remote::RemoteError;
use enfilade_remote::s3::{Cursor, Entry};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::addresses::Addresses;
use self::bucket::Bucket;
use self::routes::Routes;
use crate::catalog::Manifests;
use crate::clock::{Clock, Steps, SystemClock};
use crate::config::Config;
use crate::mark::Object;

/// A gateway learns of a new key or policy within its view's lease.
const GRANT_WAIT: Duration = Duration::from_secs(12);

/// A confirmation that the volume still owns the bucket holds for this long.
const OWNERSHIP_LEASE: Duration = Duration::from_secs(5);

/// The attempts of a write that must not be repeated blindly.
const ATTEMPTS_MAX: u32 = 3;

/// None begins after this time, in which a gateway has waited for its cluster itself.
const ATTEMPTS_TIME: Duration = Duration::from_secs(18);

/// The response of the route `changes`.
#[derive(Deserialize)]
pub(crate) struct Changes {
    pub(crate) incarnation: u32,
    pub(crate) keys: Vec<String>,
    pub(crate) positions: Vec<Value>,
}

impl Changes {
    /// Whether a full queue has dropped some.
    pub(crate) fn has_gap(&self) -> bool {
        self.positions.iter().any(|at| at["dropped"] != 0)
    }
}

/// The error for an object that no metadata backup covers yet.
#[derive(Debug)]
pub(crate) struct NoBackup;

impl std::fmt::Display for NoBackup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(
            "no metadata backup of the cluster covers the upload yet. A backup needs drives that \
             are below 90 % full: see `enfilade status`",
        )
    }
}

impl std::error::Error for NoBackup {}

/// The last report on the cluster's metadata backups.
struct Coverage {
    asked: Duration,
    /// Backups cover the versions that existed at this time of this host.
    until_ms: Result<u64, String>,
}

/// A volume's view of its cluster.
pub struct Cluster {
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) clock: Arc<dyn Clock>,
    name: String,
    pub(crate) volume: u64,
    pub(crate) manifests: Manifests,
    coverage: Mutex<Option<Coverage>>,
    steps: Mutex<Steps>,
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(crate) fn headers<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> Result<HeaderMap> {
    let pair = |(name, value): (&str, String)| {
        Ok((
            HeaderName::try_from(name)?,
            HeaderValue::from_bytes(value.as_bytes())?,
        ))
    };
    pairs.into_iter().map(pair).collect()
}

impl Cluster {
    /// The cluster behind these routes.
    pub fn new(config: &Config, routes: Arc<Routes>) -> Self {
        Self::with(config, routes, Arc::new(SystemClock::new()))
    }

    pub(crate) fn with(config: &Config, bucket: Arc<dyn Bucket>, clock: Arc<dyn Clock>) -> Self {
        Self {
            name: config.bucket.clone(),
            volume: config.id,
            manifests: Manifests::default(),
            coverage: Mutex::default(),
            steps: Mutex::new(Steps::new(clock.now_ms(), clock.elapsed())),
            bucket,
            clock,
        }
    }

    /// Waits until the gateway accepts a new key.
    pub fn await_access(&self) -> Result<()> {
        let deadline = self.clock.elapsed() + GRANT_WAIT;
        loop {
            match self.bucket.probe() {
                Err(RemoteError::Denied(_) | RemoteError::NotFound(_))
                    if self.clock.elapsed() < deadline => {}
                other => return Ok(other?),
            }
            self.clock.sleep(Duration::from_millis(100));
        }
    }

    /// Runs a write, and repeats it if its gateway has failed and one responds again.
    pub(crate) fn retrying<T>(&self, write: impl Fn() -> Result<T>) -> Result<T> {
        let deadline = self.clock.elapsed() + ATTEMPTS_TIME;
        for _ in 1..ATTEMPTS_MAX {
            match write() {
                Err(error)
                    if matches!(error.downcast_ref(), Some(RemoteError::Unavailable(_)))
                        && self.clock.elapsed() < deadline
                        && self.bucket.probe().is_ok() => {}
                other => return other,
            }
        }
        write()
    }

    /// Writes an object of which a second version does no harm.
    pub(crate) fn put(&self, key: &str, headers: &HeaderMap, body: &Bytes) -> Result<()> {
        self.retrying(|| Ok(self.bucket.put(key, headers, body).map(drop)?))
    }

    fn call<T: DeserializeOwned>(&self, route: &str, mut body: Value) -> Result<T> {
        body["volume"] = self.volume.into();
        let response = (self.bucket).post(&format!("nas/{}/{route}", self.name), &body)?;
        serde_json::from_value(response).context("cannot decode a response of the admin API")
    }

    pub(crate) fn changes(&self, acknowledge: &[Value]) -> Result<Changes> {
        self.call("changes", json!({"acknowledge": acknowledge}))
    }

    pub(crate) fn detach(&self) -> Result<()> {
        self.call::<Value>("detach", json!({})).map(drop)
    }

    /// Tells the cluster that this server runs, or that it has stopped, and perhaps its state.
    pub(crate) fn announce(&self, stopped: bool, state: Option<Value>) -> Result<()> {
        let body = json!({"stopped": stopped, "state": state});
        self.call::<Value>("presence", body).map(drop)
    }

    pub(crate) fn addresses(&self) -> Result<Addresses> {
        self.call("addresses", json!({}))
    }

    pub(crate) fn search(&self, expression: &str, after: &Value) -> Result<Value> {
        let body = json!({"bucket": self.name, "expression": expression, "after": after});
        self.bucket.post("search", &body)
    }

    /// The time by which data may be erased (PROTOCOLS 3).
    pub(crate) fn agreed_ms(&self) -> Result<u64> {
        let agreed_ms = self.call::<Value>("backup", json!({}))?["agreed_ms"].as_u64();
        agreed_ms.context("the cluster did not tell its time")
    }

    /// Waits until a metadata backup covers what existed at `stored_ms`, and asks for one if
    /// necessary. Success also proves that the volume has not been fenced.
    pub(crate) fn await_backup(&self, stored_ms: u64, patience: Duration) -> Result<()> {
        let clock = &self.clock;
        let deadline = clock.elapsed() + patience;
        // A time in the future means that the clock was set back.
        let stored_ms = stored_ms.min(clock.now_ms());
        let wanted_ms = || {
            self.steps
                .lock()
                .latest_ms(stored_ms, clock.now_ms(), clock.elapsed())
        };
        // The clock may step during the request.
        while self.covered_until(wanted_ms())? <= wanted_ms() {
            ensure!(clock.elapsed() < deadline, NoBackup);
            clock.sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn covered_until(&self, wanted_ms: u64) -> Result<u64> {
        let mut coverage = self.coverage.lock();
        let age = |known: &Coverage| self.clock.elapsed().saturating_sub(known.asked);
        let is_fresh = |known: &Coverage| match known.until_ms {
            Ok(until_ms) if until_ms > wanted_ms => age(known) < OWNERSHIP_LEASE,
            _ => age(known) < Duration::from_millis(200),
        };
        let known = coverage.take().filter(is_fresh).unwrap_or_else(|| {
            // The backup began no earlier than its age before this moment.
            let before_ms = self.clock.now_ms();
            let body = json!({"max_age_ms": before_ms.saturating_sub(wanted_ms + 1)});
            let response = self.call::<Value>("backup", body);
            let age_ms = response.map(|response| response["age_ms"].as_u64().unwrap_or(u64::MAX));
            let until_ms = age_ms.map(|age_ms| before_ms.saturating_sub(age_ms));
            Coverage {
                asked: self.clock.elapsed(),
                until_ms: until_ms.map_err(|error| format!("{error:#}")),
            }
        });
        let until_ms = coverage.insert(known).until_ms.clone();
        until_ms.map_err(anyhow::Error::msg)
    }

    /// The headers of a version; `None` if it does not exist.
    pub(crate) fn head(&self, key: &str, version: &str) -> Result<Option<HeaderMap>> {
        match self.bucket.head(key, Some(version)) {
            Err(RemoteError::NotFound(_)) => Ok(None),
            Err(RemoteError::Rejected(text)) => {
                anyhow::bail!("{text}; a volume cannot read objects with SSE-C, so delete the file")
            }
            other => Ok(Some(other?)),
        }
    }

    /// The metadata of a version that may be another client's. One with SSE-C shows none.
    pub(crate) fn metadata(&self, object: &Object) -> Result<HeaderMap> {
        self.headers_of(&object.key, &object.version)
    }

    pub(crate) fn headers_of(&self, key: &str, version: &str) -> Result<HeaderMap> {
        match self.bucket.head(key, Some(version)) {
            Err(RemoteError::NotFound(_) | RemoteError::Rejected(_)) => Ok(HeaderMap::new()),
            other => Ok(other?),
        }
    }

    /// Whether the bucket has this very object.
    pub(crate) fn has(&self, object: &Object) -> Result<bool> {
        Ok(self
            .head(&object.key, &object.version)?
            .is_some_and(|found| {
                header(&found, "etag").map(|etag| etag.trim_matches('"')) == Some(&object.etag)
                    && header(&found, "content-length") == Some(&object.size.to_string())
            }))
    }

    /// Passes an object's bytes to `take`, in order.
    pub(crate) fn download(
        &self,
        object: &Object,
        take: &mut dyn FnMut(Bytes) -> Result<()>,
    ) -> Result<()> {
        self.bucket.get(object, 0..object.size, take)
    }

    /// Calls `visit` for each page of the versions below a prefix.
    pub(crate) fn list(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(Vec<Entry>) -> Result<()>,
    ) -> Result<()> {
        let mut after: Option<Cursor> = None;
        loop {
            let page = self.bucket.list(prefix, after.as_ref())?;
            visit(page.entries)?;
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// The versions and delete markers of one key, from the newest.
    pub(crate) fn versions_of(&self, key: &str) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut after = None;
        loop {
            let page = self.bucket.list(key, after.as_ref())?.only(key);
            entries.extend(page.entries);
            after = page.next;
            if after.is_none() {
                return Ok(entries);
            }
        }
    }

    /// The object of an entry in a listing.
    pub(crate) fn object_of(&self, entry: &Entry) -> Object {
        Object {
            key: entry.key.clone(),
            version: entry.version.clone().unwrap_or_else(|| "null".to_owned()),
            etag: entry.etag.clone(),
            size: entry.len,
            hash: None,
            stored_ms: self.clock.now_ms(),
        }
    }

    /// Calls `work` for each item, as many at once as suits the bucket. The first error stops it.
    pub(crate) fn each<T: Send>(
        &self,
        items: impl IntoIterator<Item = T>,
        work: impl Fn(T) -> Result<()> + Sync,
    ) -> Result<()> {
        crate::parallel::each(self.bucket.workers(), items, work)
    }
}
