//! The storage engine of one drive: shard logs, their index and group commit.
//!
//! The logs (`record`, `log`) are the source of truth. The index (`rows`) locates data in them and
//! is rebuilt from them (`recover`). Writes go through a committer (`commit`, `group`); reads go
//! straight to the files (`read`).

pub(crate) mod commit;
mod compact;
mod coverage;
mod files;
mod group;
mod health;
pub(crate) mod index;
mod listing;
mod log;
pub(crate) mod metrics;
mod notes;
mod open;
mod operations;
mod read;
mod record;
mod recover;
mod reindex;
mod rows;
mod scrub;
mod space;
pub(crate) mod throttle;
mod unlogged;
mod unmarked;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use enfilade_meta::descriptors::Reservation;
use enfilade_placement::{BlobId, DriveId, Epoch};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::commit::{CommitAck, Committer};
use self::files::Files;
use self::health::io_stats::IoStats;
use self::index::IndexError;
use self::log::Log;
use self::recover::Report;
use self::rows::{FreedRange, LogId, Rows};
use self::unlogged::{Change, Unlogged};
use crate::drive::{Drive, DriveError, DriveFile, Open, Space};
use crate::host::{Budget, Host};
use crate::sync::lock;

pub use self::compact::{CompactError, CompactionStats};
pub use self::health::missing_logs::MissingLog;
pub(crate) use self::health::probe::Probe;
pub use self::index::{Index, MemoryIndex};
pub use self::open::{EngineOpenError, SET_ASIDE};
pub use self::operations::{Admission, Append, Orphan};
pub use self::read::{Blocks, RECENT_MEMORY};
pub use self::reindex::ReindexStats;
pub use self::rows::ShardKey;
pub use self::scrub::{ScrubError, ScrubState, ScrubStats};
pub(crate) use self::throttle::background::{Throttle, TrafficClass};

/// The folder of the logs.
const SHARDS: &str = "shards";

/// Marker file that makes the next open rebuild the index.
const DAMAGED_INDEX: &str = "index-damaged";

/// Granularity of hole punching: one file system block.
const PUNCH_BYTES: u64 = 4096;

/// An error from an engine operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The request's epoch is older than the shard's.
    #[error("the shard is at epoch {0}")]
    Stale(Epoch),
    /// The request is inconsistent, or conflicts with stored data.
    #[error("{0}")]
    Invalid(String),
    /// The drive is out of space.
    #[error("the drive is full")]
    Full,
    /// The queue is full, or the process is out of descriptors. The operation was not started.
    #[error("the drive's queue is full")]
    Busy,
    /// The drive failed and accepts nothing until it is reopened (PROTOCOLS 25).
    #[error("{0}")]
    Failed(String),
}

/// Space usage of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SpaceUsage {
    /// Bytes that the drive can hold.
    pub capacity: u64,
    /// Bytes in use, including by other users of the file system.
    pub used: u64,
    /// Bytes of shard logs.
    pub logs: u64,
    /// Bytes of deleted fragments not yet reclaimed.
    pub dead: u64,
}

/// Statistics of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardStats {
    /// The shard.
    pub key: ShardKey,
    /// The lowest epoch that the shard accepts.
    pub epoch: Epoch,
    /// The highest durable fence epoch, or 0 if never fenced.
    pub fence: Epoch,
    /// Length of the log.
    pub log_bytes: u64,
    /// Bytes of live fragments.
    pub live: u64,
    /// Bytes of deleted fragments not yet reclaimed.
    pub dead: u64,
    /// Bytes reclaimed by hole punching.
    pub punched: u64,
    /// Estimated bytes that compaction would reclaim: dead fragments and obsolete headers.
    pub waste: u64,
    /// Number of regions with unreadable synced records.
    pub damaged: u32,
    /// Whether the log may have replaced a missing one, which is still unresolved.
    pub doubtful: bool,
}

impl ShardStats {
    /// Returns the bytes allocated to the log on the drive.
    pub const fn allocated(&self) -> u64 {
        self.log_bytes.saturating_sub(self.punched)
    }

    /// Whether the shard has no live fragments and no damage.
    pub const fn is_empty(&self) -> bool {
        self.live == 0 && self.damaged == 0
    }
}

/// A snapshot of a log's damage. It changes with further damage or a new log incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Damage {
    incarnation: u64,
    places: u32,
}

impl Damage {
    const fn of(row: &rows::ShardRow) -> Self {
        Self {
            incarnation: row.incarnation,
            places: row.damaged,
        }
    }
}

/// Unreadable data in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    /// The shard.
    pub key: ShardKey,
    /// Blob and stripe of the fragment, or `None` if the lost content is unknown.
    pub fragment: Option<(BlobId, u32)>,
}

