//! [`WorkClient`] over any transport.

use std::collections::BTreeSet;

use async_trait::async_trait;
use enfilade_placement::{BucketId, PartitionId};
use futures::{StreamExt, TryStreamExt, stream};

use super::retry::{Client, RetryState, Transport, unexpected};
use crate::api::Result;
use crate::api::command::{Outcome, PartitionCommand};
use crate::api::error::MetadataError;
use crate::api::extension::OwnedBy;
use crate::api::journal::JournalOp;
use crate::api::key::RowPrefix;
use crate::api::pending::{PendingAnswer, PendingCall};
use crate::api::query::ListedUpload;
use crate::api::search::{SearchPage, SearchQuery};
use crate::api::work::{
    ClassAndRestore, JobId, OutboxEntry, Queue, ScanPage, ScanQuery, TASK_STATE_MAX, TaskOp,
    WorkClient, WorkStatus,
};
use crate::call::{Answer, Call, WorkAnswer, WorkCall};

/// Partitions whose status is requested at once.
const STATUS_REQUESTS_MAX: usize = 8;

/// Sends a [`WorkCall`] and extracts the expected response variant.
macro_rules! ask {
    ($client:expr, $partition:expr, $call:expr, $variant:path) => {{
        let (partition, call, mut effort) = ($partition, $call, $client.effort());
        $client.reach(partition, &mut effort).await?;
        let call = Call::Work { partition, call };
        match $client.perform(&call, &mut effort).await? {
            Answer::Work($variant(value)) => Ok(value),
            _ => Err(unexpected(&call)),
        }
    }};
}

impl<T: Transport> Client<T> {
    /// Checks that the partition exists: it may be newer than the cached routes.
    async fn reach(&self, partition: PartitionId, effort: &mut RetryState) -> Result<()> {
        if self.view(effort).await?.partitions.contains_key(&partition) {
            return Ok(());
        }
        let view = self.refresh(effort).await?;
        if view.partitions.contains_key(&partition) {
            return Ok(());
        }
        let text = format!("partition {partition} does not exist");
        Err(MetadataError::Invalid(text))
    }
}

/// Whether ranges in key order cover the whole key space.
fn is_gapless(all: &[WorkStatus]) -> bool {
    let first = RowPrefix::default();
    let mut next = Some(&first);
    for status in all {
        if next != Some(&status.start) {
            return false;
        }
        next = status.end.as_ref();
    }
    next.is_none()
}

#[async_trait]
impl<T: Transport> WorkClient for Client<T> {
    async fn status(&self) -> Result<Vec<WorkStatus>> {
        let mut effort = self.effort();
        loop {
            let view = self.view(&mut effort).await?;
            let partitions: Vec<PartitionId> = view.partitions.keys().copied().collect();
            let requests = stream::iter(partitions).map(|id| self.partition_status(id));
            let responses = requests.buffered(STATUS_REQUESTS_MAX);
            let mut all: Vec<WorkStatus> = responses.try_collect().await?;
            all.sort_by(|a, b| a.start.cmp(&b.start));
            if is_gapless(&all) {
                return Ok(all);
            }
            let why = "a partition is being split".to_owned();
            self.reroute(&mut effort, why).await?;
        }
    }

    async fn queues_hash(&self) -> Result<Option<u64>> {
        Ok(match self.pending(PendingCall::Queues).await? {
            PendingAnswer::Queues(hash) => hash,
            _ => None,
        })
    }

    async fn partition_status(&self, partition: PartitionId) -> Result<WorkStatus> {
        ask!(self, partition, WorkCall::Status, WorkAnswer::Status)
    }

    async fn task(&self, partition: PartitionId, job: JobId, op: TaskOp) -> Result<Outcome> {
        if let TaskOp::Advance { state, .. } = &op
            && state.len() > TASK_STATE_MAX
        {
            return Err(MetadataError::Invalid(format!(
                "the state of job {job} has {} bytes; the maximum is {TASK_STATE_MAX}",
                state.len()
            )));
        }
        let (command, mut effort) = (PartitionCommand::Task { job, op }, self.effort());
        self.require(command.since(), &mut effort).await?;
        self.reach(partition, &mut effort).await?;
        self.propose(partition, command, &mut effort).await
    }

    async fn journal(&self, partition: PartitionId, op: JournalOp) -> Result<Outcome> {
        let (command, mut effort) = (PartitionCommand::Journal(op), self.effort());
        self.require(command.since(), &mut effort).await?;
        self.reach(partition, &mut effort).await?;
        self.propose(partition, command, &mut effort).await
    }

    async fn skip_stamps(&self, count: u64) -> Result<()> {
        let command = PartitionCommand::SkipStamps(count);
        self.require(command.since(), &mut self.effort()).await?;
        let mut done = BTreeSet::new();
        // Repeats, because the child of a split may have left before its parent skipped.
        loop {
            let mut left = self.status().await?;
            left.retain(|status| done.insert(status.partition));
            if left.is_empty() {
                return Ok(());
            }
            for WorkStatus { partition, .. } in left {
                let mut effort = self.effort();
                let outcome = self
                    .propose(partition, command.clone(), &mut effort)
                    .await?;
                outcome.map_err(|refusal| MetadataError::Unavailable(refusal.to_string()))?;
            }
        }
    }

    async fn outbox(
        &self,
        partition: PartitionId,
        queue: Queue,
        after: u64,
        limit: u32,
    ) -> Result<Vec<OutboxEntry>> {
        let call = WorkCall::Outbox {
            queue,
            after,
            limit,
        };
        ask!(self, partition, call, WorkAnswer::Outbox)
    }

    async fn scan(&self, partition: PartitionId, query: ScanQuery) -> Result<ScanPage> {
        ask!(self, partition, WorkCall::Scan(query), WorkAnswer::Scan)
    }

    async fn search(&self, query: SearchQuery) -> Result<SearchPage> {
        self.search_partitions(query).await
    }

    async fn staging(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        limit: u32,
    ) -> Result<Vec<ListedUpload>> {
        let call = WorkCall::Staging { bucket, limit };
        ask!(self, partition, call, WorkAnswer::Staging)
    }

    async fn classes(
        &self,
        bucket: BucketId,
        versions: Vec<(String, OwnedBy)>,
    ) -> Result<Vec<ClassAndRestore>> {
        let request = |partition, versions| Call::Work {
            partition,
            call: WorkCall::Classes { bucket, versions },
        };
        let response = |answer| match answer {
            Answer::Work(WorkAnswer::Classes(classes)) => Some(classes),
            _ => None,
        };
        self.look_up(bucket, &versions, request, response).await
    }
}
