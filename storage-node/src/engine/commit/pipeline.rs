//! The two threads of a committer: one writes groups, the other syncs them, so that the device has
//! something to write while it syncs.
//!
//! There are two groups at most: one that is being synced, and one that is being written. The
//! second one takes what comes until the first is done. Who writes alone, or little, is served by
//! the first thread throughout: a change of threads would take longer than it gains.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_cluster::env::Env;
use tokio::sync::{mpsc, oneshot};

use super::{CommitAck, CommitRequest, ExclusiveTask, Work};
use crate::drive::FileSystemId;
use crate::engine::group::{Group, GroupOutcome, PreviousGroup, SyncPolicy};
use crate::sync;

/// Orders in one group, and bytes after which it is closed: keeps a sync under some 50 ms.
const GROUP_ORDERS_MAX: usize = 1024;
const GROUP_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Bytes that are written in one go; then it is asked whether the group ahead is synced.
const PART_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// While the group ahead is being synced, fewer bytes wait for others, to share writes and blocks
/// with them. In tests, where all is small, few do.
const PART_BYTES_MIN: u64 = if cfg!(test) { 4 * 1024 } else { 256 * 1024 };

/// Groups of fewer bytes are not worth another thread.
const OVERLAP_BYTES_MIN: u64 = if cfg!(test) { 1 } else { 256 * 1024 };

/// When the threads began what they are at, in milliseconds of the clock, plus 1; 0: nothing.
#[derive(Default)]
pub(super) struct ThreadActivity {
    writer: AtomicU64,
    syncer: AtomicU64,
}

impl ThreadActivity {
    /// For how long the one has been at it that began first.
    pub(super) fn longest(&self, now: Duration) -> Duration {
        let begun = |thread: &AtomicU64| thread.load(Ordering::Relaxed).checked_sub(1);
        let threads = [&self.writer, &self.syncer].into_iter();
        let first = threads.filter_map(begun).min();
        first.map_or(Duration::ZERO, |first| {
            now.saturating_sub(Duration::from_millis(first))
        })
    }
}

/// Does something that a thread is busy with.
fn during<T>(thread: &AtomicU64, env: &Env, act: impl FnOnce() -> T) -> T {
    let begun = u64::try_from(env.clock.now().as_millis()).unwrap_or(u64::MAX - 1);
    thread.store(begun + 1, Ordering::Relaxed);
    let done = act();
    thread.store(0, Ordering::Relaxed);
    done
}

/// A group that is written, and how to say what became of it.
type SyncRequest = (Group, oneshot::Sender<GroupOutcome>);

/// Starts the threads; they end when there will be no more orders.
///
/// # Errors
/// When the system has no more threads.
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
        env: env.clone(),
        busy: Arc::clone(busy),
        pace: Arc::default(),
    };
    let (env, busy, pace) = (env.clone(), Arc::clone(busy), Arc::clone(&writer.pace));
    sync::spawn(format!("sync-{}", file_system.0), move || {
        while let Some((group, told)) = sync::wait(groups.recv()) {
            let settled = during(&busy.syncer, &env, || group.settle(&env, &pace));
            // The writer may have ended.
            let _ = told.send(settled);
        }
    })?;
    sync::spawn(format!("commit-{}", file_system.0), move || writer.run())
}

/// Orders that are written in one go.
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

/// The thread that takes orders.
struct Writer {
    orders: mpsc::Receiver<CommitRequest>,
    syncer: mpsc::Sender<SyncRequest>,
    ahead: PreviousGroup,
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

    /// The next order; none when there will be no more.
    fn wait(&mut self) -> Option<CommitRequest> {
        if let Some(order) = self.wait_amid() {
            return Some(order);
        }
        // Nothing was written since, and the files of the group ahead are let go of.
        self.ahead.wait();
        sync::wait(self.orders.recv())
    }

    /// The next order that comes before the group ahead is done, if any.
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

    /// Serves an order, and others that come; returns one that came and is not part of a group.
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
            let again = group.write(std::mem::take(&mut part).orders, &mut self.ahead);
            // Without appends none of them is left over.
            group.write(again, &mut self.ahead);
            let full = group.orders() >= GROUP_ORDERS_MAX || group.bytes() >= GROUP_BYTES_MAX;
            if alone.is_some() || full || !self.ahead.is_under_way() {
                break alone;
            }
        };
        self.settle(group, alone.is_some());
        alone
    }

    /// Takes what is there, and what comes as long as it is too early to write; returns an order
    /// that is not part of a group.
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

    /// Has a group synced, told to the index and answered, once the one ahead is done.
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
        // Only a defect ends that thread. Nobody is answered then, and the drives fail.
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
