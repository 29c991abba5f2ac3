//! The one way in which a gateway changes a key (PROTOCOLS 2).

use enfilade_meta::api::command::{KeyOp, Outcome, Refusal, Versioning, WriteRequest};
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::JobId;
use enfilade_placement::RequestId;

use super::quota::{self, Addition};
use super::{Change, Origin, Store, StoreError, StoreResult, Waiter, outbox};

/// The most attempts to propose a command while the bucket's settings keep changing.
const REVISIONS_MAX: usize = 5;

/// The most attempts to amend a version that others keep changing.
pub(crate) const AMENDMENTS_MAX: usize = 16;

/// The job on whose behalf a command runs.
#[derive(Clone, Copy)]
pub(crate) struct Fence {
    pub(crate) job: JobId,
    /// The fence of the task's lease, if the key is in the partition that holds the lease.
    pub(crate) lease: Option<u64>,
}

/// A command for one key.
pub(crate) struct Write<'a> {
    pub(crate) bucket: &'a Bucket,
    pub(crate) key: &'a str,
    pub(crate) op: KeyOp,
    /// The meaning of `op` for the bucket's rules.
    pub(crate) change: Change<'a>,
    pub(crate) origin: Origin<'a>,
    /// The command is proposed only while this client waits for it.
    pub(crate) waiter: Option<&'a Waiter>,
    /// The ID of the blob that `op` references, if any.
    pub(crate) request: Option<RequestId>,
    /// The data that `op` adds under the quotas, with its logical size.
    pub(crate) added: Option<(Addition, u64)>,
    pub(crate) fence: Option<Fence>,
    /// Whether it is refused as [`Refusal::Locked`] unless the bucket keeps all versions.
    pub(crate) needs_versioning: bool,
}

impl<'a> Write<'a> {
    /// A command of the cluster itself, without a blob, a charge or a fence.
    pub(crate) const fn new(
        bucket: &'a Bucket,
        key: &'a str,
        op: KeyOp,
        change: Change<'a>,
    ) -> Self {
        Self {
            bucket,
            key,
            op,
            change,
            origin: Origin::Cluster,
            waiter: None,
            request: None,
            added: None,
            fence: None,
            needs_versioning: false,
        }
    }
}

impl Store {
    /// Commits a command together with its outbox messages, and leaves refusals to the caller.
    ///
    /// A refusal for changed bucket settings is final for a request ID, so the command is proposed
    /// again under a new one. Each attempt has its own admission and messages, because the
    /// versioning mode decides what the command does.
    ///
    /// # Errors
    /// When the outcome is unknown, the bucket is gone, the client has left, or a quota refuses the
    /// addition.
    pub(crate) async fn commit(&self, mut write: Write<'_>) -> StoreResult<Outcome> {
        let (name, id) = (&write.bucket.name, write.bucket.id);
        for attempt in 0..REVISIONS_MAX {
            let mut root = self.view.root();
            let is_usable = |bucket: &Bucket| bucket.id == id && !bucket.deleting;
            if attempt > 0 || !root.buckets.get(name).is_some_and(is_usable) {
                root = self.view.refresh().await?;
            }
            let bucket = root.buckets.get(name).ok_or(StoreError::BucketDeleted)?;
            if bucket.id != id {
                return Err(StoreError::BucketReplaced);
            }
            if bucket.deleting {
                return Err(StoreError::Unavailable(format!(
                    "The bucket {name} is being deleted"
                )));
            }
            let mut modes = [bucket.versioning].into_iter().chain(bucket.pending);
            if write.needs_versioning && modes.any(|mode| mode != Versioning::Enabled) {
                return Ok(Err(Refusal::Locked));
            }
            let messages = outbox::messages(self, bucket, &write)?;
            let mut op = write.op.clone().publishing(messages);
            if let Some(Fence { job, lease: fence }) = write.fence {
                op = KeyOp::Fenced {
                    job,
                    fence,
                    op: Box::new(op),
                };
            }
            let command = WriteRequest {
                request: write.request.take().unwrap_or_else(|| self.request()),
                bucket: id,
                revision: bucket.revision,
                key: write.key.to_owned(),
                op,
            };
            let is_abandoned = write.waiter.unwrap_or(&Waiter::default()).has_left();
            let outcome = match write.added {
                Some(added) => quota::write(self, bucket, added, command, is_abandoned).await?,
                None => self.metadata.write_unless(command, is_abandoned).await?,
            };
            if !matches!(
                outcome,
                Err(Refusal::StaleRevision(_) | Refusal::BucketFenced)
            ) {
                return Ok(outcome);
            }
        }
        Err(StoreError::Unavailable(format!(
            "The settings of bucket {name} changed repeatedly during the write. Retry it"
        )))
    }

    /// The command that applies `change` unless the version has changed since `record`.
    pub(crate) fn amendment(&self, record: &ObjectRecord, change: Amendment) -> KeyOp {
        KeyOp::Amend {
            stamp: record.stamp,
            revision: record.revision(),
            at_ms: self.env.clock.wall_ms(),
            change,
        }
    }
}
