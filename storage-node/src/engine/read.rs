//! Fragment reads. Every block is verified against its checksum before it is returned, unless
//! a remote receiver has asked to do that itself (P5).

mod fetch;
mod plan;
mod recent;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use enfilade_placement::BlobId;

use self::fetch::{Fetch, RangeResults};
use self::plan::Planner;
pub(super) use self::recent::HeaderCache;
pub use self::recent::RECENT_MEMORY;
use super::commit::Work;
use super::rows::{LogId, Rows, ShardKey};
use super::{Engine, EngineError};
use crate::api::read::{FragmentFault, FragmentRange, Verifier};
use crate::drive::{DriveError, DriveFile, ReadGuard, ReadMode, lacks_descriptors};
use crate::erasure::checksum::CHECKSUM_BLOCK_BYTES;
use crate::sync::{self, lock};

/// The verified blocks that cover a fragment range, with checksums for the receiver to verify.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocks {
    /// Number of the first block within the fragment.
    pub first: u32,
    /// The bytes of the blocks.
    pub bytes: Bytes,
    /// One CRC32C per block.
    pub checksums: Vec<u32>,
}

impl Blocks {
    /// Trims the blocks to the requested range.
    pub fn cut(self, range: &FragmentRange) -> Option<Bytes> {
        let skipped = u64::from(self.first) * CHECKSUM_BLOCK_BYTES as u64;
        let start = usize::try_from(u64::from(range.offset).checked_sub(skipped)?).ok()?;
        let end = start.checked_add(range.len as usize)?;
        (end <= self.bytes.len()).then(|| self.bytes.slice(start..end))
    }
}

/// The failure of one range.
#[derive(Clone)]
enum Fault {
    Plain(FragmentFault),
    /// Newly detected corruption, not yet recorded in the log. `payload` is the fragment's offset.
    Rot {
        stripe: u32,
        payload: u64,
    },
}

/// How a read treats fragments that are marked as corrupt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Marks {
    Obey,
    Ignore,
}

/// The log that was read, if any, and the result of each range.
type Read = (Option<LogId>, RangeResults);

/// A shard's state at the start of a read.
#[derive(Clone, Copy)]
struct ShardSnapshot {
    log: LogId,
    /// The log's position. The index covers at least this much.
    position: u64,
    /// Whether the index may list corrupt fragments.
    spoilt: bool,
}

impl ShardSnapshot {
    const fn planner(self, rows: Rows<'_>, blob: BlobId) -> Planner<'_> {
        Planner {
            rows,
            log: self.log,
            blob,
            spoilt: self.spoilt,
        }
    }
}

impl From<FragmentFault> for Fault {
    fn from(fault: FragmentFault) -> Self {
        Self::Plain(fault)
    }
}

impl From<DriveError> for Fault {
    fn from(error: DriveError) -> Self {
        Self::Plain(FragmentFault::Drive(error.to_string()))
    }
}

impl Engine {
    /// Reads ranges of a blob's fragments, and returns one result per range.
    ///
    /// Corruption is recorded durably in the log before it is reported (PROTOCOLS 22).
    pub async fn read(
        self: &Arc<Self>,
        key: ShardKey,
        blob: BlobId,
        ranges: Vec<FragmentRange>,
    ) -> Vec<Result<Blocks, FragmentFault>> {
        self.read_for(key, blob, ranges, Verifier::Node).await
    }

    /// Like [`Engine::read`], but may leave the verification of the blocks to `verifier`.
    pub(crate) async fn read_for(
        self: &Arc<Self>,
        key: ShardKey,
        blob: BlobId,
        ranges: Vec<FragmentRange>,
        verifier: Verifier,
    ) -> Vec<Result<Blocks, FragmentFault>> {
        loop {
            let attempt = self.unless_reads_hang(self.attempt(key, blob, &ranges, verifier));
            let (log, answers) = match attempt.await.and_then(|read| read) {
                Ok(read) => read,
                Err(fault) => return ranges.iter().map(|_| Err(fault.clone())).collect(),
            };
            let rotten: Vec<(u32, u64)> = answers.iter().filter_map(rot).collect();
            let entered = match log {
                Some(log) if !rotten.is_empty() => self.enter_rot(log, blob, rotten).await,
                _ => Ok(0),
            };
            // If compaction replaced the log during a failed read, retry on its successor.
            if answers.iter().any(Result::is_err) && self.log_id(key) != log {
                continue;
            }
            for (answer, range) in answers.iter().zip(ranges.iter()) {
                if let Err(Fault::Plain(FragmentFault::Drive(error))) = answer
                    && !lacks_descriptors(error)
                {
                    self.pulse.read_failed((key, blob, range.stripe), error);
                }
            }
            return self.told_readers(answers, &entered);
        }
    }