/// The engine of one drive.
pub struct Engine {
    id: DriveId,
    // Fields are dropped in order: the index closes its files before the drive is unlocked.
    index: Arc<dyn Index>,
    files: Files,
    _descriptors: Reservation,
    drive: Arc<dyn Drive>,
    host: Host,
    committer: Arc<Committer>,
    appends: Budget,
    reads: Arc<Semaphore>,
    waits: health::hang::Waits,
    recent: read::HeaderCache,
    shards: Mutex<BTreeMap<ShardKey, Arc<Shard>>>,
    /// Counts the changes of all shards' logs, and their removals.
    changes: Arc<AtomicU64>,
    listing: Mutex<Option<Arc<listing::Listing>>>,
    /// Shards without a log that may have had one.
    suspects: health::missing_logs::Suspects,
    /// Shards whose logs are being compacted, with the unlogged changes since the copy began.
    compacting: Mutex<BTreeMap<ShardKey, Vec<Change>>>,
    unlogged: Unlogged,
    failure: OnceLock<String>,
    /// Cancelled when the drive fails or is being released.
    ended: CancellationToken,
    /// Incremented for each corruption or loss record.
    faults_found: AtomicU64,
    /// The recovery report from opening the drive.
    recovered: Report,
    pulse: IoStats,
    pacer: throttle::moves::Pacer,
    /// Capacity limit in bytes, which a compaction's copy may exceed. `None` uses the whole file
    /// system.
    capacity: Option<u64>,
    /// Bytes of metadata backups on the drive.
    backups: AtomicU64,
    space: Mutex<Option<(Duration, SpaceUsage)>>,
    /// The last response of the file system.
    device_space: Mutex<Space>,
    /// Held by the task that waits for a measurement, so that the others share it.
    measuring: tokio::sync::Mutex<()>,
    /// The drive's service time and the process clock at open.
    clock: (u64, Duration),
}

/// The in-memory state of a shard.
pub(crate) struct Shard {
    /// Changed only through [`Shard::edit`].
    log: Mutex<Log>,
    /// The counter of the engine.
    changes: Arc<AtomicU64>,
    /// Freed ranges to punch once a later record proves that they are synced.
    unpunched: Mutex<Vec<FreedRange>>,
    /// Whether the shard has had known corruption since the drive was opened. It is set before the
    /// index is updated, so readers can skip the lookup while it is clear.
    spoilt: AtomicBool,
    /// The result of the last search for blobs without a commit mark.
    unmarked: Mutex<Option<unmarked::Search>>,
}

impl Shard {
    fn new(log: Log, changes: &Arc<AtomicU64>) -> Arc<Self> {
        Arc::new(Self {
            log: Mutex::new(log),
            changes: Arc::clone(changes),
            unpunched: Mutex::default(),
            spoilt: AtomicBool::new(false),
            unmarked: Mutex::default(),
        })
    }

    /// Returns the durable state of the log.
    fn log(&self) -> Log {
        lock(&self.log).clone()
    }

    fn publish(&self, log: Log) {
        *self.edit() = log;
    }

    /// Locks the log for a change. A listing that sees the new count waits for the lock.
    fn edit(&self) -> MutexGuard<'_, Log> {
        let log = lock(&self.log);
        self.changes.fetch_add(1, Ordering::SeqCst);
        log
    }
}

impl Engine {
    /// Returns the drive's ID.
    pub fn id(&self) -> DriveId {
        self.id
    }

    pub(crate) fn host(&self) -> &Host {
        &self.host
    }

    fn drive(&self) -> &dyn Drive {
        self.drive.as_ref()
    }

