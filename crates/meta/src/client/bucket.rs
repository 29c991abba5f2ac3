//! Bucket changes that every partition of the bucket must apply (PROTOCOLS 6): deletion (fence all
//! partitions, check that all are empty, then remove the bucket) and versioning changes.
//!
//! The requesting client drives the change, and the root leader resumes it if that client stops
//! midway. Every step is idempotent, so concurrent drivers reach the same result.

use enfilade_placement::{Epoch, PartitionId, RequestId};

use super::retry::{Client, RetryState, Transport, unexpected};
use super::views::RoutedView;
use crate::api::Result;
use crate::api::command::{KeyReply, Outcome, PartitionCommand, PartitionEnvelope, Refusal};
use crate::api::error::MetadataError;
use crate::api::key::RowPrefix;
use crate::api::root::{Bucket, RootCommand, RootOutcome, RootRefusal, RootReply};
use crate::call::{Answer, Call};

/// The fence state that a bucket revision sets in its partitions.
#[derive(Clone, Copy)]
enum Fence {
    /// Writes are rejected. Open uploads are kept, since the bucket may turn out not to be empty.
    Closed,
    /// Writes stay rejected and open uploads are aborted: the bucket is empty and will be removed.
    Emptied,
    /// Writes are accepted again.
    Lifted,
}

/// The result of fencing a bucket's partitions and checking that they are empty.
enum EmptinessCheck {
    /// All partitions are fenced and empty.
    Empty,
    /// All partitions are fenced, and at least one is not empty.
    Holds,
    /// Another driver found the bucket not empty and is already lifting the fence.
    Unfencing,
}

impl<T: Transport> Client<T> {
    /// Proposes [`RootCommand::CreateBucketWith`], then applies its versioning mode.
    pub(super) async fn create_bucket(
        &self,
        request: RequestId,
        command: RootCommand,
        effort: &mut RetryState,
    ) -> Result<RootOutcome> {
        let bucket = match self.propose_root(request, command, effort).await? {
            Ok(RootReply::Bucket(bucket)) => bucket,
            outcome => return Ok(outcome),
        };
        let driven = self.drive_versioning(&bucket, effort).await?;
        Ok(driven.map(|_| {
            RootReply::Bucket(Bucket {
                versioning: bucket.pending.unwrap_or(bucket.versioning),
                pending: None,
                ..bucket
            })
        }))
    }

