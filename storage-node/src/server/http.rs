//! The shard service over HTTP/1.1: a thin adapter over [`StorageNode`].

mod shared;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_crypto::tls::peer::{PeerTls, Rejection};
use enfilade_meta::connections::{Acceptor, Connection, Stream};
use enfilade_meta::descriptors::Port;
use enfilade_net::Listener;
use http::StatusCode;
use hyper_util::server::graceful::Watcher;
use serde::Serialize;
use subtle::ConstantTimeEq;
use tokio::task::JoinHandle;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::shared::Arrival;
use super::StorageNode;
use crate::api::append::{APPEND_BYTES_MAX, AppendHeader};
use crate::api::error::ShardError;
use crate::api::read::{FragmentFault, InventoryRequest, ReadRequest, Verifier};
use crate::engine::Blocks;
use crate::host::Lease;
use crate::wire::{
    APPEND, BlocksHead, Channel, FILTER, INVENTORY, PROBE, Preamble, READ, REQUEST_HEAD_MAX,
    RangeHead, Start, WireError, checked, head, status,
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
/// Concurrent connections; further ones wait to be accepted. An idle one takes about 16 KiB.
const CONNECTIONS_MAX: usize = 4096;
/// The most that is read of a rejected request, so that its client receives the response.
const DISCARD_MAX: usize = 2 * APPEND_BYTES_MAX;
/// How long a closing connection waits for the rest of a rejected request.
const LINGER: Duration = Duration::from_secs(1);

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
        listener: impl Into<Listener>,
        node: Arc<StorageNode>,
        credential: &str,
    ) -> std::io::Result<Self> {
        Self::start_limited(listener, node, credential, CONNECTIONS_MAX)
    }

    /// Like [`HttpServer::start`], with at most `connections` open at a time.
    pub(crate) fn start_limited(
        listener: impl Into<Listener>,
        node: Arc<StorageNode>,
        credential: &str,
        connections: usize,
    ) -> std::io::Result<Self> {
        let expected = format!("Bearer {credential}").into();
        Self::start_with(
            listener.into(),
            node,
            Admission::Fixed(expected),
            connections,
        )
    }

    /// Like [`HttpServer::start`], but accepts mutual TLS and follows the credentials and the mode
    /// of `tls`.
    ///
    /// # Errors
    /// If the listener has no local address.
    pub fn start_tls(
        listener: impl Into<Listener>,
        node: Arc<StorageNode>,
        tls: PeerTls,
    ) -> std::io::Result<Self> {
        Self::start_with(
            listener.into(),
            node,
            Admission::Peers(tls),
            CONNECTIONS_MAX,
        )
    }

    fn start_with(
        listener: Listener,
        node: Arc<StorageNode>,
        admission: Admission,
        connections: usize,
    ) -> std::io::Result<Self> {
        let address = listener.local_addr()?;
        let stop = CancellationToken::new();
        let clock = Arc::clone(&node.host().env.clock);
        let acceptor = Acceptor::new(listener, Port::Shard, connections, IDLE_DEADLINE, clock);
        let service = Service {
            node,
            admission,
            stop: stop.clone(),
        };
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
    stop: CancellationToken,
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

/// Serves one connection. Shutdown waits until `_watcher` is dropped.
async fn serve(connection: Connection, _watcher: Watcher, service: Service) {
    let Some(stream) = Stream::accept_peer(connection, service.admission.tls()).await else {
        return;
    };
    if let Err(error) = service.serve_calls(stream).await {
        tracing::debug!(%error, "shard connection failed");
    }
}

#[derive(Clone, Copy)]
enum Route {
    Append,
    Read(Verifier),
    Inventory,
    Filter,
    Probe,
    /// An authenticated request that gets only this status.
    Unknown(StatusCode),
}

impl Route {
    fn of(request: &Preamble<'_>) -> Self {
        match request.start {
            Start::Request("POST", APPEND) => Self::Append,
            Start::Request("POST", READ) => Self::Read(request.verifier),
            Start::Request("POST", INVENTORY) => Self::Inventory,
            Start::Request("POST", FILTER) => Self::Filter,
            Start::Request("POST", PROBE) => Self::Probe,
            Start::Request("POST", _) => Self::Unknown(StatusCode::NOT_FOUND),
            _ => Self::Unknown(StatusCode::METHOD_NOT_ALLOWED),
        }
    }
}

struct Response {
    status: StatusCode,
    body: Vec<Bytes>,
    /// The memory lease, held until the body is sent.
    _lease: Option<Lease>,
}

impl Response {
    const fn plain(status: StatusCode) -> Self {
        Self {
            status,
            body: Vec::new(),
            _lease: None,
        }
    }

    fn whole<T: Serialize>(value: &T) -> Self {
        Self {
            body: vec![head(value)],
            ..Self::plain(StatusCode::OK)
        }
    }

    /// The response to a read.
    fn blocks((answers, lease): (Vec<Result<Blocks, FragmentFault>>, Lease)) -> Self {
        let mut heads: Vec<RangeHead> = Vec::with_capacity(answers.len());
        let mut body = Vec::with_capacity(1 + answers.len());
        body.push(Bytes::new());
        for answer in answers {
            heads.push(answer.and_then(|blocks| {
                let Blocks {
                    first,
                    bytes,
                    checksums,
                } = blocks;
                let len = u32::try_from(bytes.len()).map_err(|_| FragmentFault::Missing)?;
                body.push(bytes);
                Ok(BlocksHead {
                    first,
                    len,
                    checksums,
                })
            }));
        }
        body[0] = head(&heads);
        Self {
            status: StatusCode::OK,
            body,
            _lease: Some(lease),
        }
    }

    fn refusal(error: &ShardError) -> Self {
        Self {
            status: status(error),
            ..Self::whole(error)
        }
    }
}

impl Service {
    /// Serves the calls of one connection in turn, until either side closes it.
    async fn serve_calls(&self, stream: Stream) -> Result<(), WireError> {
        let origin = stream.origin();
        let mut channel = Channel::new(stream);
        // A child token has its own lock, which other connections do not contend for.
        let stop = self.stop.child_token();
        let mut stopped = pin!(stop.cancelled());
        loop {
            let received = tokio::select! {
                biased;
                received = timeout(IDLE_DEADLINE, channel.receive()) => received,
                () = &mut stopped => return Ok(()),
            };
            let call = origin.activity.begin();
            let admitted = match received {
                Err(_) | Ok(Err(WireError::Closed(_))) => return Ok(()),
                Ok(Err(error @ WireError::Io(_))) => return Err(error),
                Ok(Err(WireError::Oversized)) => {
                    Err(Response::plain(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE))
                }
                Ok(Err(WireError::Malformed(_))) => Err(Response::plain(StatusCode::BAD_REQUEST)),
                Ok(Ok(request)) => self
                    .admission
                    .check(request.authorization, origin.certified)
                    .map(|()| (Route::of(&request), request.closes, request.call))
                    .map_err(|why| Response::refusal(&ShardError::Forbidden(why.to_string()))),
            };
            let (response, closes, unread) = match admitted {
                Ok((route, closes, number)) => {
                    call.authenticated();
                    if let Some(number) = number {
                        let first = Arrival {
                            number,
                            route,
                            call,
                        };
                        // Boxed, so that other connections do not carry this future.
                        return Box::pin(self.serve_shared(channel, &origin, first)).await;
                    }
                    let response = self.answer(route, &mut channel).await;
                    (response, closes, channel.unread() > 0)
                }
                Err(response) => (response, true, true),
            };
            let closes = closes || unread || stop.is_cancelled() || origin.activity.gives_way();
            let sent = channel.send_response(response.status, &response.body, closes);
            let Ok(sent) = timeout(ANSWER_DEADLINE, sent).await else {
                tracing::warn!("timed out sending a shard response; closing the connection");
                return Ok(());
            };
            sent?;
            drop((response, call));
            if closes {
                let discard = if unread { DISCARD_MAX } else { 0 };
                let _ = timeout(LINGER, channel.close(discard)).await;
                return Ok(());
            }
        }
    }

    async fn answer(&self, route: Route, channel: &mut Channel<Stream>) -> Response {
        let call = async {
            match route {
                Route::Append => self.append(channel).await,
                Route::Read(verifier) => self.read(channel, verifier).await,
                Route::Inventory => self.inventory(channel).await,
                // Boxed, so that other calls do not carry this larger future.
                Route::Filter => Box::pin(self.filter(channel)).await,
                Route::Probe => self.probe(channel).await,
                Route::Unknown(status) => Ok(Response::plain(status)),
            }
        };
        match timeout(REQUEST_DEADLINE, call).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                // The connection stays usable if the rest of the request is read.
                let _ = timeout(REQUEST_DEADLINE, channel.discard(DISCARD_MAX)).await;
                Response::refusal(&error)
            }
            Err(elapsed) => Response::refusal(&timed_out(elapsed)),
        }
    }

    async fn append(&self, channel: &mut Channel<Stream>) -> Result<Response, ShardError> {
        let header: AppendHeader = channel.head(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        // Reject the request or lease its memory before reading any payload.
        let admitted = self.node.admit(header, None).await?;
        let fragments = channel.fragments(admitted.header()).await;
        let fragments = fragments.map_err(malformed)?;
        let ack = channel.while_open(admitted.commit(fragments)).await;
        Ok(Response::whole(&ack.map_err(malformed)??))
    }

    async fn read(
        &self,
        channel: &mut Channel<Stream>,
        verifier: Verifier,
    ) -> Result<Response, ShardError> {
        let request: ReadRequest = channel.head(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        let read = channel
            .while_open(self.node.read_blocks(&request, verifier))
            .await;
        Ok(Response::blocks(read.map_err(malformed)??))
    }

    async fn inventory(&self, channel: &mut Channel<Stream>) -> Result<Response, ShardError> {
        let request: InventoryRequest = channel.head(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        let page = channel.while_open(self.node.inventory(request)).await;
        Ok(Response::whole(&page.map_err(malformed)??))
    }

    async fn filter(&self, channel: &mut Channel<Stream>) -> Result<Response, ShardError> {
        let request = channel.checked(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        let filtered = channel.while_open(self.node.filter(request)).await;
        let (results, lease) = filtered.map_err(malformed)??;
        Ok(Response {
            status: StatusCode::OK,
            body: checked(&results).into(),
            _lease: Some(lease),
        })
    }

    async fn probe(&self, channel: &mut Channel<Stream>) -> Result<Response, ShardError> {
        let probe = channel.head(REQUEST_HEAD_MAX).await.map_err(malformed)?;
        self.node.note_probe(probe);
        Ok(Response::plain(StatusCode::NO_CONTENT))
    }
}

fn timed_out(_: Elapsed) -> ShardError {
    ShardError::Unreachable("the request timed out".to_owned())
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn malformed(error: WireError) -> ShardError {
    ShardError::Invalid(error.to_string())
}
