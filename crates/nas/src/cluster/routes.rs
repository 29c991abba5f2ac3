//! Sends a volume's requests to the addresses of its cluster, in turn, until one responds.
//!
//! A request fails once it has made no progress for the deadline. During a longer outage, only
//! downloads still wait that long, because applications wait for them.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use bytes::Bytes;
use enfilade_crypto::tls::client;
use enfilade_net::Backoff;
use enfilade_remote::RemoteFailure;
use enfilade_remote::s3::{Cursor, Page, S3Client};
use enfilade_remote::{Credentials, Endpoint, Location, RemoteError};
use futures::TryFutureExt as _;
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use http::HeaderMap;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::runtime::Handle;

use super::addresses::Addresses;
use super::bucket::{Bucket, Reply};
use crate::config::Config;
use crate::mark::Object;

/// The files that move at once.
const WORKERS: usize = 8;

/// The pause after all addresses have failed doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// One admin port, as the volume's user. Only `Unavailable` makes the volume try another.
pub trait AdminApi: Send + Sync {
    /// Posts to a path below `/admin/v1/`, with a timeout.
    fn post<'a>(&'a self, path: &'a str, body: &'a Value) -> BoxFuture<'a, Reply<Value>>;
    /// The epoch in which the volume is attached. It needs no valid key.
    fn epoch(&self) -> BoxFuture<'_, Reply<Option<u32>>>;
}

/// Creates the client of the admin port at a URL, which trusts the certificates in a PEM text.
pub type OpenAdmin = Box<dyn Fn(&str, &str) -> Result<Arc<dyn AdminApi>> + Send + Sync>;

/// The time at which a transfer last advanced. The downloads of one file share it.
pub(crate) struct Progress(Mutex<Instant>);

impl Progress {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    pub(crate) fn advance(&self) {
        *self.0.lock() = Instant::now();
    }

    pub(crate) fn stalled(&self) -> Duration {
        self.0.lock().elapsed()
    }
}

/// The clients of equivalent addresses.
struct Pool<T> {
    /// By URL. The first is in use, and one that fails goes last.
    members: Mutex<Vec<(String, T)>>,
    /// Since when, and why, all of them fail.
    outage: Mutex<Option<(Instant, String)>>,
    deadline: Duration,
}

impl<T: Clone> Pool<T> {
    fn new(url: &str, client: T, deadline: Duration) -> Self {
        Self {
            members: Mutex::new(vec![(url.to_owned(), client)]),
            outage: Mutex::default(),
            deadline,
        }
    }

    /// Keeps the configured address, and replaces the learnt ones.
    fn learn(&self, configured: &str, urls: &[String], open: impl Fn(&str) -> Result<T>) {
        let mut members = self.members.lock();
        members.retain(|(url, _)| url == configured || urls.contains(url));
        for url in urls {
            if members.iter().all(|(known, _)| known != url) {
                members.extend(open(url).ok().map(|client| (url.clone(), client)));
            }
        }
    }

    /// Replaces every client. Requests in flight finish with the previous one.
    fn reopen(&self, open: impl Fn(&str) -> Result<T>) {
        for (url, client) in self.members.lock().iter_mut() {
            if let Ok(new) = open(url) {
                *client = new;
            }
        }
    }

    fn current(&self) -> (String, T) {
        self.members.lock()[0].clone()
    }

    /// Passes over an address that has failed. Returns the number of addresses.
    fn demote(&self, url: &str) -> usize {
        let mut members = self.members.lock();
        if members[0].0 == url {
            members.rotate_left(1);
        }
        members.len()
    }

    async fn once<R, F: Future<Output = Reply<R>>>(&self, call: impl FnOnce(T) -> F) -> Reply<R> {
        let (url, client) = self.current();
        let result = call(client).await;
        if matches!(result, Err(RemoteError::Unavailable(_))) {
            self.demote(&url);
        }
        result
    }