    /// Deletes a bucket, starting with [`RootCommand::BeginDeleteBucket`].
    pub(super) async fn delete_bucket(
        &self,
        request: RequestId,
        begin: RootCommand,
        effort: &mut RetryState,
    ) -> Result<RootOutcome> {
        match self.propose_root(request, begin, effort).await? {
            Ok(RootReply::Bucket(bucket)) => self.drive_deletion(&bucket, effort).await,
            Ok(_) => Err(MetadataError::Undecodable(
                "the response to a bucket deletion contains no bucket".to_owned(),
            )),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Resumes a bucket deletion that another client left unfinished.
    ///
    /// # Errors
    /// Any request error. The deletion can then be resumed again.
    pub async fn resume_deletion(&self, bucket: &Bucket) -> Result<RootOutcome> {
        self.drive_deletion(bucket, &mut self.effort()).await
    }

    async fn drive_deletion(
        &self,
        bucket: &Bucket,
        effort: &mut RetryState,
    ) -> Result<RootOutcome> {
        let finding = self.find(bucket, effort).await?;
        let empty = matches!(finding, EmptinessCheck::Empty);
        if empty {
            self.fence(bucket, Fence::Emptied, effort).await?;
        } else {
            tracing::trace!(target: "guard", "a bucket not proven empty is kept");
            // Lift the fence before clearing the root's mark, so that a crash in between is
            // resumed.
            let lifted = Bucket {
                revision: bucket.revision + 1,
                ..bucket.clone()
            };
            self.fence(&lifted, Fence::Lifted, effort).await?;
        }
        let end = RootCommand::EndDeleteBucket {
            bucket: bucket.id,
            revision: bucket.revision,
            empty,
        };
        match self.propose_root(self.request_id(), end, effort).await? {
            Ok(_) if empty => Ok(Ok(RootReply::Done)),
            Ok(_) => Ok(Err(RootRefusal::BucketNotEmpty)),
            // Another driver finished first, with the same result: both checked under one fence.
            Err(RootRefusal::NotFound(_)) if empty => Ok(Ok(RootReply::Done)),
            Err(RootRefusal::BucketBusy) if !empty => Ok(Err(RootRefusal::BucketNotEmpty)),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Changes a bucket's versioning state, starting with [`RootCommand::SetVersioning`].
    pub(super) async fn set_versioning(
        &self,
        request: RequestId,
        begin: RootCommand,
        effort: &mut RetryState,
    ) -> Result<RootOutcome> {
        match self.propose_root(request, begin, effort).await? {
            Ok(RootReply::Bucket(bucket)) => self.drive_versioning(&bucket, effort).await,
            outcome => Ok(outcome),
        }
    }

    /// Resumes a versioning change that another client left unfinished.
    ///
    /// # Errors
    /// Any request error. The change can then be resumed again.
    pub async fn resume_versioning(&self, bucket: &Bucket) -> Result<RootOutcome> {
        self.drive_versioning(bucket, &mut self.effort()).await
    }

    async fn drive_versioning(
        &self,
        bucket: &Bucket,
        effort: &mut RetryState,
    ) -> Result<RootOutcome> {
        let Some(versioning) = bucket.pending else {
            return Ok(Ok(RootReply::Bucket(bucket.clone())));
        };
        let (id, revision) = (bucket.id, bucket.revision);
        let command = PartitionCommand::Bucket {
            bucket: id,
            revision,
            versioning,
            fenced: false,
            abort_uploads: false,
        };
        // A newer revision means that another driver has already finished this change.
        let _newest = self.tell_all(bucket, &command, effort).await?;
        let end = RootCommand::EndSetVersioning {
            bucket: id,
            revision,
        };
        match self.propose_root(self.request_id(), end, effort).await? {
            // Another driver finished first.
            Err(RootRefusal::BucketBusy | RootRefusal::NotFound(_)) => Ok(Ok(RootReply::Done)),
            outcome => Ok(outcome),
        }
    }

    async fn find(&self, bucket: &Bucket, effort: &mut RetryState) -> Result<EmptinessCheck> {
        if !self.fence(bucket, Fence::Closed, effort).await? {
            return Ok(EmptinessCheck::Unfencing);
        }
        'routes: loop {
            for (partition, epoch) in covering(&*self.refresh(effort).await?, bucket) {
                let call = Call::IsEmpty {
                    partition,
                    epoch,
                    bucket: bucket.id,
                };
                match self.perform(&call, effort).await {
                    Ok(Answer::IsEmpty(true)) => {}
                    Ok(Answer::IsEmpty(false)) => return Ok(EmptinessCheck::Holds),
                    Ok(_) => return Err(unexpected(&call)),
                    Err(MetadataError::StaleRoute(why)) => {
                        self.reroute(effort, why).await?;
                        continue 'routes;
                    }
                    Err(error) => return Err(error),
                }
            }
            return Ok(EmptinessCheck::Empty);
        }
    }

    /// Applies the fence to all partitions of the bucket. Returns `false` if one has a newer
    /// revision.
    async fn fence(&self, bucket: &Bucket, fence: Fence, effort: &mut RetryState) -> Result<bool> {
        let command = PartitionCommand::Bucket {
            bucket: bucket.id,
            revision: bucket.revision,
            versioning: bucket.versioning,
            fenced: !matches!(fence, Fence::Lifted),
            abort_uploads: matches!(fence, Fence::Emptied),
        };
        self.tell_all(bucket, &command, effort).await
    }

    /// Applies a bucket revision command to all partitions of the bucket. Returns `false` if one
    /// has a newer revision. Repeats if the partitions or their ranges changed meanwhile: the child
    /// of a partition that split before applying the command has missed it (PROTOCOLS 5).
    async fn tell_all(
        &self,
        bucket: &Bucket,
        command: &PartitionCommand,
        effort: &mut RetryState,
    ) -> Result<bool> {
        let mut partitions = covering(&*self.refresh(effort).await?, bucket);
        'routes: loop {
            for (partition, _) in &partitions {
                match self.propose(*partition, command.clone(), effort).await? {
                    Ok(_) => {}
                    Err(Refusal::StaleRevision(_)) => return Ok(false),
                    Err(Refusal::StaleRoute(newer)) => {
                        let why = format!("the epoch of partition {partition} is now {newer}");
                        self.reroute(effort, why).await?;
                        partitions = covering(&*self.view(effort).await?, bucket);
                        continue 'routes;
                    }
                    Err(refusal) => return Err(MetadataError::Unavailable(refusal.to_string())),
                }
            }
            let now = covering(&*self.refresh(effort).await?, bucket);
            if now == partitions {
                return Ok(true);
            }
            partitions = now;
        }
    }

    /// Proposes a command that is addressed to a partition rather than to a key.
    pub(super) async fn propose(
        &self,
        partition: PartitionId,
        command: PartitionCommand,
        effort: &mut RetryState,
    ) -> Result<Outcome> {
        let view = self.view(effort).await?;
        let epoch = view.partitions.get(&partition).map(|p| p.epoch);
        let epoch = epoch.ok_or_else(|| {
            MetadataError::Invalid(format!("partition {partition} does not exist"))
        })?;
        let deadline = self.deadline(partition, effort).await?;
        let request = self.request_id();
        let envelope = PartitionEnvelope {
            request,
            deadline,
            epoch,
            command,
        };
        let mut call = Call::Propose {
            partition,
            envelope,
        };
        match self.submit(&mut call, effort).await? {
            Answer::Outcome(outcome) => Ok(outcome),
            _ => Err(unexpected(&call)),
        }
    }
}

/// The partitions that overlap a bucket, with their range epochs.
fn covering(view: &RoutedView, bucket: &Bucket) -> Vec<(PartitionId, Epoch)> {
    let first = RowPrefix::of_bucket(bucket.id);
    view.covering(first.as_bytes(), first.after().as_deref())
        .into_iter()
        .map(|partition| (partition.id, partition.epoch))
        .collect()
}

/// Converts the outcome of a garbage acknowledgement; anything but success is an error.
pub(super) fn acked(outcome: Outcome) -> Result<()> {
    match outcome {
        Ok(KeyReply::Done) => Ok(()),
        Ok(_) => Err(MetadataError::Undecodable(
            "unexpected response to a garbage acknowledgement".to_owned(),
        )),
        Err(Refusal::StaleRoute(epoch)) => Err(MetadataError::Unavailable(format!(
            "the partition is at epoch {epoch}"
        ))),
        Err(refusal) => Err(MetadataError::Unavailable(refusal.to_string())),
    }
}
