//! A faulty tier: an S3 server in this process that keeps one bucket in memory.
//!
//! A proxy in front of a real server could not corrupt an upload, because the server would refuse
//! the signature. This server checks no signatures, and checksums only on request.

mod bucket;
mod fault;
pub mod garbage;
mod packs;

use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use enfilade_net::Listener;
use futures::stream::{self, BoxStream, StreamExt};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use bucket::Bucket;
pub use fault::Fault;

/// The delay of a slow request.
const SLOW: Duration = Duration::from_millis(700);

type Body = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

/// A running tier. Dropping it closes its port and its connections.
#[derive(Debug)]
pub struct Tier {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
    _server: JoinSet<()>,
}

#[derive(Debug)]
struct State {
    bucket: Bucket,
    /// The current fault, and the share of the applicable requests that it affects.
    fault: Option<(Fault, f64)>,
    rng: StdRng,
    injected: Vec<Fault>,
    /// The start and the end of the requests to refuse, which are written as `METHOD KEY`.
    refusal: Option<(String, String)>,
    /// The requests that have succeeded.
    served: Vec<String>,
    log: File,
    began: Instant,
}

impl Tier {
    /// Starts an empty, healthy tier on a loopback port. It appends each request to `log`.
    pub async fn start(seed: u64, log: &Path) -> anyhow::Result<Tier> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Tier::start_on(Listener::from(listener), seed, log)
    }

    /// Like [`Tier::start`], on any listener.
    pub fn start_on(listener: Listener, seed: u64, log: &Path) -> anyhow::Result<Tier> {
        let address = listener.local_addr()?;
        let state = Arc::new(Mutex::new(State {
            bucket: Bucket::default(),
            fault: None,
            rng: StdRng::seed_from_u64(seed),
            injected: Vec::new(),
            refusal: None,
            served: Vec::new(),
            log: File::create(log).with_context(|| format!("creating {}", log.display()))?,
            began: Instant::now(),
        }));
        let mut server = JoinSet::new();
        server.spawn(serve(listener, state.clone()));
        Ok(Tier {
            address,
            state,
            _server: server,
        })
    }

    /// Applies `fault` to a `share` (0 to 1) of the requests that it can affect.
    pub fn inject(&self, fault: Fault, share: f64) {
        self.state.lock().fault = Some((fault, share));
    }

    /// Ends the fault. Stored corruption remains.
    pub fn stop_faults(&self) {
        let mut state = self.state.lock();
        (state.fault, state.refusal) = (None, None);
    }

    /// Throttles the requests whose `METHOD KEY` has this start and this end.
    pub fn refuse(&self, start: &str, end: &str) {
        self.state.lock().refusal = Some((start.to_owned(), end.to_owned()));
    }

    /// The number of such requests that have succeeded.
    pub fn served(&self, start: &str, end: &str) -> usize {
        let is_such = |line: &&String| line.starts_with(start) && line.ends_with(end);
        self.state.lock().served.iter().filter(is_such).count()
    }

    /// From now on a wrong `Content-MD5` is refused.
    pub fn enforce_checksums(&self) {
        self.state.lock().bucket.checks_md5 = true;
    }

    /// Brings the objects online whose restores were requested, and returns their number.
    pub fn finish_restores(&self) -> usize {
        self.state.lock().bucket.finish_restores()
    }

    /// Whether any object holds these bytes.
    pub fn holds(&self, bytes: &[u8]) -> bool {
        let bucket = &self.state.lock().bucket;
        let mut objects = bucket
            .names()
            .into_iter()
            .filter_map(|name| bucket.object(&name));
        objects.any(|object| object.windows(bytes.len()).any(|window| window == bytes))
    }

    /// Like [`Self::names`], as if each member of a pack were a copy of its own.
    pub fn unpacked_names(&self) -> Vec<String> {
        packs::unpack(&self.state.lock().bucket)
    }

    /// The number of requests that a fault has affected.
    pub fn injected(&self, fault: Fault) -> usize {
        let state = self.state.lock();
        state.injected.iter().filter(|seen| **seen == fault).count()
    }

    /// The names of all stored objects, in order.
    pub fn names(&self) -> Vec<String> {
        self.state.lock().bucket.names()
    }

    /// Deletes an object, as the owner of the bucket would.
    pub fn delete(&self, name: &str) {
        self.state.lock().bucket.delete(name);
    }

    /// The number of uploads and deletions that have been applied.
    pub fn changes(&self) -> u64 {
        self.state.lock().bucket.changes
    }
}

