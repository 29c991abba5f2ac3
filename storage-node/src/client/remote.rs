//! The client for a node in another process, using HTTP/1.1 over pooled connections.
//!
//! Small appends and reads share a connection. Any other call has a connection to itself, and
//! its task does all I/O, so it advances only while it is polled.
//! Received data is verified against its stored checksums (PROTOCOLS 18).

mod idle;
mod shared;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_crypto::tls::connector::{PeerConnection, PeerConnector};
use enfilade_crypto::tls::peer::{PeerTls, Protocol};
use enfilade_meta::api::root::RootView;
use enfilade_meta::descriptors;
use enfilade_placement::EnclosureId;
use http::{HeaderValue, StatusCode, Uri};
use parking_lot::{Mutex, RwLock};
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, watch};

use self::idle::IdleList;
use self::shared::{SharedLink, Slot};
use super::in_process::InProcess;
use crate::api::append::{AppendAck, AppendRequest};
use crate::api::error::ShardError;
use crate::api::filter::{FilterRequest, FilterResult};
use crate::api::read::{
    FragmentFault, FragmentRange, FragmentRead, InventoryPage, InventoryRequest, ReadRequest,
    Verifier,
};
use crate::api::{Cause, Nodes, ShardClient};
use crate::engine::Blocks;
use crate::erasure::checksum::{FragmentSeed, verify_blocks};
use crate::server::StorageNode;
use crate::settings::Settings;
use crate::wire::{
    APPEND, Body, Channel, FILTER, HEAD_MAX, INVENTORY, PROBE, PortProbe, READ, RangeHead,
    WireError, checked, head,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a request is sent if the node closes the connection instead of responding. A full port
/// closes idle connections at any time, and every call is idempotent.
const ATTEMPTS: usize = 3;

/// The most payload of a call that shares a connection. A longer one would delay the calls behind
/// it, and gain little.
const SHARED_BYTES_MAX: usize = 64 << 10;

/// The most shared connections to one node. A further one opens only when the others are full, so
/// that a busy gateway is not limited by one task at either end.
const SHARED_LINKS_MAX: usize = 4;

/// The credential is not a valid HTTP header value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the cluster credential must be printable ASCII")]
pub struct CredentialError;

/// The credential and the timeouts shared by all node clients.
#[derive(Clone)]
pub struct Transport {
    security: Security,
    connect_timeout: Duration,
    append_deadline: Duration,
    read_deadline: Duration,
}

/// The source of the credential and the protocol.
#[derive(Clone)]
enum Security {
    /// Plaintext, with this `Authorization` header.
    Fixed(HeaderValue),
    Peers(PeerTls),
}

impl Transport {
    /// Creates a transport with the cluster's credential.
    ///
    /// # Errors
    /// If the credential is not a valid header value.
    pub fn new(credential: &str, settings: &Settings) -> Result<Self, CredentialError> {
        let mut value: HeaderValue = format!("Bearer {credential}")
            .parse()
            .map_err(|_| CredentialError)?;
        value.set_sensitive(true);
        Ok(Self::of(Security::Fixed(value), settings))
    }

    /// Creates a transport that follows the credential and the mode of `tls`.
    pub fn with_tls(tls: &PeerTls, settings: &Settings) -> Self {
        Self::of(Security::Peers(tls.clone()), settings)
    }

    fn of(security: Security, settings: &Settings) -> Self {
        Self {
            security,
            connect_timeout: settings.connect_timeout,
            append_deadline: settings.append_deadline,
            read_deadline: settings.read_deadline,
        }
    }

    /// The protocol and the `Authorization` header for the next request.
    fn current(&self) -> (Protocol, HeaderValue) {
        match &self.security {
            Security::Fixed(credential) => (Protocol::Plaintext, credential.clone()),
            Security::Peers(tls) => (tls.protocol(), tls.authorization()),
        }
    }

    fn connector(&self, protocol: Protocol) -> PeerConnector {
        match &self.security {
            Security::Fixed(_) => PeerConnector::plaintext(self.connect_timeout),
            Security::Peers(tls) => PeerConnector::new(tls, protocol, self.connect_timeout),
        }
    }

    /// A client of the node that listens at `host:port`, with its own pool of connections.
    pub fn node(&self, address: &str) -> RemoteNode {
        RemoteNode {
            transport: self.clone(),
            address: address.to_owned(),
            in_flight: Semaphore::new(descriptors::peer_limit()),
            idle: Arc::default(),
            shared: Mutex::default(),
        }
    }
}

/// A client of a node in another process.
pub struct RemoteNode {
    transport: Transport,
    address: String,
    /// Bounds the calls with a connection of their own, each of which needs a descriptor.
    in_flight: Semaphore,
    idle: Arc<IdleList<Box<Link>>>,
    shared: Mutex<Vec<SharedLink>>,
}

/// A connection to a node.
struct Link {
    channel: Channel<PeerConnection>,
    protocol: Protocol,
}

/// A call to a node.
struct Request<'a> {
    path: &'static str,
    body: &'a [Bytes],
    verifier: Verifier,
    /// The most bytes that may follow the head of the response.
    payload_max: usize,
    /// Whether it may share a connection.
    is_small: bool,
}

