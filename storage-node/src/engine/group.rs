//! A commit group. It is written in one or more batches, synced, indexed in one batch per drive,
//! and then acknowledged. The next group may be written while this one syncs; see
//! [`PreviousGroup`].

mod ahead;
mod open_log;
mod queue;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::env::Env;
use enfilade_placement::BlobId;
use tokio::sync::oneshot;

use self::ahead::WrittenLog;
pub(super) use self::ahead::{GroupOutcome, PreviousGroup};
use self::open_log::{Action, OpenLog, StagedRecord};
pub(super) use self::queue::WriteQueue;
use super::commit::{CommitAck, CommitRequest, Work};
use super::health::missing_logs::in_doubt;
use super::index::Overlay;
use super::log::{HEAD_LEN, Log, encode_head, write_record};
use super::record::Body;
use super::rows::ShardKey;
use super::{Engine, EngineError, SHARDS, lock};
use crate::drive::{DriveError, DriveFile, Open};

/// `syncfs` also flushes other processes' dirty data. If it takes longer than this, logs are synced
/// individually for the `APART` period.
const TOGETHER_MAX: Duration = Duration::from_millis(300);
const APART: Duration = Duration::from_secs(10);

/// Chooses between `syncfs` and per-file syncs, based on recent latency.
#[derive(Default)]
pub(super) struct SyncPolicy {
    /// Logs are synced individually until this clock time, in milliseconds.
    apart_until: AtomicU64,
}

impl SyncPolicy {
    fn may_together(&self, now: Duration) -> bool {
        now >= Duration::from_millis(self.apart_until.load(Ordering::Relaxed))
    }

    fn note_together(&self, now: Duration, took: Duration) {
        if took > TOGETHER_MAX {
            let until = u64::try_from((now + APART).as_millis()).unwrap_or(u64::MAX);
            self.apart_until.store(until, Ordering::Relaxed);
        }
    }
}

/// How a group's logs were synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncOutcome {
    /// Individually, skipping failed drives.
    Apart,
    /// With one `syncfs`.
    Together,
    /// `syncfs` failed: any unsynced data on the file system may be lost.
    Lost,
}

/// A commit group in progress.
#[derive(Default)]
pub(super) struct Group {
    logs: Vec<OpenLog>,
    written: Vec<WrittenRecord>,
    orders: usize,
    bytes: u64,
}

/// A record of the group, with its request.
struct WrittenRecord {
    log: usize,
    order: CommitRequest,
    staged: StagedRecord,
}

impl Group {
    /// Number of requests in the group.
    pub(super) const fn orders(&self) -> usize {
        self.orders
    }

    /// Total payload size.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes a batch of requests, with one write per log. No-ops and rejected requests are
    /// answered immediately. Returns the small requests that shared a log with appends that ran out
    /// of space; the caller retries them without the appends (PROTOCOLS 15). Corruption reports are
    /// returned too, because they depend on which of the batch's appends were written.
    pub(super) fn write(
        &mut self,
        mut orders: Vec<CommitRequest>,
        ahead: &mut PreviousGroup,
        queue: &mut WriteQueue,
    ) -> Vec<CommitRequest> {
        let first = self.written.len();
        let appends = (orders.iter()).any(|one| matches!(one.work, Work::Append { .. }));
        let waits = |one: &mut CommitRequest| appends && matches!(one.work, Work::Bad { .. });
        let mut again = Vec::from_iter(orders.extract_if(.., waits));
        self.orders += orders.len();
        for order in orders {
            self.bytes += order.bytes();
            self.stage(order, ahead);
        }
        let logs = self.logs.iter_mut().enumerate();
        let writes = logs.filter_map(|(at, open)| open.take_write(at, &mut self.written));
        let mut full = Vec::new();
        for (at, written) in queue.write(writes.collect()) {
            let open = &mut self.logs[at];
            // Every other error has failed the drive, which rejects the requests.
            if written == Err(EngineError::Full)
                && open.engine.check_alive().is_ok()
                && open.undo(ahead) == EngineError::Full
            {
                full.push(at);
            }
        }
        if !full.is_empty() {
            again.extend(self.take_back(first, &full));
        }
        self.logs.iter_mut().for_each(OpenLog::end_part);
        again
    }

