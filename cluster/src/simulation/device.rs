//! A metadata device that loses what was not synced when the power goes.
//!
//! As RocksDB with its one write-ahead log: writes take effect in the order in which they are made,
//! and a power cut leaves a prefix of them that holds at least all that was synced. Syncs take
//! time, and whatever waits for one meanwhile is synced by the next.

use std::collections::VecDeque;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::encoding::encode;
use enfilade_meta::rows::RowWrite;
use enfilade_placement::PartitionId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::raft::memory::MemoryStore;
use crate::raft::store::{
    ChildGroup, ExportBegin, LogStore, LogWrite, RowRange, RowSink, RowSource, StateStore,
    WithRows, WriteCallback,
};
use crate::raft::types::Position;

/// The longest that a sync takes, but for one in [`STALLS`]: that takes up to [`STALL_MAX`].
const SYNC_MAX: Duration = Duration::from_millis(15);
const STALLS: u32 = 200;
const STALL_MAX: Duration = Duration::from_millis(1500);

/// One write, as a whole there after a power cut or not at all.
#[derive(Clone)]
enum Write {
    Log(PartitionId, LogWrite),
    Rows {
        group: PartitionId,
        writes: Vec<RowWrite>,
        position: Vec<u8>,
        born: Vec<ChildGroup>,
    },
    Young(PartitionId, bool),
    Forget(PartitionId, Vec<RowRange>),
}

impl Write {
    fn apply(self, to: &MemoryStore) -> io::Result<()> {
        match self {
            Self::Log(group, write) => {
                to.submit(group, write, Box::new(|_| ()));
                Ok(())
            }
            Self::Rows {
                group,
                writes,
                position,
                born,
            } => to.commit_births(group, writes, &position, &born),
            Self::Young(group, young) => to.set_young(group, young),
            Self::Forget(group, ranges) => to.forget(group, &ranges),
        }
    }
}

/// The device of one process. Clones are the same device.
#[derive(Clone)]
pub(crate) struct Device(Arc<Mutex<State>>);

struct State {
    /// What reads see.
    seen: MemoryStore,
    /// What is synced.
    synced: MemoryStore,
    /// What was written since.
    unsynced: VecDeque<Write>,
    /// All writes that ever were, and how many of them are synced.
    written: u64,
    durable: u64,
    waiting: Vec<(PartitionId, LogWrite, WriteCallback)>,
    syncing: bool,
    /// The power goes when there were so many writes in all.
    cut_at: Option<u64>,
    /// Since then nothing is written, and nobody is answered.
    off: bool,
    unanswered: Vec<WriteCallback>,
    /// Whether syncs do nothing.
    lies: bool,
    /// The time that the next sync takes besides its own.
    stall: Duration,
    dice: StdRng,
}

fn no_power() -> io::Error {
    io::Error::other("the power is gone")
}

impl State {
    fn write(&mut self, write: Write) -> io::Result<()> {
        if self.off {
            return Err(no_power());
        }
        self.written += 1;
        self.unsynced.push_back(write.clone());
        if self.cut_at.is_some_and(|at| self.written >= at) {
            self.off = true;
            return Err(no_power());
        }
        write.apply(&self.seen)
    }

    /// Makes the first so many of all writes durable.
    fn settle(&mut self, upto: u64) {
        while self.durable < upto {
            let Some(write) = self.unsynced.pop_front() else {
                return;
            };
            write.apply(&self.synced).expect("memory does not fail");
            self.durable += 1;
        }
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.off {
            return Err(no_power());
        }
        if !self.lies {
            self.settle(self.written);
        }
        Ok(())
    }
}

