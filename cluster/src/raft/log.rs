//! openraft's log storage for one group: a cache of recent entries over a [`LogStore`].

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::bugs::Bug;
use enfilade_placement::PartitionId;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::catch_up::LogProgress;
use super::store::{LogStore, LogWrite};
use super::types::{Entry, LogId, TypeConfig, Vote};
use super::unsaved::Unsaved;

/// The log of one group. Clones share it.
#[derive(Clone)]
pub(super) struct GroupLog(Arc<Shared>);

struct Shared {
    group: PartitionId,
    store: Arc<dyn LogStore>,
    /// This group's share of the process's cache.
    cache_bytes: AtomicUsize,
    /// Whether entries were appended since the shares were last set.
    active: AtomicBool,
    unsaved: Option<Arc<Unsaved>>,
    /// Bytes appended since the last purge, for the decision to purge.
    grown: AtomicU64,
    state: Mutex<State>,
}

/// Log state cached in memory.
struct State {
    vote: Option<Vote>,
    purged: Option<LogId>,
    last: Option<LogId>,
    /// The entries with the highest indices, without gaps.
    recent: VecDeque<Recent>,
    bytes: usize,
    /// The store can read entries up to this index; later ones must stay in `recent`.
    stored: Option<u64>,
    /// The first purged entry that is still in the store, for a backup.
    kept: Option<u64>,
}

struct Recent {
    entry: Entry,
    bytes: usize,
}

impl GroupLog {
    /// Opens a group's log.
    ///
    /// # Errors
    /// When the store fails or holds undecodable data.
    pub(super) fn open(
        group: PartitionId,
        store: Arc<dyn LogStore>,
        cache_bytes: usize,
        unsaved: Option<Arc<Unsaved>>,
    ) -> io::Result<Self> {
        let vote = store.vote(group)?.map(|vote| decode(&vote)).transpose();
        let purged = store
            .purged(group)?
            .map(|purged| decode::<LogId>(&purged))
            .transpose();
        let (vote, purged) = (
            vote.map_err(io::Error::other)?,
            purged.map_err(io::Error::other)?,
        );
        let last = store
            .last(group)?
            .map(|last| decode::<Entry>(&last))
            .transpose();
        let last = last.map_err(io::Error::other)?.map(|entry| entry.log_id());
        let last = last.max(purged);
        let state = State {
            vote,
            purged,
            last,
            recent: VecDeque::new(),
            bytes: 0,
            stored: last.map(|last| last.index),
            kept: None,
        };
        let grown = AtomicU64::new(0);
        let state = Mutex::new(state);
        Ok(Self(Arc::new(Shared {
            group,
            store,
            cache_bytes: cache_bytes.into(),
            active: AtomicBool::new(false),
            unsaved,
            grown,
            state,
        })))
    }

    /// Whether this replica has ever voted or followed a leader in this group.
    pub(super) fn has_voted(&self) -> bool {
        self.state().vote.is_some()
    }

    /// The durable vote. It changes before the replica tells any other of a new vote.
    pub(super) fn vote(&self) -> Option<Vote> {
        self.state().vote
    }

    /// The last and durable positions of the log, together with `applied`.
    pub(super) fn reached(&self, applied: u64) -> LogProgress {
        let state = self.state();
        LogProgress {
            last: state.last,
            stored: state.stored,
            applied,
        }
    }

    /// Whether the log holds nothing beyond the purged bootstrap entry.
    pub(super) fn is_unwritten(&self) -> bool {
        let state = self.state();
        state.last.is_some_and(|last| last.index == 0) && state.purged == state.last
    }

    /// Purges the group's initial entry if it is still present. A partition's log starts after it,
    /// so that a joining replica receives a snapshot (PROTOCOLS 5).
    pub(super) async fn begin_behind_first(&mut self) -> io::Result<()> {
        let purged = self.state().purged.is_some();
        let first = if purged {
            None
        } else {
            self.read(0, 1, 1)?.pop()
        };
        match first {
            Some(first) => self.purge(first.log_id()).await,
            None => Ok(()),
        }
    }

