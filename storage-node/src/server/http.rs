//! The shard service over HTTP/1.1: a thin adapter over [`StorageNode`].

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_cluster::connections::{Acceptor, Call, Connection, Stream};
use enfilade_cluster::descriptors::Port;
use enfilade_cluster::env::Clock;
use enfilade_crypto::tls::peer::{PeerTls, Rejection};
use http::header::AUTHORIZATION;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::Watcher;
use serde::Serialize;
use subtle::ConstantTimeEq;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::StorageNode;
use crate::api::append::{APPEND_BYTES_MAX, AppendHeader};
use crate::api::error::ShardError;
use crate::api::read::{FragmentFault, InventoryRequest, ReadRequest};
use crate::engine::Blocks;
use crate::wire::{
    APPEND, BlocksHead, BodyError, BodyReader, Chunks, INVENTORY, PROBE, READ, REQUEST_HEAD_MAX,
    RangeHead, SendingGuard, head, status,
};

/// Timeout for receiving and handling a request. The client's own deadline is shorter.
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);
/// Idle timeout of a connection, longer than that of the client's pool.
const IDLE_DEADLINE: Duration = Duration::from_secs(90);
/// Timeout for sending a response, which stays in memory until then. Without it, a client that lost
/// power would hold that memory for many minutes, until TCP times out.
const ANSWER_DEADLINE: Duration = Duration::from_secs(60);
/// How long shutdown waits for in-flight requests.
const DRAIN_DEADLINE: Duration = Duration::from_secs(5);
/// Concurrent connections; further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 1024;
/// The most that is buffered of a request before its credential is checked.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// A running server.
pub struct HttpServer {
    address: SocketAddr,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl HttpServer {
    /// Serves a node on a listener. Requests must carry the cluster's credential.
    ///
    /// # Errors
    /// If the listener has no local address.
    pub fn start(
        listener: TcpListener,
        node: Arc<StorageNode>,
        credential: &str,
    ) -> std::io::Result<Self> {
        let expected = format!("Bearer {credential}").into();
        Self::start_with(listener, node, Admission::Fixed(expected))
    }

    /// Like [`HttpServer::start`], but accepts mutual TLS and follows the credentials and the mode
    /// of `tls`.
    ///
    /// # Errors
    /// If the listener has no local address.
    pub fn start_tls(
        listener: TcpListener,
        node: Arc<StorageNode>,
        tls: PeerTls,
    ) -> std::io::Result<Self> {
        Self::start_with(listener, node, Admission::Peers(tls))
    }

    fn start_with(
        listener: TcpListener,
        node: Arc<StorageNode>,
        admission: Admission,
    ) -> std::io::Result<Self> {
        let address = listener.local_addr()?;
        let stop = CancellationToken::new();
        let clock = Arc::clone(&node.host().env.clock);
        let acceptor = Acceptor::new(listener, Port::Shard, CONNECTIONS_MAX, IDLE_DEADLINE, clock);
        let service = Service { node, admission };
        let handler = move |connection, watcher| serve(connection, watcher, service.clone());
        let stopped = stop.clone().cancelled_owned();
        let task = tokio::spawn(acceptor.serve(stopped, DRAIN_DEADLINE, handler));
        Ok(Self {
            address,
            stop,
            task,
        })
    }

    /// The listening address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting connections and drains in-flight requests.
    pub async fn shutdown(self) {
        self.stop.cancel();
        // A panic in the task has already been logged.
        let _ = self.task.await;
    }
}

#[derive(Clone)]
struct Service {
    node: Arc<StorageNode>,
    admission: Admission,
}

/// Decides which requests are served.
#[derive(Clone)]
enum Admission {
    /// Plaintext requests with this `Authorization` header.
    Fixed(Arc<str>),
    Peers(PeerTls),
}

impl Admission {
    const fn tls(&self) -> Option<&PeerTls> {
        match self {
            Self::Fixed(_) => None,
            Self::Peers(tls) => Some(tls),
        }
    }