    fn rows(&self) -> Rows<'_> {
        Rows(self.index.as_ref())
    }

    /// Returns the drive's service time in milliseconds, which is monotonic across restarts.
    fn clock_ms(&self) -> u64 {
        let (base, opened) = self.clock;
        let elapsed = self.host.env.clock.now().saturating_sub(opened);
        base.saturating_add(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns the reason if the drive has failed since it was opened.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    /// Tells background tasks to release the engine; see [`Engine::ended`].
    pub(crate) fn leave(&self) {
        self.ended.cancel();
    }

    /// Waits until the drive fails or is being released. Callers must then drop their references,
    /// or the drive cannot be reopened.
    pub(crate) async fn ended(&self) {
        self.ended.cancelled().await;
    }

    fn check_alive(&self) -> Result<(), EngineError> {
        match self.failure() {
            Some(reason) => Err(EngineError::Failed(reason.to_owned())),
            None => Ok(()),
        }
    }

    /// Marks the drive failed: nothing is written to it until it is reopened and verified
    /// (PROTOCOLS 25). Descriptor exhaustion only rejects the operation, so a caller that has
    /// already changed the drive must use [`Engine::fail_at`].
    fn fail(&self, error: &DriveError) -> EngineError {
        if error.lacks_descriptors() {
            tracing::warn!(drive = %self.id, %error, "cannot open a file; raise `ulimit -n`");
            return EngineError::Busy;
        }
        self.fail_with(error.to_string())
    }

    /// Fails the drive whatever the error is, and names the operation.
    fn fail_at(&self, what: &str, error: &DriveError) -> EngineError {
        self.fail_with(format!("{what}: {error}"))
    }

    fn fail_with(&self, reason: String) -> EngineError {
        let reason = self.failure.get_or_init(|| {
            tracing::error!(drive = %self.id, reason, "drive failed; rejecting writes");
            reason
        });
        self.ended.cancel();
        EngineError::Failed(reason.clone())
    }

    /// Checks an index result. An error fails the drive and marks the index for a rebuild.
    fn told<T>(&self, outcome: Result<T, IndexError>) -> Result<T, EngineError> {
        outcome.map_err(|error| {
            // Without the marker, the next open may reuse the index and fail again.
            match self.drive.open(DAMAGED_INDEX, Open::New) {
                Ok(_) | Err(DriveError::Exists(_)) => {}
                Err(error) => {
                    tracing::warn!(drive = %self.id, %error, "failed to mark the index for rebuild")
                }
            }
            self.fail_with(error.to_string())
        })
    }

    /// Returns the recovery report from opening the drive.
    const fn recovered(&self) -> &Report {
        &self.recovered
    }

    /// Returns how long the committer has spent on its current group. This detects a hung drive,
    /// which returns no errors.
    pub fn stuck_for(&self) -> Duration {
        self.committer.busy_for(self.host.env.clock.now())
    }

    /// Fails the drive because the committer's thread has exited, which indicates a bug.
    fn stopped(&self) -> EngineError {
        self.fail_with("the committer stopped".to_owned())
    }

    fn shard(&self, key: ShardKey, creates: bool) -> Option<Arc<Shard>> {
        let mut shards = lock(&self.shards);
        if !creates {
            return shards.get(&key).cloned();
        }
        Some(Arc::clone(shards.entry(key).or_insert_with(|| {
            Shard::new(Log::default(), &self.changes)
        })))
    }

    /// All shards that have a log.
    pub fn shards(&self) -> Vec<ShardStats> {
        self.listing().shards.clone()
    }

    /// Returns the number of shards, without visiting them.
    pub(crate) fn shard_count(&self) -> usize {
        lock(&self.shards).len()
    }

    /// Returns a shard's statistics, if it has a log.
    pub fn shard_stats(&self, key: ShardKey) -> Option<ShardStats> {
        stats(key, &self.shard(key, false)?.log())
    }

    /// Returns the shard's current log.
    fn log_id(&self, key: ShardKey) -> Option<LogId> {
        let log = self.shard(key, false)?.log();
        log.exists.then(|| key.log(log.row.incarnation))
    }

    /// Runs an index query on a shard's log. Retries if compaction replaced the log meanwhile,
    /// since that deletes the old rows. Returns `None` if there is no log.
    fn while_compacted<T>(&self, key: ShardKey, ask: impl Fn(LogId) -> T) -> Option<T> {
        let mut log = self.log_id(key)?;
        loop {
            let answer = ask(log);
            let now = self.log_id(key)?;
            if now == log {
                return Some(answer);
            }
            log = now;
        }
    }

    fn log_file(&self, log: LogId) -> Result<Arc<dyn DriveFile>, DriveError> {
        let open = || self.drive.open(&log.key.file(), Open::Existing);
        self.files
            .get(log, open, || self.log_id(log.key) == Some(log))
    }

    fn keep_file(&self, log: LogId, file: &Arc<dyn DriveFile>) {
        self.files.put(log, file);
    }

    /// Punches holes for deleted fragments below the proven offset. Above it, a punched payload
    /// would look like a torn tail after a crash, and truncation would lose acknowledged records.
    fn reclaim(&self, shard: &Shard, file: &dyn DriveFile, freed: Vec<FreedRange>) {
        let mut waiting = lock(&shard.unpunched);
        waiting.extend(freed);
        if waiting.is_empty() || self.check_alive().is_err() {
            return;
        }
        let proven = lock(&shard.log).proven;
        let (now, later) = waiting
            .iter()
            .partition(|freed| freed.offset + freed.len <= proven);
        let now: Vec<FreedRange> = now;
        if !later.is_empty() {
            tracing::trace!(target: "guard", "unsynced deleted fragments are not punched");
        }
        *waiting = later;
        drop(waiting);
        let mut punched = 0;
        for FreedRange { offset, len } in now {
            let from = offset.next_multiple_of(PUNCH_BYTES);
            let to = (offset + len) / PUNCH_BYTES * PUNCH_BYTES;
            if to > from {
                match file.punch(from, to - from) {
                    Ok(bytes) => punched += bytes,
                    Err(error) => {
                        self.fail(&error);
                        return;
                    }
                }
            }
        }
        shard.edit().row.punched += punched;
    }

    /// Removes a shard's log and rows, durably; on the committer's thread.
    fn remove_log(&self, key: ShardKey) -> Result<CommitAck, EngineError> {
        self.check_alive()?;
        // Clear the rows first, durably. Rows without a log mean data loss, whereas a log without
        // rows is merely reindexed and dropped again later.
        self.told(self.rows().clear(key).and_then(|()| self.index.flush()))?;
        lock(&self.shards).remove(&key);
        self.changes.fetch_add(1, Ordering::SeqCst);
        lock(&self.suspects.shards).remove(&key);
        self.files.forget(key);
        // Truncate first, or an open reader would keep the space allocated. An empty file does not
        // count as a log.
        let cut = |name: &str| {
            match self.drive.open(name, Open::Existing) {
                Err(error) if error.lacks_descriptors() => {}
                opened => opened?.set_len(0)?,
            }
            self.drive.remove(name)
        };
        for name in [key.successor(), key.file()] {
            match cut(&name) {
                Ok(()) | Err(DriveError::NotFound(_)) => {}
                Err(error) => return Err(self.fail(&error)),
            }
        }
        *lock(&self.space) = None;
        self.drive
            .sync_folder(SHARDS)
            .map_err(|error| self.fail_at("removal of a log", &error))?;
        Ok(CommitAck::default())
    }

    /// Returns the current damage of a shard's log.
    pub fn damage(&self, key: ShardKey) -> Damage {
        let row = self.shard(key, false).map(|shard| shard.log().row);
        row.map_or_else(Damage::default, |row| Damage::of(&row))
    }

    /// Clears a log's damage if it still equals `damage`. Runs on the committer's thread.
    fn account(&self, key: ShardKey, damage: Damage) -> Result<bool, EngineError> {
        self.check_alive()?;
        let Some(shard) = self.shard(key, false) else {
            return Ok(true);
        };
        let mut log = shard.edit();
        if log.row.damaged > 0 && Damage::of(&log.row) != damage {
            return Ok(false);
        }
        log.row.damaged = 0;
        let row = log.row.clone();
        // Async tasks take this lock, and the index may block.
        drop(log);
        self.told(self.rows().put_shard(key.log(row.incarnation), &row))?;
        Ok(true)
    }

    /// Returns a counter that changes whenever [`Engine::faults`] has new entries.
    pub fn faults_found(&self) -> u64 {
        self.faults_found.load(Ordering::Acquire)
    }

    /// Returns the faults to report to the ledger (PROTOCOLS 22): up to `limit` corrupt fragments
    /// per shard, and the shards with damage of unknown content.
    ///
    /// # Errors
    /// When the index fails.
    pub fn faults(&self, limit: usize) -> Result<Vec<Fault>, EngineError> {
        let mut faults = Vec::new();
        for shard in self.shards() {
            let key = shard.key;
            if shard.damaged > 0 {
                faults.push(Fault {
                    key,
                    fragment: None,
                });
            }
            let all_bad = |log| self.told(self.rows().all_bad(log, limit));
            let bad = self
                .while_compacted(key, all_bad)
                .unwrap_or_else(|| Ok(Vec::new()))?;
            faults.extend(bad.into_iter().map(|at| Fault {
                key,
                fragment: Some(at),
            }));
        }
        Ok(faults)
    }

    /// Flushes the index, to shorten the next recovery.
    ///
    /// # Errors
    /// When the index fails.
    pub fn checkpoint(&self) -> Result<(), EngineError> {
        self.check_alive()?;
        self.told(self.rows().put_clock(self.clock_ms()))?;
        self.told(self.index.flush())
    }
}

fn stats(key: ShardKey, log: &Log) -> Option<ShardStats> {
    log.exists.then_some(ShardStats {
        key,
        epoch: log.epoch,
        fence: log.row.fence,
        log_bytes: log.tail,
        live: log.row.live,
        dead: log.row.dead.saturating_sub(log.row.punched),
        punched: log.row.punched,
        waste: log.row.dead.saturating_sub(log.row.punched) + log.row.waste,
        damaged: log.row.damaged,
        doubtful: log.row.doubtful,
    })
}

#[cfg(test)]
mod tests;