    /// Reads the ranges whose answer is `Corrupt` again, ignoring their marks, and replaces each
    /// answer whose checksums now match. The marks stay.
    pub(crate) async fn reread_marked(
        self: &Arc<Self>,
        key: ShardKey,
        blob: BlobId,
        ranges: &[FragmentRange],
        answers: &mut [Result<Blocks, FragmentFault>],
    ) {
        let (ranges, marked): (Vec<FragmentRange>, Vec<_>) =
            std::iter::zip(ranges.iter().copied(), answers)
                .filter(|(_, answer)| matches!(answer, Err(FragmentFault::Corrupt)))
                .unzip();
        if ranges.is_empty() {
            return;
        }
        let read = self.read_blocking(key, blob, &ranges, Marks::Ignore);
        if let Ok(Ok((_, again))) = self.unless_reads_hang(read).await {
            for (answer, again) in marked.into_iter().zip(again) {
                *answer = again.or(Err(FragmentFault::Corrupt));
            }
        }
    }

    fn find(&self, key: ShardKey) -> Option<ShardSnapshot> {
        let shard = self.shard(key, false)?;
        let log = lock(&shard.log);
        log.exists.then(|| ShardSnapshot {
            log: key.log(log.row.incarnation),
            position: log.row.position,
            spoilt: shard.spoilt.load(Ordering::Acquire),
        })
    }

    /// Makes one read attempt on the shard's current log.
    async fn attempt(
        self: &Arc<Self>,
        key: ShardKey,
        blob: BlobId,
        ranges: &[FragmentRange],
        verifier: Verifier,
    ) -> Result<Read, FragmentFault> {
        if let Some(read) = self.read_here(key, blob, ranges, verifier).await {
            return Ok(read);
        }
        self.read_blocking(key, blob, ranges, Marks::Obey).await
    }

    /// Reads and verifies on a blocking thread.
    async fn read_blocking(
        self: &Arc<Self>,
        key: ShardKey,
        blob: BlobId,
        ranges: &[FragmentRange],
        marks: Marks,
    ) -> Result<Read, FragmentFault> {
        let permit = self.read_permit().await;
        let (engine, ranges) = (Arc::clone(self), ranges.to_vec());
        let read = sync::blocking(move || {
            let _permit = permit;
            let clock = &engine.host.env.clock;
            let began = clock.now();
            let read = engine.read_now(key, blob, &ranges, marks);
            engine.pulse.note(clock.now().saturating_sub(began));
            read
        });
        let stopped = || FragmentFault::Drive("the read task was aborted".to_owned());
        read.await.ok_or_else(stopped)
    }

    /// Reads without blocking the caller's thread. Returns `None` if a blocking read is needed.
    async fn read_here(
        &self,
        key: ShardKey,
        blob: BlobId,
        ranges: &[FragmentRange],
        verifier: Verifier,
    ) -> Option<Read> {
        let found = self.find(key)?;
        let ShardSnapshot { log, position, .. } = found;
        let file = self.files.held(log)?;
        // Only the index records which fragments are corrupt.
        if !found.spoilt
            && let Some(fetch) = self.recent.plan((log, position), blob, ranges)
        {
            let fetch = fetch.verified_by(verifier);
            return Some((Some(log), self.queue(&fetch, file.as_ref()).await?));
        }
        let planned = found
            .planner(Rows(self.index.held()?.as_ref()), blob)
            .plan(ranges);
        let fetch = Fetch(planned.ok()?);
        if let Some(answers) = fetch.read_held(file.as_ref()) {
            return Some((Some(log), answers));
        }
        let fetch = fetch.verified_by(verifier);
        let answers = self.queue(&fetch, file.as_ref()).await?;
        if fetch.way() == ReadMode::Past {
            let parts = fetch
                .runs()
                .filter(|(run, read)| (*read as u64) < run.run.bytes());
            parts.for_each(|(run, _)| self.recent.keep(position, run));
        }
        Some((Some(log), answers))
    }

