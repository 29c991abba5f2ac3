//! Replication to another S3 server, which knows nothing of origins.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::Queue;
use enfilade_meta::env::Env;
use enfilade_meta::testing::pace;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use md5::{Digest as _, Md5};
use tokio::net::TcpListener;

use super::{DELETES, MARKERS, Site, sites};

const METADATA: &str = "x-amz-meta-enfilade-origin";

/// An object, or without a body a delete marker.
struct Version {
    body: Option<Bytes>,
    origin: Option<String>,
    modified_ms: u64,
}

impl Version {
    fn etag(&self) -> Option<String> {
        Some(format!(
            "\"{}\"",
            hex::encode(Md5::digest(self.body.as_ref()?))
        ))
    }
}

/// A versioned bucket with the one key `k`. A version's id is its index.
#[derive(Default)]
struct Store {
    versions: Vec<Version>,
    /// The method that is refused, or all if empty; the status; and the code.
    refusal: Option<(&'static str, u16, &'static str)>,
    /// Whether a client writes just before the next PUT or DELETE.
    races: bool,
    lacks_preconditions: bool,
}

type Reply = Response<Full<Bytes>>;

fn reply(status: u16, body: String) -> Reply {
    let response = Response::builder().status(status);
    response.body(body.into()).unwrap()
}

fn error(status: u16, code: &str) -> Reply {
    reply(status, format!("<Error><Code>{code}</Code></Error>"))
}

impl Store {
    fn write(&mut self, body: Option<Bytes>, origin: Option<String>) {
        let modified_ms = Env::real().clock.wall_ms();
        self.versions.push(Version {
            body,
            origin,
            modified_ms,
        });
    }

    fn contents(&self) -> Vec<&str> {
        let bodies = self
            .versions
            .iter()
            .map(|one| one.body.as_deref().unwrap_or(b"-"));
        bodies.map(|body| str::from_utf8(body).unwrap()).collect()
    }

    fn listing(&self) -> String {
        let mut xml = "<ListVersionsResult><IsTruncated>false</IsTruncated>".to_owned();
        for (id, version) in self.versions.iter().enumerate().rev() {
            let name = if version.body.is_some() {
                "Version"
            } else {
                "DeleteMarker"
            };
            let time =
                time::OffsetDateTime::UNIX_EPOCH + Duration::from_millis(version.modified_ms);
            let time = time
                .format(&time::format_description::well_known::Rfc3339)
                .unwrap();
            let latest = id + 1 == self.versions.len();
            xml += &format!(
                "<{name}><Key>k</Key><VersionId>{id}</VersionId><IsLatest>{latest}</IsLatest>\
                 <Size>0</Size><LastModified>{time}</LastModified></{name}>"
            );
        }
        xml + "</ListVersionsResult>"
    }

    fn head(&self, id: Option<usize>) -> Reply {
        let index = id.or(self.versions.len().checked_sub(1));
        let Some((index, version)) = index.map(|index| (index, &self.versions[index])) else {
            return error(404, "NoSuchKey");
        };
        let time = UNIX_EPOCH + Duration::from_millis(version.modified_ms);
        let mut response = Response::builder()
            .header("x-amz-version-id", index)
            .header("last-modified", httpdate::fmt_http_date(time));
        if let Some(origin) = &version.origin {
            response = response.header(METADATA, origin);
        }
        response = match version.etag() {
            Some(etag) => response.header("etag", etag),
            None => (response.header("x-amz-delete-marker", "true")).status(if id.is_some() {
                405
            } else {
                404
            }),
        };
        let body = version.body.clone().unwrap_or_default();
        response.body(body.into()).unwrap()
    }

    fn answer(&mut self, request: &Parts, body: Bytes) -> Reply {
        let (method, query) = (request.method.as_str(), request.uri.query().unwrap_or(""));
        let header = |name: &str| Some(request.headers.get(name)?.to_str().unwrap().to_owned());
        if let Some((refused, status, code)) = self.refusal
            && ["", method].contains(&refused)
        {
            return error(status, code);
        }
        let id = query
            .split_once("versionId=")
            .map(|(_, id)| id.parse().unwrap());
        match method {
            _ if query.contains("versioning") => {
                let xml =
                    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
                return reply(200, xml.to_owned());
            }
            _ if query.contains("versions") => return reply(200, self.listing()),
            _ if query.contains("tagging") => return reply(200, "<Tagging/>".to_owned()),
            "GET" | "HEAD" => return self.head(id),
            _ => {}
        }
        if std::mem::take(&mut self.races) {
            self.write(Some("raced".into()), None);
        }
        let etag = self.versions.last().and_then(Version::etag);
        let (wanted, absent) = (header("if-match"), header("if-none-match").is_some());
        if self.lacks_preconditions && (wanted.is_some() || absent) {
            return error(501, "NotImplemented");
        }
        if (wanted.is_some() && wanted != etag) || (absent && etag.is_some()) {
            return error(412, "PreconditionFailed");
        }
        match id {
            Some(id) => drop(self.versions.remove(id)),
            None => self.write((method == "PUT").then_some(body), header(METADATA)),
        }
        reply(200, String::new())
    }
}

