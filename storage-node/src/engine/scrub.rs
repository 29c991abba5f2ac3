//! Scrub: reads and verifies everything that a shard holds (PROTOCOLS 22).
//!
//! The first pass scans the log's headers. A fragment missing from the index must have been deleted
//! or replaced later in the log. The second pass scans the index and verifies each fragment against
//! the checksums in its header. As with reads, corruption is recorded in the log before it is
//! reported, and a drive that does not respond is no evidence of corruption. Damage between records
//! that affects no fragment is repaired by compaction, which works from the index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_placement::BlobId;

use super::commit::Work;
use super::compact::CompactError;
use super::index::IndexError;
use super::log::{HEAD_LEN, LogError, Scan, ScannedRecord, Stretch, read_record};
use super::record::Body;
use super::rows::{LogId, RunRow, ScrubPlace, ShardKey};
use super::throttle::background::Throttle;
use super::{Engine, EngineError};
use crate::api::Cause;
use crate::drive::{DriveError, DriveFile, read_up_to};
use crate::erasure::checksum::{FragmentSeed, verify};

/// Approximate bytes read per step.
const STEP_BYTES: u64 = 1024 * 1024;
/// Index runs fetched per page.
const PAGE: usize = 8;
/// Maximum number of unindexed fragments tracked per scan. The rest are checked by a later scrub,
/// after compaction.
const UNEXPLAINED_MAX: usize = 65_536;

/// Why a scrub did not complete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScrubError {
    /// The drive failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The read failed, which does not imply corruption. Retry later.
    #[error("failed to read the shard log: {0}")]
    Unreadable(String),
}

/// The result of scrubbing a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubStats {
    /// Bytes that were read and verified.
    pub bytes: u64,
    /// Fragments newly marked as corrupt.
    pub corrupt: u64,
    /// Log regions without a valid record.
    pub damaged: u64,
}

/// Scrub progress of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubState {
    /// The least recently scrubbed shard, if any.
    pub oldest: Option<ShardKey>,
    /// Time since its last scrub, in milliseconds of drive service time.
    pub oldest_ms: u64,
    /// Age of the last complete scrub, or `None` if there was none.
    pub round_ms: Option<u64>,
}

/// A shard that is being scrubbed.
pub(crate) struct Scrub {
    engine: Arc<Engine>,
    key: ShardKey,
    stage: Stage,
    found: ScrubStats,
    /// The log that this scrub has evicted from the page cache as a whole.
    evicted: Option<LogId>,
}

enum Stage {
    Log(Walk),
    /// Verifying fragments, from this blob and stripe on.
    Fragments(BlobId, u32),
}

/// State of the log scan.
struct Walk {
    log: LogId,
    at: u64,
    /// Stripes in the log but not in the index, with no later delete or replacement seen yet.
    unexplained: BTreeMap<BlobId, BTreeSet<u32>>,
    count: usize,
    damaged: bool,
}

/// Corrupt fragments of a blob in a log, as (stripe, offset read).
type CorruptFragments = (LogId, BlobId, Vec<(u32, u64)>);

/// The result of one scrub step.
#[derive(Debug, Default)]
pub(crate) struct Step {
    pub(crate) bytes: u64,
    /// Corrupt fragments for the caller to record.
    pub(crate) rot: Option<CorruptFragments>,
    /// Whether the log scan reached the end. The caller must then wait for the committer and call
    /// [`Scrub::settle`].
    pub(crate) walked: bool,
    pub(crate) done: bool,
}

impl Scrub {
    /// Starts a scrub, or resumes from the saved cursor. Blocks, like every method of this type.
    ///
    /// # Errors
    /// When the index fails.
    pub(crate) fn begin(engine: &Arc<Engine>, key: ShardKey) -> Result<Self, EngineError> {
        let left = engine.told(engine.rows().scrub_place())?;
        let log = engine.log_id(key);
        let stage = match (left.filter(|left| left.shard() == key), log) {
            (Some(left), _) if left.walked => Stage::Fragments(left.blob, left.stripe),
            (_, Some(log)) => Stage::Log(Walk::new(log)),
            (_, None) => Stage::Fragments(BlobId::new(0), 0),
        };
        Ok(Self {
            engine: Arc::clone(engine),
            key,
            stage,
            found: ScrubStats::default(),
            evicted: None,
        })
    }

