//! Blocking calls to the cluster.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use enfilade_remote::s3::{Cursor, Entry, S3Client};
use enfilade_remote::{ByteStream, Credentials, Endpoint, Location, RemoteError};
use futures::StreamExt as _;
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use crate::clock::Steps;
use crate::config::{Config, FORMAT};
use crate::mark::{Object, now_ms};

const MARKER: &str = ".enfilade/volume";
const MARKER_HEADER: &str = "x-amz-meta-enfilade-marker";

/// A gateway learns of a new key or policy within its view's lease.
const GRANT_WAIT: Duration = Duration::from_secs(12);

/// A confirmation that the volume still owns the bucket holds for this long.
const OWNERSHIP_LEASE: Duration = Duration::from_secs(5);

/// The consecutive attempts of a download that make no progress.
const STALLS_MAX: u32 = 2;

/// The admin API, as the volume's user.
pub trait AdminApi: Send + Sync {
    /// Posts to a path below `/admin/v1/`, with a deadline.
    fn post(&self, path: &str, body: &Value) -> Result<Value>;
}

/// The object that names the bucket's volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    format: u32,
    /// The volume's id.
    pub volume: u64,
    /// The epoch of its present server.
    pub epoch: u32,
    #[serde(skip)]
    etag: String,
}

/// The response of the route `changes`.
#[derive(Deserialize)]
pub(crate) struct Changes {
    pub(crate) incarnation: u32,
    pub(crate) keys: Vec<String>,
    pub(crate) positions: Vec<Value>,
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
    asked: Instant,
    /// Backups cover the versions that existed at this time of this host.
    until_ms: Result<u64, String>,
}

/// The clients of a volume's cluster.
pub struct Cluster {
    pub(crate) s3: S3Client,
    /// The same bucket, below the prefix of the catalogs.
    pub(crate) catalogs: S3Client,
    pub(crate) runtime: Handle,
    admin: Arc<dyn AdminApi>,
    bucket: String,
    volume: u64,
    coverage: Mutex<Option<Coverage>>,
    steps: Mutex<Steps>,
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(crate) fn headers<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> Result<HeaderMap> {
    let pair = |(name, value): (&str, String)| {
        Ok((HeaderName::try_from(name)?, HeaderValue::try_from(value)?))
    };
    pairs.into_iter().map(pair).collect()
}

impl Cluster {
    /// Creates the clients, without a request.
    pub fn new(config: &Config, admin: Arc<dyn AdminApi>, runtime: Handle) -> Result<Self> {
        let read = |path| std::fs::read_to_string(path).context(format!("cannot read {path:?}"));
        let ca_file = config
            .ca_cert
            .as_ref()
            .filter(|_| config.s3.starts_with("https"));
        let ca_pem = ca_file.map(read).transpose()?;
        let credentials = Credentials::Keys {
            access_key: config.access_key.clone(),
            secret_key: config.secret_key.clone(),
        };
        let open = |prefix: &str| {
            let (bucket, prefix) = (config.bucket.clone(), prefix.to_owned());
            let endpoint = Endpoint {
                location: Location::S3 { bucket, prefix },
                endpoint: Some(config.s3.clone()),
                region: None,
                ca_pem: ca_pem.clone(),
            };
            S3Client::open(&endpoint, &credentials)
        };
        Ok(Self {
            s3: open("")?,
            catalogs: open(".enfilade/catalog")?,
            runtime,
            admin,
            bucket: config.bucket.clone(),
            volume: config.id,
            coverage: Mutex::default(),
            steps: Mutex::new(Steps::new(now_ms(), Instant::now())),
        })
    }

    pub(crate) fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        self.runtime.block_on(call)
    }

