//! Raft transport over gRPC.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::wire::{APPEND_BYTES_MAX, Envelope, GrpcClient, Lane, Link, Peers, open};
use enfilade_placement::{EnclosureId, PartitionId};
use futures::Stream;
use futures::future::{BoxFuture, Either, select};
use futures::stream::BoxStream;
use openraft::alias::SnapshotOf;
use openraft::entry::RaftEntry;
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

use super::announced::Announced;
use super::commit_notices;
use super::heartbeats::Heartbeats;
use super::log::command_len;
use super::messages::{AppendResponse, VoteMessage};
use super::snapshot::{Export, Part, SnapshotData};
use super::types::{LogId, Position, TypeConfig, Vote};

/// Timeout for a stalled snapshot transfer.
const SNAPSHOT_STALL: Duration = Duration::from_secs(30);

/// Connection factory for one group.
pub(crate) struct Network {
    pub(crate) group: PartitionId,
    pub(crate) replica: u64,
    pub(crate) peers: Arc<Peers>,
    /// RPC timeout.
    pub(crate) rpc: Duration,
    /// The shared heartbeat batcher.
    pub(crate) heartbeats: Arc<Heartbeats>,
    /// Entries acknowledged by other replicas.
    pub(crate) acked: Arc<AckedEntries>,
    pub(crate) announced: Arc<Announced>,
}

/// The last entry that each replica acknowledged to this one, and under which vote. A replica that
/// lacks an entry up to that one has lost data.
#[derive(Default)]
pub(crate) struct AckedEntries(Mutex<BTreeMap<u64, (Vote, LogId)>>);

impl AckedEntries {
    fn note(&self, replica: u64, vote: Vote, last: Option<LogId>) {
        let Some(last) = last else { return };
        let mut all = self.0.lock();
        let known = all.get(&replica).filter(|(of, _)| *of == vote);
        let last = known.map_or(last, |(_, before)| last.max(*before));
        all.insert(replica, (vote, last));
    }

    fn has(&self, replica: u64, vote: Vote, entry: Option<LogId>) -> bool {
        let all = self.0.lock();
        let known = all.get(&replica).filter(|(of, _)| *of == vote);
        known.is_some_and(|(_, last)| entry.is_some_and(|entry| entry <= *last))
    }

    fn forget(&self, replica: u64) {
        self.0.lock().remove(&replica);
    }
}

/// The connection of one group to one replica.
pub(crate) struct Connection {
    group: PartitionId,
    replica: u64,
    target: u64,
    /// The address that Raft's membership holds; a newer one may be known.
    address: String,
    lane: Lane,
    peers: Arc<Peers>,
    rpc: Duration,
    heartbeats: Arc<Heartbeats>,
    acked: Arc<AckedEntries>,
    announced: Arc<Announced>,
}