    /// Repeats a request until it gets a response, or the deadline has passed.
    async fn persist<R, F: Future<Output = Reply<R>>>(&self, call: impl Fn(T) -> F) -> Reply<R> {
        let began = Instant::now();
        let mut retry = Retry::new();
        loop {
            let (url, client) = self.current();
            let cause = match call(client).await {
                Err(RemoteError::Unavailable(cause)) => cause,
                response => {
                    *self.outage.lock() = None;
                    return response;
                }
            };
            let pause = retry.failed(self.demote(&url));
            let mut since = began;
            if !pause.is_zero() {
                let mut outage = self.outage.lock();
                since = outage.as_ref().map_or(began, |(since, _)| *since);
                *outage = Some((since, cause.clone()));
            }
            if since.min(began).elapsed() >= self.deadline {
                return Err(RemoteError::Unavailable(cause));
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// Counts the failures of one request.
struct Retry {
    failures: usize,
    backoff: Backoff,
}

impl Retry {
    const fn new() -> Self {
        Self {
            failures: 0,
            backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX),
        }
    }

    /// The pause before the next attempt, which is zero until each of `addresses` has failed.
    fn failed(&mut self, addresses: usize) -> Duration {
        self.failures += 1;
        if self.failures < addresses {
            return Duration::ZERO;
        }
        self.failures = 0;
        self.backoff.failed()
    }
}

/// The clients of a volume's cluster.
pub struct Routes {
    /// With the authorities that were learnt last.
    config: Mutex<Config>,
    /// The certificates in the configured file.
    ca_pem: String,
    open_admin: OpenAdmin,
    gateways: Pool<S3Client>,
    admins: Pool<Arc<dyn AdminApi>>,
    pub(crate) runtime: Handle,
}

fn open_gateway(config: &Config, ca_pem: &str, url: &str) -> Result<S3Client> {
    let credentials = Credentials::Keys {
        access_key: config.access_key.clone(),
        secret_key: config.secret_key.clone(),
    };
    let bucket = config.bucket.clone();
    let prefix = String::new();
    let endpoint = Endpoint {
        location: Location::S3 { bucket, prefix },
        endpoint: Some(url.to_owned()),
        region: None,
        ca_pem: (url.starts_with("https") && !ca_pem.is_empty()).then(|| ca_pem.to_owned()),
    };
    Ok(S3Client::open(&endpoint, &credentials)?.without_retries())
}

impl Routes {
    /// Creates the clients, without a request. It must be called within the async runtime.
    pub fn new(config: &Config, open_admin: OpenAdmin, deadline: Duration) -> Result<Arc<Self>> {
        let is_https = [&config.s3, &config.admin]
            .iter()
            .any(|it| it.starts_with("https"));
        let ca_file = config.ca_cert.as_deref().filter(|_| is_https);
        let ca_pem = ca_file.map(client::read).transpose()?.unwrap_or_default();
        let trusted = ca_pem.clone() + &config.authorities;
        let gateway = open_gateway(config, &trusted, &config.s3)?;
        Ok(Arc::new(Self {
            gateways: Pool::new(&config.s3, gateway, deadline),
            admins: Pool::new(
                &config.admin,
                open_admin(&config.admin, &trusted)?,
                deadline,
            ),
            config: Mutex::new(config.clone()),
            runtime: Handle::current(),
            ca_pem,
            open_admin,
        }))
    }

    /// Uses these addresses beside the configured ones.
    pub(crate) fn learn(&self, addresses: &Addresses) {
        let (mut config, _runtime) = (self.config.lock(), self.runtime.enter());
        let is_new = ![&config.authorities, ""].contains(&addresses.authorities.as_str());
        if is_new {
            config.authorities.clone_from(&addresses.authorities);
        }
        let trusted = self.ca_pem.clone() + &config.authorities;
        let admin = |url: &str| (self.open_admin)(url, &trusted);
        let gateway = |url: &str| open_gateway(&config, &trusted, url);
        if is_new {
            self.admins.reopen(admin);
            self.gateways.reopen(gateway);
        }
        let (admins, gateways) = addresses.urls(&config);
        self.admins.learn(&config.admin, &admins, admin);
        self.gateways.learn(&config.s3, &gateways, gateway);
    }

    /// Passes a range of a version to `take`, and resumes a download that breaks off.
    pub(crate) async fn download(
        &self,
        (object, mut range): (&Object, Range<u64>),
        progress: &Progress,
        mut take: impl FnMut(Bytes) -> Result<()>,
    ) -> Result<()> {
        let (version, etag) = (Some(object.version.as_str()), Some(object.etag.as_str()));
        let began = Instant::now();
        let mut retry = Retry::new();
        loop {
            let (url, s3) = self.gateways.current();
            let attempt = async {
                let s3 = s3;
                let response = s3.get(&object.key, version, Some(range.clone()), etag);
                let (_, mut body) = response.await.map_err(|failure| match failure.code() {
                    "InvalidObjectState" => RemoteError::Archived(failure.to_string()),
                    _ => failure.error,
                })?;
                while let Some(piece) = body.try_next().await? {
                    range.start += piece.len() as u64;
                    take(piece)?;
                    progress.advance();
                }
                anyhow::Ok(())
            };
            let Err(error) = attempt.await else {
                return Ok(());
            };
            if !matches!(error.downcast_ref(), Some(RemoteError::Unavailable(_))) {
                return Err(error);
            }
            let pause = retry.failed(self.gateways.demote(&url));
            if progress.stalled().min(began.elapsed()) >= self.gateways.deadline {
                return Err(error);
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn s3<R, F>(&self, call: impl Fn(S3Client) -> F) -> Reply<R>
    where
        F: Future<Output = Result<R, RemoteFailure>>,
    {
        let call = |s3| call(s3).err_into();
        self.runtime.block_on(self.gateways.persist(call))
    }

    /// Sends a request that must not be repeated.
    fn s3_once<R, F>(&self, call: impl FnOnce(S3Client) -> F) -> Reply<R>
    where
        F: Future<Output = Result<R, RemoteFailure>>,
    {
        let call = |s3| call(s3).err_into();
        self.runtime.block_on(self.gateways.once(call))
    }

    /// Its errors are plain text, so that no caller takes them for those of a gateway.
    fn admin<R, F>(&self, call: impl Fn(Arc<dyn AdminApi>) -> F) -> Result<R>
    where
        F: Future<Output = Reply<R>>,
    {
        let response = self.runtime.block_on(self.admins.persist(call));
        response.map_err(|error| anyhow!("{error}"))
    }
}

impl Bucket for Routes {
    fn workers(&self) -> usize {
        WORKERS
    }

    fn outage(&self) -> Option<String> {
        let outages = [&self.admins.outage, &self.gateways.outage].into_iter();
        outages.filter_map(|it| Some(it.lock().clone()?.1)).next()
    }

    fn probe(&self) -> Reply<()> {
        self.s3(|s3| async move { s3.probe().await })
    }

    fn head(&self, key: &str, version: Option<&str>) -> Reply<HeaderMap> {
        self.s3(|s3| async move { s3.head(key, version).await })
    }

    fn get(
        &self,
        object: &Object,
        range: Range<u64>,
        take: &mut dyn FnMut(Bytes) -> Result<()>,
    ) -> Result<()> {
        let progress = Progress::new();
        (self.runtime).block_on(self.download((object, range), &progress, take))
    }

    fn list(&self, prefix: &str, after: Option<&Cursor>) -> Reply<Page> {
        self.s3(|s3| async move { s3.versions_below(prefix, after).await })
    }

    fn delete(&self, key: &str, version: Option<&str>, headers: &HeaderMap) -> Reply<()> {
        self.s3(|s3| async move { s3.delete(key, version, headers.clone()).await.map(drop) })
    }

    fn put(&self, key: &str, headers: &HeaderMap, body: &Bytes) -> Reply<HeaderMap> {
        let put = async |s3: S3Client| s3.put(key, headers.clone(), vec![body.clone()]).await;
        self.s3_once(put)
    }

    fn create_upload(&self, key: &str, headers: &HeaderMap) -> Reply<String> {
        self.s3(|s3| async move { s3.create_upload(key, headers.clone()).await })
    }

    fn put_part(&self, key: &str, upload: &str, number: u32, body: &Bytes) -> Reply<HeaderMap> {
        self.s3(|s3| async move {
            let headers = HeaderMap::new();
            let body = vec![body.clone()];
            s3.put_part(key, upload, number, headers, body).await
        })
    }

    fn complete_upload(
        &self,
        key: &str,
        upload: &str,
        etags: &[String],
    ) -> Reply<(HeaderMap, String)> {
        let headers = HeaderMap::new();
        let complete = async |s3: S3Client| s3.complete_upload(key, upload, etags, headers).await;
        self.s3_once(complete)
    }

    fn abort_upload(&self, key: &str, upload: &str) -> Reply<()> {
        self.s3(|s3| async move { s3.abort_upload(key, upload).await })
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.admin(|admin| async move { admin.post(path, body).await })
    }

    fn epoch(&self) -> Result<Option<u32>> {
        self.admin(|admin| async move { admin.epoch().await })
    }
}