impl<'a> Request<'a> {
    const fn new(path: &'static str, body: &'a [Bytes]) -> Self {
        Self {
            path,
            body,
            verifier: Verifier::Node,
            payload_max: 0,
            is_small: false,
        }
    }
}

/// A complete response.
struct Reply {
    status: StatusCode,
    body: Body,
}

impl RemoteNode {
    /// Sends a probe to the node's data port.
    pub(crate) async fn probe(&self, probe: PortProbe) -> Result<(), ShardError> {
        let body = [head(&probe)];
        let request = Request::new(PROBE, &body);
        self.within(PROBE_TIMEOUT, self.post(&request))
            .await
            .map(drop)
    }

    fn unreachable(&self, what: &dyn std::fmt::Display) -> ShardError {
        ShardError::Unreachable(format!("{}: {what}", self.address))
    }

    async fn within<T>(
        &self,
        deadline: Duration,
        call: impl Future<Output = Result<T, ShardError>>,
    ) -> Result<T, ShardError> {
        let late = |_| self.unreachable(&format_args!("no response within {deadline:?}"));
        tokio::time::timeout(deadline, call).await.map_err(late)?
    }

    fn connect(
        &self,
        protocol: Protocol,
    ) -> impl Future<Output = Result<PeerConnection, ShardError>> + use<> {
        let (connector, address) = (self.transport.connector(protocol), self.address.clone());
        async move {
            let unreachable = |what: String| ShardError::Unreachable(format!("{address}: {what}"));
            let uri = Uri::builder().scheme("http").authority(address.as_str());
            let uri = uri.path_and_query("/").build();
            let uri = uri.map_err(|error| unreachable(error.to_string()))?;
            let socket = connector.dial(uri).await;
            socket.map_err(|error| unreachable(describe(&*error)))
        }
    }

    /// Takes the most recently used connection that is still open and speaks `protocol`.
    fn reuse(&self, protocol: Protocol) -> Option<Box<Link>> {
        loop {
            let mut link = self.idle.pop()?;
            if link.protocol == protocol && link.channel.is_quiet() {
                return Some(link);
            }
        }
    }

    /// Makes a call on a connection of its own.
    async fn post(&self, request: &Request<'_>) -> Result<Reply, ShardError> {
        let (protocol, credential) = self.transport.current();
        // A firewall may block only new connections, so every probe opens one.
        let closes = request.path == PROBE;
        let target = (self.address.as_str(), request.path, request.verifier);
        let mut pooled = if closes { None } else { self.reuse(protocol) };
        let mut attempts = 0;
        loop {
            let mut link = match pooled.take() {
                Some(link) => link,
                None => {
                    let channel = Channel::new(Box::pin(self.connect(protocol)).await?);
                    Box::new(Link { channel, protocol })
                }
            };
            attempts += 1;
            let channel = &mut link.channel;
            let sent = channel.send_request(target, credential.as_bytes(), request.body, closes);
            // A node that rejects the credential may respond and close before it has read the body.
            let sent = sent.await.is_ok();
            let response = channel.receive().await;
            let response = response.and_then(|response| Ok((response.status()?, response.closes)));
            let (status, closes) = match response {
                Ok(response) => response,
                Err(WireError::Closed(_)) if attempts < ATTEMPTS => continue,
                Err(error) => return Err(self.unreachable(&error)),
            };
            let body = match channel.body(request.payload_max).await {
                Ok(body) => body,
                Err(error) if status == StatusCode::OK => return Err(self.unreachable(&error)),
                // The error is not a node's, so only its status means anything.
                Err(_) => {
                    return Ok(Reply {
                        status,
                        body: Body::default(),
                    });
                }
            };
            if sent && !closes {
                self.idle.push(link);
            }
            return Ok(Reply { status, body });
        }
    }

