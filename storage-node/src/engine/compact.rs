//! Compaction: rewrites a shard log without its dead data (PROTOCOLS 24).
//!
//! A successor log is written beside the old one, with its own incarnation and index rows. It first
//! receives the live fragments below a start offset, each verified against its checksums, and then
//! the records appended since, in order. Appends, reads and deletes continue meanwhile. When little
//! remains, the committer's thread copies the rest, syncs, and renames the successor over the log.
//! The rename is the commit point: the file in place determines which rows are valid, so a crash
//! never leaves a mixture. Readers of the old file continue, and retry their lookup on a miss.
//!
//! Compaction drops dead fragments and their delete records, since no older copy remains. It
//! preserves the fence and epoch, each blob's owner, commit mark and arrival time (PROTOCOLS 19),
//! and known corruption.
//!
//! A fragment that fails its checksums may only have been misread, and may be needed to decode its
//! stripe. A log is therefore not replaced until its corrupt fragments are rebuilt or deleted.

mod choose;
mod copy;

use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use enfilade_meta::bugs::Bug;
use enfilade_meta::env;
use enfilade_placement::BlobId;

use self::copy::Successor;
use super::commit::{ExclusiveTask, Work};
use super::log::{Log, LogError, Scan, Stretch};
use super::record::{BLOCK, Body};
use super::rows::{LogId, ShardKey};
use super::throttle::background::Throttle;
use super::{Engine, EngineError, SHARDS, Shard, ShardStats, lock};
use crate::api::Cause;
use crate::drive::{DriveError, DriveFile};
use crate::sync;

/// Approximate bytes copied per step.
const STEP_BYTES: u64 = 1024 * 1024;
/// The successor is synced at this interval, to keep the final sync short.
const SYNC_BYTES: u64 = 32 * 1024 * 1024;
/// Bytes that may be left for the committer's thread to copy, and the number of catch-up attempts
/// before switching anyway when the log grows as fast as it is copied.
const SWITCH_BYTES: u64 = 1024 * 1024;
const SWITCH_TRIES: u32 = 16;
/// Index runs fetched per page.
const PAGE: usize = 8;

/// A compaction error. The log is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The drive failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The log is currently unreadable. Retry later.
    #[error("failed to read the shard log: {0}")]
    Unreadable(String),
    /// Synced records are unreadable, so the log's content is unknown. The shard needs a full
    /// repair.
    #[error("the shard log is damaged and must be repaired")]
    Damaged,
    /// The log has corrupt fragments, whose stored bytes must be kept until they are repaired.
    #[error("the shard log has corrupt fragments that must be repaired first")]
    Corrupt,
    /// The live data does not fit in the free space.
    #[error("not enough free space to copy {0} bytes")]
    NoRoom(u64),
    /// The shard does not exist or was dropped during compaction.
    #[error("the shard does not exist")]
    Gone,
    /// Another compaction of this log is running.
    #[error("the log is being compacted")]
    Busy,
}

/// Holds the exclusive right to compact a shard.
struct CompactionGuard {
    engine: Arc<Engine>,
    key: ShardKey,
}

impl CompactionGuard {
    fn take(engine: &Arc<Engine>, key: ShardKey) -> Result<Self, CompactError> {
        match lock(&engine.compacting).entry(key) {
            Entry::Vacant(entry) => entry.insert(Vec::new()),
            Entry::Occupied(_) => return Err(CompactError::Busy),
        };
        Ok(Self {
            engine: Arc::clone(engine),
            key,
        })
    }
}

impl Drop for CompactionGuard {
    fn drop(&mut self) {
        lock(&self.engine.compacting).remove(&self.key);
    }
}

/// Removes the partial log of a compaction whose task panics or is cancelled.
struct Cleanup(Option<Arc<Mutex<Option<Compaction>>>>);

impl Drop for Cleanup {
    fn drop(&mut self) {
        let Some(held) = self.0.take() else { return };
        let abandon = move || {
            if let Some(left) = lock(&held).take() {
                left.abandon();
            }
        };
        // Without a thread, the file stays until the next compaction or engine open.
        let _ = sync::spawn("compact-cleanup".to_owned(), abandon);
    }
}

/// The result of a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionStats {
    /// Bytes allocated to the log before compaction.
    pub before: u64,
    /// Bytes allocated to the log after compaction.
    pub after: u64,
}

/// Corrupt fragments by blob, as (stripe, offset read).
type CorruptFragments = Vec<(BlobId, Vec<(u32, u64)>)>;

/// The result of one compaction step.
#[derive(Debug, Default)]
pub(crate) struct Step {
    /// Bytes that were copied.
    pub(crate) bytes: u64,
    /// Corruption to record in the log.
    pub(crate) rot: CorruptFragments,
    /// Whether the successor lacks a fragment, and so cannot replace the log.
    is_incomplete: bool,
    /// Whether all initially live data has been copied.
    pub(crate) copied: bool,
    /// Whether little enough is left for the switch.
    pub(crate) ready: bool,
}