    /// Reads approximately `bytes`.
    ///
    /// # Errors
    /// [`ScrubError`].
    pub(crate) fn step(&mut self, bytes: u64) -> Result<Step, ScrubError> {
        self.engine.check_alive()?;
        let Some(log) = self.engine.log_id(self.key) else {
            return Ok(Step {
                done: true,
                ..Step::default()
            });
        };
        match &mut self.stage {
            Stage::Log(walk) if walk.log == log => {
                let (read, walked) = walk.step(&self.engine, bytes, &mut self.found)?;
                self.found.bytes += read;
                Ok(Step {
                    bytes: read,
                    walked,
                    ..Step::default()
                })
            }
            // Compaction has rewritten the log from the index, so the scan is moot.
            Stage::Log(_) => {
                self.stage = Stage::Fragments(BlobId::new(0), 0);
                Ok(Step::default())
            }
            Stage::Fragments(..) => self.read(log, bytes),
        }
    }

    /// Finishes the log scan, after the committer has completed all earlier requests.
    ///
    /// # Errors
    /// [`ScrubError`]. If the index is missing logged fragments, it fails and is rebuilt.
    pub(crate) fn settle(&mut self) -> Result<(), ScrubError> {
        let Stage::Log(walk) = &mut self.stage else {
            return Ok(());
        };
        if self.engine.log_id(self.key) == Some(walk.log) {
            let (read, _) = walk.step(&self.engine, u64::MAX, &mut self.found)?;
            self.found.bytes += read;
            walk.judge(&self.engine)?;
        }
        self.stage = Stage::Fragments(BlobId::new(0), 0);
        self.keep(BlobId::new(0), 0)?;
        Ok(())
    }

    fn keep(&self, blob: BlobId, stripe: u32) -> Result<(), EngineError> {
        let place = ScrubPlace {
            volume: self.key.volume,
            member: self.key.member,
            walked: true,
            blob,
            stripe,
        };
        self.engine.told(self.engine.rows().put_scrub_place(&place))
    }

    /// Verifies approximately `bytes` of indexed fragments.
    fn read(&mut self, log: LogId, bytes: u64) -> Result<Step, ScrubError> {
        let Stage::Fragments(mut blob, mut stripe) = self.stage else {
            return Ok(Step::default());
        };
        let mut step = Step::default();
        let file = self.engine.log_file(log).map_err(unreadable)?;
        let file = self.engine.lenient(self.key, file.as_ref());
        // XFS and ext4 cache files in folios of many pages, and the eviction of a single run leaves
        // a folio that extends beyond it.
        if self.evicted.replace(log) != Some(log) {
            file.drop_cached(0, 0);
        }
        'pages: while step.bytes < bytes {
            let page = self.engine.rows().runs_from(log, blob, stripe, PAGE);
            let page = self.engine.told(page)?;
            if self.engine.log_id(self.key) != Some(log) {
                // Compaction deleted the old rows. The next step resumes here in the new log.
                break;
            }
            step.done = page.is_empty();
            if step.done {
                break;
            }
            for (of, first, run) in page {
                let rotten = verify_run(&self.engine, &file, log, (of, first, &run))?;
                step.bytes += run.bytes();
                (blob, stripe) = match first.checked_add(run.count()) {
                    Some(next) => (of, next),
                    None => (BlobId::new(of.get().wrapping_add(1)), 0),
                };
                if !rotten.is_empty() {
                    step.rot = Some((log, of, rotten));
                    break 'pages;
                }
            }
        }
        self.stage = Stage::Fragments(blob, stripe);
        self.found.bytes += step.bytes;
        self.keep(blob, stripe)?;
        Ok(step)
    }
}

