//! The Raft groups of which this process holds replicas.

mod election;
mod export;
mod lease;
mod restart;
mod set_back;
mod timers;
mod transfer;
mod trim;

pub(crate) use self::export::{Applied, applied};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::Result;
use enfilade_meta::api::encoding::encode;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::bugs::Bug;
use enfilade_meta::env::{self, Env};
use enfilade_meta::rows::Rows;
use enfilade_meta::wire::Peers;
use enfilade_placement::{EnclosureId, PartitionId};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardToLeader, InitializeError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::raft::{AppendEntriesRequest, ReadPolicy};
use openraft::{BasicNode, Config, Instant as _, Raft, RaftMetrics, SnapshotPolicy};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use self::election::Eligibility;
pub(crate) use self::set_back::{SavedEnd, SavedEnds, SetBack};
use super::announced::Announced;
use super::bootstrap::Claims;
use super::catch_up::LeaderProgress;
use super::heartbeats::Heartbeats;
use super::log::GroupLog;
use super::messages::AppendResponse;
use super::network::Network;
use super::snapshot;
use super::state_machine::GroupState;
use super::store::{LogStore, StateStore};
use super::types::{Command, LogId, Position, Reply, TypeConfig};
use super::unsaved::Unsaved;
use crate::settings::RaftSettings;
use timers::Silence;
use transfer::Transfer;

/// The partition created at bootstrap, covering the whole key space.
pub const FIRST_PARTITION: PartitionId = PartitionId::new(1);

/// A heartbeat waits for those of other groups for the interval divided by this.
const HEARTBEAT_PARTS: u32 = 8;

/// The fraction of its lease that a leader relies on, since followers measure it on their own
/// clocks. Safe while the fastest clock gains less than a third on the slowest.
const LEASE_TRUSTED: (u32, u32) = (3, 4);

/// Factor by which the log may grow while a replica catches up, on a device with little room.
const KEPT_FOR_OTHERS: u64 = 8;

/// Dependencies and settings shared by all groups.
pub struct Parts {
    /// The enclosure of this process: the Raft id of its replicas.
    pub replica: EnclosureId,
    /// The logs.
    pub logs: Arc<dyn LogStore>,
    /// The rows.
    pub rows: Arc<dyn StateStore>,
    /// An existing directory for staging snapshots.
    pub staging: PathBuf,
    /// The other replicas.
    pub peers: Arc<Peers>,
    /// Settings of Raft.
    pub settings: RaftSettings,
    /// Time and randomness.
    pub env: Env,
}

/// The groups that this process holds replicas of.
pub struct Groups {
    pub(crate) parts: Parts,
    config: Arc<Config>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) unsaved: Arc<Unsaved>,
    /// Key ranges reserved by snapshots being installed.
    pub(super) claims: Arc<Claims>,
    groups: RwLock<BTreeMap<PartitionId, Arc<Group>>>,
    /// Serialises opening, so that no group is opened twice.
    opening: tokio::sync::Mutex<()>,
    /// Replicas that were catching up when the storage failed; their marker may not be durable.
    young: Mutex<BTreeSet<PartitionId>>,
}

/// A replica of one group.
pub struct Group {
    /// The group.
    pub id: PartitionId,
    pub(crate) raft: Raft<TypeConfig, GroupState>,
    log: GroupLog,
    state: GroupState,
    rows: Arc<dyn StateStore>,
    /// Whether it may vote and campaign.
    eligibility: Eligibility,
    /// Whether a leader has contacted it since it was opened.
    heard: AtomicBool,
    /// Set while it is known to lack saved changes.
    set_back: Mutex<Option<SetBack>>,
    silence: Silence,
    transfer: Transfer,
    announced: Arc<Announced>,
    /// Locked while a replica that is catching up checks that a leader is current.
    pub(crate) leader_check: Arc<tokio::sync::Mutex<()>>,
    env: Env,
    heartbeat: Duration,
    /// How long a leader serves lease reads.
    trusted_lease: Duration,
}

