//! The gRPC adapter of the metadata service: authenticates and dispatches requests.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api;
use enfilade_meta::api::encoding::encoded_len;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::level::Level;
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::connections::{self, Acceptor, Origin};
use enfilade_meta::descriptors::Port;
use enfilade_meta::env;
use enfilade_meta::wire::{
    APPEND_BYTES_MAX, Envelope, GrpcServer, GrpcService, MESSAGE_BYTES_MAX, open,
};
use enfilade_net::Listener;
use enfilade_placement::{EnclosureId, PartitionId};
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::metadata::MetadataValue;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};

use super::MetadataService;
use crate::raft::bootstrap::range_of;
use crate::raft::groups::Group;
use crate::raft::heartbeats::{HeartbeatBatch, HeartbeatResponses, UNREACHABLE};
use crate::raft::messages::VoteMessage;
use crate::raft::snapshot::{Part, SnapshotData, Staging};
use crate::raft::types::{SnapshotMeta, TypeConfig, Vote};

/// Interval of keep-alive pings on an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Connection limit. Each peer process opens up to four.
const CONNECTIONS_MAX: usize = 4096;

/// The most requests in a batch, whose answers are all held in memory. Clients send fewer, so that
/// a later release can raise their limit.
const BATCH_LEN_MAX: usize = 64;

/// A connection without an authenticated request is closed after this time.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a shutdown waits for requests in flight. A peer behind a dead link never closes its
/// end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