    /// Removes all entries, after all earlier writes have completed.
    pub(super) async fn clear(&self) -> io::Result<()> {
        self.state().kept = None;
        self.write(LogWrite::Truncate(0)).await
    }

    /// Bytes appended since this was last called with `reset`.
    pub(super) fn grown(&self, reset: bool) -> u64 {
        if reset {
            self.0.grown.swap(0, Ordering::Relaxed)
        } else {
            self.0.grown.load(Ordering::Relaxed)
        }
    }

    /// Whether entries were appended since the last call.
    pub(super) fn take_activity(&self) -> bool {
        self.0.active.swap(false, Ordering::Relaxed)
    }

    /// Sets the size of the cache.
    pub(super) fn set_cache(&self, bytes: usize) {
        self.0.cache_bytes.store(bytes, Ordering::Relaxed);
        let mut state = self.state();
        state.evict(bytes);
        let wanted = 2 * state.recent.len();
        if state.recent.capacity() > 2 * wanted {
            state.recent.shrink_to(wanted);
        }
    }

    /// The first index that a backup needs.
    fn first_unsaved(&self) -> u64 {
        let unsaved = self.0.unsaved.as_ref();
        unsaved.map_or(u64::MAX, |unsaved| unsaved.first(self.0.group))
    }

    /// Removes the purged entries that were kept for a backup, once it has them all.
    pub(super) fn drop_saved(&self) {
        let mut state = self.state();
        let Some(purged) = state.kept.and(state.purged) else {
            return;
        };
        if self.first_unsaved() > purged.index {
            state.kept = None;
            // Submitted under the lock, so that it cannot follow a later purge.
            let purge = LogWrite::Purge(purged.index + 1, Bytes::from(encode(&purged)));
            self.0.store.submit(self.0.group, purge, Box::new(drop));
        }
    }

    /// Reads entries for a backup, including purged ones that were kept for it. The result may
    /// begin after `from`.
    pub(super) fn read_unsaved(&self, from: u64, to: u64, bytes: usize) -> io::Result<Vec<Entry>> {
        let entries = self.read(from, to, bytes)?;
        // An installed snapshot may have replaced entries that were never committed. Its purge
        // keeps none, but they stay readable until that write has ended.
        let state = self.state();
        let first = state.kept.or(state.purged.map(|purged| purged.index + 1));
        let is_valid = |entry: &Entry| first.is_none_or(|first| entry.index() >= first);
        Ok(entries.into_iter().filter(is_valid).collect())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    /// Submits a write and waits until it is durable.
    async fn write(&self, write: LogWrite) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            let _ = sender.send(result);
        });
        self.0.store.submit(self.0.group, write, done);
        receiver
            .await
            .map_err(|_| io::Error::other("the log writer has stopped"))?
    }

    /// Reads a range of entries, from the store if the cache has evicted them.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (cached, cached_from) = self.state().cached(from, to);
        let to = cached_from.unwrap_or(to).min(to);
        if from >= to {
            return Ok(cached);
        }
        let stored = self.0.store.entries(self.0.group, from..to, bytes_max)?;
        let complete = stored.last().is_some_and(|(index, _)| index + 1 == to);
        let mut entries = Vec::with_capacity(stored.len() + cached.len());
        for (_, bytes) in stored {
            entries.push(decode::<Entry>(&bytes).map_err(io::Error::other)?);
        }
        if complete || entries.is_empty() {
            entries.extend(cached);
        }
        Ok(entries)
    }
}

impl State {
    /// The cached entries of a range, and the first index that the cache holds.
    fn cached(&self, from: u64, to: u64) -> (Vec<Entry>, Option<u64>) {
        let Some(first) = self.recent.front().map(|recent| recent.entry.index()) else {
            return (Vec::new(), None);
        };
        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        let wanted = self
            .recent
            .iter()
            .skip(skip)
            .take_while(|r| r.entry.index() < to);
        (
            wanted.map(|recent| recent.entry.clone()).collect(),
            Some(first),
        )
    }