fn config(settings: &RaftSettings) -> io::Result<Arc<Config>> {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: "enfilade".to_owned(),
        election_timeout_min: ms(settings.election_min),
        election_timeout_max: ms(settings.election_max),
        heartbeat_interval: ms(settings.heartbeat),
        install_snapshot_timeout: ms(settings.rpc).saturating_mul(4),
        // Entries can be 16 KiB or more, so messages are also limited by size.
        max_payload_entries: 300,
        // `Group::bound_log` triggers snapshots.
        snapshot_policy: SnapshotPolicy::Never,
        replication_lag_threshold: settings.snapshot_entries.saturating_mul(2),
        max_in_snapshot_log_to_keep: settings.keep_entries,
        // Each purge leaves a range tombstone in RocksDB. The log of a small device is short.
        purge_batch_size: 1024
            .min(settings.snapshot_entries)
            .min(settings.keep_entries.max(1)),
        enable_pre_vote: Some(true),
        // `Eligibility` enables elections once the replica may campaign.
        enable_elect: false,
        // A restarted leader may be behind what it had applied, so it must be re-elected.
        enable_leader_restore: Some(false),
        // A replica that lost its log is refilled, and does not vote until then (`catch_up`).
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(io::Error::other)
}

impl Groups {
    /// Opens all groups in the storage.
    ///
    /// # Errors
    /// When the storage fails or holds undecodable data.
    pub async fn open(parts: Parts) -> io::Result<Arc<Self>> {
        Self::open_after(parts, &SavedEnds::default()).await
    }

    /// Like [`Self::open`], and holds back the replicas that lack saved changes.
    pub(crate) async fn open_after(parts: Parts, saved: &SavedEnds) -> io::Result<Arc<Self>> {
        snapshot::sweep(&parts.staging)?;
        let held = parts.rows.groups()?;
        let config = config(&parts.settings)?;
        let (groups, opening) = (RwLock::default(), tokio::sync::Mutex::new(()));
        let window = parts.settings.heartbeat / HEARTBEAT_PARTS;
        let heartbeats = Heartbeats::new(Arc::clone(&parts.peers), window, parts.env.clone());
        let groups = Arc::new(Self {
            unsaved: Unsaved::new(Arc::clone(&parts.env.clock)),
            parts,
            config,
            heartbeats,
            claims: Arc::default(),
            groups,
            opening,
            young: Mutex::default(),
        });
        let set_back = groups.mark_set_back(saved)?;
        for group in held {
            groups.hold(group).await?;
        }
        for (group, error) in set_back {
            groups.hold(group).await?.mark_set_back(error);
        }
        Ok(groups)
    }

    /// The replica of a group, if there is one here.
    pub fn get(&self, group: PartitionId) -> Option<Arc<Group>> {
        self.groups.read().get(&group).cloned()
    }

    /// All replicas.
    pub fn all(&self) -> Vec<Arc<Group>> {
        let groups = self.groups.read();
        groups.values().cloned().collect()
    }

    /// Returns the local replica of a group, creating an empty one if necessary.
    ///
    /// # Errors
    /// When the storage fails or holds undecodable data.
    pub async fn hold(&self, group: PartitionId) -> io::Result<Arc<Group>> {
        let _opening = self.opening.lock().await;
        if let Some(held) = self.get(group) {
            return Ok(held);
        }
        let started = self.start(group).await?;
        Ok(self.insert(started))
    }

    /// Opens a group's replica if the storage holds one.
    pub(super) async fn open_held(&self, group: PartitionId) -> io::Result<Option<Arc<Group>>> {
        let _opening = self.opening.lock().await;
        if let Some(held) = self.get(group) {
            return Ok(Some(held));
        }
        // The replica may have been removed meanwhile.
        if self.parts.rows.position(group)?.is_none() {
            return Ok(None);
        }
        let started = self.start(group).await?;
        Ok(Some(self.insert(started)))
    }

    /// Creates a partition whose rows and position `import` writes. It replaces a blank replica,
    /// which an interrupted import may have left.
    pub(crate) async fn adopt(
        &self,
        group: PartitionId,
        range: super::bootstrap::Range,
        import: impl FnOnce(&dyn StateStore) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let is_blank = || self.get(group).is_some_and(|held| held.is_blank());
        self.leave(group, is_blank).await?;
        let _opening = self.opening.lock().await;
        if self.parts.rows.position(group)?.is_none() {
            let (claim, rows) = (self.claim(group, range)?, Arc::clone(&self.parts.rows));
            let import = move || import(&*rows).map(|()| drop(claim));
            env::spawn_blocking(import)
                .await
                .map_err(io::Error::other)??;
        }
        if self.get(group).is_none() {
            self.insert(self.start(group).await?);
        }
        Ok(())
    }

    /// Divides the cache of log entries: half among all groups, and half among those that have
    /// appended since the last call.
    pub(crate) fn share_log_cache(&self) {
        let (groups, half) = (self.all(), self.parts.settings.cache_bytes / 2);
        let active = Vec::from_iter(groups.iter().map(|one| one.log.take_activity()));
        let extra = half / active.iter().filter(|active| **active).count().max(1);
        for (group, active) in groups.iter().zip(active) {
            (group.log).set_cache(half / groups.len() + extra * usize::from(active));
            group.log.drop_saved();
        }
    }