async fn serve(listener: Listener, state: Arc<Mutex<State>>) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        // Without this option the tier is slower, but still correct.
        let _ = enfilade_net::socket(&socket).map(|socket| socket.set_nodelay(true));
        let state = state.clone();
        let service = service_fn(move |request| handle(state.clone(), request));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
    }
}

/// An error closes the connection without a response.
async fn handle(
    state: Arc<Mutex<State>>,
    request: Request<Incoming>,
) -> io::Result<Response<Body>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    let fault = state.lock().choose(&head);
    if fault == Some(Fault::Slow) {
        tokio::time::sleep(SLOW).await;
    }
    let response = state.lock().respond(&head, body, fault);
    let (head, mut body) = response.ok_or(io::ErrorKind::ConnectionReset)?.into_parts();
    let mut end = None;
    if fault == Some(Fault::BrokenDownload) {
        body.truncate(body.len() / 2);
        end = Some(io::ErrorKind::ConnectionReset);
    }
    let end = stream::iter(end).then(|kind| async move {
        // The server sends the first half only while it waits for more.
        tokio::task::yield_now().await;
        Err(kind.into())
    });
    let frames = stream::iter([Ok(Frame::data(body))]).chain(end);
    Ok(Response::from_parts(head, StreamBody::new(frames.boxed())))
}

impl State {
    fn choose(&mut self, head: &Parts) -> Option<Fault> {
        let line = format!("{} {}", head.method, bucket::key(head));
        let is_refused =
            |(start, end): &(String, String)| line.starts_with(start) && line.ends_with(end);
        if self.refusal.as_ref().is_some_and(is_refused) {
            return Some(Fault::Throttling);
        }
        let (fault, share) = self.fault?;
        let affected = fault.applies_to(head) && self.rng.random_bool(share);
        self.injected.extend(affected.then_some(fault));
        affected.then_some(fault)
    }

    fn respond(
        &mut self,
        head: &Parts,
        body: Bytes,
        fault: Option<Fault>,
    ) -> Option<Response<Bytes>> {
        let (time, sent) = (self.began.elapsed().as_secs_f64(), body.len());
        let response = match fault {
            Some(Fault::Down) => None,
            Some(Fault::Throttling) => {
                Some(bucket::error(StatusCode::SERVICE_UNAVAILABLE, "SlowDown"))
            }
            Some(Fault::FalseNotFound) => Some(bucket::error(StatusCode::NOT_FOUND, "NoSuchKey")),
            Some(Fault::LostUpload) => Some(Bucket::default().respond(head, body)),
            Some(Fault::LostResponse) => {
                self.bucket.respond(head, body);
                None
            }
            Some(Fault::CorruptUpload) => {
                let body = flip(&body, &mut self.rng);
                Some(self.bucket.respond(head, body))
            }
            Some(Fault::CorruptDownload) => {
                let response = self.bucket.respond(head, body);
                Some(response.map(|body| flip(&body, &mut self.rng)))
            }
            Some(Fault::Slow | Fault::BrokenDownload) | None => {
                Some(self.bucket.respond(head, body))
            }
        };
        let status = response.as_ref().map_or(0, |sent| sent.status().as_u16());
        let (method, uri) = (&head.method, &head.uri);
        if (200..300).contains(&status) {
            self.served.push(format!("{method} {}", bucket::key(head)));
        }
        let fault = fault.map_or("", Fault::name);
        let line = format!("{time:.3} {method} {uri} {sent} -> {status} {fault}\n");
        // The log only helps to explain a failure; the verdict does not depend on it.
        let _ = self.log.write_all(line.as_bytes());
        response
    }
}

/// Inverts one random bit.
fn flip(bytes: &[u8], rng: &mut StdRng) -> Bytes {
    let mut bytes = bytes.to_vec();
    if !bytes.is_empty() {
        let at = rng.random_range(0..bytes.len());
        bytes[at] ^= 1 << rng.random_range(0..8);
    }
    bytes.into()
}
