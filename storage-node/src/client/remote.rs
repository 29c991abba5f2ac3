//! The client for a node in another process, using HTTP/1.1 over pooled connections.
//!
//! Received data is verified against its checksums again (PROTOCOLS 18).

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_cluster::api::root::RootView;
use enfilade_cluster::descriptors;
use enfilade_crypto::tls::connector::PeerConnector;
use enfilade_crypto::tls::peer::{PeerTls, Protocol};
use enfilade_placement::EnclosureId;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, watch};

use crate::api::append::{AppendAck, AppendRequest};
use crate::api::error::ShardError;
use crate::api::read::{
    FragmentFault, FragmentRange, FragmentRead, InventoryPage, InventoryRequest, ReadRequest,
};
use crate::api::{Nodes, ShardClient};
use crate::engine::Blocks;
use crate::erasure::checksum::{FragmentSeed, verify_blocks};
use crate::settings::Settings;
use crate::wire::{
    APPEND, BodyError, BodyReader, Chunks, HEAD_MAX, INVENTORY, PROBE, PortProbe, READ, RangeHead,
    head,
};

/// The size and idle timeout of the connection pool for one node.
const IDLE_MAX: usize = 64;
const IDLE_TIME: Duration = Duration::from_secs(60);

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

type Reply = BodyReader<Incoming>;

/// The credential is not a valid HTTP header value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the cluster credential must be printable ASCII")]
pub struct CredentialError;

/// The connection pool and credential shared by all node clients. Clones share the pool.
#[derive(Clone)]
pub struct Transport {
    pools: Arc<Pools>,
    append_deadline: Duration,
    read_deadline: Duration,
}

type Pool = Client<PeerConnector, Chunks>;

/// The connections to all nodes, and the source of the credential.
enum Pools {
    Fixed(Box<Pool>, HeaderValue),
    /// One pool for each protocol, so that a change of mode applies to the next request.
    Peers(Box<[Pool; 3]>, PeerTls),
}

impl Pools {
    /// The pool and the `Authorization` header for the next request.
    fn current(&self) -> (&Pool, HeaderValue) {
        match self {
            Self::Fixed(pool, credential) => (pool, credential.clone()),
            Self::Peers(pools, tls) => {
                let [plaintext, secure, either] = &**pools;
                let pool = match tls.protocol() {
                    Protocol::Plaintext => plaintext,
                    Protocol::Tls => secure,
                    Protocol::TlsIfSupported => either,
                };
                (pool, tls.authorization())
            }
        }
    }
}

fn pool(connector: PeerConnector) -> Pool {
    Client::builder(TokioExecutor::new())
        .pool_max_idle_per_host(IDLE_MAX)
        .pool_idle_timeout(IDLE_TIME)
        .pool_timer(TokioTimer::new())
        .build(connector)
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
        let pool = Box::new(pool(PeerConnector::plaintext(settings.connect_timeout)));
        Ok(Self::of(Pools::Fixed(pool, value), settings))
    }

    /// Creates a transport that follows the credential and the mode of `tls`.
    pub fn with_tls(tls: &PeerTls, settings: &Settings) -> Self {
        let pools = [Protocol::Plaintext, Protocol::Tls, Protocol::TlsIfSupported]
            .map(|protocol| pool(PeerConnector::new(tls, protocol, settings.connect_timeout)));
        Self::of(Pools::Peers(Box::new(pools), tls.clone()), settings)
    }

    fn of(pools: Pools, settings: &Settings) -> Self {
        Self {
            pools: Arc::new(pools),
            append_deadline: settings.append_deadline,
            read_deadline: settings.read_deadline,
        }
    }

    /// A client of the node that listens at `host:port`.
    pub fn node(&self, address: &str) -> RemoteNode {
        RemoteNode {
            transport: self.clone(),
            address: address.to_owned(),
            in_flight: Semaphore::new(descriptors::peer_limit()),
        }
    }
}

/// A client of a node in another process.
pub struct RemoteNode {
    transport: Transport,
    address: String,
    /// Each request in flight needs a connection, and so a descriptor.
    in_flight: Semaphore,
}