/// A compaction in progress. If dropped before the switch, it leaves a file that the next
/// compaction or engine open removes.
pub(crate) struct Compaction {
    engine: Arc<Engine>,
    shard: Arc<Shard>,
    old: LogId,
    source: Arc<dyn DriveFile>,
    next: Successor,
    /// Position of the copy in the index, or `None` once that phase is done.
    cursor: Option<(BlobId, u32)>,
    /// Records from this offset on are copied by scanning the log instead of the index.
    start: u64,
    /// The log has been copied up to this offset.
    caught_up: u64,
    synced: u64,
    /// Whether a fragment was left out because it failed its checksums.
    is_incomplete: bool,
    /// Whether the successor has become the log.
    switched: bool,
    _turn: CompactionGuard,
}

impl Compaction {
    /// Starts compacting a shard log. Blocks, like every method of this type.
    ///
    /// # Errors
    /// [`CompactError`].
    pub(crate) fn begin(engine: &Arc<Engine>, key: ShardKey) -> Result<Self, CompactError> {
        engine.check_alive()?;
        let shard = engine.shard(key, false).ok_or(CompactError::Gone)?;
        let log = shard.log();
        if !log.exists {
            return Err(CompactError::Gone);
        }
        if log.row.damaged > 0 {
            tracing::trace!(target: "guard", "a damaged log is not compacted");
            return Err(CompactError::Damaged);
        }
        let old = key.log(log.row.incarnation);
        let marked = engine.told(engine.rows().all_bad(old, 1))?;
        if !marked.is_empty() && !Bug::DiscardedSources.is_on() {
            tracing::trace!(target: "guard", "a log with corrupt fragments is not compacted");
            return Err(CompactError::Corrupt);
        }
        let needed = log.tail.saturating_sub(log.row.dead + log.row.waste);
        if engine.device_space()?.available < needed {
            return Err(CompactError::NoRoom(needed));
        }
        let turn = CompactionGuard::take(engine, key)?;
        let source = engine.log_file(old).map_err(unreadable)?;
        let mut next = Successor::create(engine, key)?;
        if log.row.fence > enfilade_placement::Epoch::default() {
            next.raise(log.row.fence);
            next.write(Body::Fence, &[], 0)?;
        }
        next.raise(log.epoch);
        if log.row.doubtful {
            next.write(Body::Doubt, &[], 0)?;
        }
        Ok(Self {
            engine: Arc::clone(engine),
            shard,
            old,
            source,
            next,
            cursor: Some((BlobId::new(0), 0)),
            start: log.tail,
            caught_up: log.tail,
            synced: 0,
            is_incomplete: false,
            switched: false,
            _turn: turn,
        })
    }

    /// Copies approximately `bytes`.
    ///
    /// # Errors
    /// [`CompactError`].
    pub(crate) fn step(&mut self, bytes: u64) -> Result<Step, CompactError> {
        let (begun, mut rot) = (self.next.log.tail, CorruptFragments::new());
        while self.next.log.tail - begun < bytes && self.cursor.is_some() {
            self.copy_page(begun + bytes, &mut rot)?;
        }
        let end = self.current()?.tail;
        self.catch_up(end, begun + bytes, &mut rot)?;
        if self.next.log.tail - self.synced >= SYNC_BYTES {
            self.next.sync()?;
            self.synced = self.next.log.tail;
        }
        Ok(Step {
            bytes: self.next.log.tail - begun,
            rot,
            is_incomplete: self.is_incomplete,
            ready: self.cursor.is_none() && end - self.caught_up <= SWITCH_BYTES,
            copied: self.cursor.is_none(),
        })
    }

    /// Returns the log's current state, or `Gone` if it was dropped or replaced.
    fn current(&self) -> Result<Log, CompactError> {
        self.engine.check_alive()?;
        let now = self.engine.shard(self.old.key, false);
        let log = self.shard.log();
        let same = now.is_some_and(|now| Arc::ptr_eq(&now, &self.shard));
        match same && log.row.incarnation == self.old.incarnation {
            true => Ok(log),
            false => Err(CompactError::Gone),
        }
    }

    /// Copies one page of index runs, stopping when the successor reaches length `until`.
    fn copy_page(&mut self, until: u64, rot: &mut CorruptFragments) -> Result<(), CompactError> {
        let Some((blob, stripe)) = self.cursor else {
            return Ok(());
        };
        let page = self.engine.rows().runs_from(self.old, blob, stripe, PAGE);
        let page = self.engine.told(page)?;
        if page.is_empty() {
            self.cursor = None;
        }
        for (blob, first, run) in page {
            // Advance past these stripes, even if the run changes concurrently.
            let end = first.checked_add(run.count());
            self.cursor = match end {
                Some(end) => Some((blob, end)),
                None => Some((BlobId::new(blob.get().wrapping_add(1)), 0)),
            };
            if run.record < self.start {
                self.copy_run(blob, first, &run, rot)?;
            }
            if self.next.log.tail >= until {
                break;
            }
        }
        Ok(())
    }