    fn insert(&self, group: Group) -> Arc<Group> {
        let group = Arc::new(group);
        let mut groups = self.groups.write();
        groups.insert(group.id, Arc::clone(&group));
        group
    }

    fn clear(&self) {
        let mut groups = self.groups.write();
        groups.clear();
    }

    async fn start(&self, group: PartitionId) -> io::Result<Group> {
        let parts = &self.parts;
        let rows = Arc::clone(&parts.rows);
        // Must come first: opening may reset the replica to empty.
        let (mut log, state) = self.storage_of(group)?;
        if rows.position(group)?.is_none() {
            rows.set_young(group, true)?;
            rows.commit(group, Vec::new(), &encode(&Position::default()))?;
        }
        let young = self.was_young(group)? && !Bug::VoteWhileCatchingUp.is_on();
        if group != PartitionId::ROOT && state.has_applied() {
            log.begin_behind_first().await?;
        }
        let replica = u64::from(parts.replica.get());
        let (peers, rpc) = (Arc::clone(&parts.peers), parts.settings.rpc);
        let announced = Arc::<Announced>::default();
        let network = Network {
            group,
            replica,
            peers,
            rpc,
            heartbeats: Arc::clone(&self.heartbeats),
            acked: Arc::default(),
            announced: Arc::clone(&announced),
        };
        let (config, voted) = (Arc::clone(&self.config), log.has_voted());
        let raft = Raft::new(replica, config, network, log.clone(), state.clone());
        let raft = raft.await.map_err(io::Error::other)?;
        let alone = raft.voter_ids().eq([replica]);
        // The replica may have granted a lease before it restarted. It must not vote for another or
        // campaign until that expires, or the leaseholder could serve stale reads.
        let leased = voted && !young && !alone && !Bug::LeaseNotWaitedOut.is_on();
        let clock = Arc::clone(&parts.env.clock);
        let votes_from = match leased {
            true => clock.now().saturating_add(parts.settings.election_max),
            false => Duration::ZERO,
        };
        let eligibility = Eligibility::new(raft.clone(), young, votes_from, clock);
        if leased {
            tokio::spawn(eligibility.clone().outlast_leases());
        } else if alone && !young {
            // An incomplete log may wrongly show a single voter, hence the check for `young`.
            let elected = raft.trigger().elect(false).await;
            elected.map_err(io::Error::other)?;
        }
        Ok(Group {
            id: group,
            raft,
            log,
            state,
            rows,
            eligibility,
            heard: AtomicBool::new(false),
            set_back: Mutex::default(),
            silence: Silence::default(),
            transfer: Transfer::default(),
            announced,
            leader_check: Arc::default(),
            env: parts.env.clone(),
            heartbeat: parts.settings.heartbeat,
            trusted_lease: match Bug::LeaseTrustedTooLong.is_on() {
                true => parts.settings.election_max * 10,
                false => parts.settings.election_max * LEASE_TRUSTED.0 / LEASE_TRUSTED.1,
            },
        })
    }

    /// Stops a replica that was removed from its group and deletes everything but its vote. Safe to
    /// repeat after a crash. `has_left` is evaluated while no replica can be created or reopened;
    /// if it returns false, nothing happens. Returns its result.
    ///
    /// # Errors
    /// When the storage fails.
    pub async fn leave(
        &self,
        group: PartitionId,
        has_left: impl Fn() -> bool + Send,
    ) -> io::Result<bool> {
        let _opening = self.opening.lock().await;
        if !has_left() {
            return Ok(false);
        }
        let (held, state, log) = match self.get(group) {
            Some(held) => (
                Some(Arc::clone(&held)),
                held.state.clone(),
                held.log.clone(),
            ),
            None => {
                let (log, state) = self.storage_of(group)?;
                (None, state, log)
            }
        };
        if let Some(held) = held {
            held.raft.shutdown().await.map_err(io::Error::other)?;
        }
        // Ordered after all earlier writes.
        log.clear().await?;
        let forgotten = env::spawn_blocking(move || state.forget()).await;
        forgotten.map_err(io::Error::other)??;
        let mut groups = self.groups.write();
        groups.remove(&group);
        Ok(true)
    }

    fn storage_of(&self, group: PartitionId) -> io::Result<(GroupLog, GroupState)> {
        let parts = &self.parts;
        let staging = parts.staging.clone();
        let state = GroupState::open(group, Arc::clone(&parts.rows), staging)?;
        let cache = parts.settings.cache_bytes / 2 / (self.groups.read().len() + 1);
        let unsaved = Some(Arc::clone(&self.unsaved));
        let log = GroupLog::open(group, Arc::clone(&parts.logs), cache, unsaved)?;
        Ok((log, state))
    }

