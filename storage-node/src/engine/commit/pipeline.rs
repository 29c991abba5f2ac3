//! The committer's two threads: one writes groups and the other syncs them, which keeps the device
//! busy during a sync.
//!
//! At most two groups exist, one syncing and one being written. The second accepts requests until
//! the first completes. Single or small writes are synced on the writer thread, because the handoff
//! would cost more than it gains.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::env::Env;
use tokio::sync::{mpsc, oneshot};

use super::{CommitAck, CommitRequest, ExclusiveTask, Work};
use crate::drive::FileSystemId;
use crate::engine::group::{Group, GroupOutcome, PreviousGroup, SyncPolicy, WriteQueue};
use crate::sync;

/// Request and byte limits of a group. They keep a sync under about 50 ms.
const GROUP_ORDERS_MAX: usize = 1024;
const GROUP_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Bytes written in one batch, before checking whether the previous group has synced.
const PART_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// While the previous group syncs, smaller batches wait for more requests to share writes and
/// blocks with. The threshold is lower in tests, which use small payloads.
const PART_BYTES_MIN: u64 = if cfg!(test) { 4 * 1024 } else { 256 * 1024 };

/// Smaller groups are synced on the writer thread.
const OVERLAP_BYTES_MIN: u64 = if cfg!(test) { 1 } else { 256 * 1024 };

/// When each thread began its current work, in clock milliseconds plus 1. 0 means idle.
#[derive(Default)]
pub(super) struct ThreadActivity {
    writer: AtomicU64,
    syncer: AtomicU64,
}

impl ThreadActivity {
    /// Returns the longer of the two threads' busy times.
    pub(super) fn longest(&self, now: Duration) -> Duration {
        let begun = |thread: &AtomicU64| thread.load(Ordering::Relaxed).checked_sub(1);
        let threads = [&self.writer, &self.syncer].into_iter();
        let first = threads.filter_map(begun).min();
        first.map_or(Duration::ZERO, |first| {
            now.saturating_sub(Duration::from_millis(first))
        })
    }
}

/// Marks a thread as busy while it runs `act`.
fn during<T>(thread: &AtomicU64, env: &Env, act: impl FnOnce() -> T) -> T {
    let begun = u64::try_from(env.clock.now().as_millis()).unwrap_or(u64::MAX - 1);
    thread.store(begun + 1, Ordering::Relaxed);
    let done = act();
    thread.store(0, Ordering::Relaxed);
    done
}

/// A written group, and the channel for its outcome.
type SyncRequest = (Group, oneshot::Sender<GroupOutcome>);

/// Spawns both threads. They exit when the request queue closes.
///
/// # Errors
/// If a thread cannot be spawned.
pub(super) fn start(
    orders: mpsc::Receiver<CommitRequest>,
    env: &Env,
    busy: &Arc<ThreadActivity>,
    file_system: FileSystemId,
) -> io::Result<()> {
    let (syncer, mut groups) = mpsc::channel::<SyncRequest>(1);
    let mut writer = Writer {
        orders,
        syncer,
        ahead: PreviousGroup::default(),
        queue: WriteQueue::default(),
        env: env.clone(),
        busy: Arc::clone(busy),
        pace: Arc::default(),
    };
    let (env, busy, pace) = (env.clone(), Arc::clone(busy), Arc::clone(&writer.pace));
    sync::spawn(format!("sync-{}", file_system.0), move || {
        while let Some((group, told)) = sync::wait(groups.recv()) {
            let settled = during(&busy.syncer, &env, || group.settle(&env, &pace));
            // The writer may have exited.
            let _ = told.send(settled);
        }
    })?;
    sync::spawn(format!("commit-{}", file_system.0), move || writer.run())
}

/// A batch of requests that are written together.
#[derive(Default)]
struct Part {
    orders: Vec<CommitRequest>,
    bytes: u64,
}

impl Part {
    fn push(&mut self, order: CommitRequest) {
        self.bytes += order.bytes();
        self.orders.push(order);
    }

