//! Group commit: one committer a file system takes what all its drives have to write, writes it,
//! syncs each log once, and only then acks (PROTOCOLS 25).
//!
//! One committer with group commit beats many that sync by more than ten times on ext4, whose
//! journal serves one commit at a time. It has two threads, so that a group can be written while
//! the one before it is synced (`pipeline`).

mod pipeline;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use enfilade_cluster::env::Env;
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

/// Orders that wait for a committer. Appends are bounded by their budgets before.
const QUEUE_ORDERS: usize = 4096;

/// Something to be written into the log of a shard.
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
    /// Fragments found corrupt: stripe, and where its bytes were read, in the log with that
    /// incarnation.
    Bad {
        incarnation: u64,
        blob: BlobId,
        found: Vec<(u32, u64)>,
    },
    Fence(Epoch),
    /// What the shard held before its log was made is lost; epochs below this one are refused.
    Lost(Epoch),
    Commit {
        marks: Vec<BlobId>,
    },
    /// Removes the log.
    Drop,
    /// Something else that no group may be amid.
    Alone(ExclusiveTask),
    /// Nothing: is answered when all before it is done.
    Barrier,
}

/// Something to be done on the committer's thread.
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

/// What came of an order, once it is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CommitAck {
    pub(crate) epoch: Epoch,
    /// Bytes of the shard's log.
    pub(crate) log_bytes: u64,
    /// For [`Work::Bad`]: how many fragments were still where they were read.
    pub(crate) entered: usize,
}

pub(crate) type Reply = oneshot::Sender<Result<CommitAck, EngineError>>;

/// Work with all that belongs to it.
pub(crate) struct CommitRequest {
    pub(crate) engine: Arc<Engine>,
    pub(crate) shard: ShardKey,
    pub(crate) work: Work,
    pub(crate) reply: Reply,
    /// Held until the order is answered.
    pub(crate) _leases: Vec<Lease>,
}

impl CommitRequest {
    /// Whether it is not part of a group.
    fn is_alone(&self) -> bool {
        matches!(self.work, Work::Drop | Work::Alone(_) | Work::Barrier)
    }

    /// Bytes of its fragments.
    pub(super) fn bytes(&self) -> u64 {
        match &self.work {
            Work::Append { payload, .. } => payload.iter().map(|bytes| bytes.len() as u64).sum(),
            _ => 0,
        }
    }

    pub(crate) fn answer(self, outcome: Result<CommitAck, EngineError>) {
        // A caller that went away does not want to know.
        let _ = self.reply.send(outcome);
    }
}

/// The committers of a process, by file system.
pub(crate) struct Committers {
    env: Env,
    threads: Mutex<BTreeMap<FileSystemId, Weak<Committer>>>,
}

/// What commits. It ends when all drives that use it are closed.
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

    /// The committer of a file system; started when there is none.
    ///
    /// # Errors
    /// When its threads cannot be started.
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
    /// For how long it has been at the oldest group that is not done.
    pub(crate) fn busy_for(&self, now: Duration) -> Duration {
        self.busy.longest(now)
    }

    /// Hands in an order that may be refused.
    pub(crate) fn offer(&self, order: CommitRequest) -> Result<(), EngineError> {
        self.orders.try_send(order).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => EngineError::Busy,
            mpsc::error::TrySendError::Closed(order) => order.engine.stopped(),
        })
    }

    /// Hands in an order that waits for its turn.
    pub(crate) async fn send(&self, order: CommitRequest) -> Result<(), EngineError> {
        self.orders
            .send(order)
            .await
            .map_err(|error| error.0.engine.stopped())
    }
}