    /// Stops all replicas. Acknowledged writes are already durable.
    pub async fn shutdown(&self) {
        for group in self.all() {
            if let Err(error) = group.raft.shutdown().await {
                tracing::warn!(group = %group.id, %error,
                    "failed to shut down the replica cleanly");
            }
        }
        self.clear();
    }
}

impl Group {
    /// Initializes the group with this replica as its only voter and immediate leader. Idempotent.
    ///
    /// # Errors
    /// When the replica has stopped.
    pub(crate) async fn begin(&self, address: &str) -> Result<()> {
        if self.is_blank() {
            // The founding replica has nothing to catch up on.
            let grown = self.grow();
            grown.map_err(|error| MetadataError::Unavailable(error.to_string()))?;
        }
        let members = BTreeMap::from([(*self.raft.node_id(), BasicNode::new(address))]);
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(MetadataError::Unavailable(error.to_string())),
        }
    }

    /// Whether the replica has no log entries and no vote.
    pub(crate) fn is_blank(&self) -> bool {
        self.log.reached(0).last.is_none() && !self.log.has_voted()
    }

    /// Whether the group was created and, as far as this replica knows, has not had a leader yet.
    pub(crate) fn is_newborn(&self) -> bool {
        self.log.is_unwritten()
    }

    /// Handles entries or a heartbeat from a leader.
    ///
    /// # Errors
    /// When the replica has stopped.
    pub(crate) async fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> std::result::Result<AppendResponse, RaftError<TypeConfig>> {
        let heard = self.is_young().then(|| LeaderProgress::of(&request));
        let answer = AppendResponse::from(self.raft.append_entries(request).await?);
        let refused = matches!(answer, AppendResponse::HigherVote(_));
        if !refused {
            self.heard.store(true, Ordering::Relaxed);
            self.silence.end();
        }
        if let Some(heard) = heard.filter(|_| !refused) {
            let applied = *self.state.applied().borrow();
            let (now, reached) = (self.env.clock.now(), self.log.reached(applied));
            if self
                .eligibility
                .young
                .hear(heard, reached, now, self.heartbeat)
            {
                match self.grow() {
                    Ok(()) => tracing::debug!(group = %self.id, "replica has caught up"),
                    Err(error) => {
                        tracing::warn!(group = %self.id, %error,
                            "failed to clear the catch-up marker; will retry");
                    }
                }
            }
        }
        Ok(answer)
    }

    /// Proposes an encoded command and waits until it is committed and applied locally.
    ///
    /// # Errors
    /// When this replica is not the leader, or the outcome is unknown.
    pub async fn propose(&self, bytes: Bytes) -> Result<Reply> {
        self.check_not_set_back()?;
        match self.raft.client_write(Command { bytes }).await {
            Ok(written) => Ok(written.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(self.not_leader(&forward))
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(
                MetadataError::UnknownOutcome("the leader changed".to_owned()),
            ),
            Err(RaftError::APIError(error)) => Err(MetadataError::Unavailable(error.to_string())),
            Err(RaftError::Fatal(error)) => Err(MetadataError::UnknownOutcome(error.to_string())),
        }
    }

    fn not_leader(&self, forward: &ForwardToLeader<TypeConfig>) -> MetadataError {
        let leader = forward
            .leader_id
            .filter(|leader| leader != self.raft.node_id());
        MetadataError::NotLeader { leader }
    }

    /// Waits until local reads observe all previously acknowledged writes, using the leader lease
    /// or else a quorum round (read index).
    ///
    /// # Errors
    /// When this replica is not the leader or cannot reach a quorum.
    pub async fn linearize(&self) -> Result<()> {
        self.check_not_set_back()?;
        if self.serves_reads_while_stopped() {
            return Ok(());
        }
        let trusted = LinearizerOption::new(Some(self.trusted_lease), false);
        let at_once = trusted.with_wait_timeout(Duration::ZERO);
        let linearizer = match self.raft.get_read_linearizer(at_once).await {
            Ok(linearizer) => linearizer,
            Err(_) => {
                let asked = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
                asked.map_err(|error| match error.forward_to_leader() {
                    Some(forward) => self.not_leader(forward),
                    None => MetadataError::Unavailable(error.to_string()),
                })?
            }
        };
        let ready = linearizer.await_ready(&self.raft).await;
        ready
            .map(|_| ())
            .map_err(|error| MetadataError::Unavailable(error.to_string()))
    }

    /// Runs `act` on a snapshot of the current rows.
    ///
    /// # Errors
    /// When `act` fails or the rows are unavailable.
    pub fn with_rows<R>(&self, act: impl FnOnce(&dyn Rows) -> Result<R>) -> Result<R> {
        let (mut act, mut result) = (Some(act), None);
        let own = self.state.hold();
        let _own = own.map_err(|error| MetadataError::Unavailable(error.to_string()))?;
        let read = self.rows.read(&mut |rows| {
            result = act.take().map(|act| act(rows));
            Ok(())
        });
        read.map_err(|error| MetadataError::Unavailable(error.to_string()))?;
        result.unwrap_or_else(|| {
            Err(MetadataError::Unavailable(
                "the store did not run the read".to_owned(),
            ))
        })
    }

    /// Subscribes to the applied index, which is published after every commit of rows.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.state.applied()
    }

    /// The keys that the root group wrote between two revisions, if they are still known.
    pub(crate) fn written(&self, from: u64, to: u64) -> Option<BTreeSet<Vec<u8>>> {
        self.state.written().between(from, to)
    }

    /// Whether this replica believes that it is the leader.
    pub fn leads(&self) -> bool {
        self.raft.is_leader()
    }

    /// Whether this replica is the leader and a quorum has recently confirmed it. A leader that was
    /// removed from its group without being told keeps believing that it leads. The only
    /// voter also counts while it has stopped and serves reads.
    pub(crate) fn is_followed(&self) -> bool {
        if self.serves_reads_while_stopped() {
            return true;
        }
        self.leads()
            && self.with_metrics(|state| {
                let mut voters = state.membership_config.membership().voter_ids();
                let heard = state.last_quorum_acked;
                voters.all(|voter| voter == state.id)
                    || heard.is_some_and(|heard| heard.elapsed() < self.trusted_lease)
            })
    }

    /// Whether this replica is a voter of its group, as far as it knows.
    pub(crate) fn is_voter(&self) -> bool {
        self.raft
            .voter_ids()
            .any(|voter| voter == *self.raft.node_id())
    }

    /// Terms, indices, members.
    pub(crate) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.with_metrics(Clone::clone)
    }

    /// Reads [`Self::metrics`] without a copy. `read` must not call the group.
    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> T {
        read(&self.raft.metrics().borrow_watched())
    }

    /// Takes a snapshot position, up to which the log may be purged, once the log is long enough.
    /// While a replica catches up, the log is kept as long as the device `has_room`. Otherwise the
    /// entries following its snapshot would be purged before the transfer ends, forcing another.
    pub(crate) async fn bound_log(&self, settings: &RaftSettings, has_room: bool) {
        let index = |position: Option<LogId>| position.map_or(0, |position| position.index);
        let (entries, is_awaited) = self.with_metrics(|state| {
            let entries = index(state.last_applied).saturating_sub(index(state.snapshot));
            (entries, is_catching_up(state, settings))
        });
        let longer = match is_awaited {
            true if has_room => return,
            true => KEPT_FOR_OTHERS,
            false => 1,
        };
        if entries < settings.snapshot_entries.saturating_mul(longer)
            && self.log.grown(false) < settings.snapshot_bytes.saturating_mul(longer)
        {
            return;
        }
        self.purge_log().await;
    }

    /// Triggers a log purge, keeping the entries that slightly lagging replicas need.
    pub(crate) async fn purge_log(&self) {
        self.log.grown(true);
        if let Err(error) = self.raft.trigger().snapshot().await {
            tracing::warn!(group = %self.id, %error, "failed to purge the raft log");
        }
    }
}

/// Whether a learner or a responsive voter lags by more entries than a purge keeps.
fn is_catching_up(state: &RaftMetrics<TypeConfig>, settings: &RaftSettings) -> bool {
    let (Some(replication), Some(heard)) = (&state.replication, &state.heartbeat) else {
        return false;
    };
    let last = state.last_log_index.unwrap_or(0);
    let members = state.membership_config.membership();
    replication.iter().any(|(id, matched)| {
        let matched = matched.map_or(0, |matched| matched.index);
        let lacks = last.saturating_sub(matched) >= settings.keep_entries.max(1);
        let heard = heard.get(id).copied().flatten();
        let answers = heard.is_some_and(|heard| heard.elapsed() < settings.election_max);
        *id != state.id
            && lacks
            && (answers || members.non_write_voter_ids().any(|learner| learner == *id))
    })
}

#[cfg(test)]
mod tests;