    fn is_full(&self) -> bool {
        self.orders.len() >= GROUP_ORDERS_MAX || self.bytes >= PART_BYTES_MAX
    }
}

/// State of the writer thread.
struct Writer {
    orders: mpsc::Receiver<CommitRequest>,
    syncer: mpsc::Sender<SyncRequest>,
    ahead: PreviousGroup,
    queue: WriteQueue,
    env: Env,
    busy: Arc<ThreadActivity>,
    pace: Arc<SyncPolicy>,
}

impl Writer {
    fn run(&mut self) {
        let mut next = None;
        while let Some(first) = next.take().or_else(|| self.wait()) {
            let (busy, env) = (Arc::clone(&self.busy), self.env.clone());
            next = during(&busy.writer, &env, || self.serve(first));
        }
    }

    /// Waits for the next request. Returns `None` when the queue is closed.
    fn wait(&mut self) -> Option<CommitRequest> {
        if let Some(order) = self.wait_amid() {
            return Some(order);
        }
        // Nothing was written since the previous group. Waiting for it releases its files.
        self.ahead.wait();
        sync::wait(self.orders.recv())
    }

    /// Returns the next request if it arrives before the previous group completes.
    fn wait_amid(&mut self) -> Option<CommitRequest> {
        let (orders, ahead) = (&mut self.orders, &mut self.ahead);
        sync::wait(async {
            tokio::select! {
                biased;
                () = ahead.done() => None,
                Some(order) = orders.recv() => Some(order),
            }
        })
    }

    /// Commits `first` together with requests that arrive meanwhile. Returns a dequeued request
    /// that must run outside a group, if any.
    fn serve(&mut self, first: CommitRequest) -> Option<CommitRequest> {
        if first.is_alone() {
            self.ahead.wait();
            run_alone(first);
            return None;
        }
        let (mut group, mut part) = (Group::default(), Part::default());
        part.push(first);
        let alone = loop {
            let alone = self.gather(&mut part);
            let orders = std::mem::take(&mut part).orders;
            let again = group.write(orders, &mut self.ahead, &mut self.queue);
            // The retry contains no appends, so it returns nothing to retry.
            group.write(again, &mut self.ahead, &mut self.queue);
            let full = group.orders() >= GROUP_ORDERS_MAX || group.bytes() >= GROUP_BYTES_MAX;
            if alone.is_some() || full || !self.ahead.is_under_way() {
                break alone;
            }
        };
        self.settle(group, alone.is_some());
        alone
    }

    /// Adds queued requests to `part`, waiting for more while it is too small to write. Returns a
    /// dequeued request that must run outside a group, if any.
    fn gather(&mut self, part: &mut Part) -> Option<CommitRequest> {
        while !part.is_full() {
            let order = match self.orders.try_recv() {
                Ok(order) => order,
                Err(_) if part.bytes < PART_BYTES_MIN => self.wait_amid()?,
                Err(_) => break,
            };
            if order.is_alone() {
                return Some(order);
            }
            part.push(order);
        }
        None
    }

    /// Waits for the previous group, then has this one synced, indexed and acknowledged.
    fn settle(&mut self, group: Group, waited_for: bool) {
        if self.ahead.wait() == GroupOutcome::Lost {
            group.lose();
        }
        let others = group.orders() > 1 || !self.orders.is_empty();
        if waited_for || !others || group.bytes() < OVERLAP_BYTES_MIN {
            group.settle(&self.env, &self.pace);
            return;
        }
        let (told, done) = oneshot::channel();
        self.ahead = group.ahead(done);
        // The sync thread exits only on a bug. The requests then get no reply and the drives fail.
        let _ = self.syncer.try_send((group, told));
    }
}

fn run_alone(mut order: CommitRequest) {
    let outcome = match std::mem::replace(&mut order.work, Work::Barrier) {
        Work::Drop => order.engine.remove_log(order.shard),
        Work::Alone(ExclusiveTask(act)) => {
            act();
            Ok(CommitAck::default())
        }
        _ => Ok(CommitAck::default()),
    };
    order.answer(outcome);
}
