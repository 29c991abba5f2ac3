//! The state of the group being synced, as seen by the group being written.

use std::collections::BTreeMap;
use std::sync::Arc;

use enfilade_placement::BlobId;
use tokio::sync::oneshot;

use super::OpenLog;
use crate::drive::DriveFile;
use crate::engine::Shard;
use crate::engine::commit::Work;
use crate::engine::log::Log;
use crate::engine::record::{Body, Run};
use crate::sync;

/// All stripes of a blob.
const ALL: Run = (0, u32::MAX);

/// A group's outcome, as it affects the next group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::engine) enum GroupOutcome {
    /// The group completed. Any drive that it failed rejects later requests.
    #[default]
    Done,
    /// Writes made during the sync may be lost, on any drive.
    Lost,
}

/// A written group that is still syncing. The next group appends after its records, and the index
/// does not reflect them yet.
#[derive(Default)]
pub(in crate::engine) struct PreviousGroup {
    done: Option<oneshot::Receiver<GroupOutcome>>,
    settled: GroupOutcome,
    logs: Vec<WrittenLog>,
}

/// A log written by the previous group.
pub(super) struct WrittenLog {
    shard: Arc<Shard>,
    file: Arc<dyn DriveFile>,
    /// The log's state once the group is durable.
    log: Log,
    /// The stripes that the group changes, by blob.
    changes: BTreeMap<BlobId, Vec<Run>>,
}

impl WrittenLog {
    pub(super) fn new(open: &OpenLog) -> Self {
        Self {
            shard: Arc::clone(&open.shard),
            file: Arc::clone(&open.file),
            log: open.log.clone(),
            changes: BTreeMap::new(),
        }
    }

    /// Notes what a record changes.
    pub(super) fn note(&mut self, body: &Body) {
        let (blob, run) = match body {
            Body::Append {
                blob,
                first_stripe,
                fragments,
                ..
            } => (*blob, run(*first_stripe, fragments.len())),
            Body::Delete { blob, .. } | Body::Bad { blob, .. } => (*blob, ALL),
            Body::Fence | Body::Commit { .. } | Body::Lost | Body::Doubt => return,
        };
        self.changes.entry(blob).or_default().push(run);
    }
}

impl PreviousGroup {
    /// Tracks a group whose outcome arrives on `done`.
    pub(super) fn new(done: oneshot::Receiver<GroupOutcome>, logs: Vec<WrittenLog>) -> Self {
        Self {
            done: Some(done),
            settled: GroupOutcome::Done,
            logs,
        }
    }

    /// Whether the group is still syncing.
    pub(in crate::engine) fn is_under_way(&mut self) -> bool {
        let Some(done) = &mut self.done else {
            return false;
        };
        match done.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => return true,
            Ok(settled) => self.end(settled),
            Err(oneshot::error::TryRecvError::Closed) => self.end(GroupOutcome::Lost),
        }
        false
    }

    /// Waits for the group to complete, if there is one.
    pub(in crate::engine) async fn done(&mut self) {
        if let Some(done) = &mut self.done {
            // If the sync thread is gone, so is the group that it held.
            let settled = done.await.unwrap_or(GroupOutcome::Lost);
            self.end(settled);
        }
    }

    /// Blocks until the group completes, keeping its outcome for [`Self::wait`].
    pub(super) fn wait_amid(&mut self) {
        sync::wait(self.done());
    }

    /// Blocks until the group completes, and consumes its outcome.
    pub(in crate::engine) fn wait(&mut self) -> GroupOutcome {
        self.wait_amid();
        std::mem::take(&mut self.settled)
    }

    fn end(&mut self, settled: GroupOutcome) {
        *self = Self {
            settled,
            ..Self::default()
        };
    }

    /// Returns a shard's log as the group leaves it, if the group wrote to it.
    pub(super) fn log(&self, shard: &Arc<Shard>) -> Option<(Log, Arc<dyn DriveFile>)> {
        let written = self.written(shard)?;
        Some((written.log.clone(), Arc::clone(&written.file)))
    }

    fn written(&self, shard: &Arc<Shard>) -> Option<&WrittenLog> {
        self.logs
            .iter()
            .find(|written| Arc::ptr_eq(&written.shard, shard))
    }

    /// Whether the group changes index rows that `work` depends on.
    pub(super) fn concerns(&self, shard: &Arc<Shard>, work: &Work) -> bool {
        let (blob, (first, last)) = match work {
            Work::Append {
                blob,
                first_stripe,
                fragments,
                ..
            } => (blob, run(*first_stripe, fragments.len())),
            Work::Delete { blob, .. } | Work::Bad { blob, .. } => (blob, ALL),
            _ => return false,
        };
        let changes = self.written(shard).and_then(|log| log.changes.get(blob));
        changes.is_some_and(|runs| runs.iter().any(|run| run.0 <= last && first <= run.1))
    }
}

/// Returns the run of `count` stripes starting at `first`.
fn run(first: u32, count: usize) -> Run {
    let count = u32::try_from(count).unwrap_or(u32::MAX);
    (first, first.saturating_add(count.saturating_sub(1)))
}