impl MetadataService {
    /// Serves on a TCP listener until the service is shut down.
    ///
    /// # Errors
    /// When the listener fails.
    pub fn serve(&self, listener: impl Into<Listener>) -> BoxFuture<'_, io::Result<()>> {
        self.accept(listener.into())
    }

    /// Not generic, so that the server is compiled here and not in each caller.
    fn accept(&self, listener: Listener) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let (port, clock) = (Port::Metadata, Arc::clone(&self.0.env.clock));
            let acceptor = Acceptor::new(
                listener,
                port,
                CONNECTIONS_MAX,
                AUTHENTICATION_TIMEOUT,
                clock,
            );
            let connections = futures::stream::unfold(acceptor, |acceptor| async {
                Some((acceptor.accept().await, acceptor))
            });
            let tls = self.peers().identity().tls().cloned();
            let handshakes = connections.map(move |connection| {
                let tls = tls.clone();
                async move { connections::Stream::accept_peer(connection, tls.as_ref()).await }
            });
            // One more than the limit, so that a full port still accepts and evicts.
            let streams = handshakes.buffer_unordered(CONNECTIONS_MAX + 1);
            self.serve_on(streams.filter_map(|stream| async { stream.map(Ok::<_, io::Error>) }))
                .await
        })
    }

    /// Serves a stream of connections of any type until the service is shut down.
    ///
    /// # Errors
    /// When accepting connections fails.
    pub async fn serve_on<I, C, E>(&self, connections: I) -> io::Result<()>
    where
        I: Stream<Item = Result<C, E>> + Send + 'static,
        C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
        C::ConnectInfo: Clone + Send + Sync + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let server = GrpcServer::new(GrpcHandler {
            service: self.clone(),
        })
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let service = self.clone();
        let server = InterceptedService::new(server, move |head| service.authenticate(head));
        let stop = self.0.stop.clone();
        // Above the admission limit, so that excess requests are rejected and block no others.
        // Requests beyond this limit queue regardless of their group.
        let calls_max = self.0.settings.calls_max.saturating_mul(2);
        let serve = Server::builder()
            .max_concurrent_streams(u32::try_from(calls_max).ok())
            .concurrency_limit_per_connection(calls_max)
            .initial_stream_window_size(2 << 20)
            .initial_connection_window_size(4 << 20)
            .http2_keepalive_interval(Some(KEEP_ALIVE))
            .add_service(server)
            .serve_with_incoming_shutdown(connections, async move { stop.cancelled().await });
        let drained = async {
            self.0.stop.cancelled().await;
            self.0.env.clock.sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            served = serve => served.map_err(io::Error::other),
            () = drained => Ok(()),
        }
    }

    /// Checks the headers of a request, before any of its message is read.
    fn authenticate(&self, mut head: Request<()>) -> Result<Request<()>, Status> {
        let origin = head.extensions().get::<Origin>();
        let certified = origin.is_some_and(|origin| origin.certified);
        self.peers().identity().admit(head.metadata(), certified)?;
        if let Some(origin) = origin {
            let call = origin.activity.begin();
            call.authenticated();
            head.extensions_mut().insert(call);
        }
        self.peers().receive(self.0.replica, head.metadata())?;
        Ok(head)
    }

    /// Returns the target replica of a leader's message, after validating the leader's vote.
    async fn follower(&self, group: PartitionId, vote: Vote) -> Result<Arc<Group>, Status> {
        let replica = self.replica_for(group).await?;
        self.check_leader(&replica, vote).await?;
        Ok(replica)
    }

    /// Returns the target replica of a leader's message, creating it if root has assigned it here.
    /// Fails while another local partition covers its range: that partition has yet to apply the
    /// split that creates this one with its rows (PROTOCOLS 5).
    async fn replica_for(&self, group: PartitionId) -> Result<Arc<Group>, Status> {
        let failed = |error: io::Error| Status::unavailable(error.to_string());
        if let Some(held) = self.groups().find(group).await.map_err(failed)? {
            return Ok(held);
        }
        if !self.is_placed_here(group) {
            return Err(Status::unavailable(format!(
                "group {group} is not assigned to this enclosure"
            )));
        }
        let view = self.known_view();
        if let Some(partition) = view.as_ref().and_then(|view| view.partitions.get(&group)) {
            let range = (partition.start.clone(), partition.end.clone());
            self.groups().check_free(group, &range).map_err(failed)?;
        }
        self.groups().hold(group).await.map_err(failed)
    }

    /// Returns the target replica of a vote request or leadership transfer. Fails while the replica
    /// waits out a lease that it may have granted before a restart, or was created empty and is
    /// still catching up, since it may have lost acknowledged entries.
    pub(super) async fn voter(&self, group: PartitionId) -> Result<Arc<Group>, Status> {
        let held = self.groups().find(group).await;
        let held = held.map_err(|error| Status::unavailable(error.to_string()))?;
        let held =
            held.ok_or_else(|| Status::unavailable(format!("no local replica of group {group}")))?;
        if held.may_vote() {
            Ok(held)
        } else {
            Err(Status::unavailable(format!(
                "the replica of group {group} is waiting for a lease to expire or catching up"
            )))
        }
    }
}

/// Implements the generated gRPC service.
struct GrpcHandler {
    service: MetadataService,
}

impl GrpcHandler {
    /// Validates a message's envelope and returns its group.
    fn admit(&self, request: &Request<Envelope>) -> Result<PartitionId, Status> {
        self.service.peers().identity().check(request.get_ref())?;
        Ok(PartitionId::new(request.get_ref().group))
    }

    fn seal<T: Serialize>(&self, group: PartitionId, value: &T) -> Response<Envelope> {
        Response::new(self.service.peers().identity().seal(group, value))
    }

    /// Serves a client request of a message, unless the message has expired (PROTOCOLS 2).
    async fn answer(&self, message: &Envelope, call: &Call) -> api::Result<Answer> {
        if !self.service.peers().clocks().admits(message.expires_ms) {
            let text = "the command expired on its way to the leader; retry it";
            return Err(MetadataError::Unavailable(text.to_owned()));
        }
        self.service.call_of(call, Level::new(message.newest)).await
    }

