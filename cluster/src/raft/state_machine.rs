//! openraft's state machine for one group: applies entries and commits the rows and the applied
//! position in one batch.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use enfilade_meta::api::command::KeyReply;
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::env;
use enfilade_meta::root::written::WrittenKeys;
use enfilade_meta::rows::{RowsError, Txn};
use enfilade_meta::{partition, root};
use enfilade_placement::PartitionId;
use futures::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use tokio::sync::watch;

use super::log::command_len;
use super::read_cache::ReadCache;
use super::snapshot::{self, SnapshotData};
use super::store::{ChildGroup, StateStore};
use super::types::{Entry, LogId, Membership, Position, Reply, SnapshotMeta, TypeConfig};
use crate::metrics::metrics;

/// Maximum number of entries per commit.
const BATCH_ENTRIES_MAX: usize = 512;
/// Approximate maximum of command bytes per commit.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The rows of one group. Clones share them.
#[derive(Clone)]
pub(crate) struct GroupState(Arc<Shared>);

struct Shared {
    group: PartitionId,
    store: Arc<dyn StateStore>,
    staging: PathBuf,
    position: Mutex<Position>,
    applied: watch::Sender<u64>,
    /// Whether the rows still belong to the group. Readers and writers hold the lock shared;
    /// replacing or removing all rows holds it exclusively, so that a linearized read never sees an
    /// intermediate state.
    own: RwLock<bool>,
    /// Set when an entry or row is undecodable, so that applying it again would fail again.
    stuck: AtomicBool,
    /// The index that held every acknowledged write when the storage was reopened, if it is known.
    restarted_at: OnceLock<u64>,
    /// The keys that the root group has written recently; empty for a partition.
    written: Mutex<WrittenKeys>,
}

fn gone() -> io::Error {
    io::Error::other("the replica has left its group")
}

/// openraft's snapshot type with this crate's payload.
type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

impl GroupState {
    /// Opens a group's state, finishing any snapshot install that a crash interrupted.
    ///
    /// # Errors
    /// When the store fails or holds undecodable data.
    pub(super) fn open(
        group: PartitionId,
        store: Arc<dyn StateStore>,
        staging: PathBuf,
    ) -> io::Result<Self> {
        snapshot::resume(&staging, group, &*store)?;
        let position = store.position(group)?.map(|p| decode::<Position>(&p));
        let position = position.transpose().map_err(io::Error::other)?;
        let position = position.unwrap_or_default();
        let applied = watch::Sender::new(index(&position));
        let position = Mutex::new(position);
        Ok(Self(Arc::new(Shared {
            group,
            store,
            staging,
            position,
            applied,
            own: RwLock::new(true),
            stuck: AtomicBool::new(false),
            restarted_at: OnceLock::new(),
            written: Mutex::default(),
        })))
    }