    /// Rejects the requests from index `first` on whose logs ran out of space, except those that it
    /// returns for a retry.
    fn take_back(&mut self, first: usize, full: &[usize]) -> Vec<CommitRequest> {
        let mut again = Vec::new();
        for written in self.written.split_off(first) {
            let append = matches!(written.order.work, Work::Append { .. });
            if !full.contains(&written.log) {
                self.written.push(written);
            } else if !append && self.logs[written.log].has_appends() {
                again.push(written.order);
            } else {
                written.order.answer(Err(EngineError::Full));
            }
        }
        again
    }

    /// Summarizes this group for the next one to use during the sync. `done` delivers the outcome.
    pub(super) fn ahead(&self, done: oneshot::Receiver<GroupOutcome>) -> PreviousGroup {
        let mut logs: Vec<_> = self.logs.iter().map(WrittenLog::new).collect();
        for WrittenRecord { log, staged, .. } in &self.written {
            logs[*log].note(&staged.record.body);
        }
        let mut dirty = self.logs.iter().map(OpenLog::is_dirty);
        logs.retain(|_| dirty.next() == Some(true));
        PreviousGroup::new(done, logs)
    }

    /// Fails every drive that the group wrote to, because its writes may have been lost silently.
    pub(super) fn lose(&self) {
        for open in self.logs.iter().filter(|open| open.is_dirty()) {
            let error = DriveError::Io("written while another sync failed".to_owned());
            open.engine.fail_at("sync of the file system", &error);
        }
    }