async fn serve(store: Arc<Mutex<Store>>, request: Request<Incoming>) -> Result<Reply, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    Ok(store.lock().unwrap().answer(&head, body))
}

/// A site that replicates everything to a store.
async fn start(is_versioned: bool) -> (Site, Arc<Mutex<Store>>) {
    pace();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (here, mut there) = sites([is_versioned, false]).await;
    there.client.address = listener.local_addr().unwrap();
    let store = Arc::new(Mutex::new(Store::default()));
    let shared = Arc::clone(&store);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let shared = Arc::clone(&shared);
            let service = service_fn(move |request| serve(Arc::clone(&shared), request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    (here
        .cluster
        .add_remote(RemoteId(1), "PEER", "s3://store", Some(&there.client)))
    .await;
    here.replicate(&[MARKERS, DELETES].concat()).await;
    (here, store)
}

#[tokio::test(start_paused = true)]
async fn a_later_write_stays_current_whoever_made_it() {
    for is_versioned in [false, true] {
        for (is_lost, is_deleted) in [(false, false), (true, false), (false, true), (true, true)] {
            let (here, store) = start(is_versioned).await;
            here.put("k", "old").await;
            let origin = is_lost.then_some(here.lost_origin("k").await);
            here.tag("k").await;
            if is_deleted {
                here.ok(here.call("DELETE", "k")).await;
            }
            store.lock().unwrap().write(Some("new".into()), origin);
            store.lock().unwrap().versions[0].modified_ms += 1;
            let report = here.drain().await;
            assert!(report.failed + report.skipped > 0, "{report:?}");
            here.backfill(true, false).await;
            assert_eq!(store.lock().unwrap().contents(), ["new"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_passes_older_objects_and_its_own_markers() {
    for lacks_preconditions in [false, true] {
        let (here, store) = start(true).await;
        store.lock().unwrap().lacks_preconditions = lacks_preconditions;
        store.lock().unwrap().write(Some("0".into()), None);
        store.lock().unwrap().versions[0].modified_ms -= 1000;
        here.put("k", "1").await;
        here.ok(here.call("DELETE", "k")).await;
        here.put("k", "2").await;
        let marker = here.ok(here.call("DELETE", "k")).await;
        here.drain().await;
        here.backfill(true, false).await;
        assert_eq!(store.lock().unwrap().contents(), ["0", "1", "-", "2", "-"]);
        here.ok(here.call("DELETE", "k").query("versionId", &marker))
            .await;
        assert_eq!(here.drain().await.failed, 0);
        assert_eq!(store.lock().unwrap().contents(), ["0", "1", "-", "2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_between_the_check_and_the_transfer_survives() {
    for (is_first, method) in [(true, "PUT"), (false, "PUT"), (false, "DELETE")] {
        let (here, store) = start(false).await;
        if !is_first {
            here.put("k", "1").await;
            here.drain().await;
        }
        store.lock().unwrap().races = true;
        here.ok(here.call(method, "k")).await;
        here.drain().await;
        assert_eq!(store.lock().unwrap().contents().last(), Some(&"raced"));
    }
}

#[tokio::test(start_paused = true)]
async fn temporary_refusals_make_writes_and_deletes_wait() {
    let (here, store) = start(true).await;
    let outlast = async |refusal, method: &'static str, version: &str| {
        store.lock().unwrap().refusal = Some(refusal);
        let call = match method {
            "PUT" => here.call(method, "k").body("1"),
            _ => here.call(method, "k").query("versionId", version),
        };
        let version = here.ok(call).await;
        let queue = Queue::Replication(RemoteId(1));
        let is_decided = |job: &super::JobReport| job.error.is_some() || job.failed > 0;
        assert_eq!(here.cluster.queue_until(queue, is_decided).await.failed, 0);
        store.lock().unwrap().refusal = None;
        assert_eq!(here.drain().await.failed, 0);
        version
    };
    for (put, delete) in [
        (("", 400, "ExpiredToken"), ("", 400, "InvalidTokenId")),
        (
            ("PUT", 400, "XMinioAdminBucketQuotaExceeded"),
            ("DELETE", 403, "InvalidAccessKeyId"),
        ),
    ] {
        let version = outlast(put, "PUT", "").await;
        assert_eq!(store.lock().unwrap().contents(), ["1"]);
        outlast(delete, "DELETE", &version).await;
        assert!(store.lock().unwrap().versions.is_empty());
    }
    store.lock().unwrap().refusal = Some(("", 400, "XMinioInvalidObjectName"));
    here.put("k", "2").await;
    assert_eq!(here.drain().await.failed, 1);
}