impl Device {
    /// A device that holds what `stored` does.
    pub(super) fn new(stored: &MemoryStore, seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            seen: stored.clone(),
            synced: stored.clone(),
            unsynced: VecDeque::new(),
            written: 0,
            durable: 0,
            waiting: Vec::new(),
            syncing: false,
            cut_at: None,
            off: false,
            unanswered: Vec::new(),
            lies: false,
            stall: Duration::ZERO,
            dice: StdRng::seed_from_u64(seed),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has its syncs do nothing from now on.
    #[cfg(test)]
    pub(super) fn lie(&self) {
        self.state().lies = true;
    }

    /// Has the power go at the next write but so many.
    #[cfg(test)]
    pub(super) fn cut_after(&self, writes: u64) {
        let mut state = self.state();
        state.cut_at = Some(state.written + writes + 1);
    }

    /// Has the power stay on.
    #[cfg(test)]
    pub(super) fn spare(&self) {
        self.state().cut_at = None;
    }

    /// Whether the power went by itself: its process is to be ended at once.
    #[cfg(test)]
    pub(super) fn is_off(&self) -> bool {
        self.state().off
    }

    /// After the end of its process: what was not synced is lost, but for the first so many writes
    /// as the dice say.
    pub(super) fn lose(&self) {
        let mut guard = self.state();
        let state = &mut *guard;
        let kept = state.dice.random_range(state.durable..=state.written);
        state.settle(kept);
        state.unsynced.clear();
        state.written = kept;
        state.seen = state.synced.clone();
        (state.syncing, state.off, state.cut_at) = (false, false, None);
        let waiting = std::mem::take(&mut state.waiting);
        let unanswered = std::mem::take(&mut state.unanswered);
        // They may hold this device.
        drop(guard);
        drop((waiting, unanswered));
    }

    /// Delays the next sync.
    pub(super) fn stall(&self, time: Duration) {
        self.state().stall = time;
    }

    /// Looks at what would survive a power cut.
    pub(super) fn with_synced<T>(&self, look: impl FnOnce(&MemoryStore) -> T) -> T {
        look(&self.state().synced)
    }

    /// What reads see now.
    pub(super) fn copy(&self) -> MemoryStore {
        self.state().seen.clone()
    }

    /// Writes and syncs what waits, until nothing does.
    async fn sync_all(self) {
        while let Some((done, upto, time)) = self.begin_sync() {
            tokio::time::sleep(time).await;
            let mut state = self.state();
            if state.off {
                state.unanswered.extend(done);
                return;
            }
            if !state.lies {
                state.settle(upto);
            }
            drop(state);
            done.into_iter().for_each(|done| done(Ok(())));
        }
    }

    fn begin_sync(&self) -> Option<(Vec<WriteCallback>, u64, Duration)> {
        let mut guard = self.state();
        let state = &mut *guard;
        let (mut waiting, mut failed) = (Vec::new(), false);
        for (group, write, done) in std::mem::take(&mut state.waiting) {
            waiting.push(done);
            failed |= state.write(Write::Log(group, write)).is_err();
        }
        if failed {
            state.unanswered.extend(waiting);
            return None;
        }
        state.syncing = !waiting.is_empty();
        if !state.syncing {
            return None;
        }
        let longest = match state.dice.random_ratio(1, STALLS) {
            true => STALL_MAX,
            false => SYNC_MAX,
        };
        let time = state.dice.random_range(Duration::ZERO..longest);
        Some((
            waiting,
            state.written,
            time + std::mem::take(&mut state.stall),
        ))
    }
}

impl LogStore for Device {
    fn submit(&self, group: PartitionId, write: LogWrite, done: WriteCallback) {
        let mut state = self.state();
        if state.off {
            state.unanswered.push(done);
            return;
        }
        state.waiting.push((group, write, done));
        if !state.syncing {
            state.syncing = true;
            tokio::spawn(self.clone().sync_all());
        }
    }

    fn entries(
        &self,
        group: PartitionId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<(u64, Bytes)>> {
        self.state().seen.entries(group, range, bytes_max)
    }

    fn last(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.state().seen.last(group)
    }

    fn purged(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.state().seen.purged(group)
    }

    fn vote(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.state().seen.vote(group)
    }
}

impl StateStore for Device {
    fn read(&self, act: &mut WithRows<'_>) -> io::Result<()> {
        self.state().seen.read(act)
    }

    fn position(&self, group: PartitionId) -> io::Result<Option<Bytes>> {
        self.state().seen.position(group)
    }

    fn groups(&self) -> io::Result<Vec<PartitionId>> {
        self.state().seen.groups()
    }

    fn is_young(&self, group: PartitionId) -> io::Result<bool> {
        self.state().seen.is_young(group)
    }