    /// Waits until the gateway accepts a new key.
    pub fn await_access(&self) -> Result<()> {
        let deadline = Instant::now() + GRANT_WAIT;
        loop {
            match self.wait(self.s3.probe()) {
                Err(RemoteError::Denied(_) | RemoteError::NotFound(_))
                    if Instant::now() < deadline => {}
                other => return Ok(other?),
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Reads the marker from its metadata, which stays readable in an archive.
    pub fn marker(&self) -> Result<Option<Marker>> {
        let found = match self.wait(self.s3.head(MARKER, None)) {
            Err(RemoteError::NotFound(_)) => return Ok(None),
            other => other?,
        };
        let marker = serde_json::from_str(header(&found, MARKER_HEADER).unwrap_or_default());
        let marker: Marker = marker.with_context(|| format!("cannot read the object {MARKER}"))?;
        ensure!(
            marker.format == FORMAT,
            "{MARKER} is from a newer release: upgrade enfilade"
        );
        let etag = header(&found, "etag").unwrap_or_default().to_owned();
        Ok(Some(Marker { etag, ..marker }))
    }

    /// Names this volume in the marker, unless that has changed since it was `former`.
    pub fn write_marker(&self, epoch: u32, former: Option<&Marker>) -> Result<()> {
        let text = json!({"format": FORMAT, "volume": self.volume, "epoch": epoch}).to_string();
        let condition = match former {
            Some(former) => ("if-match", former.etag.clone()),
            None => ("if-none-match", "*".to_owned()),
        };
        let headers = headers([condition, (MARKER_HEADER, text.clone())])?;
        self.wait(self.s3.put(MARKER, headers, vec![text.into()]))?;
        Ok(())
    }

    fn call<T: DeserializeOwned>(&self, route: &str, mut body: Value) -> Result<T> {
        body["volume"] = self.volume.into();
        let response = (self.admin).post(&format!("nas/{}/{route}", self.bucket), &body)?;
        serde_json::from_value(response).context("cannot decode a response of the admin API")
    }

    pub(crate) fn changes(&self, acknowledge: &[Value]) -> Result<Changes> {
        self.call("changes", json!({"acknowledge": acknowledge}))
    }

    pub(crate) fn detach(&self) -> Result<()> {
        self.call::<Value>("detach", json!({})).map(drop)
    }

    pub(crate) fn search(&self, expression: &str, after: &Value) -> Result<Value> {
        let body = json!({"bucket": self.bucket, "expression": expression, "after": after});
        self.admin.post("search", &body)
    }

    /// The time by which data may be erased (PROTOCOLS 3). Below level 4, it is this host's.
    pub(crate) fn agreed_ms(&self) -> Result<u64> {
        let response = self.call::<Value>("backup", json!({}))?;
        Ok(response["agreed_ms"].as_u64().unwrap_or_else(now_ms))
    }

    /// Waits until a metadata backup covers what existed at `stored_ms`, and asks for one if
    /// necessary. Success also proves that the volume has not been fenced.
    pub(crate) fn await_backup(&self, stored_ms: u64, patience: Duration) -> Result<()> {
        let deadline = Instant::now() + patience;
        // A time in the future means that the clock was set back.
        let stored_ms = stored_ms.min(now_ms());
        let wanted_ms = || {
            self.steps
                .lock()
                .latest_ms(stored_ms, now_ms(), Instant::now())
        };
        // The clock may step during the request.
        while self.covered_until(wanted_ms())? <= wanted_ms() {
            ensure!(Instant::now() < deadline, NoBackup);
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn covered_until(&self, wanted_ms: u64) -> Result<u64> {
        let mut coverage = self.coverage.lock();
        let is_fresh = |known: &Coverage| match known.until_ms {
            Ok(until_ms) if until_ms > wanted_ms => known.asked.elapsed() < OWNERSHIP_LEASE,
            _ => known.asked.elapsed() < Duration::from_millis(200),
        };
        let known = coverage.take().filter(is_fresh).unwrap_or_else(|| {
            // The backup began no earlier than its age before this moment.
            let before_ms = now_ms();
            let body = json!({"max_age_ms": before_ms.saturating_sub(wanted_ms + 1)});
            let response = self.call::<Value>("backup", body);
            let age_ms = response.map(|response| response["age_ms"].as_u64().unwrap_or(u64::MAX));
            let until_ms = age_ms.map(|age_ms| before_ms.saturating_sub(age_ms));
            Coverage {
                asked: Instant::now(),
                until_ms: until_ms.map_err(|error| format!("{error:#}")),
            }
        });
        let until_ms = coverage.insert(known).until_ms.clone();
        until_ms.map_err(anyhow::Error::msg)
    }

    /// The headers of a version; `None` if it does not exist.
    pub(crate) fn head(&self, key: &str, version: &str) -> Result<Option<HeaderMap>> {
        match self.wait(self.s3.head(key, Some(version))) {
            Err(RemoteError::NotFound(_)) => Ok(None),
            Err(RemoteError::Rejected(text)) => {
                anyhow::bail!("{text}; a volume cannot read objects with SSE-C, so delete the file")
            }
            other => Ok(Some(other?)),
        }
    }

    /// The metadata of a version that may be another client's. One with SSE-C shows none.
    pub(crate) fn metadata(&self, object: &Object) -> Result<HeaderMap> {
        match self.wait(self.s3.head(&object.key, Some(&object.version))) {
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

    /// Passes an object's bytes to `take`, in order, and resumes a download that breaks off.
    pub(crate) fn download(
        &self,
        object: &Object,
        take: &mut dyn FnMut(Bytes) -> Result<()>,
    ) -> Result<()> {
        let (mut offset, mut stalls) = (0, 0);
        while offset < object.size {
            let mut body = self.wait(get(&self.s3, object, offset..object.size))?;
            stalls += 1;
            while let Some(piece) = self.wait(body.next()) {
                match piece {
                    Ok(piece) => {
                        (offset, stalls) = (offset + piece.len() as u64, 0);
                        take(piece)?;
                    }
                    Err(RemoteError::Unavailable(_)) if stalls < STALLS_MAX => break,
                    Err(error) => return Err(error.into()),
                }
            }
            ensure!(stalls <= STALLS_MAX, "the object ends early");
        }
        Ok(())
    }

    /// Calls `visit` for each page of the versions that a client sees.
    pub(crate) fn list(
        &self,
        client: &S3Client,
        visit: &mut dyn FnMut(Vec<Entry>) -> Result<()>,
    ) -> Result<()> {
        let mut after: Option<Cursor> = None;
        loop {
            let page = self.wait(client.list_versions(after.as_ref()))?;
            visit(page.entries)?;
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }
}

/// Exactly a range of exactly this version.
pub(crate) async fn get(
    s3: &S3Client,
    object: &Object,
    range: Range<u64>,
) -> Result<ByteStream, RemoteError> {
    let (version, etag) = (Some(object.version.as_str()), Some(object.etag.as_str()));
    Ok(s3.get(&object.key, version, Some(range), etag).await?.1)
}

/// The object of an entry in a listing.
pub(crate) fn object_of(entry: &Entry) -> Object {
    Object {
        key: entry.key.clone(),
        version: entry.version.clone().unwrap_or_else(|| "null".to_owned()),
        etag: entry.etag.clone(),
        size: entry.len,
        hash: None,
        stored_ms: now_ms(),
    }
}