    /// Adds this process's time, and the addresses of other replicas if an answer sends the caller
    /// there.
    fn inform(&self, answers: &[api::Result<Answer>], response: &mut Response<Envelope>) {
        response.get_mut().clock_ms = self.service.peers().clocks().now_ms();
        let redirect = answers.iter().find_map(|answer| match answer {
            Err(MetadataError::NotLeader { leader }) => Some(leader.and_then(enclosure)),
            _ => None,
        });
        if let Some(leader) = redirect {
            self.service.peers().relay(leader, response.metadata_mut());
        }
    }
}

/// The first answers of a batch that fit in one message.
fn fitting<T: Serialize>(answers: &[T]) -> &[T] {
    let mut bytes = 0;
    let fits = answers.iter().take_while(|answer| {
        bytes += encoded_len(answer);
        bytes <= APPEND_BYTES_MAX
    });
    &answers[..fits.count()]
}

fn enclosure(raft_id: u64) -> Option<EnclosureId> {
    u32::try_from(raft_id).ok().map(EnclosureId::new)
}

fn stopped(error: impl std::error::Error) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl GrpcService for GrpcHandler {
    async fn call(&self, request: Request<Envelope>) -> Result<Response<Envelope>, Status> {
        let group = self.admit(&request)?;
        let call: Call = open(request.get_ref())?;
        let answer = self.answer(request.get_ref(), &call).await;
        let mut response = self.seal(group, &answer);
        self.inform(std::slice::from_ref(&answer), &mut response);
        Ok(response)
    }

    async fn calls(&self, request: Request<Envelope>) -> Result<Response<Envelope>, Status> {
        let group = self.admit(&request)?;
        let calls: Vec<Call> = open(request.get_ref())?;
        if calls.len() > BATCH_LEN_MAX {
            let count = calls.len();
            let text = format!("a batch has {count} requests; send at most {BATCH_LEN_MAX}");
            return Err(Status::invalid_argument(text));
        }
        // Proposals that reach the Raft task together are logged and replicated together.
        let answers = calls
            .iter()
            .map(|call| self.answer(request.get_ref(), call));
        let answers = futures::future::join_all(answers).await;
        let answers = fitting(&answers);
        let mut response = self.seal(group, &answers);
        self.inform(answers, &mut response);
        Ok(response)
    }

    async fn append(&self, request: Request<Envelope>) -> Result<Response<Envelope>, Status> {
        let group = self.admit(&request)?;
        let entries: AppendEntriesRequest<TypeConfig> = open(request.get_ref())?;
        let replica = self.service.follower(group, entries.vote).await?;
        let answer = replica.append(entries).await.map_err(stopped)?;
        Ok(self.seal(group, &answer))
    }

    async fn beats(&self, request: Request<Envelope>) -> Result<Response<Envelope>, Status> {
        let group = self.admit(&request)?;
        let beats: HeartbeatBatch = open(request.get_ref())?;
        let leader = beats.first().map(|(_, beat)| beat.vote.leader_id.node_id);
        let leader = leader.and_then(enclosure);
        let unreachable = leader.is_some_and(|leader| self.service.0.probes.hear(leader));
        // A stuck group must not fail the others: the sender waits 3/4 of a heartbeat interval, of
        // which it spends 1/8 gathering the batch.
        let limit = self.service.0.settings.raft.heartbeat / 2;
        let answers = beats.into_iter().map(async |(group, beat)| {
            let answer = async {
                let replica = self.service.follower(group, beat.vote).await.ok()?;
                self.service.groups().beat(&replica, beat).await.ok()
            };
            tokio::time::timeout(limit, answer).await.ok().flatten()
        });
        let answers: HeartbeatResponses = futures::future::join_all(answers).await;
        let mut response = self.seal(group, &answers);
        if unreachable {
            let headers = response.metadata_mut();
            headers.insert(UNREACHABLE, MetadataValue::from_static("1"));
        }
        Ok(response)
    }

    async fn vote(&self, request: Request<Envelope>) -> Result<Response<Envelope>, Status> {
        let group = self.admit(&request)?;
        let ask: VoteMessage = open(request.get_ref())?;
        let answer = self
            .service
            .voter(group)
            .await?
            .vote(ask)
            .await
            .map_err(stopped)?;
        Ok(self.seal(group, &answer))
    }

    async fn pre_vote(&self, request: Request<Envelope>) -> Result<Response<Envelope>, Status> {
        let group = self.admit(&request)?;
        let ask: VoteMessage = open(request.get_ref())?;
        let answer = self
            .service
            .voter(group)
            .await?
            .raft
            .pre_vote(ask.authorized_by(None))
            .await
            .map_err(stopped)?;
        Ok(self.seal(group, &answer))
    }

    async fn transfer_leader(
        &self,
        request: Request<Envelope>,
    ) -> Result<Response<Envelope>, Status> {
        let group = self.admit(&request)?;
        let ask: TransferLeaderRequest<TypeConfig> = open(request.get_ref())?;
        let replica = self.service.voter(group).await?;
        let answer = replica.accept_transfer(ask).await.map_err(stopped)?;
        Ok(self.seal(group, &answer))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<Envelope>>,
    ) -> Result<Response<Envelope>, Status> {
        let identity = self.service.peers().identity();
        // The extensions mark the connection as busy.
        let (_, _busy, mut parts) = request.into_parts();
        let first = parts
            .message()
            .await?
            .ok_or_else(|| Status::aborted("snapshot stream is empty"))?;
        identity.check(&first)?;
        let group = PartitionId::new(first.group);
        let replica = self.service.replica_for(group).await?;
        let (vote, meta, staged) = self.stage(group, first, parts).await?;
        self.service.check_leader(&replica, vote).await?;
        let snapshot = SnapshotOf::<TypeConfig, SnapshotData> {
            meta,
            snapshot: staged,
        };
        let answer = replica
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(stopped)?;
        Ok(self.seal(group, &answer))
    }
}