    /// Keeps the rows from being replaced or removed until the guard is dropped. Never blocks,
    /// since async tasks call it.
    ///
    /// # Errors
    /// When the rows were removed, or are being replaced or removed, which may take long.
    pub(super) fn hold(&self) -> io::Result<RwLockReadGuard<'_, bool>> {
        let busy = || io::Error::other("the replica's rows are being replaced");
        let own = self.0.own.try_read().ok_or_else(busy)?;
        if *own { Ok(own) } else { Err(gone()) }
    }

    /// Whether the replica has encountered undecodable data.
    pub(super) fn is_stuck(&self) -> bool {
        self.0.stuck.load(Ordering::Relaxed)
    }

    /// Records that no write after `index` was acknowledged before the storage was reopened.
    pub(super) fn note_restart(&self, index: u64) {
        self.0.restarted_at.get_or_init(|| index);
    }

    /// Whether the rows have reached the index of [`Self::note_restart`].
    pub(super) fn is_as_before_restart(&self) -> bool {
        let before = self.0.restarted_at.get();
        before.is_some_and(|index| self.applied_index() >= *index)
    }

    /// Waits for in-flight access and rejects all further reads and writes. Blocks.
    pub(super) fn retire(&self) {
        *self.0.own.write() = false;
    }

    /// Deletes all of the replica's state except its vote. The replica must be stopped and its log
    /// idle. Blocks.
    pub(super) fn forget(&self) -> io::Result<()> {
        self.retire();
        snapshot::forget(&self.0.staging, self.0.group, &*self.0.store)
    }

    /// Whether an entry was ever applied.
    pub(super) fn has_applied(&self) -> bool {
        self.position().applied.is_some()
    }

    /// Subscribes to the applied index, which is published after every commit of rows.
    pub(super) fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied.subscribe()
    }

    pub(super) fn written(&self) -> MutexGuard<'_, WrittenKeys> {
        self.0.written.lock()
    }

    /// The index of the last entry whose rows are committed.
    pub(super) fn applied_index(&self) -> u64 {
        *self.0.applied.borrow()
    }

    fn position(&self) -> MutexGuard<'_, Position> {
        self.0.position.lock()
    }

    fn publish(&self, position: Position) {
        let index = index(&position);
        *self.position() = position;
        self.0.applied.send_replace(index);
    }

    /// Applies a batch of entries, commits the writes, then sends the replies.
    fn apply_batch(&self, batch: &mut Batch) -> io::Result<()> {
        let entries = std::mem::take(&mut batch.entries);
        batch.bytes = 0;
        if entries.is_empty() {
            return Ok(());
        }
        let mut position = self.position().clone();
        let (mut writes, mut replies) = (Vec::new(), Vec::with_capacity(entries.len()));
        let (mut born, group, store) = (Vec::new(), self.0.group, &self.0.store);
        let _own = self.hold()?;
        store.read(&mut |rows| {
            let rows = ReadCache::new(rows);
            let mut txn = Txn::new(&rows);
            for (entry, _) in &entries {
                let reply = self.apply_entry(&mut txn, entry, &mut position);
                let reply = reply.map_err(|e| self.refuse(entry, &e))?;
                if let Reply::Partition(Ok(KeyReply::Split { child })) = &reply {
                    born.push(birth(*child, &position));
                }
                replies.push(reply);
            }
            writes = txn.into_writes();
            if group == PartitionId::ROOT {
                // Before the commit, so that a reader of the new rows finds their keys.
                let recorded = self.written().record(&rows, &writes);
                recorded.map_err(io::Error::other)?;
            }
            Ok(())
        })?;
        if !born.is_empty() && store.is_young(group)? {
            // A parent that is catching up may also have lost the child's acknowledged entries.
            born.iter_mut().for_each(|one| one.young = true);
        }
        store.commit_births(group, writes, &encode(&position), &born)?;
        metrics().apply_entries.observe(entries.len() as f64);
        self.publish(position);
        for ((_, responder), reply) in entries.into_iter().zip(replies) {
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    /// Logs and records a failure to apply a committed entry.
    fn refuse(&self, entry: &Entry, error: &ApplyError) -> io::Error {
        let (group, index) = (self.0.group, entry.index());
        let why = enfilade_meta::read::report(error);
        let stuck = !matches!(error, ApplyError::Rows(RowsError::Storage { .. }));
        self.0.stuck.fetch_or(stuck, Ordering::Relaxed);
        tracing::error!(%group, index, why, "failed to apply committed entry; stopping replica");
        io::Error::other(format!("entry {index} of group {group}: {why}"))
    }

    fn apply_entry(
        &self,
        txn: &mut Txn<'_>,
        entry: &Entry,
        position: &mut Position,
    ) -> Result<Reply, ApplyError> {
        position.applied = Some(entry.log_id());
        match &entry.payload {
            EntryPayload::Blank => Ok(Reply::None),
            EntryPayload::Membership(membership) => {
                position.membership = Membership::new(Some(entry.log_id()), membership.clone());
                Ok(Reply::None)
            }
            EntryPayload::Normal(command) => apply_command(txn, self.0.group, &command.bytes),
        }
    }
}

/// The child of a split, which inherits its parent's members.
fn birth(child: PartitionId, parent: &Position) -> ChildGroup {
    let position = Position::birth(parent.membership.membership().clone());
    ChildGroup {
        group: child,
        position: encode(&position),
        young: false,
    }
}

/// Failure to apply an entry. The replica stops rather than skipping it (PROTOCOLS 10).
#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error("failed to decode the command")]
    Command(#[source] enfilade_meta::api::encoding::EncodingError),
    #[error("failed to read rows")]
    Rows(#[source] RowsError),
}

/// Applies an encoded command from a backup.
pub(crate) fn replay_command(
    txn: &mut Txn<'_>,
    group: PartitionId,
    command: &[u8],
) -> io::Result<Reply> {
    apply_command(txn, group, command).map_err(io::Error::other)
}

fn apply_command(
    txn: &mut Txn<'_>,
    group: PartitionId,
    command: &[u8],
) -> Result<Reply, ApplyError> {
    if group == PartitionId::ROOT {
        let envelope = decode(command).map_err(ApplyError::Command)?;
        root::apply(txn, &envelope)
            .map(Reply::Root)
            .map_err(ApplyError::Rows)
    } else {
        let envelope = decode(command).map_err(ApplyError::Command)?;
        let outcome = partition::apply(txn, group, &envelope);
        outcome.map(Reply::Partition).map_err(ApplyError::Rows)
    }
}

fn index(position: &Position) -> u64 {
    position.applied.map_or(0, |applied| applied.index)
}

/// Entries that are applied together.
#[derive(Default)]
struct Batch {
    entries: Vec<(Entry, Option<ApplyResponder<TypeConfig>>)>,
    bytes: usize,
}

impl Batch {
    fn push(&mut self, (entry, responder): EntryResponder<TypeConfig>) {
        self.bytes += command_len(&entry);
        self.entries.push((entry, responder));
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= BATCH_ENTRIES_MAX || self.bytes >= BATCH_BYTES_MAX
    }
}

impl RaftStateMachine<TypeConfig> for GroupState {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let position = self.position();
        Ok((position.applied, position.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut batch = Batch::default();
        while let Some(entry) = entries.try_next().await? {
            batch.push(entry);
            if batch.is_full() {
                self.apply_batch(&mut batch)?;
            }
        }
        self.apply_batch(&mut batch)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let (dir, group) = (&self.0.staging, self.0.group);
        let staged = match snapshot {
            SnapshotData::Staged(staged) => staged,
            SnapshotData::Export(export) => snapshot::stage(dir, group, meta, export).await?,
            SnapshotData::Position => {
                return Err(io::Error::other("cannot install a snapshot without rows"));
            }
        };
        let shared = Arc::clone(&self.0);
        let install = move || {
            let mut own = shared.own.write();
            if !*own {
                return Err(gone());
            }
            let installed =
                snapshot::install(&shared.staging, shared.group, &*shared.store, &staged);
            // After a failed install the rows are incomplete and must not be used.
            *own = installed.is_ok();
            installed
        };
        let position = env::spawn_blocking(install)
            .await
            .map_err(io::Error::other)??;
        if position.applied != meta.last_log_id {
            return Err(io::Error::other(
                "snapshot rows do not match the snapshot's log position",
            ));
        }
        self.publish(position);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let export = snapshot::export(self.0.group, Arc::clone(&self.0.store)).await?;
        Ok(export.map(|(meta, export)| Snapshot {
            meta,
            snapshot: SnapshotData::Export(export),
        }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for GroupState {
    type SnapshotData = SnapshotData;

    /// Records only the position: the rows are already stored.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let position = self.position().clone();
        let meta = SnapshotMeta {
            last_log_id: position.applied,
            last_membership: position.membership,
        };
        Ok(Snapshot {
            meta,
            snapshot: SnapshotData::Position,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::memory::MemoryStore;

    #[test]
    fn rows_that_are_being_replaced_are_not_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let (group, store) = (PartitionId::ROOT, Arc::new(MemoryStore::default()));
        let state = GroupState::open(group, store, dir.path().to_owned()).unwrap();
        assert!(state.hold().is_ok());
        let replacing = state.0.own.write();
        let (sender, held) = std::sync::mpsc::sync_channel(1);
        let asked = state.clone();
        std::thread::spawn(move || sender.send(asked.hold().is_ok()));
        let held = held.recv_timeout(std::time::Duration::from_secs(10));
        assert_eq!(held, Ok(false), "a task waited");
        drop(replacing);
        assert!(state.hold().is_ok());
    }
}