/// Returns the newly corrupt fragments of a run, as (stripe, offset read).
fn verify_run(
    engine: &Engine,
    file: &dyn DriveFile,
    log: LogId,
    (blob, first, run): (BlobId, u32, &RunRow),
) -> Result<Vec<(u32, u64)>, ScrubError> {
    let last = first.saturating_add(run.count() - 1);
    let bad = engine.told(engine.rows().bad(log, blob, (first, last)))?;
    file.drop_cached(run.record, run.payload + run.bytes() - run.record);
    let record = read_record(file, run.record, log.incarnation).map_err(unreadable)?;
    let headers = match record.map(|(record, _)| record.body) {
        Ok(Body::Append {
            blob: of,
            first_stripe,
            fragments,
            ..
        }) if of == blob && first_stripe.checked_add(run.skip) == Some(first) => fragments,
        _ => Vec::new(),
    };
    let mut rotten = Vec::new();
    for (index, stripe) in (0..run.count()).zip(first..) {
        let Some((at, len)) = run.fragment(index).filter(|_| !bad.contains(&stripe)) else {
            continue;
        };
        let bytes = read_up_to(file, at, len as usize).map_err(unreadable)?;
        let seed = FragmentSeed {
            volume: log.key.volume.get(),
            blob: blob.get(),
            stripe,
            index: log.key.member,
        };
        let header = headers.get((run.skip + index) as usize);
        let whole = header.is_some_and(|header| verify(seed, &bytes, &header.checksums).is_ok());
        if !whole {
            tracing::trace!(target: "guard", "a scrubbed fragment fails its checksum");
            rotten.push((stripe, at));
        }
    }
    file.drop_cached(run.record, run.payload + run.bytes() - run.record);
    Ok(rotten)
}

impl Walk {
    const fn new(log: LogId) -> Self {
        Self {
            log,
            at: HEAD_LEN,
            unexplained: BTreeMap::new(),
            count: 0,
            damaged: false,
        }
    }

    /// Scans approximately `bytes` of headers. Returns the bytes read and whether the log ended.
    fn step(
        &mut self,
        engine: &Engine,
        bytes: u64,
        found: &mut ScrubStats,
    ) -> Result<(u64, bool), ScrubError> {
        let file = engine.log_file(self.log).map_err(unreadable)?;
        let file = engine.lenient(self.log.key, file.as_ref());
        let shard = engine.shard(self.log.key, false).map(|shard| shard.log());
        let Some(log) = shard else {
            return Ok((0, true));
        };
        let scan = Scan {
            file: &file,
            len: log.tail,
            key: self.log.key,
            incarnation: Some(self.log.incarnation),
        };
        let mut read = 0;
        while read < bytes {
            match scan.next(self.at).map_err(not_read)? {
                None => return Ok((read, true)),
                Some(Stretch::Record(record)) => {
                    read += record.header_len as u64;
                    self.compare(engine, &record)?;
                    self.at = record.end();
                }
                Some(Stretch::Damage { from, to }) => {
                    read += to - from;
                    self.damaged = true;
                    found.damaged += 1;
                    self.at = to;
                }
            }
        }
        Ok((read, false))
    }

