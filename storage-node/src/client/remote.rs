//! The client for a node in another process, using HTTP/1.1 over pooled connections.
//!
//! The calling task does all I/O of its call, so a call advances only while it is polled.
//! Received data is verified against its stored checksums (PROTOCOLS 18).

mod idle;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_core::api::level::Level;
use enfilade_core::api::root::RootView;
use enfilade_core::descriptors;
use enfilade_crypto::tls::connector::{PeerConnector, PeerStream};
use enfilade_crypto::tls::peer::{PeerTls, Protocol};
use enfilade_placement::EnclosureId;
use http::{HeaderValue, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, watch};
use tower::ServiceExt as _;

use self::idle::IdleList;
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
    APPEND, Channel, FILTER, HEAD_MAX, INVENTORY, PROBE, PortProbe, READ, RangeHead, WireError,
    checked, head,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a request is sent if the node closes the connection instead of responding. A full port
/// closes idle connections at any time, and every call is idempotent.
const ATTEMPTS: usize = 3;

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
            level: Level::FIRST,
        }
    }
}

/// A client of a node in another process.
pub struct RemoteNode {
    transport: Transport,
    address: String,
    /// Each request in flight needs a connection, and so a descriptor.
    in_flight: Semaphore,
    idle: Arc<IdleList<Box<Link>>>,
    /// The cluster level, which decides what requests may contain (PROTOCOLS 10).
    level: Level,
}

/// A connection to a node.
struct Link {
    channel: Channel<TokioIo<PeerStream>>,
    protocol: Protocol,
}

/// A response whose body is still to be read. Dropping it closes the connection.
struct Reply {
    link: Box<Link>,
    status: StatusCode,
    reusable: bool,
}