    fn set_young(&self, group: PartitionId, young: bool) -> io::Result<()> {
        let mut state = self.state();
        state.write(Write::Young(group, young))?;
        if young { state.sync() } else { Ok(()) }
    }

    fn commit_births(
        &self,
        group: PartitionId,
        writes: Vec<RowWrite>,
        position: &[u8],
        born: &[ChildGroup],
    ) -> io::Result<()> {
        self.state().write(Write::Rows {
            group,
            writes,
            position: position.to_vec(),
            born: born.to_vec(),
        })
    }

    fn export(
        &self,
        group: PartitionId,
        chunk: usize,
        begin: &mut ExportBegin<'_>,
        sink: &mut RowSink<'_>,
    ) -> io::Result<()> {
        self.state().seen.export(group, chunk, begin, sink)
    }

    /// In as many writes as RocksDB makes: the power can go between them.
    fn import(
        &self,
        group: PartitionId,
        ranges: &[RowRange],
        source: &mut RowSource<'_>,
        position: &[u8],
    ) -> io::Result<()> {
        let mut state = self.state();
        let before = match state.seen.position(group)? {
            Some(position) => position.to_vec(),
            None => encode(&Position::default()),
        };
        let rows = |writes, position: &[u8]| Write::Rows {
            group,
            writes,
            position: position.to_vec(),
            born: Vec::new(),
        };
        let cleared = rows_in(&state.seen, ranges)?;
        state.write(rows(cleared, &before))?;
        while let Some(writes) = source()? {
            state.write(rows(writes, &before))?;
        }
        state.write(rows(Vec::new(), position))?;
        state.sync()
    }

    fn forget(&self, group: PartitionId, ranges: &[RowRange]) -> io::Result<()> {
        let mut state = self.state();
        state.write(Write::Forget(group, ranges.to_vec()))?;
        state.sync()
    }
}

/// Writes that remove all rows of some ranges.
fn rows_in(store: &MemoryStore, ranges: &[RowRange]) -> io::Result<Vec<RowWrite>> {
    let mut writes = Vec::new();
    store.read(&mut |rows| {
        for range in ranges {
            let table = range.table().expect("a table of this version");
            let scanned = rows.scan(table, &range.from, range.to.as_deref(), &mut |key, _| {
                writes.push(RowWrite {
                    table,
                    key: key.to_vec(),
                    value: None,
                });
                ControlFlow::Continue(())
            });
            scanned.map_err(io::Error::other)?;
        }
        Ok(())
    })?;
    Ok(writes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tokio::sync::oneshot;

    use super::*;

    const GROUP: PartitionId = PartitionId::ROOT;

    async fn vote(device: &Device, vote: &'static [u8]) -> Option<io::Result<()>> {
        let (sender, done) = oneshot::channel();
        let write = LogWrite::Vote(Bytes::from_static(vote));
        let tell = |result| drop(sender.send(result));
        device.submit(GROUP, write, Box::new(tell));
        let answer = tokio::time::timeout(Duration::from_secs(60), done).await;
        answer.ok().and_then(Result::ok)
    }

    #[tokio::test(start_paused = true)]
    async fn a_power_cut_leaves_what_was_synced_and_a_prefix_of_the_rest() {
        let mut left = BTreeSet::new();
        for seed in 0..100 {
            let device = Device::new(&MemoryStore::default(), seed);
            device.commit(GROUP, Vec::new(), b"0").unwrap();
            assert!(vote(&device, b"vote").await.unwrap().is_ok());
            for position in [b"1", b"2", b"3"] {
                device.commit(GROUP, Vec::new(), position).unwrap();
            }
            device.lose();
            assert_eq!(device.vote(GROUP).unwrap().unwrap(), "vote");
            left.insert(device.position(GROUP).unwrap().unwrap());
        }
        assert_eq!(left.len(), 4, "{left:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_is_answered_once_the_power_is_gone() {
        let device = Device::new(&MemoryStore::default(), 1);
        device.cut_after(1);
        device.commit(GROUP, Vec::new(), b"0").unwrap();
        assert!(!device.is_off());
        assert!(vote(&device, b"lost").await.is_none());
        assert!(device.is_off() && device.commit(GROUP, Vec::new(), b"1").is_err());
        device.lose();
        assert!(vote(&device, b"next").await.unwrap().is_ok());
    }
}