    fn push(&mut self, entry: Entry, bytes: usize) {
        self.last = Some(entry.log_id());
        self.bytes += bytes;
        self.recent.push_back(Recent { entry, bytes });
    }

    /// Drops old entries that the store can read, until the cache is within its budget.
    fn evict(&mut self, budget: usize) {
        while self.bytes > budget {
            let old = self
                .recent
                .pop_front_if(|r| Some(r.entry.index()) <= self.stored);
            let Some(old) = old else { return };
            self.bytes -= old.bytes;
        }
    }

    /// Drops entries before (`front`) or from (`!front`) an index.
    fn drop_entries(&mut self, index: u64, front: bool) {
        let keep = |recent: &Recent| (recent.entry.index() < index) != front;
        let bytes: usize = self
            .recent
            .iter()
            .filter(|r| !keep(r))
            .map(|r| r.bytes)
            .sum();
        self.recent.retain(keep);
        self.bytes -= bytes;
    }
}

fn index_range(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for GroupLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = index_range(&range);
        self.read(from, to, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().vote)
    }
}

impl RaftLogStorage<TypeConfig> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.state();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if !Bug::VolatileVote.is_on() {
            self.write(LogWrite::Vote(Bytes::from(encode(vote))))
                .await?;
        }
        self.state().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        let mut grown = 0;
        {
            let mut state = self.state();
            for entry in entries {
                let bytes = Bytes::from(encode(&entry));
                grown += bytes.len();
                encoded.push((entry.index(), bytes.clone()));
                state.push(entry, bytes.len());
            }
        }
        self.0.grown.fetch_add(grown as u64, Ordering::Relaxed);
        self.0.active.store(true, Ordering::Relaxed);
        let last = encoded.last().map(|(index, _)| *index);
        let (shared, mut callback) = (Arc::clone(&self.0), Some(callback));
        if let Some(callback) = callback.take_if(|_| Bug::AppendBeforeSync.is_on()) {
            callback.io_completed(Ok(()));
        }
        let done = Box::new(move |result: io::Result<()>| {
            if result.is_ok() {
                let log = Self(shared);
                let mut state = log.state();
                state.stored = state.stored.max(last);
                state.evict(log.0.cache_bytes.load(Ordering::Relaxed));
            }
            if let Some(callback) = callback {
                callback.io_completed(result);
            }
        });
        self.0
            .store
            .submit(self.0.group, LogWrite::Append(encoded), done);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        {
            let mut state = self.state();
            state.drop_entries(from, false);
            state.last = state.last.min(last);
        }
        self.write(LogWrite::Truncate(from)).await?;
        // All earlier appends have completed, so none can raise `stored` again.
        let mut state = self.state();
        state.stored = state.stored.min(last.map(|last| last.index));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let mut before = self.first_unsaved().min(upto.index + 1);
        // The earlier entries are the committed ones only if this log has the last one.
        if before <= upto.index {
            let last = self.read(upto.index, upto.index + 1, 1)?.pop();
            if last.is_none_or(|last| last.log_id() != upto) {
                before = upto.index + 1;
            }
        }
        {
            let mut state = self.state();
            let gone = state.kept.or(state.purged.map(|purged| purged.index + 1));
            before = before.max(gone.unwrap_or(0)).min(upto.index + 1);
            if before <= upto.index {
                tracing::trace!(target: "guard", "unsaved raft entries are kept in a purge");
            }
            state.kept = (before <= upto.index).then_some(before);
            state.drop_entries(upto.index + 1, true);
            state.purged = Some(upto);
            state.last = state.last.max(Some(upto));
        }
        self.write(LogWrite::Purge(before, Bytes::from(encode(&upto))))
            .await?;
        let mut state = self.state();
        state.stored = state.stored.max(Some(upto.index));
        Ok(())
    }
}

/// The size of an entry's command, for message size limits.
pub(super) fn command_len(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}