    /// Compares a record with the index.
    fn compare(&mut self, engine: &Engine, found: &ScannedRecord) -> Result<(), EngineError> {
        match &found.record.body {
            Body::Append {
                blob,
                first_stripe,
                fragments,
                ..
            } => {
                let count = u32::try_from(fragments.len()).unwrap_or(u32::MAX);
                let last = first_stripe.saturating_add(count.saturating_sub(1));
                let runs = engine.rows().runs(self.log, *blob, (*first_stripe, last));
                let runs = engine.told(runs)?;
                if runs.iter().all(|(_, run)| run.record != found.offset)
                    && engine.told(engine.rows().has_tombstone(self.log, *blob))?
                {
                    return Ok(());
                }
                for stripe in *first_stripe..=last {
                    // This record supersedes earlier ones of the stripe, and is checked in their
                    // place.
                    self.explain(*blob, stripe, stripe);
                    let known = runs.iter().any(|(start, run)| {
                        let here = stripe.checked_sub(*start).is_some_and(|i| i < run.count());
                        here && run.record >= found.offset
                    });
                    if !known && self.count < UNEXPLAINED_MAX {
                        self.unexplained.entry(*blob).or_default().insert(stripe);
                        self.count += 1;
                    }
                }
            }
            Body::Delete { blob, runs } if runs.is_empty() => self.explain(*blob, 0, u32::MAX),
            Body::Delete { blob, runs } => {
                for (first, last) in runs {
                    self.explain(*blob, *first, *last);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn explain(&mut self, blob: BlobId, first: u32, last: u32) {
        if let Some(stripes) = self.unexplained.get_mut(&blob) {
            let before = stripes.len();
            stripes.retain(|stripe| !(first..=last).contains(stripe));
            self.count -= before - stripes.len();
            if stripes.is_empty() {
                self.unexplained.remove(&blob);
            }
        }
    }

    /// Fails the index if fragments remain unexplained at the end of the log.
    fn judge(&self, engine: &Engine) -> Result<(), EngineError> {
        // The missing delete may be in a damaged region.
        if self.damaged || self.unexplained.is_empty() {
            return Ok(());
        }
        let (log, count) = (self.log, self.count);
        tracing::error!(drive = %engine.id, ?log, count, "index is missing logged fragments");
        engine.told(Err(IndexError(format!(
            "missing {count} fragments that are present in a shard log"
        ))))
    }
}

impl Engine {
    /// Scrubs a shard without throttling.
    ///
    /// # Errors
    /// [`ScrubError`].
    pub async fn scrub(self: &Arc<Self>, key: ShardKey) -> Result<ScrubStats, ScrubError> {
        self.scrub_at(key, &Throttle::default()).await
    }

    /// Scrubs a shard at a throttled rate, resuming from the saved cursor.
    ///
    /// # Errors
    /// [`ScrubError`].
    pub(crate) async fn scrub_at(
        self: &Arc<Self>,
        key: ShardKey,
        throttle: &Throttle,
    ) -> Result<ScrubStats, ScrubError> {
        let engine = Arc::clone(self);
        let mut scrub = self.blocking(move |_| Scrub::begin(&engine, key)).await?;
        let metrics = &self.host.metrics.upkeep;
        loop {
            let (back, step) = self
                .blocking(move |_| {
                    let step = scrub.step(STEP_BYTES);
                    Ok((scrub, step))
                })
                .await?;
            scrub = back;
            let step = step?;
            metrics.scrubbed.inc_by(step.bytes);
            self.host.metrics.count_read(Cause::Scrub, step.bytes);
            if let Some((log, blob, rotten)) = step.rot {
                let entered = self.enter_rot(log, blob, rotten).await? as u64;
                scrub.found.corrupt += entered;
                metrics.scrub_faults.inc_by(entered);
            }
            if step.walked {
                self.order(key, Work::Barrier).await?;
                let (back, settled) = self
                    .blocking(move |_| {
                        let settled = scrub.settle();
                        Ok((scrub, settled))
                    })
                    .await?;
                scrub = back;
                settled?;
                metrics.scrub_faults.inc_by(scrub.found.damaged);
            }
            if step.done {
                break;
            }
            throttle.spend(self, step.bytes).await;
        }
        let now = self.clock_ms();
        self.told(self.rows().put_scrubbed(key, now))?;
        self.write_out(key, &scrub.found).await;
        Ok(scrub.found)
    }

    /// Compacts a damaged log while the index still knows its content. One with corrupt fragments
    /// waits for their repair, and for its next scrub.
    async fn write_out(self: &Arc<Self>, key: ShardKey, found: &ScrubStats) {
        if found.damaged == 0 {
            return;
        }
        match self.compact(key).await {
            Ok(_) | Err(CompactError::Gone | CompactError::Corrupt) => {}
            Err(error) => {
                tracing::warn!(drive = %self.id, ?key, %error, "failed to compact damaged log");
            }
        }
    }

    /// Returns the drive's scrub progress.
    ///
    /// # Errors
    /// When the index fails.
    pub fn scrub_state(&self) -> Result<ScrubState, EngineError> {
        let (now, rows) = (self.clock_ms(), self.rows());
        let mut oldest: Option<(u64, ShardKey)> = None;
        for shard in self.shards() {
            // A shard that was never scrubbed counts from time zero.
            let at = self.told(rows.scrubbed(shard.key))?.unwrap_or(0);
            if oldest.is_none_or(|(least, _)| at < least) {
                oldest = Some((at, shard.key));
            }
        }
        let round = oldest.map(|(at, _)| at).filter(|at| *at > 0);
        Ok(ScrubState {
            oldest: oldest.map(|(_, key)| key),
            oldest_ms: oldest.map_or(0, |(at, _)| now.saturating_sub(at)),
            round_ms: round.map(|at| now.saturating_sub(at)),
        })
    }
}

fn unreadable(error: DriveError) -> ScrubError {
    ScrubError::Unreadable(error.to_string())
}

fn not_read(error: LogError) -> ScrubError {
    match error {
        LogError::Drive(error) => unreadable(error),
        LogError::Newer(what) => ScrubError::Unreadable(what),
    }
}