    /// Syncs the group, then updates the indexes, publishes the logs and acknowledges the requests.
    /// All earlier groups must have completed.
    pub(super) fn settle(mut self, env: &Env, pace: &SyncPolicy) -> GroupOutcome {
        self.logs.iter_mut().for_each(OpenLog::catch_up);
        let began = env.clock.now();
        let synced = self.sync(pace.may_together(began));
        let ended = env.clock.now();
        let took = ended.saturating_sub(began);
        if synced != SyncOutcome::Apart {
            pace.note_together(ended, took);
        }
        if let Some(open) = self.logs.first() {
            let metrics = &open.engine.host().metrics;
            metrics.sync_seconds.observe(took.as_secs_f64());
            #[expect(
                clippy::cast_precision_loss,
                reason = "a group has some thousand orders at most"
            )]
            metrics.group_records.observe(self.orders as f64);
        }
        self.finish();
        match synced {
            SyncOutcome::Lost => GroupOutcome::Lost,
            SyncOutcome::Apart | SyncOutcome::Together => GroupOutcome::Done,
        }
    }

    fn stage(&mut self, mut order: CommitRequest, ahead: &mut PreviousGroup) {
        if let Err(error) = order.engine.check_alive() {
            return order.answer(Err(error));
        }
        let open = match self.open(&order, ahead) {
            Ok(Some(open)) => open,
            Ok(None) => return order.answer(Ok(CommitAck::default())),
            Err(error) => return order.answer(Err(error)),
        };
        if let Work::Bad { blob, found, .. } = &mut order.work {
            found.retain(|(stripe, _)| !self.replaces(open, *blob, *stripe));
        }
        let log = &mut self.logs[open];
        match log.need(order.shard, &mut order.work) {
            Err(error) => order.answer(Err(error)),
            Ok(Action::Nothing(done)) => order.answer(Ok(done)),
            Ok(Action::Record(body, epoch, fresh)) => {
                let staged = log.stage(order.shard, (body, epoch, fresh), self.written.len());
                self.written.push(WrittenRecord {
                    log: open,
                    order,
                    staged,
                });
            }
        }
    }

    /// Whether the group has appended a fragment to a log, which the index does not show yet.
    fn replaces(&self, log: usize, of: BlobId, stripe: u32) -> bool {
        let mut written = self.written.iter().filter(|one| one.log == log);
        written.any(|one| match &one.staged.record.body {
            Body::Append {
                blob,
                first_stripe,
                fragments,
                ..
            } if *blob == of => {
                let index = stripe.checked_sub(*first_stripe);
                index.is_some_and(|index| (index as usize) < fragments.len())
            }
            _ => false,
        })
    }

    /// Returns the index in `logs` of a request's log, opening it if necessary. `None` if the shard
    /// has no log and the request does not create one.
    fn open(
        &mut self,
        order: &CommitRequest,
        ahead: &mut PreviousGroup,
    ) -> Result<Option<usize>, EngineError> {
        let (engine, key) = (&order.engine, order.shard);
        let creates = matches!(order.work, Work::Append { .. } | Work::Fence(_));
        let Some(shard) = engine.shard(key, creates) else {
            return Ok(None);
        };
        if ahead.concerns(&shard, &order.work) {
            ahead.wait_amid();
        }
        let ours = |open: &OpenLog| Arc::ptr_eq(&open.shard, &shard);
        if let Some(index) = self.logs.iter().position(ours) {
            return Ok(Some(index));
        }
        let mut log = shard.log();
        // The published tail, which excludes the previous group while that is still syncing.
        let synced = log.tail.max(HEAD_LEN);
        let file = if let Some((written, file)) = ahead.log(&shard) {
            log = written;
            file
        } else if log.exists {
            let id = key.log(log.row.incarnation);
            engine.log_file(id).map_err(|error| engine.fail(&error))?
        } else if creates {
            create(engine, key, &mut log)?
        } else {
            return Ok(None);
        };
        let engine = Arc::clone(engine);
        let open = OpenLog::new(engine, (shard, file), log, synced);
        self.logs.push(open);
        Ok(Some(self.logs.len() - 1))
    }

    /// Syncs every log of the group, and the directories of new logs.
    fn sync(&self, may_together: bool) -> SyncOutcome {
        let dirty = || self.logs.iter().filter(|open| open.is_dirty());
        for open in dirty() {
            open.file
                .start_write_back(open.start, open.log.tail - open.start);
        }
        if may_together
            && dirty().nth(1).is_some()
            && let Some(synced) = self.sync_together()
        {
            return synced;
        }
        let mut folders: BTreeSet<usize> = BTreeSet::new();
        for open in dirty().filter(|open| open.engine.check_alive().is_ok()) {
            let clock = &open.engine.host().env.clock;
            let began = clock.now();
            let mut synced = open.file.sync();
            open.engine.pulse.note(clock.now().saturating_sub(began));
            let engine = Arc::as_ptr(&open.engine) as usize;
            // One directory sync covers all new logs of a drive. It only makes their names durable;
            // each log's content is synced separately before the acknowledgement.
            if synced.is_ok() && !open.log.named && folders.insert(engine) {
                synced = open.engine.drive().sync_folder(SHARDS);
            }
            if let Err(error) = synced {
                open.engine.fail_at("sync of a log", &error);
            }
        }
        SyncOutcome::Apart
    }

    /// Syncs the committer's whole file system. Returns `None` if that is unsupported. On ext4, six
    /// grown logs then need one device flush instead of six: 4 to 12 ms instead of 27.
    fn sync_together(&self) -> Option<SyncOutcome> {
        let mut alive = self
            .logs
            .iter()
            .filter(|open| open.is_dirty() && open.engine.check_alive().is_ok());
        let Some(first) = alive.next() else {
            return Some(SyncOutcome::Apart);
        };
        let clock = &first.engine.host().env.clock;
        let began = clock.now();
        // `syncfs` succeeds without writing anything once an error has made the file system
        // read-only. The sync of a written log reports that.
        let confirm = |done| match done {
            true => first.file.sync().map(|()| true),
            false => Ok(false),
        };
        match first.engine.drive().sync_file_system().and_then(confirm) {
            Ok(done) => {
                let took = clock.now().saturating_sub(began);
                // The latency applies to every drive. On fallback, each log records its own.
                if done {
                    self.logs
                        .iter()
                        .for_each(|open| open.engine.pulse.note(took));
                }
                done.then_some(SyncOutcome::Together)
            }
            Err(error) => {
                // `syncfs` does not report whose writes were lost.
                for open in &self.logs {
                    open.engine.fail_at("sync of the file system", &error);
                }
                Some(SyncOutcome::Lost)
            }
        }
    }

    /// Updates the indexes, publishes the logs and acknowledges the requests.
    fn finish(mut self) {
        self.tell_indexes();
        for open in self.logs.iter_mut().filter(|open| open.is_dirty()) {
            if open.engine.check_alive().is_ok() {
                open.log.named = true;
                open.shard.publish(open.log.clone());
            }
        }
        for WrittenRecord { log, order, staged } in self.written {
            let open = &self.logs[log];
            let outcome = open.engine.check_alive();
            if outcome.is_ok() && matches!(staged.record.body, Body::Bad { .. } | Body::Lost) {
                open.engine.faults_found.fetch_add(1, Ordering::AcqRel);
            }
            let done = CommitAck {
                epoch: open.log.epoch,
                log_bytes: open.log.tail,
                entered: entered(&order.work),
            };
            order.answer(outcome.map(|()| done));
        }
        for open in self.logs {
            let freed = open.freed;
            open.engine.reclaim(&open.shard, open.file.as_ref(), freed);
        }
    }

    /// Indexes the durable records, in one batch per drive. An index error fails its drive.
    fn tell_indexes(&mut self) {
        let mut engines: Vec<Arc<Engine>> = Vec::new();
        for open in &self.logs {
            if !engines.iter().any(|e| Arc::ptr_eq(e, &open.engine)) {
                engines.push(Arc::clone(&open.engine));
            }
        }
        for engine in engines {
            let overlay = Overlay::new(engine.index.as_ref());
            for WrittenRecord { log, staged, .. } in &self.written {
                let open = &mut self.logs[*log];
                if Arc::ptr_eq(&open.engine, &engine) && engine.check_alive().is_ok() {
                    // An error fails the drive, which is checked below.
                    let _ = open.apply(staged, &overlay);
                }
            }
            if engine.check_alive().is_ok() {
                let _ = engine.told(overlay.commit());
            }
        }
    }
}

