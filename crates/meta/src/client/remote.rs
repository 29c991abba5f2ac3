//! The client for a process without replicas: every request goes over gRPC.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use enfilade_placement::{EnclosureId, Incarnation, PartitionId};
use futures::future::{BoxFuture, join_all};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::{Code, ConnectError, Request, Response, Status};

use super::batch::Batcher;
use super::in_process::lost;
use super::retry::{Client, ClientSettings, Transport};
use crate::api::error::MetadataError;
use crate::api::level::Level;
use crate::api::root::RootView;
use crate::api::{IsAbandoned, MetadataClient, Result};
use crate::call::{Answer, Call};
use crate::env::Env;
use crate::wire::expiry::PeerClock;
use crate::wire::{Envelope, GrpcClient, Identity, Lane, Link, Peers, level_of, open};

/// A client that reaches all replicas over gRPC.
pub type Remote = Client<Grpc>;

/// The transport of [`Remote`].
pub struct Grpc {
    peers: Arc<Peers>,
    batcher: Batcher,
}

/// Creates a client for the replicas in `peers`. It discovers others from the root state.
pub fn client(peers: Arc<Peers>, env: Env, settings: ClientSettings) -> Remote {
    let batcher = Batcher::default();
    Client::new(Grpc { peers, batcher }, env, settings)
}

/// Like [`client`], as a trait object whose methods are compiled here and not in the caller.
pub fn shared(peers: Arc<Peers>, env: Env, settings: ClientSettings) -> Arc<dyn MetadataClient> {
    Arc::new(client(peers, env, settings))
}

#[async_trait]
impl Transport for Grpc {
    fn replicas(&self) -> Vec<EnclosureId> {
        self.peers.known()
    }

    async fn call(&self, replica: EnclosureId, call: &Call, limit: Duration) -> Result<Answer> {
        let peers = &self.peers;
        self.batcher.call(peers, replica, call, limit, None).await
    }

    async fn call_unless(
        &self,
        replica: EnclosureId,
        call: &Call,
        limit: Duration,
        is_abandoned: &IsAbandoned,
    ) -> Result<Answer> {
        let peers = &self.peers;
        let sent = (self.batcher).call(peers, replica, call, limit, Some(is_abandoned));
        sent.await
    }

    fn learn(&self, view: &RootView) {
        learn(&self.peers, view);
    }
}

/// Sends one request to one replica, without retries.
pub async fn call_replica(
    peers: &Peers,
    replica: EnclosureId,
    call: &Call,
    limit: Duration,
) -> Result<Answer> {
    let message = Message::new(peers, replica, call, limit, 0)?;
    message.send_one(call).await
}

/// A message to one replica, before it has its requests.
pub(super) struct Message {
    client: GrpcClient<Link>,
    identity: Identity,
    clock: Arc<PeerClock>,
    /// See [`Envelope::expires_ms`].
    expires_ms: u64,
    limit: Duration,
}

impl Message {
    /// Prepares a message for `call` and requests like it, if the cluster's level allows them. The
    /// lifetime of commands begins now, so check afterwards whether they are abandoned.
    pub(super) fn new(
        peers: &Peers,
        replica: EnclosureId,
        call: &Call,
        limit: Duration,
        connection: usize,
    ) -> Result<Self> {
        let allowed = peers.identity().levels().allow(call.name(), call.since());
        allowed.map_err(|error| MetadataError::Invalid(error.to_string()))?;
        let client = peers.client_on(replica, Lane::Calls, connection);
        let clock = peers.clocks().of(replica);
        Ok(Self {
            client: client.map_err(MetadataError::Unavailable)?,
            identity: peers.identity().clone(),
            expires_ms: if call.writes() { clock.expiry_ms() } else { 0 },
            clock,
            limit,
        })
    }

    /// Sends one request, without retries.
    pub(super) async fn send_one(mut self, call: &Call) -> Result<Answer> {
        let request = self.request(call, call);
        let response = tokio::time::timeout(self.limit, self.client.call(request)).await;
        self.receive::<Result<Answer>>(call, response.ok())?
    }

    /// Sends reads or writes of one group, without retries. Returns the answers to the first
    /// requests, normally to all.
    pub(super) async fn send_batch(mut self, calls: Vec<Call>) -> Result<Vec<Result<Answer>>> {
        let Some(first) = calls.first() else {
            return Ok(Vec::new());
        };
        let request = self.request(first, &calls);
        let response = tokio::time::timeout(self.limit, self.client.calls(request)).await;
        self.receive(first, response.ok())
    }

    /// Addresses `body` to the group of `call`.
    fn request(&self, call: &Call, body: &impl Serialize) -> Request<Envelope> {
        let group = call.group().unwrap_or(PartitionId::ROOT);
        let mut envelope = self.identity.seal(group, body);
        envelope.expires_ms = self.expires_ms;
        let mut request = self.identity.request(envelope);
        // Propagate the timeout to the replica.
        request.set_timeout(self.limit);
        request
    }

    /// Decodes a response, which is `None` after a timeout. `call` decides whether a failure leaves
    /// the outcome unknown.
    fn receive<T: DeserializeOwned>(
        &self,
        call: &Call,
        response: Option<std::result::Result<Response<Envelope>, Status>>,
    ) -> Result<T> {
        let identity = &self.identity;
        let answer = match response {
            Some(Ok(answer)) => answer.into_inner(),
            Some(Err(status)) => {
                if let Some(level) = level_of(&status) {
                    identity.levels().learn(level);
                }
                if identity.outlived(&status) {
                    return Err(MetadataError::Unavailable(status.message().to_owned()));
                }
                return Err(error(call, &status));
            }
            None => return Err(lost(call, "request timed out")),
        };
        identity
            .check(&answer)
            .map_err(|status| MetadataError::Forbidden(status.message().to_owned()))?;
        self.clock.hear(answer.clock_ms);
        // An undecodable response does not mean that the request had no effect.
        open(&answer).map_err(|status| lost(call, status.message()))
    }
}

/// Returns the incarnation of each metadata service that responds. One that missed a restore
/// reports an earlier incarnation (PROTOCOLS 9).
pub fn lives(peers: &Peers, limit: Duration) -> BoxFuture<'_, BTreeMap<EnclosureId, Incarnation>> {
    Box::pin(async move {
        let identity = peers.identity();
        let ask = async |peer: EnclosureId| {
            let mut client = peers.client(peer, Lane::Calls).ok()?;
            let request = identity.request(identity.seal(PartitionId::ROOT, &Call::Groups));
            let answer = tokio::time::timeout(limit, client.call(request)).await;
            Some((peer, identity.life_of(&answer.ok()?)?))
        };
        let asked = join_all(peers.known().into_iter().map(ask)).await;
        asked.into_iter().flatten().collect()
    })
}

/// Records the replica addresses and the cluster level from a view.
pub(super) fn learn(peers: &Peers, view: &RootView) {
    peers.identity().levels().learn(Level::new(view.level));
    peers.learn_topology(&view.topology);
}

/// Maps a gRPC status to a metadata error.
fn error(call: &Call, status: &Status) -> MetadataError {
    let text = status.message().to_owned();
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => MetadataError::Forbidden(text),
        Code::InvalidArgument => MetadataError::Invalid(text),
        // The replica is too old for the cluster and did nothing; another can serve the request.
        Code::FailedPrecondition => MetadataError::Unavailable(text),
        _ if never_sent(status) => MetadataError::Unavailable(text),
        _ => lost(call, &text),
    }
}

/// Whether the request failed while connecting, before it was sent.
fn never_sent(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}