impl RemoteNode {
    /// Sends a probe to the node's data port. Returns whether its release supports probes.
    pub(crate) async fn probe(&self, probe: PortProbe) -> Result<bool, ShardError> {
        let sent = self.post(PROBE, Chunks::new([head(&probe)]));
        let response = self.within(PROBE_TIMEOUT, sent).await?;
        Ok(response.status() != StatusCode::NOT_FOUND)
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

    async fn post(
        &self,
        path: &'static str,
        body: Chunks,
    ) -> Result<Response<Incoming>, ShardError> {
        let uri = Uri::builder()
            .scheme("http")
            .authority(self.address.as_str());
        let uri = uri
            .path_and_query(path)
            .build()
            .map_err(|error| self.unreachable(&error))?;
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = uri;
        let (pool, credential) = self.transport.pools.current();
        request.headers_mut().insert(AUTHORIZATION, credential);
        if path == PROBE {
            // A firewall may block only new connections, so every probe opens one.
            let close = HeaderValue::from_static("close");
            request
                .headers_mut()
                .insert(http::header::CONNECTION, close);
        }
        let sent = pool.request(request).await;
        sent.map_err(|error| self.unreachable(&describe(&error)))
    }

    /// Sends a request and returns a reader for the response body.
    async fn send(&self, path: &'static str, body: Chunks) -> Result<Reply, ShardError> {
        let response = self.post(path, body).await?;
        let status = response.status();
        let mut reply = BodyReader::new(response.into_body());
        if status == StatusCode::OK {
            return Ok(reply);
        }
        match reply.head::<ShardError>(HEAD_MAX).await {
            Ok(error) => Err(error),
            Err(_) => Err(self.unreachable(&format_args!("status {status}"))),
        }
    }

    async fn call<T: DeserializeOwned>(
        &self,
        path: &'static str,
        body: Chunks,
    ) -> Result<T, ShardError> {
        let mut reply = self.send(path, body).await?;
        reply
            .head(HEAD_MAX)
            .await
            .map_err(|error| self.unreachable(&error))
    }

    async fn read_once(&self, request: &ReadRequest) -> Result<Vec<ReceivedRange>, ShardError> {
        let mut reply = self.send(READ, Chunks::new([head(request)])).await?;
        let broken = |error: BodyError| self.unreachable(&error);
        let heads: Vec<RangeHead> = reply.head(HEAD_MAX).await.map_err(broken)?;
        if heads.len() != request.ranges.len() {
            return Err(self.unreachable(&"the response has the wrong number of ranges"));
        }
        let mut arrived = Vec::with_capacity(heads.len());
        for (head, range) in heads.into_iter().zip(&request.ranges) {
            arrived.push(match head {
                Err(fault) => ReceivedRange::Fault(fault),
                Ok(head) => {
                    // Block alignment adds less than two blocks to a range.
                    if u64::from(head.len) > u64::from(range.len) + 2 * 4096 {
                        return Err(self.unreachable(&"the response is longer than requested"));
                    }
                    let bytes = reply.take(head.len as usize).await.map_err(broken)?;
                    let blocks = Blocks {
                        first: head.first,
                        bytes,
                        checksums: head.checksums,
                    };
                    match verified(request, range, blocks) {
                        Some(bytes) => ReceivedRange::Bytes(bytes),
                        None => ReceivedRange::Mismatch,
                    }
                }
            });
        }
        Ok(arrived)
    }

    async fn read_verified(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        let mut arrived = self.read_once(&request).await?;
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
            let again = self.read_once(&ReadRequest { ranges, ..request }).await?;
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

/// Formats an error with its source chain, which hyper omits.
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
        let chunks = std::iter::once(head(&request.header)).chain(request.fragments);
        self.in_turn(
            self.transport.append_deadline,
            self.call(APPEND, Chunks::new(chunks)),
        )
        .await
    }

    async fn read(&self, request: ReadRequest) -> Result<Vec<FragmentRead>, ShardError> {
        self.in_turn(self.transport.read_deadline, self.read_verified(request))
            .await
    }

    async fn inventory(&self, request: InventoryRequest) -> Result<InventoryPage, ShardError> {
        let body = Chunks::new([head(&request)]);
        self.in_turn(self.transport.read_deadline, self.call(INVENTORY, body))
            .await
    }
}

/// Resolves nodes by their addresses in the root view.
pub struct RemoteNodes {
    transport: Transport,
    view: watch::Receiver<Arc<RootView>>,
    clients: Mutex<BTreeMap<EnclosureId, (String, Arc<RemoteNode>)>>,
}

impl RemoteNodes {
    /// Creates a resolver that follows `view`.
    pub fn new(transport: Transport, view: watch::Receiver<Arc<RootView>>) -> Self {
        Self {
            transport,
            view,
            clients: Mutex::default(),
        }
    }
}

impl Nodes for RemoteNodes {
    fn node(&self, enclosure: EnclosureId) -> Option<Arc<dyn ShardClient>> {
        let address = {
            let view = self.view.borrow();
            view.topology
                .enclosures
                .get(&enclosure)?
                .shard_address
                .clone()
        };
        if address.is_empty() {
            return None;
        }
        let mut clients = self.clients.lock();
        let (known, client) = clients
            .entry(enclosure)
            .or_insert_with(|| (address.clone(), Arc::new(self.transport.node(&address))));
        if *known != address {
            *client = Arc::new(self.transport.node(&address));
            *known = address;
        }
        Some(Arc::clone(client) as Arc<dyn ShardClient>)
    }
}