impl RemoteNode {
    /// Sends a probe to the node's data port. Returns whether its release supports probes.
    pub(crate) async fn probe(&self, probe: PortProbe) -> Result<bool, ShardError> {
        let body = [head(&probe)];
        let reply = self
            .within(PROBE_TIMEOUT, self.post(PROBE, &body, Verifier::Node))
            .await?;
        Ok(reply.status != StatusCode::NOT_FOUND)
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

    /// Like [`RemoteNode::within`], but first waits for a slot under the node's connection limit.
    async fn in_turn<T>(
        &self,
        deadline: Duration,
        call: impl Future<Output = Result<T, ShardError>>,
    ) -> Result<T, ShardError> {
        let call = async {
            let _permit = self.in_flight.acquire().await;
            call.await
        };
        self.within(deadline, call).await
    }

    async fn connect(&self, protocol: Protocol) -> Result<Box<Link>, ShardError> {
        let uri = Uri::builder()
            .scheme("http")
            .authority(self.address.as_str());
        let uri = uri.path_and_query("/").build();
        let uri = uri.map_err(|error| self.unreachable(&error))?;
        let stream = self.transport.connector(protocol).oneshot(uri).await;
        let stream = stream.map_err(|error| self.unreachable(&describe(&*error)))?;
        let channel = Channel::new(TokioIo::new(stream));
        Ok(Box::new(Link { channel, protocol }))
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

    /// Keeps the connection of a response that was read to its end.
    fn release(&self, reply: Reply) {
        if reply.reusable && reply.link.channel.unread() == 0 {
            self.idle.push(reply.link);
        }
    }

    async fn post(
        &self,
        path: &str,
        body: &[Bytes],
        verifier: Verifier,
    ) -> Result<Reply, ShardError> {
        let (protocol, credential) = self.transport.current();
        // A firewall may block only new connections, so every probe opens one.
        let closes = path == PROBE;
        let mut pooled = if closes { None } else { self.reuse(protocol) };
        let mut attempts = 0;
        loop {
            let mut link = match pooled.take() {
                Some(link) => link,
                None => self.connect(protocol).await?,
            };
            attempts += 1;
            let (channel, target) = (&mut link.channel, (self.address.as_str(), path, verifier));
            let sent = channel.send_request(target, credential.as_bytes(), body, closes);
            // A node that rejects the credential may respond and close before it has read the body.
            let sent = sent.await.is_ok();
            let response = channel.receive().await;
            match response.and_then(|response| Ok((response.status()?, response.closes))) {
                Ok((status, closes)) => {
                    return Ok(Reply {
                        link,
                        status,
                        reusable: sent && !closes,
                    });
                }
                Err(WireError::Closed(_)) if attempts < ATTEMPTS => {}
                Err(error) => return Err(self.unreachable(&error)),
            }
        }
    }

    /// Sends a request, and returns the response unless it is an error.
    async fn send(
        &self,
        path: &str,
        body: &[Bytes],
        verifier: Verifier,
    ) -> Result<Reply, ShardError> {
        let mut reply = self.post(path, body, verifier).await?;
        let status = reply.status;
        if status == StatusCode::OK {
            return Ok(reply);
        }
        let error = reply.link.channel.head::<ShardError>(HEAD_MAX).await;
        let error = error.map_err(|_| self.unreachable(&format_args!("status {status}")))?;
        self.release(reply);
        Err(error)
    }

    async fn call<T: DeserializeOwned>(&self, path: &str, body: &[Bytes]) -> Result<T, ShardError> {
        let mut reply = self.send(path, body, Verifier::Node).await?;
        let value = reply.link.channel.head(HEAD_MAX).await;
        let value = value.map_err(|error| self.unreachable(&error))?;
        self.release(reply);
        Ok(value)
    }

    async fn read_once(
        &self,
        request: &ReadRequest,
        verifier: Verifier,
    ) -> Result<Vec<ReceivedRange>, ShardError> {
        let mut reply = self.send(READ, &[head(request)], verifier).await?;
        let broken = |error: WireError| self.unreachable(&error);
        let heads: Vec<RangeHead> = reply.link.channel.head(HEAD_MAX).await.map_err(broken)?;
        if heads.len() != request.ranges.len() {
            return Err(self.unreachable(&"the response has the wrong number of ranges"));
        }
        let mut total = 0;
        for (head, range) in heads.iter().zip(&request.ranges) {
            let len = head.as_ref().map_or(0, |head| head.len);
            // Block alignment adds less than two blocks to a range.
            if u64::from(len) > u64::from(range.len) + 2 * 4096 {
                return Err(self.unreachable(&"the response is longer than requested"));
            }
            total += len as usize;
        }
        let mut payload = reply.link.channel.take(total).await.map_err(broken)?;
        self.release(reply);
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
            Cause::Get if self.level >= Level::SECOND => Verifier::Receiver,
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
                "checksum mismatch after transfer; reading again"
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
    verify_blocks(seed, blocks.first, &blocks.bytes, &blocks.checksums).ok()?;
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
        self.in_turn(self.transport.append_deadline, self.call(APPEND, &body))
            .await
    }

    async fn read(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        self.in_turn(self.transport.read_deadline, self.read_verified(request))
            .await
    }

    async fn inventory(&self, request: InventoryRequest) -> Result<InventoryPage, ShardError> {
        let body = [head(&request)];
        self.in_turn(self.transport.read_deadline, self.call(INVENTORY, &body))
            .await
    }

    async fn filter(&self, request: FilterRequest) -> Result<Vec<FilterResult>, ShardError> {
        let call = async {
            let mut reply = self
                .send(FILTER, &checked(&request), Verifier::Node)
                .await?;
            let results = reply.link.channel.checked(HEAD_MAX).await;
            let results = results.map_err(|error| self.unreachable(&error))?;
            self.release(reply);
            Ok(results)
        };
        self.in_turn(self.transport.read_deadline, call).await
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
        let level = Level::new(view.level);
        let current = |client: &RemoteNode| client.address == *address && client.level == level;
        let known = self.clients.read().get(&enclosure).cloned();
        if let Some(client) = known.filter(|client| current(client)) {
            return Some(client);
        }
        let create = || {
            Arc::new(RemoteNode {
                level,
                ..self.transport.node(address)
            })
        };
        let mut clients = self.clients.write();
        let client = clients.entry(enclosure).or_insert_with(create);
        if !current(client) {
            *client = create();
        }
        Some(Arc::clone(client) as Arc<dyn ShardClient>)
    }
}