    fn check(&self, authorization: &[u8], certified: bool) -> Result<(), Rejection> {
        match self {
            Self::Fixed(expected) if authorization.ct_eq(expected.as_bytes()).into() => Ok(()),
            Self::Fixed(_) => Err(Rejection::Credential),
            Self::Peers(tls) => tls.admit(authorization, certified),
        }
    }
}

/// Serves one connection.
async fn serve(connection: Connection, watcher: Watcher, service: Service) {
    let Some(connection) = Stream::accept_peer(connection, service.admission.tls()).await else {
        return;
    };
    let (origin, sending) = (connection.origin(), ResponseTimer::default());
    let (activity, certified) = (origin.activity, origin.certified);
    let (clock, watched) = (Arc::clone(&service.node.host().env.clock), sending.clone());
    let handler = service_fn(move |request| {
        let (service, sending, call) = (service.clone(), sending.clone(), activity.begin());
        async move {
            let answer = service.answer(request, &call, certified).await;
            let now = service.node.host().env.clock.now();
            Ok::<_, Infallible>(answer.map(|chunks| chunks.watched(sending.begin(now))))
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_DEADLINE)
        .max_header_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(connection), handler);
    tokio::select! {
        ended = watcher.watch(connection) => if let Err(error) = ended {
            tracing::debug!(%error, "shard connection failed");
        },
        () = watched.stalled(clock.as_ref()) => {
            tracing::warn!("timed out sending a shard response; closing the connection");
        }
    }
}

/// When the connection's current response started, in clock milliseconds plus 1; 0 if none is being
/// sent.
#[derive(Clone, Default)]
struct ResponseTimer(Arc<AtomicU64>);

impl ResponseTimer {
    fn begin(&self, now: Duration) -> SendingGuard {
        let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX - 1);
        self.0.store(now + 1, Ordering::Relaxed);
        SendingGuard(Arc::clone(&self.0))
    }

    /// Returns once a response has exceeded its deadline.
    async fn stalled(&self, clock: &dyn Clock) {
        loop {
            clock.sleep(ANSWER_DEADLINE / 6).await;
            if let Some(begun) = self.0.load(Ordering::Relaxed).checked_sub(1)
                && clock.now().saturating_sub(Duration::from_millis(begun)) > ANSWER_DEADLINE
            {
                return;
            }
        }
    }
}

impl Service {
    async fn answer(
        &self,
        request: Request<Incoming>,
        call: &Call,
        certified: bool,
    ) -> Response<Chunks> {
        let given = request
            .headers()
            .get(AUTHORIZATION)
            .map_or(&[][..], http::HeaderValue::as_bytes);
        if let Err(rejection) = self.admission.check(given, certified) {
            return refusal(&ShardError::Forbidden(rejection.to_string()));
        }
        call.authenticated();
        if request.method() != Method::POST {
            return plain(StatusCode::METHOD_NOT_ALLOWED);
        }
        let path = request.uri().path().to_owned();
        let mut body = BodyReader::new(request.into_body());
        let call = async {
            match path.as_str() {
                APPEND => self.append(&mut body).await,
                READ => self.read(&mut body).await,
                INVENTORY => self.inventory(&mut body).await,
                PROBE => self.probe(&mut body).await,
                _ => Ok(plain(StatusCode::NOT_FOUND)),
            }
        };
        match tokio::time::timeout(REQUEST_DEADLINE, call).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => {
                let discard = body.discard(2 * APPEND_BYTES_MAX);
                let _ = tokio::time::timeout(REQUEST_DEADLINE, discard).await;
                refusal(&error)
            }
            Err(_) => refusal(&ShardError::Unreachable("the request timed out".to_owned())),
        }
    }

    async fn append(
        &self,
        body: &mut BodyReader<Incoming>,
    ) -> Result<Response<Chunks>, ShardError> {
        let header: AppendHeader = body.head(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        // Reject the request or lease its memory before reading any payload.
        let admitted = self.node.admit(header).await?;
        let lens = admitted
            .header()
            .fragments
            .iter()
            .map(|fragment| fragment.len as usize);
        let lens: Vec<usize> = lens.collect();
        let mut fragments = Vec::with_capacity(lens.len());
        for len in lens {
            fragments.push(body.take(len).await.map_err(malformed)?);
        }
        Ok(whole(&admitted.commit(fragments).await?))
    }

    async fn read(&self, body: &mut BodyReader<Incoming>) -> Result<Response<Chunks>, ShardError> {
        let request: ReadRequest = body.head(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        let (answers, lease) = self.node.read_blocks(&request).await?;
        let mut heads: Vec<RangeHead> = Vec::with_capacity(answers.len());
        let mut chunks = vec![Bytes::new()];
        for answer in answers {
            heads.push(answer.and_then(|blocks| {
                let Blocks {
                    first,
                    bytes,
                    checksums,
                } = blocks;
                let len = u32::try_from(bytes.len()).map_err(|_| FragmentFault::Missing)?;
                chunks.push(bytes);
                Ok(BlocksHead {
                    first,
                    len,
                    checksums,
                })
            }));
        }
        chunks[0] = head(&heads);
        Ok(Response::new(Chunks::new(chunks).with(lease)))
    }

    async fn inventory(
        &self,
        body: &mut BodyReader<Incoming>,
    ) -> Result<Response<Chunks>, ShardError> {
        let request: InventoryRequest = body.head(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        Ok(whole(&self.node.inventory(request).await?))
    }

    async fn probe(&self, body: &mut BodyReader<Incoming>) -> Result<Response<Chunks>, ShardError> {
        let probe = body.head(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        self.node.note_probe(probe);
        Ok(plain(StatusCode::NO_CONTENT))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn malformed(error: BodyError) -> ShardError {
    ShardError::Invalid(error.to_string())
}

fn whole<T: Serialize>(value: &T) -> Response<Chunks> {
    Response::new(Chunks::new([head(value)]))
}

fn plain(status: StatusCode) -> Response<Chunks> {
    let mut response = Response::new(Chunks::new([]));
    *response.status_mut() = status;
    response
}

fn refusal(error: &ShardError) -> Response<Chunks> {
    let mut response = whole(error);
    *response.status_mut() = status(error);
    response
}