    /// Reads asynchronously, holding one of the drive's read permits.
    async fn queue(&self, fetch: &Fetch, file: &dyn DriveFile) -> Option<RangeResults> {
        if fetch.is_long() {
            return None;
        }
        let permit: ReadGuard = Arc::new(self.read_permit().await);
        let clock = &self.host.env.clock;
        let began = clock.now();
        let answers = fetch.read_queued(file, &permit).await?;
        self.pulse.note(clock.now().saturating_sub(began));
        Some(answers)
    }

    fn told_readers(
        &self,
        answers: RangeResults,
        entered: &Result<usize, EngineError>,
    ) -> Vec<Result<Blocks, FragmentFault>> {
        let tell = |fault| match (fault, entered) {
            (Fault::Plain(fault), _) => fault,
            (Fault::Rot { .. }, Ok(0)) => FragmentFault::Missing,
            (Fault::Rot { .. }, Ok(_)) => FragmentFault::Corrupt,
            (Fault::Rot { .. }, Err(error)) => FragmentFault::Drive(error.to_string()),
        };
        let metrics = &self.host.metrics;
        for blocks in answers.iter().filter_map(|answer| answer.as_ref().ok()) {
            metrics.read.inc();
            metrics.read_bytes.inc_by(blocks.bytes.len() as u64);
        }
        answers
            .into_iter()
            .map(|answer| answer.map_err(tell))
            .collect()
    }

    /// Durably marks fragments as corrupt. Returns how many of them the log still holds.
    pub(super) async fn enter_rot(
        self: &Arc<Self>,
        log: LogId,
        blob: BlobId,
        mut found: Vec<(u32, u64)>,
    ) -> Result<usize, EngineError> {
        found.sort_unstable();
        found.dedup();
        let (key, fragments) = (log.key, found.len());
        let work = Work::Bad {
            incarnation: log.incarnation,
            blob,
            found,
        };
        let done = self.order(key, work).await;
        // A read also fails its checksum if the blob is deleted and its space is freed meanwhile.
        if !done.as_ref().is_ok_and(|done| done.entered == 0) {
            tracing::warn!(drive = %self.id, ?key, %blob, fragments, "detected corrupt fragments");
        }
        let done = done?;
        self.host.metrics.corrupt.inc_by(done.entered as u64);
        Ok(done.entered)
    }

    /// Where the first byte of a fragment is stored: the file, and the offset in it.
    #[cfg(any(test, feature = "test-util"))]
    pub(crate) fn locate(&self, key: ShardKey, blob: BlobId, stripe: u32) -> Option<(String, u64)> {
        let runs = self
            .rows()
            .runs(self.log_id(key)?, blob, (stripe, stripe))
            .ok()?;
        let (first, run) = runs.first()?;
        let (offset, _) = run.fragment(stripe - first)?;
        Some((key.file(), offset))
    }

    fn read_now(
        &self,
        key: ShardKey,
        blob: BlobId,
        ranges: &[FragmentRange],
        marks: Marks,
    ) -> Read {
        let all = |fault: Fault| vec![Err(fault); ranges.len()];
        let Some(mut found) = self.find(key) else {
            return (None, all(FragmentFault::Missing.into()));
        };
        found.spoilt &= marks == Marks::Obey;
        let read = || {
            let file = self.log_file(found.log)?;
            let planned = found.planner(self.rows(), blob).plan(ranges);
            let planned = planned.map_err(|error| {
                let reason = error.to_string();
                if !lacks_descriptors(&reason) {
                    self.fail_with(reason.clone());
                }
                FragmentFault::Drive(reason)
            })?;
            Ok(Fetch(planned).read(&self.lenient(key, file.as_ref())))
        };
        (Some(found.log), read().unwrap_or_else(all))
    }
}

fn rot(answer: &Result<Blocks, Fault>) -> Option<(u32, u64)> {
    match answer {
        Err(Fault::Rot { stripe, payload }) => Some((*stripe, *payload)),
        _ => None,
    }
}
