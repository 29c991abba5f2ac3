//! Group commit. One committer per file system writes the requests of all its drives, syncs each
//! log once, and only then acknowledges them (PROTOCOLS 25).
//!
//! On ext4, whose journal serializes commits, this is over ten times faster than many threads
//! syncing independently. A committer has two threads, so that it can write one group while it
//! syncs the previous one (`pipeline`).

mod pipeline;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Env;
use enfilade_placement::{BlobId, Epoch};
use tokio::sync::{mpsc, oneshot};

use self::pipeline::ThreadActivity;
use super::record::Run;
use super::rows::ShardKey;
use super::{Engine, EngineError};
use crate::api::Owner;
use crate::api::append::FragmentHeader;
use crate::drive::FileSystemId;
use crate::host::Lease;
use crate::sync;

/// Capacity of a committer's queue. Appends are already limited by their memory budgets.
const QUEUE_ORDERS: usize = 4096;

/// An operation on a shard log.
#[derive(Debug)]
pub(crate) enum Work {
    Append {
        epoch: Epoch,
        blob: BlobId,
        first_stripe: u32,
        fragments: Vec<FragmentHeader>,
        owner: Option<Owner>,
        marks: Vec<BlobId>,
        payload: Vec<Bytes>,
    },
    Delete {
        blob: BlobId,
        runs: Vec<Run>,
    },
    /// Records corrupt fragments, as (stripe, offset read) in the log with this incarnation.
    Bad {
        incarnation: u64,
        blob: BlobId,
        found: Vec<(u32, u64)>,
    },
    Fence(Epoch),
    /// Records that the shard's earlier data is lost, and fences lower epochs.
    Lost(Epoch),
    Commit {
        marks: Vec<BlobId>,
    },
    /// Removes the log.
    Drop,
    /// A task that must run between commit groups.
    Alone(ExclusiveTask),
    /// A no-op that completes after all earlier requests.
    Barrier,
}

/// A closure that runs on the committer's thread, between groups.
pub(crate) struct ExclusiveTask(Box<dyn FnOnce() + Send>);

impl ExclusiveTask {
    pub(crate) fn new(act: impl FnOnce() + Send + 'static) -> Self {
        Self(Box::new(act))
    }
}

impl std::fmt::Debug for ExclusiveTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ExclusiveTask")
    }
}

/// The response to a request, sent once it is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CommitAck {
    pub(crate) epoch: Epoch,
    /// Length of the shard log.
    pub(crate) log_bytes: u64,
    /// For [`Work::Bad`]: the number of fragments still at the offset where they were read.
    pub(crate) entered: usize,
}

pub(crate) type Reply = oneshot::Sender<Result<CommitAck, EngineError>>;

/// An operation with its target, reply channel and memory leases.
pub(crate) struct CommitRequest {
    pub(crate) engine: Arc<Engine>,
    pub(crate) shard: ShardKey,
    pub(crate) work: Work,
    pub(crate) reply: Reply,
    /// Held until the request completes.
    pub(crate) _leases: Vec<Lease>,
}

impl CommitRequest {
    /// Whether the request runs outside a commit group.
    fn is_alone(&self) -> bool {
        matches!(self.work, Work::Drop | Work::Alone(_) | Work::Barrier)
    }

    /// Payload size in bytes.
    pub(super) fn bytes(&self) -> u64 {
        match &self.work {
            Work::Append { payload, .. } => payload.iter().map(|bytes| bytes.len() as u64).sum(),
            _ => 0,
        }
    }

    pub(crate) fn answer(self, outcome: Result<CommitAck, EngineError>) {
        // The caller may have been cancelled.
        let _ = self.reply.send(outcome);
    }
}

/// The committers of a process, by file system.
pub(crate) struct Committers {
    env: Env,
    threads: Mutex<BTreeMap<FileSystemId, Weak<Committer>>>,
}

/// A handle to a committer. Its threads exit when all drives that use it are closed.
pub(crate) struct Committer {
    orders: mpsc::Sender<CommitRequest>,
    busy: Arc<ThreadActivity>,
}

impl Committers {
    pub(crate) fn new(env: Env) -> Self {
        Self {
            env,
            threads: Mutex::default(),
        }
    }

    /// Returns the committer of a file system, starting it if necessary.
    ///
    /// # Errors
    /// If its threads cannot be spawned.
    pub(crate) fn of(&self, file_system: FileSystemId) -> std::io::Result<Arc<Committer>> {
        let mut threads = sync::lock(&self.threads);
        let running = threads.get(&file_system).and_then(Weak::upgrade);
        if let Some(committer) = running.filter(|committer| !committer.orders.is_closed()) {
            return Ok(committer);
        }
        let (orders, queue) = mpsc::channel(QUEUE_ORDERS);
        let busy = Arc::new(ThreadActivity::default());
        pipeline::start(queue, &self.env, &busy, file_system)?;
        let committer = Arc::new(Committer { orders, busy });
        threads.insert(file_system, Arc::downgrade(&committer));
        Ok(committer)
    }
}

impl Committer {
    /// Returns the time spent on the oldest unfinished group.
    pub(crate) fn busy_for(&self, now: Duration) -> Duration {
        self.busy.longest(now)
    }

    /// Enqueues a request, or fails if the queue is full.
    pub(crate) fn offer(&self, order: CommitRequest) -> Result<(), EngineError> {
        self.orders.try_send(order).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => EngineError::Busy,
            mpsc::error::TrySendError::Closed(order) => order.engine.stopped(),
        })
    }

    /// Enqueues a request, waiting for queue capacity.
    pub(crate) async fn send(&self, order: CommitRequest) -> Result<(), EngineError> {
        self.orders
            .send(order)
            .await
            .map_err(|error| error.0.engine.stopped())
    }
}