    /// Makes a call on a shared connection, and on another if that ends. `None` without a response.
    async fn post_shared(&self, request: &Request<'_>) -> Option<Result<Reply, ShardError>> {
        for _ in 1..ATTEMPTS {
            let (protocol, credential) = self.transport.current();
            let reply = self.shared_slot(protocol)?.call(request, credential).await;
            if reply.is_some() {
                return reply;
            }
        }
        None
    }

    /// Room for a call on the first shared connection that has any.
    fn shared_slot(&self, protocol: Protocol) -> Option<Slot> {
        let mut links = self.shared.lock();
        links.retain(|link| link.is_usable(protocol));
        let slot = links.iter().find_map(SharedLink::slot);
        if slot.is_some() || links.len() == SHARED_LINKS_MAX {
            return slot;
        }
        // This leaves a call the time for its further attempts.
        let silence = self.transport.read_deadline / 5;
        let target = (self.address.clone(), protocol);
        links.push(SharedLink::open(self.connect(protocol), target, silence));
        links.last()?.slot()
    }

    /// Makes a call, and returns the response unless it is an error.
    async fn send(&self, request: &Request<'_>) -> Result<Body, ShardError> {
        let shared = match request.is_small {
            true => self.post_shared(request).await,
            false => None,
        };
        let Reply { status, body } = match shared {
            Some(reply) => reply?,
            None => {
                let _permit = self.in_flight.acquire().await;
                self.post(request).await?
            }
        };
        if status == StatusCode::OK {
            return Ok(body);
        }
        let unknown = |_| self.unreachable(&format_args!("status {status}"));
        Err(body.head().unwrap_or_else(unknown))
    }

    async fn call<T: DeserializeOwned>(&self, request: &Request<'_>) -> Result<T, ShardError> {
        let body = self.send(request).await?;
        body.head().map_err(|error| self.unreachable(&error))
    }

    async fn read_once(
        &self,
        request: &ReadRequest,
        verifier: Verifier,
    ) -> Result<Vec<ReceivedRange>, ShardError> {
        let lens = request.ranges.iter().map(|range| range.len as usize);
        let (len, body) = (lens.sum::<usize>(), [head(request)]);
        let call = Request {
            verifier,
            // Block alignment adds less than two blocks to a range.
            payload_max: len + 2 * 4096 * request.ranges.len(),
            // The reads of moves and repairs may wait long at the node.
            is_small: request.cause == Cause::Get && len <= SHARED_BYTES_MAX,
            ..Request::new(READ, &body)
        };
        let body = self.send(&call).await?;
        let heads: Vec<RangeHead> = body.head().map_err(|error| self.unreachable(&error))?;
        if heads.len() != request.ranges.len() {
            return Err(self.unreachable(&"the response has the wrong number of ranges"));
        }
        let mut payload = body.payload;
        let lens = heads.iter().flatten().map(|head| head.len as usize);
        if lens.sum::<usize>() != payload.len() {
            return Err(self.unreachable(&"the response has the wrong length"));
        }
        let receive = |(head, range): (RangeHead, &FragmentRange)| match head {
            Err(fault) => ReceivedRange::Fault(fault),
            Ok(head) => {
                let blocks = Blocks {
                    first: head.first,
                    bytes: payload.split_to(head.len as usize),
                    checksums: head.checksums,
                };
                verified(request, range, blocks)
                    .map_or(ReceivedRange::Mismatch, ReceivedRange::Bytes)
            }
        };
        Ok(heads
            .into_iter()
            .zip(&request.ranges)
            .map(receive)
            .collect())
    }

    async fn read_verified(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        let verifier = match request.cause {
            Cause::Get => Verifier::Receiver,
            _ => Verifier::Node,
        };
        let mut arrived = self.read_once(&request, verifier).await?;
        let mismatched: Vec<usize> = (0..arrived.len())
            .filter(|i| matches!(arrived[*i], ReceivedRange::Mismatch))
            .collect();
        if !mismatched.is_empty() {
            // Retry once: the node rereads and verifies the data on its drive (PROTOCOLS 22).
            tracing::warn!(
                node = %self.address,
                ranges = mismatched.len(),
                "checksum mismatch from the drive or the network; reading again"
            );
            let ranges = mismatched.iter().map(|i| request.ranges[*i]).collect();
            let request = ReadRequest { ranges, ..request };
            let again = self.read_once(&request, Verifier::Node).await?;
            for (i, second) in mismatched.into_iter().zip(again) {
                arrived[i] = second;
            }
        }
        let tell = |arrived| match arrived {
            ReceivedRange::Bytes(bytes) => Ok(bytes),
            ReceivedRange::Fault(fault) => Err(fault),
            ReceivedRange::Mismatch => Err(FragmentFault::Drive(
                "checksum mismatch after transfer".to_owned(),
            )),
        };
        Ok(arrived.into_iter().map(tell).collect())
    }
}