impl GrpcHandler {
    /// Receives a snapshot stream into a staging file.
    async fn stage(
        &self,
        group: PartitionId,
        first: Envelope,
        mut parts: Streaming<Envelope>,
    ) -> Result<(Vote, SnapshotMeta, SnapshotData), Status> {
        let failed = |error: io::Error| Status::unavailable(error.to_string());
        let Part::Begin {
            vote,
            position,
            ranges,
        } = open(&first)?
        else {
            return Err(Status::invalid_argument(
                "snapshot stream does not start with its log position",
            ));
        };
        let (groups, range) = (self.service.groups(), range_of(&ranges));
        if let Some(range) = &range {
            groups.check_free(group, range).map_err(failed)?;
        }
        let nonce = groups.parts.env.random.next_u64();
        let mut staging = Staging::begin(&groups.parts.staging, group, nonce).map_err(failed)?;
        staging.add(&first.body).map_err(failed)?;
        while let Some(part) = parts.next().await {
            let part = part?;
            staging.add(&part.body).map_err(failed)?;
            if let Part::End { parts } = open(&part)? {
                let staged = env::spawn_blocking(move || staging.end(parts)).await;
                let mut staged = staged.map_err(stopped)?.map_err(failed)?;
                let claim = range.map(|range| groups.claim(group, range)).transpose();
                staged.claim = claim.map_err(failed)?;
                let (last_log_id, last_membership) = (position.applied, position.membership);
                let meta = SnapshotMeta {
                    last_log_id,
                    last_membership,
                };
                return Ok((vote, meta, SnapshotData::Staged(staged)));
            }
        }
        Err(Status::aborted("snapshot stream is truncated"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_to_a_batch_stays_below_the_message_limit() {
        let answers = vec!["x".repeat(APPEND_BYTES_MAX / 3); 16];
        assert_eq!(fitting(&answers).len(), 2);
        assert_eq!(fitting(&[1, 2, 3]), [1, 2, 3]);
    }
}