    /// Copies newly appended records up to offset `to`, or until the successor reaches `until`.
    fn catch_up(
        &mut self,
        to: u64,
        until: u64,
        rot: &mut CorruptFragments,
    ) -> Result<(), CompactError> {
        if self.cursor.is_some() {
            return Ok(());
        }
        let (engine, source) = (Arc::clone(&self.engine), Arc::clone(&self.source));
        let source = engine.lenient(self.old.key, source.as_ref());
        let scan = Scan {
            file: &source,
            len: to,
            key: self.old.key,
            incarnation: Some(self.old.incarnation),
        };
        while self.caught_up < to && self.next.log.tail < until {
            match scan.next(self.caught_up).map_err(not_read)? {
                Some(Stretch::Record(found)) => {
                    self.take_over(&found, rot)?;
                    self.caught_up = found.end();
                }
                _ => {
                    return Err(CompactError::Unreadable(
                        "invalid record at the tail of the log".to_owned(),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Syncs the successor and appends a record that proves the sync.
    ///
    /// # Errors
    /// [`CompactError`].
    pub(crate) fn prepare(&mut self) -> Result<(), CompactError> {
        self.next.sync()?;
        self.synced = self.next.log.tail;
        // Without the proof, recovery would verify all payloads and mistake corruption for a torn
        // tail.
        self.next.prove()
    }

    /// Replaces the log with its successor. Runs on the committer's thread, between groups.
    pub(crate) fn switch(&mut self) -> Result<CompactionStats, CompactError> {
        let log = self.current()?;
        let (begun, mut rot) = (self.next.log.tail, CorruptFragments::new());
        self.catch_up(log.tail, u64::MAX, &mut rot)?;
        self.take_over_unlogged()?;
        self.engine.count_compacted(self.next.log.tail - begun);
        if self.is_incomplete {
            return Err(CompactError::Corrupt);
        }
        if !self.next.log.tail.is_multiple_of(BLOCK) {
            self.next.prove()?;
        }
        let (engine, key) = (&self.engine, self.old.key);
        // The doubt may have been resolved during compaction.
        self.next.log.row.doubtful &= log.row.doubtful;
        self.next.sync()?;
        let renamed = engine
            .drive()
            .rename(&key.successor(), &key.file())
            .and_then(|()| engine.drive().sync_folder(SHARDS));
        renamed.map_err(|error| engine.fail_at("switch to a compacted log", &error))?;
        self.switched = true;
        let (next, freed) = self.next.done()?;
        let after = next.tail;
        let bad = engine.told(engine.rows().all_bad(self.next.id, 1))?;
        self.shard
            .spoilt
            .fetch_or(!bad.is_empty(), Ordering::AcqRel);
        self.shard.publish(next);
        *lock(&self.shard.unpunched) = freed;
        engine.keep_file(self.next.id, &self.next.file);
        *lock(&engine.space) = None;
        engine.told(engine.rows().clear_log(self.old))?;
        engine.reclaim(&self.shard, self.next.file.as_ref(), Vec::new());
        let before = log.tail.saturating_sub(log.row.punched);
        Ok(CompactionStats { before, after })
    }

    /// Aborts the compaction, leaving the log unchanged.
    fn abandon(self) {
        let Self {
            engine, old, next, ..
        } = self;
        if self.switched || engine.check_alive().is_err() {
            return;
        }
        match engine.drive().remove(&old.key.successor()) {
            Ok(()) | Err(DriveError::NotFound(_)) => {}
            Err(error) => {
                tracing::warn!(drive = %engine.id, %error, "failed to remove a partial log")
            }
        }
        if let Err(error) = engine.told(engine.rows().clear_log(next.id)) {
            tracing::warn!(drive = %engine.id, %error, "failed to unindex a partial log");
        }
    }
}

impl Engine {
    /// Returns the best shard to compact, skipping those that `leave` matches, or `None` if none is
    /// worthwhile. Logs that `is_idle` matches are not expected to gather more waste soon.
    ///
    /// # Errors
    /// If the drive's free space cannot be read.
    pub(crate) async fn wasteful(
        self: &Arc<Self>,
        leave: impl Fn(ShardKey) -> bool,
        is_idle: impl Fn(&ShardStats) -> bool,
    ) -> Result<Option<ShardKey>, EngineError> {
        let device = self.blocking(Self::device_space).await?;
        let shards = self.shards().into_iter();
        let shards = shards.filter(|shard| !leave(shard.key));
        if env::compacts_eagerly() {
            return Ok(shards.map(|shard| shard.key).max());
        }
        let settings = &self.host.settings;
        let limits = (settings.compact_waste_percent, settings.full_percent);
        let space = (self.measure(device), device.available);
        Ok(choose::choose(shards, space, limits, is_idle))
    }

    /// Compacts a shard log without throttling.
    ///
    /// # Errors
    /// [`CompactError`]. The log is unchanged, unless the drive failed: then either the old or the
    /// new log is in place.
    pub async fn compact(self: &Arc<Self>, key: ShardKey) -> Result<CompactionStats, CompactError> {
        self.compact_at(key, &Throttle::default()).await
    }

    /// Compacts a shard log at a throttled rate.
    ///
    /// # Errors
    /// As for [`Engine::compact`].
    pub(crate) async fn compact_at(
        self: &Arc<Self>,
        key: ShardKey,
        throttle: &Throttle,
    ) -> Result<CompactionStats, CompactError> {
        let engine = Arc::clone(self);
        let begun = self.aside(move || Compaction::begin(&engine, key)).await?;
        let held = Arc::new(Mutex::new(Some(begun)));
        let mut cleanup = Cleanup(Some(Arc::clone(&held)));
        let outcome = self.drive_compaction(&held, key, throttle).await;
        if self.failure().is_some() {
            // A call that hangs may hold the lock.
            return outcome;
        }
        cleanup.0 = None;
        let left = lock(&held).take();
        let metrics = &self.host.metrics.upkeep;
        match &outcome {
            Ok(done) => {
                metrics.compactions.inc();
                let gained = done.before.saturating_sub(done.after);
                metrics.reclaimed.inc_by(gained);
            }
            Err(_) => {
                if let Some(left) = left {
                    self.aside(move || {
                        left.abandon();
                        Ok(())
                    })
                    .await?;
                }
            }
        }
        outcome
    }

    async fn drive_compaction(
        self: &Arc<Self>,
        held: &Arc<Mutex<Option<Compaction>>>,
        key: ShardKey,
        throttle: &Throttle,
    ) -> Result<CompactionStats, CompactError> {
        let mut tries = 0;
        loop {
            let step = self
                .with(held, |compaction| compaction.step(STEP_BYTES))
                .await?;
            self.count_compacted(step.bytes);
            for (blob, found) in step.rot {
                let old = self.with(held, |compaction| Ok(compaction.old)).await?;
                self.enter_rot(old, blob, found).await?;
            }
            if step.is_incomplete {
                return Err(CompactError::Corrupt);
            }
            throttle.spend(self, step.bytes).await;
            tries += u32::from(step.copied);
            if step.ready || tries > SWITCH_TRIES {
                break;
            }
        }
        self.with(held, Compaction::prepare).await?;
        let outcome = Arc::new(Mutex::new(Err(CompactError::Gone)));
        let (told, held) = (Arc::clone(&outcome), Arc::clone(held));
        let switch = move || {
            let mut held = lock(&held);
            if let Some(compaction) = held.as_mut() {
                *lock(&told) = compaction.switch();
            }
        };
        self.order(key, Work::Alone(ExclusiveTask::new(switch)))
            .await?;
        lock(&outcome).clone()
    }

    /// Counts copied bytes as both read and written.
    fn count_compacted(&self, bytes: u64) {
        let metrics = &self.host.metrics;
        metrics.upkeep.compacted.inc_by(bytes);
        metrics.count_read(Cause::Compaction, bytes);
        metrics.count_write(Cause::Compaction, bytes);
    }

    /// Runs `act` on the compaction, on a blocking thread.
    async fn with<T: Send + 'static>(
        self: &Arc<Self>,
        held: &Arc<Mutex<Option<Compaction>>>,
        act: impl FnOnce(&mut Compaction) -> Result<T, CompactError> + Send + 'static,
    ) -> Result<T, CompactError> {
        let held = Arc::clone(held);
        self.aside(move || match lock(&held).as_mut() {
            Some(compaction) => act(compaction),
            None => Err(CompactError::Gone),
        })
        .await
    }

    async fn aside<T: Send + 'static>(
        self: &Arc<Self>,
        act: impl FnOnce() -> Result<T, CompactError> + Send + 'static,
    ) -> Result<T, CompactError> {
        self.blocking(move |_| Ok(act())).await?
    }
}

fn unreadable(error: DriveError) -> CompactError {
    CompactError::Unreadable(error.to_string())
}

fn not_read(error: LogError) -> CompactError {
    match error {
        LogError::Drive(error) => unreadable(error),
        LogError::Newer(what) => CompactError::Unreadable(what),
    }
}