impl Network {
    fn connection(&self, target: u64, node: &BasicNode, lane: Lane) -> Connection {
        Connection {
            group: self.group,
            replica: self.replica,
            target,
            address: node.addr.clone(),
            lane,
            peers: Arc::clone(&self.peers),
            rpc: self.rpc,
            heartbeats: Arc::clone(&self.heartbeats),
            acked: Arc::clone(&self.acked),
            announced: Arc::clone(&self.announced),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Connection {
        self.connection(target, node, Lane::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Connection {
        self.connection(target, node, Lane::Heartbeats)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> Connection {
        self.connection(target, node, Lane::Snapshots)
    }
}

fn unreachable(text: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(text)
}

impl Connection {
    /// Returns the target process, registering its address if none is known.
    fn reach(&self) -> Result<EnclosureId, Unreachable<TypeConfig>> {
        let target = u32::try_from(self.target)
            .map(EnclosureId::new)
            .map_err(unreachable)?;
        if self.peers.address(target).is_none() {
            self.peers.learn_stored(target, &self.address);
        }
        Ok(target)
    }

    fn client(&self) -> Result<GrpcClient<Link>, Unreachable<TypeConfig>> {
        let target = self.reach()?;
        self.peers.client(target, self.lane).map_err(unreachable)
    }

    /// Sends a heartbeat, batched with those of other groups.
    async fn beat(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendResponse, RPCError<TypeConfig>> {
        let limit = option.soft_ttl().min(self.rpc);
        let beat = self.heartbeats.send(self.reach()?, self.group, request);
        match tokio::time::timeout(limit, beat).await {
            Ok(answer) => answer.map_err(|status| rpc_error(&status)),
            Err(_) => Err(RPCError::Timeout(Timeout {
                action: RPCTypes::AppendEntries,
                id: self.replica,
                target: self.target,
                timeout: limit,
            })),
        }
    }

    /// Notifies a replica that it lost an acknowledged entry, before the entry is resent. The
    /// notice is a heartbeat, because replicas know that heartbeats reference acknowledged entries.
    /// openraft's own would not do: it resets the replica's progress at the first conflict, after
    /// which they reference nothing.
    async fn tell_loss(
        &self,
        refused: &AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<(), RPCError<TypeConfig>> {
        let beat = AppendEntriesRequest {
            vote: refused.vote,
            prev_log_id: refused.prev_log_id,
            entries: Vec::new(),
            leader_commit: None,
        };
        self.beat(beat, option).await?;
        self.acked.forget(self.target);
        Ok(())
    }

    /// Sends one request and waits for the response within openraft's timeout. Appends get the full
    /// RPC timeout: a heartbeat interval is too short for a large batch and its sync.
    async fn send<Q, A, F>(
        &self,
        action: RPCTypes,
        message: &Q,
        option: &RPCOption,
        send: impl FnOnce(GrpcClient<Link>, tonic::Request<Envelope>) -> F,
    ) -> Result<A, RPCError<TypeConfig>>
    where
        Q: Serialize,
        A: DeserializeOwned,
        F: Future<Output = Result<Response<Envelope>, Status>>,
    {
        let limit = match action {
            RPCTypes::AppendEntries => self.rpc,
            _ => option.soft_ttl().min(self.rpc),
        };
        let envelope = self.peers.identity().seal(self.group, message);
        let request = self.peers.identity().request(envelope);
        let Ok(answer) = tokio::time::timeout(limit, send(self.client()?, request)).await else {
            let (id, target) = (self.replica, self.target);
            return Err(RPCError::Timeout(Timeout {
                action,
                id,
                target,
                timeout: limit,
            }));
        };
        let answer = answer.map_err(|status| rpc_error(&status))?;
        open(answer.get_ref()).map_err(|status| rpc_error(&status))
    }
}

/// An unreachable peer triggers backoff; other errors affect only one message.
fn rpc_error(status: &Status) -> RPCError<TypeConfig> {
    match status.code() {
        Code::Internal | Code::InvalidArgument | Code::OutOfRange => {
            RPCError::Network(NetworkError::from_string(status))
        }
        _ => RPCError::Unreachable(unreachable(status)),
    }
}

/// Truncates a request to the size limit.
fn cut(mut request: AppendEntriesRequest<TypeConfig>) -> AppendEntriesRequest<TypeConfig> {
    let mut bytes = 0usize;
    let fits = request.entries.iter().take_while(|entry| {
        let fits = bytes < APPEND_BYTES_MAX;
        bytes += command_len(entry);
        fits
    });
    let fits = fits.count();
    request.entries.truncate(fits);
    request
}

type AppendResults<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.announced.commit(request.leader_commit);
        let vote = request.vote;
        let before = request.prev_log_id;
        if self.lane == Lane::Heartbeats && request.entries.is_empty() {
            let answer = self.beat(request, &option).await?;
            return Ok(answer.into_result(before, before)?);
        }
        let request = cut(request);
        let last = request.entries.last().map(RaftEntry::log_id).or(before);
        let action = RPCTypes::AppendEntries;
        let answer = self.send(
            action,
            &request,
            &option,
            |mut client, request| async move { client.append(request).await },
        );
        let answer: AppendResponse = answer.await?;
        match answer {
            AppendResponse::Success => self.acked.note(self.target, vote, last),
            AppendResponse::Conflict if self.acked.has(self.target, vote, before) => {
                self.tell_loss(&request, &option).await?;
            }
            _ => {}
        }
        Ok(answer.into_result(before, last)?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, commit_notices::coalesce(requests), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let send =
            |mut client: GrpcClient<Link>, request| async move { client.vote(request).await };
        let request = VoteMessage::from(request);
        self.send(RPCTypes::Vote, &request, &option, send).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let send =
            |mut client: GrpcClient<Link>, request| async move { client.pre_vote(request).await };
        let request = VoteMessage::from(request);
        self.send(RPCTypes::PreVote, &request, &option, send).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.announced.transfer(*request.from_leader());
        let send = |mut client: GrpcClient<Link>, request| async move {
            client.transfer_leader(request).await
        };
        self.send(RPCTypes::TransferLeader, &request, &option, send)
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotData::Export(export) = snapshot.snapshot else {
            return Err(StreamingError::Network(NetworkError::from_string(
                "the snapshot has no rows to send",
            )));
        };
        let meta = snapshot.meta;
        let position = Position {
            applied: meta.last_log_id,
            membership: meta.last_membership,
        };
        let mut client = self.client()?;
        let (parts, sent) = mpsc::channel(2);
        let identity = self.peers.identity().clone();
        let feed = feed(parts, identity, self.group, vote, position, export);
        let request = self.peers.identity().request(ReceiverStream::new(sent));
        let send = async move {
            let (fed, answer) = tokio::join!(feed, client.snapshot(request));
            fed.map_err(NetworkError::from_string)?;
            let answer = answer.map_err(|status| StreamingError::from(rpc_error(&status)))?;
            open(answer.get_ref()).map_err(|status| StreamingError::from(rpc_error(&status)))
        };
        match select(std::pin::pin!(send), std::pin::pin!(cancel)).await {
            Either::Left((answer, _)) => answer,
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }
}

/// Feeds the parts of a snapshot into a stream.
async fn feed(
    parts: mpsc::Sender<Envelope>,
    identity: enfilade_meta::wire::Identity,
    group: PartitionId,
    vote: Vote,
    position: Position,
    mut export: Export,
) -> Result<(), String> {
    let send = async |part: Part| {
        let sent = parts
            .send_timeout(identity.seal(group, &part), SNAPSHOT_STALL)
            .await;
        sent.map_err(|_| "the snapshot receiver stopped or stalled".to_owned())
    };
    let mut count = 2;
    send(Part::Begin {
        vote,
        position,
        ranges: std::mem::take(&mut export.ranges),
    })
    .await?;
    loop {
        let rows = export
            .rows
            .recv()
            .await
            .ok_or("the snapshot reader stopped")?;
        let Some((range, rows)) = rows.map_err(|error| error.to_string())? else {
            break;
        };
        count += 1;
        send(Part::Rows { range, rows }).await?;
    }
    send(Part::End { parts: count }).await
}
