//! The metadata service of one process: its Raft groups and the background loops of their leaders.
//!
//! The in-process client calls [`MetadataService`] directly; the remote client goes through the
//! thin [`grpc`] adapter. The service never forwards a request: a follower responds with a redirect
//! to the leader.

mod admission;
mod bootstrap;
mod classes;
mod clocks;
mod control;
mod device;
mod exports;
mod floor;
mod garbage;
pub mod grpc;
mod leases;
mod memo;
mod reclaim;
mod replicas;
pub(crate) mod reports;
mod search;
mod splits;
mod start;
mod status;
mod view;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_meta::api::Result;
use enfilade_meta::api::command::{GroupTime, KeyReply, PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::encoding::encode;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::heartbeat::{DriveReport, GatewayHeartbeat, Heartbeat, HeartbeatReply};
use enfilade_meta::api::journal::JournalOp;
use enfilade_meta::api::level::{Level, LevelError, Levels};
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_meta::api::roles::{MetaHeartbeat, Role};
use enfilade_meta::api::root::{RootCommand, RootEnvelope, RootOutcome, RootRefusal};
use enfilade_meta::bugs::Bug;
use enfilade_meta::call::{Answer, Call, WorkAnswer, WorkCall};
use enfilade_meta::client::in_process::LocalService;
use enfilade_meta::env::{self, Env};
use enfilade_meta::read;
use enfilade_meta::reports::qos;
use enfilade_meta::wire::{APPEND_BYTES_MAX, Peers};
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{ClusterId, EnclosureId, Epoch, Incarnation, PartitionId, RequestId};
use exports::Exports;
use futures::future::BoxFuture;
use read::ReadSettings;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use view::Views;

use self::admission::AdmissionLimit;
use self::qos::QosTable;
use self::replicas::rebalance::Weights;
use self::reports::heartbeats::HeartbeatTable;
use self::reports::pending::PendingTable;
use self::reports::reachability::Probes;
use self::reports::read_watermarks::ReadWatermarks;
use self::reports::roles::RoleTracker;
use self::splits::policy::Samples;
use crate::metrics::metrics;
use crate::raft::database::Database;
use crate::raft::groups::{Group, Groups};
use crate::raft::types::Reply;
use crate::settings::Settings;

pub use start::{COPIED, Replica, StartError, Storage};

/// The metadata service of one process. Clones share the same service.
#[derive(Clone)]
pub struct MetadataService(Arc<Inner>);

pub(crate) struct Inner {
    replica: EnclosureId,
    /// The advertised address of this replica, `host:port`.
    address: String,
    settings: Settings,
    env: Env,
    peers: Arc<Peers>,
    groups: Arc<Groups>,
    beats: HeartbeatTable,
    pending: PendingTable,
    qos: QosTable,
    probes: Probes,
    reads: ReadWatermarks,
    roles: RoleTracker,
    clocks: clocks::Clocks,
    /// Limits the bytes of proposals in flight.
    proposals: AdmissionLimit,
    room: AdmissionLimit,
    searches: search::Searches,
    views: Views,
    samples: Samples,
    weights: Weights,
    exports: Exports,
    /// Whether the cluster is known to accept writes. Once set, it holds for the whole incarnation.
    recovered: AtomicBool,
    /// RocksDB, for its metrics; `None` for in-memory storage.
    rocks: Option<Arc<Database>>,
    device: device::DeviceStatusCache,
    stop: CancellationToken,
    /// Long-lived background loops.
    workers: Supervisor,
    /// One-off tasks. They are not restarted: the control loop finds unfinished work again.
    tasks: TaskTracker,
}

impl MetadataService {
    /// The enclosure of this process.
    pub fn replica(&self) -> EnclosureId {
        self.0.replica
    }

    /// Addresses of the other processes, and channels to them.
    pub fn peers(&self) -> &Arc<Peers> {
        &self.0.peers
    }

    /// The service's clock and random source.
    pub fn env(&self) -> &Env {
        &self.0.env
    }

    /// The error of a replica of this process that is older than its saved changes, if any is.
    pub fn set_back(&self) -> Option<String> {
        let mut groups = self.0.groups.all().into_iter();
        groups.find_map(|group| group.set_back())
    }

    /// The cluster's level, and the newest level that this process supports.
    pub(crate) fn levels(&self) -> &Levels {
        self.0.peers.identity().levels()
    }

    pub(crate) fn address(&self) -> &str {
        &self.0.address
    }

    pub(crate) fn groups(&self) -> &Arc<Groups> {
        &self.0.groups
    }

    /// Transfers leadership away, then stops the workers and replicas. Acknowledged writes are
    /// already durable.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.resign().await;
            self.halt().await;
            let Some(database) = self.0.rocks.clone() else {
                return;
            };
            let close = move || {
                let held = database.hold()?;
                let rocks = held.rocks()?;
                let closed = rocks.close();
                rocks.stop_reclaiming();
                closed
            };
            let closed = env::spawn_blocking(close).await;
            if let Ok(Err(error)) = closed {
                tracing::warn!(%error, "cannot record the clean shutdown of the metadata store");
            }
        })
    }

    /// Stops the workers and replicas without transferring leadership.
    pub(crate) async fn halt(&self) {
        self.0.workers.shutdown().await;
        self.0.tasks.close();
        self.0.tasks.wait().await;
        self.0.groups.shutdown().await;
    }

    /// Handles a request from this process, if this replica leads the request's group.
    ///
    /// # Errors
    /// [`MetadataError::NotLeader`] if another replica leads it, or the reason the request failed.
    pub async fn call(&self, call: &Call) -> Result<Answer> {
        self.call_of(call, self.levels().newest()).await
    }

    /// Like [`Self::call`], for a caller that supports levels up to `newest`.
    pub(crate) async fn call_of(&self, call: &Call, newest: Level) -> Result<Answer> {
        let timer = metrics()
            .call_seconds
            .with_label_values(&[call.name()])
            .start_timer();
        let answer = self.answer(call, newest).await;
        timer.observe_duration();
        if let Err(error) = &answer {
            metrics()
                .call_errors
                .with_label_values(&[call.name(), kind(error)])
                .inc();
        }
        answer
    }

    async fn answer(&self, call: &Call, newest: Level) -> Result<Answer> {
        self.check_floor(call)?;
        let enter = |group| self.0.room.take(group, 1);
        let _stay = call.group().map(enter).transpose()?;
        match call {
            Call::Propose {
                partition,
                envelope,
            } => self.propose(*partition, envelope).await,
            Call::Root(envelope) => {
                if matches!(
                    envelope.command,
                    RootCommand::Tick { .. }
                        | RootCommand::Init(_)
                        | RootCommand::InitAt(..)
                        | RootCommand::ReachFloor
                ) {
                    return Err(MetadataError::Invalid(
                        "clients may not propose this command".to_owned(),
                    ));
                }
                if let Some(refusal) = self.refuse_level(&envelope.command)? {
                    return Ok(Answer::Root(Err(refusal)));
                }
                self.allow("the command", envelope.command.since())?;
                self.check_root_room(&envelope.command)?;
                self.propose_root(envelope).await.map(Answer::Root)
            }
            Call::Watch(query) => self.watch(query).await.map(Answer::News),
            Call::Lease(query, holder) => self.lease(query, *holder).await.map(Answer::News),
            Call::InForce => self.await_in_force().await.map(|()| Answer::InForce),
            Call::Heartbeat(beat) => self.heartbeat(beat, newest).map(Answer::Heartbeat),
            Call::GatewayBeat(beat) => self.gateway_beat(beat, newest).map(Answer::GatewayBeat),
            Call::Reads(report) => self.hear_reads(report, newest).map(Answer::GatewayBeat),
            Call::Retention => self.retention().map(Answer::Retention),
            Call::MetaBeat(beat) => self.meta_beat(beat, newest).map(Answer::MetaBeat),
            Call::Pending(call) => self.pending(call).map(Answer::Pending),
            Call::Demand(report) => {
                let (term, now) = (self.check_root_leader()?, self.0.env.clock.now());
                Ok(Answer::Demand(self.0.qos.allot(report, term, now)))
            }
            Call::Roles => self.role_reports().map(Answer::Roles),
            Call::DriveReports => self.drive_reports().map(Answer::DriveReports),
            Call::AllVolumes { .. } => {
                let answer = self.question(call).await?;
                Ok(self.0.beats.measured(answer))
            }
            Call::Groups => Ok(Answer::Groups(self.statuses())),
            Call::Clock => Ok(Answer::Clock(self.read_clock())),
            Call::AgreedTime => self.agreed_ms().map(Answer::AgreedTime),
            Call::Middle { partition } => self.middle(*partition).await.map(Answer::Middle),
            Call::Export { group, query } => self.export(*group, query).await.map(Answer::Export),
            // Garbage collection is suspended during a recovery.
            Call::Garbage(query) => {
                self.check_recovered()?;
                self.garbage(query).await.map(Answer::Garbage)
            }
            Call::Work {
                partition,
                call: WorkCall::Search(query),
            } => {
                let page = Box::pin(self.search(*partition, query)).await?;
                Ok(Answer::Work(WorkAnswer::Search(page)))
            }
            Call::Work { .. } => {
                let answer = self.question(call).await?;
                Ok(answer.at_wall_time(self.0.env.clock.wall_ms()))
            }
            call => self.question(call).await,
        }
    }

    /// Returns the local replica of a group.
    pub(crate) fn group(&self, group: PartitionId) -> Result<Arc<Group>> {
        self.0
            .groups
            .get(group)
            .ok_or(MetadataError::NotLeader { leader: None })
    }

    async fn propose(
        &self,
        partition: PartitionId,
        envelope: &PartitionEnvelope,
    ) -> Result<Answer> {
        if is_of_leaders(&envelope.command) {
            return Err(MetadataError::Invalid(
                "clients may not propose this command".to_owned(),
            ));
        }
        if partition == PartitionId::ROOT {
            return Err(MetadataError::Invalid(
                "the root group does not accept partition commands".to_owned(),
            ));
        }
        self.allow("the command", envelope.command.since())?;
        // The replay of the move journal is part of the recovery, and a skip changes no object.
        if !matches!(
            envelope.command,
            PartitionCommand::Journal(JournalOp::Replay(_)) | PartitionCommand::SkipStamps(_)
        ) {
            self.check_recovered()?;
        }
        self.check_room(&envelope.command)?;
        let group = self.group(partition)?;
        if group.leads() {
            self.0.samples.note(partition, envelope);
        }
        let command = Bytes::from(encode(&*self.at_agreed_time(envelope)?));
        let _under_way = self.0.proposals.take(partition, command.len())?;
        match group.propose(command).await? {
            Reply::Partition(outcome) => Ok(Answer::Outcome(outcome)),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Rejects client writes while the cluster recovers from a restore (PROTOCOLS 9).
    fn check_recovered(&self) -> Result<()> {
        let first = self.0.peers.identity().incarnation == FIRST_LIFE;
        if first || self.0.recovered.load(Ordering::Relaxed) {
            return Ok(());
        }
        match self.known_view() {
            Some(view) if view.is_recovering() => Err(MetadataError::Recovering),
            Some(_) => {
                self.0.recovered.store(true, Ordering::Relaxed);
                Ok(())
            }
            None => {
                let text = "the cluster's recovery state is not known yet; retry later".to_owned();
                Err(MetadataError::Unavailable(text))
            }
        }
    }

    /// Proposes a leader-only command, which is applied regardless of deadline and epoch. The
    /// caller checks the cluster's level.
    async fn lead(&self, group: &Group, command: PartitionCommand) -> Result<KeyReply> {
        let envelope = PartitionEnvelope {
            request: RequestId::new(self.0.env.random.next_u128()),
            deadline: GroupTime(u64::MAX),
            epoch: Epoch::FIRST,
            command,
        };
        match group.propose(Bytes::from(encode(&envelope))).await? {
            Reply::Partition(Ok(reply)) => Ok(reply),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Checks that the cluster level permits a feature introduced at `since` (PROTOCOLS 10).
    fn allow(&self, what: &'static str, since: Level) -> Result<()> {
        let invalid = |error: LevelError| MetadataError::Invalid(error.to_string());
        self.levels().allow(what, since).map_err(invalid)
    }

    pub(crate) async fn propose_root(&self, envelope: &RootEnvelope) -> Result<RootOutcome> {
        let group = self.group(PartitionId::ROOT)?;
        let command = Bytes::from(encode(envelope));
        // Clients choose the size of documents, and an entry must fit in a replication message.
        if command.len() > APPEND_BYTES_MAX {
            let text = format!("the change is larger than {APPEND_BYTES_MAX} bytes");
            return Ok(Err(RootRefusal::DocumentLimit(text)));
        }
        match group.propose(command).await? {
            Reply::Root(outcome) => {
                if let (Ok(_), RootCommand::RaiseLevel { to } | RootCommand::InitAt(_, to)) =
                    (&outcome, &envelope.command)
                {
                    // The caller may use the new level as soon as it gets the response.
                    self.levels().learn(*to);
                }
                Ok(outcome)
            }
            reply => Err(unexpected(&reply)),
        }
    }

    /// Serves a linearizable read. Scans run on the blocking thread pool.
    async fn question(&self, call: &Call) -> Result<Answer> {
        let group = self.group(call.group().unwrap_or(PartitionId::ROOT))?;
        let is_current = group.is_current() || (Bug::ReadWithoutQuorum.is_on() && group.leads());
        if !is_current {
            Box::pin(group.linearize()).await?;
        }
        let grace = self.garbage_grace().as_millis();
        let settings = ReadSettings {
            garbage_grace_ms: u64::try_from(grace).unwrap_or(u64::MAX),
        };
        let ask = move |call: &Call| {
            let answer = group.with_rows(|rows| read::answer(rows, settings, call))?;
            answer.ok_or_else(|| {
                MetadataError::Invalid(format!("{} is not a read request", call.name()))
            })
        };
        if !pages(call) {
            return ask(call);
        }
        let call = call.clone();
        let asked = env::spawn_blocking(move || ask(&call)).await;
        asked.map_err(|error| MetadataError::Unavailable(error.to_string()))?
    }

    fn heartbeat(&self, beat: &Heartbeat, newest: Level) -> Result<HeartbeatReply> {
        self.check_identity(beat.cluster, beat.incarnation)?;
        let term = self.check_root_leader()?;
        let now = self.0.env.clock.now();
        self.0.beats.hear(beat.clone(), now);
        let role = Role::Node(beat.enclosure);
        self.0.roles.hear(role, newest, None, (term, now));
        Ok(HeartbeatReply {
            revision: self.local_view()?.revision,
            spare: self.0.reads.spare(term, now),
        })
    }

    fn gateway_beat(&self, beat: &GatewayHeartbeat, newest: Level) -> Result<()> {
        self.check_identity(beat.cluster, beat.incarnation)?;
        let (term, now) = (self.check_root_leader()?, self.0.env.clock.now());
        self.0.reads.hear(beat, term, now);
        let role = Role::Gateway(beat.gateway);
        self.0.roles.hear(role, newest, None, (term, now));
        Ok(())
    }

    fn meta_beat(&self, beat: &MetaHeartbeat, newest: Level) -> Result<()> {
        self.check_identity(beat.cluster, beat.incarnation)?;
        let (term, now) = (self.check_root_leader()?, self.0.env.clock.now());
        let (role, device) = (Role::Meta(beat.enclosure), beat.device.clone());
        self.0.roles.hear(role, newest, device, (term, now));
        Ok(())
    }

    fn check_identity(&self, cluster: ClusterId, incarnation: Incarnation) -> Result<()> {
        let identity = self.0.peers.identity();
        if cluster == identity.cluster && incarnation == identity.incarnation {
            return Ok(());
        }
        let text = format!("heartbeat from foreign cluster {cluster}, incarnation {incarnation}");
        Err(MetadataError::Forbidden(text))
    }

    fn drive_reports(&self) -> Result<Vec<DriveReport>> {
        self.check_root_leader()?;
        Ok(self.0.beats.drives(self.0.env.clock.now()))
    }

    /// Returns the term if this replica leads the root group. Only that leader accepts heartbeats.
    fn check_root_leader(&self) -> Result<u64> {
        let group = self.group(PartitionId::ROOT)?;
        // Require quorum contact: a deposed, isolated leader would absorb its own node's
        // heartbeats.
        if group.is_followed() {
            return Ok(group.metrics().current_term);
        }
        let leader = group.metrics().current_leader;
        let leader = leader.filter(|id| *id != u64::from(self.0.replica.get()));
        Err(MetadataError::NotLeader { leader })
    }

    /// Sleeps for `time`. Returns `false` at once if the service is stopping.
    pub(crate) async fn pause(&self, time: Duration) -> bool {
        tokio::select! {
            () = self.0.stop.cancelled() => false,
            () = self.0.env.clock.sleep(time) => true,
        }
    }
}

#[async_trait]
impl LocalService for MetadataService {
    fn replica(&self) -> EnclosureId {
        self.0.replica
    }

    fn peers(&self) -> &Peers {
        &self.0.peers
    }

    fn env(&self) -> &Env {
        &self.0.env
    }

    async fn call(&self, call: &Call) -> Result<Answer> {
        self.call_of(call, self.levels().newest()).await
    }
}

/// Whether only a partition's leader may propose this command.
const fn is_of_leaders(command: &PartitionCommand) -> bool {
    match command {
        PartitionCommand::Tick { .. }
        | PartitionCommand::Replicas { .. }
        | PartitionCommand::Divide { .. }
        | PartitionCommand::CopyForChild { .. }
        | PartitionCommand::Split { .. }
        | PartitionCommand::ShortenResults => true,
        PartitionCommand::Key { .. }
        | PartitionCommand::Bucket { .. }
        | PartitionCommand::Task { .. }
        | PartitionCommand::Journal(_)
        | PartitionCommand::SkipStamps(_)
        | PartitionCommand::AckGarbage(_) => false,
    }
}

/// Whether serving a request may scan many rows.
const fn pages(call: &Call) -> bool {
    matches!(
        call,
        Call::List { .. }
            | Call::Versions { .. }
            | Call::Uploads { .. }
            | Call::Parts { .. }
            | Call::StoredParts { .. }
            | Call::IsEmpty { .. }
            | Call::AllVolumes { .. }
            | Call::Ledger { .. }
            | Call::LedgerOf(_)
            | Call::FoundShards(_)
            | Call::Dead { .. }
            | Call::DeadVolumes { .. }
            | Call::Documents(_)
            | Call::Owners { .. }
            | Call::References { .. }
            | Call::Work { .. }
    )
}

fn unexpected(reply: &Reply) -> MetadataError {
    MetadataError::Undecodable(format!("unexpected state machine response {reply:?}"))
}

/// The label of an error in metrics.
const fn kind(error: &MetadataError) -> &'static str {
    match error {
        MetadataError::Unavailable(_) => "unavailable",
        MetadataError::UnknownOutcome(_) => "unknown_outcome",
        MetadataError::NotLeader { .. } => "not_leader",
        MetadataError::StaleRoute(_) => "stale_route",
        MetadataError::Forbidden(_) => "forbidden",
        MetadataError::Full(_) => "full",
        MetadataError::Invalid(_) => "invalid",
        MetadataError::Undecodable(_) => "undecodable",
        MetadataError::Recovering => "recovering",
    }
}

#[cfg(test)]
mod tests;