/// A range as received, before any retry.
enum ReceivedRange {
    Bytes(Bytes),
    Fault(FragmentFault),
    /// The bytes do not match their checksums.
    Mismatch,
}

fn verified(request: &ReadRequest, range: &FragmentRange, blocks: Blocks) -> Option<Bytes> {
    let seed = FragmentSeed {
        volume: request.at.volume.get(),
        blob: request.blob.get(),
        stripe: range.stripe,
        index: request.at.member,
    };
    verify_blocks(seed, blocks.first, &blocks.bytes, &blocks.checksums)
        .inspect_err(|_| tracing::trace!(target: "guard", "a received fragment fails its checksum"))
        .ok()?;
    blocks.cut(range)
}

/// Formats an error with its source chain, which its message omits.
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

#[async_trait]
impl ShardClient for RemoteNode {
    async fn append(&self, request: AppendRequest) -> Result<AppendAck, ShardError> {
        let body = std::iter::once(head(&request.header)).chain(request.fragments);
        let body: Vec<Bytes> = body.collect();
        let call = Request {
            is_small: body[1..].iter().map(Bytes::len).sum::<usize>() <= SHARED_BYTES_MAX,
            ..Request::new(APPEND, &body)
        };
        self.within(self.transport.append_deadline, self.call(&call))
            .await
    }

    async fn read(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        self.within(self.transport.read_deadline, self.read_verified(request))
            .await
    }

    async fn inventory(&self, request: InventoryRequest) -> Result<InventoryPage, ShardError> {
        let body = [head(&request)];
        let call = Request::new(INVENTORY, &body);
        self.within(self.transport.read_deadline, self.call(&call))
            .await
    }

    async fn filter(&self, request: FilterRequest) -> Result<Vec<FilterResult>, ShardError> {
        let body = checked(&request);
        let call = Request {
            payload_max: HEAD_MAX,
            ..Request::new(FILTER, &body)
        };
        let body = self
            .within(self.transport.read_deadline, self.send(&call))
            .await?;
        body.checked().map_err(|error| self.unreachable(&error))
    }
}

/// Resolves nodes by their addresses in the root view.
pub struct RemoteNodes {
    transport: Transport,
    view: watch::Receiver<Arc<RootView>>,
    clients: RwLock<BTreeMap<EnclosureId, Arc<RemoteNode>>>,
    own: Option<(EnclosureId, Arc<dyn ShardClient>)>,
}

impl RemoteNodes {
    /// Creates a resolver that follows `view`.
    pub fn new(transport: Transport, view: watch::Receiver<Arc<RootView>>) -> Self {
        Self {
            transport,
            view,
            clients: RwLock::default(),
            own: None,
        }
    }

    /// Calls `node`, which runs in this process, directly instead of through its data port. The
    /// node checks the cluster, the incarnation and the drive's generation either way.
    #[must_use]
    pub fn with_own(self, node: &Arc<StorageNode>) -> Self {
        let client = Arc::new(InProcess::new(Arc::clone(node)));
        Self {
            own: Some((node.identity().enclosure, client)),
            ..self
        }
    }
}

impl Nodes for RemoteNodes {
    fn node(&self, enclosure: EnclosureId) -> Option<Arc<dyn ShardClient>> {
        let view = self.view.borrow();
        let address = &view.topology.enclosures.get(&enclosure)?.shard_address;
        if address.is_empty() {
            return None;
        }
        if let Some((_, own)) = self.own.as_ref().filter(|(id, _)| *id == enclosure) {
            return Some(Arc::clone(own));
        }
        let current = |client: &RemoteNode| client.address == *address;
        let known = self.clients.read().get(&enclosure).cloned();
        if let Some(client) = known.filter(|client| current(client)) {
            return Some(client);
        }
        let create = || Arc::new(self.transport.node(address));
        let mut clients = self.clients.write();
        let client = clients.entry(enclosure).or_insert_with(create);
        if !current(client) {
            *client = create();
        }
        Some(Arc::clone(client) as Arc<dyn ShardClient>)
    }
}