fn entered(work: &Work) -> usize {
    match work {
        Work::Bad { found, .. } => found.len(),
        _ => 0,
    }
}

/// Creates a new log file and writes its head, without syncing.
fn create(
    engine: &Engine,
    key: ShardKey,
    log: &mut Log,
) -> Result<Arc<dyn DriveFile>, EngineError> {
    let incarnation = engine.host().env.random.next_u64();
    let id = key.log(incarnation);
    let suspected = lock(&engine.suspects.shards).contains(&key);
    let (head, new) = match suspected {
        true => in_doubt(engine.id(), id),
        false => (
            encode_head(incarnation, engine.id(), key),
            Log::new(incarnation),
        ),
    };
    let make = || {
        let name = key.file();
        // A failed creation in this process may have left a file without records.
        match engine.drive().remove(&name) {
            Ok(()) | Err(DriveError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        let file = engine.drive().open(&name, Open::New)?;
        write_record(file.as_ref(), 0, &head, &[])?;
        Ok(file)
    };
    let file = make().map_err(|error| match error {
        DriveError::NoSpace => EngineError::Full,
        error if error.lacks_descriptors() => engine.fail(&error),
        error => engine.fail_at("creation of a log", &error),
    })?;
    *log = new;
    engine.keep_file(id, &file);
    engine.told(engine.rows().put_new(key, engine.clock_ms()))?;
    Ok(file)
}

#[cfg(test)]
mod tests;
