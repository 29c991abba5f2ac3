//! Background work in partitions: leased tasks, the outbox and the scan of versions.
//!
//! Tasks and queues are side rows. A split copies the tasks to the child and ends their leases on
//! both sides. Queue entries stay with the parent, and outlive their buckets.

use std::cmp::{Ordering, Reverse};
use std::fmt;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_placement::{BucketId, PartitionId, Stamp};
use serde::{Deserialize, Serialize};

use super::Result;
use super::command::{GroupTime, Outcome};
use super::encoding::bytes_field;
use super::extension::OwnedBy;
use super::journal::JournalOp;
use super::key::RowPrefix;
use super::query::ListedUpload;
use super::record::{ObjectRecord, VersionKind};
use super::residency::{RemoteId, Restore};
use super::search::{SearchPage, SearchQuery};

/// Maximum size of [`Message::body`], in bytes.
pub const MESSAGE_MAX: usize = 4 << 10;
/// Maximum size of [`Task::state`], in bytes.
pub const TASK_STATE_MAX: usize = 32 << 10;
/// Maximum length of a capped queue in one partition: about 200 MB at typical entry sizes.
pub const QUEUE_LEN_MAX: u64 = 1_000_000;

/// Identifies a job.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct JobId(pub u64);

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A first-in, first-out queue of a partition's outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Queue {
    /// Manifests and tombstones to write to a tier.
    Manifests(RemoteId),
    /// Unreferenced copies to delete from a tier.
    Garbage(RemoteId),
    /// Changes to replicate to a remote bucket.
    Replication(RemoteId),
    /// Events to deliver to a webhook.
    Notifications(RemoteId),
    /// New versions whose rule requires remote copies.
    Placement,
    /// Versions to restore or recall.
    Recalls,
    /// New versions that were written in a class that their bucket has left.
    Reencoding,
    /// New versions whose fields are to be extracted.
    Extraction,
    /// Versions that extraction could not read, to be tried again.
    ExtractionRetries,
    /// New locations of versions, for the [move journal](super::journal). Each is the body of an
    /// [`Item::Message`].
    Moves,
    /// Keys that others have changed, for the NAS volume with this id.
    Changes(u64),
}

impl Queue {
    /// The remote that the queue serves, if it serves only one.
    pub const fn remote(self) -> Option<RemoteId> {
        match self {
            Self::Manifests(remote)
            | Self::Garbage(remote)
            | Self::Replication(remote)
            | Self::Notifications(remote) => Some(remote),
            Self::Placement
            | Self::Recalls
            | Self::Reencoding
            | Self::Extraction
            | Self::ExtractionRetries
            | Self::Moves
            | Self::Changes(_) => None,
        }
    }

    /// Whether entries beyond [`QUEUE_LEN_MAX`] are dropped. Manifests, garbage and moves never
    /// are, because no scan of the records could find that work again.
    pub const fn is_capped(self) -> bool {
        !matches!(self, Self::Manifests(_) | Self::Garbage(_) | Self::Moves)
    }
}

/// A message to queue if a write succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The queue.
    pub queue: Queue,
    /// Opaque to the metadata service; at most [`MESSAGE_MAX`] bytes.
    #[serde(with = "bytes_field")]
    pub body: Bytes,
}

/// An entry of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxEntry {
    /// Its position. All queues of a partition share one counter, which a split child continues.
    pub sequence: u64,
    /// When it was queued.
    pub since: GroupTime,
    /// The bucket, which may have been deleted since.
    pub bucket: BucketId,
    /// The key.
    pub key: String,
    /// The work.
    pub item: Item,
}

/// The work that an [`OutboxEntry`] describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Item {
    /// A remote copy is no longer referenced.
    Released {
        /// The copy's name.
        name: String,
        /// Whether the copy was ever verified.
        confirmed: bool,
    },
    /// A version changed in a field that its manifests hold.
    Changed {
        /// The version.
        stamp: Stamp,
    },
    /// A write published a [`Message`].
    Message {
        /// The version that the write created, changed or deleted.
        version: VersionSummary,
        /// The message's body.
        #[serde(with = "bytes_field")]
        body: Bytes,
    },
}

/// A version as it was when a message was queued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionSummary {
    /// Its stamp.
    pub stamp: Stamp,
    /// Whether its S3 version id is `null`.
    pub null_version: bool,
    /// Object or delete marker.
    pub kind: VersionKind,
    /// Size in bytes.
    pub len: u64,
    /// ETag, without quotes.
    pub etag: String,
    /// Whether the write deleted the version permanently.
    pub removed: bool,
}

/// The state of one queue in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStatus {
    /// The queue.
    pub queue: Queue,
    /// The number of entries.
    pub len: u64,
    /// The sequence number and time of the oldest entry.
    pub head: Option<(u64, GroupTime)>,
    /// Entries dropped because the queue was full, until [`TaskOp::ClearDropped`].
    pub dropped: u64,
    /// In a split child: the ancestor that may hold earlier entries of the same keys, and the last
    /// sequence number of those. See [`QueueStatus::waits`].
    pub after: Option<(PartitionId, u64)>,
}

impl QueueStatus {
    /// Whether delivery must wait for an ancestor's entries, to keep the order per key. One step
    /// suffices, because that ancestor acknowledges nothing while it waits for its own.
    pub fn waits(&self, all: &[WorkStatus]) -> bool {
        self.after.is_some_and(|(ancestor, last)| {
            let ancestor = all.iter().find(|status| status.partition == ancestor);
            let head = ancestor.and_then(|status| status.queue(self.queue)?.head);
            head.is_some_and(|(sequence, _)| sequence <= last)
        })
    }
}

/// Counters of the copies on one remote. They stay with the parent in a split, so only sums over
/// all partitions are meaningful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RemoteUsage {
    /// Copies in any state.
    pub copies: i64,
    /// Bytes of those copies.
    pub bytes: i64,
    /// Versions that were migrated to the remote.
    pub migrated: i64,
    /// Bytes of those versions.
    pub migrated_bytes: i64,
    /// Copies that were found missing or wrong.
    pub damaged: i64,
    /// Versions that still refer to an adopted bucket.
    pub sources: i64,
}

impl std::ops::AddAssign for RemoteUsage {
    fn add_assign(&mut self, more: Self) {
        self.copies += more.copies;
        // Imported sizes are claims of other systems, and an overflow must not stop a replica.
        self.bytes = self.bytes.wrapping_add(more.bytes);
        self.migrated += more.migrated;
        self.migrated_bytes = self.migrated_bytes.wrapping_add(more.migrated_bytes);
        self.damaged += more.damaged;
        self.sources += more.sources;
    }
}

/// One partition's share of a job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Task {
    /// The job.
    pub job: JobId,
    /// The fencing number. A claim, a close, a split and a restore each raise it.
    pub fence: u64,
    /// The worker that claimed it last.
    pub holder: String,
    /// When the lease ends or ended. For a done task, when it finished.
    pub lease_until: GroupTime,
    /// Whether the task has finished or was closed.
    pub done: bool,
    /// The position up to which a scan has finished.
    pub cursor: Option<ScanCursor>,
    /// The worker's progress: opaque, at most [`TASK_STATE_MAX`] bytes. Empty in a split child.
    #[serde(with = "bytes_field")]
    pub state: Bytes,
}

impl Task {
    /// Whether a worker holds the lease at partition time `now`.
    pub fn is_leased(&self, now: GroupTime) -> bool {
        !self.done && self.lease_until > now
    }
}

/// A change to a task. `Claim`, `Advance` and `Acknowledge` are refused with
/// [`Refusal::LeaseLost`](super::command::Refusal::LeaseLost); the others always succeed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskOp {
    /// Takes the lease of a task that is not leased, and creates the task if it is absent. The new
    /// fencing number is `fence + 1`.
    Claim {
        /// The worker.
        holder: String,
        /// The lease, in milliseconds of partition time.
        lease_ms: u64,
        /// The fencing number as last read; 0 if the task was absent.
        fence: u64,
        /// Whether a done task starts again, without cursor or state. Otherwise it is refused.
        restart: bool,
    },
    /// Records progress and renews the lease. An expired lease is renewed too, unless the fencing
    /// number has changed.
    Advance {
        /// The holder's fencing number.
        fence: u64,
        /// The lease from now on, in milliseconds of partition time; 0 releases it.
        lease_ms: u64,
        /// The new cursor.
        cursor: Option<ScanCursor>,
        /// The new state.
        #[serde(with = "bytes_field")]
        state: Bytes,
        /// Whether the task has finished, which releases the lease.
        done: bool,
        /// Removes a queue's entries up to this sequence number, at most 20,000 at once.
        ack: Option<(Queue, u64)>,
    },
    /// Marks the task as done and ends its lease. Creates the task if it is absent.
    Close,
    /// Deletes the task.
    Remove,
    /// Lowers a queue's count of dropped entries, once that work was recovered or given up.
    ClearDropped {
        /// The queue.
        queue: Queue,
        /// The number to subtract.
        count: u64,
    },
    /// Removes single entries of a queue, and leaves those before them.
    Acknowledge {
        /// The holder's fencing number.
        fence: u64,
        /// The queue.
        queue: Queue,
        /// The sequence numbers of the entries.
        sequences: Vec<u64>,
    },
}

/// The background work of one partition, from one snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkStatus {
    /// The partition.
    pub partition: PartitionId,
    /// The first row key of its range.
    pub start: RowPrefix,
    /// The first row key after its range; none for the last partition.
    pub end: Option<RowPrefix>,
    /// Partition time.
    pub now: GroupTime,
    /// Wall time of the leader, in milliseconds of Unix time.
    pub wall_ms: u64,
    /// Its tasks, by job.
    pub tasks: Vec<Task>,
    /// The queues that have entries or dropped some.
    pub queues: Vec<QueueStatus>,
    /// Its share of each remote's counters.
    pub remotes: Vec<(RemoteId, RemoteUsage)>,
}

impl WorkStatus {
    /// A job's task.
    pub fn task(&self, job: JobId) -> Option<&Task> {
        self.tasks.iter().find(|task| task.job == job)
    }

    /// A queue, unless it is empty and has dropped nothing.
    pub fn queue(&self, queue: Queue) -> Option<&QueueStatus> {
        self.queues.iter().find(|status| status.queue == queue)
    }
}

/// A position in a scan. Cursors compare in scan order: bucket, key, then newest version first.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScanCursor {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: String,
    /// The scan continues with the key's versions that are older than this.
    pub stamp: Stamp,
    /// The number of the key's versions that the scan has passed.
    pub passed: u32,
    /// The modification time of the last of those.
    pub modified_ms: Option<u64>,
}

impl ScanCursor {
    /// The position before all versions of a key. The empty key precedes the whole bucket.
    pub fn before(bucket: BucketId, key: impl Into<String>) -> Self {
        Self {
            bucket,
            key: key.into(),
            stamp: Stamp::new(u64::MAX),
            passed: 0,
            modified_ms: None,
        }
    }
}

impl Ord for ScanCursor {
    fn cmp(&self, other: &Self) -> Ordering {
        let within = |at: &Self| (Reverse(at.stamp), at.passed, at.modified_ms);
        (self.bucket, &self.key, within(self)).cmp(&(other.bucket, &other.key, within(other)))
    }
}

impl PartialOrd for ScanCursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Selects a page of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanQuery {
    /// The bucket.
    pub bucket: BucketId,
    /// Only keys that begin with this.
    pub prefix: String,
    /// Only versions after this position, which may be in another bucket or partition.
    pub after: Option<ScanCursor>,
    /// Maximum number of versions; clamped to between 1 and [`super::query::PAGE_MAX`].
    pub limit: u32,
    /// Unless it is 0, the scan may skip keys that have no inline blob of at least this many bytes.
    pub inline_min: u64,
}

/// A version and its position among the versions of its key. If the key changed between two pages,
/// the position may be stale; commands that depend on it check it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScannedVersion {
    /// The key.
    pub key: String,
    /// The record.
    pub record: ObjectRecord,
    /// Whether it is the newest of its key. It may be a delete marker.
    pub current: bool,
    /// The number of newer noncurrent versions, including delete markers.
    pub newer: u32,
    /// The modification time of its successor, in milliseconds of Unix time.
    pub superseded_ms: Option<u64>,
    /// Whether it is the oldest of its key.
    pub oldest: bool,
}

impl ScannedVersion {
    /// The position just after this version.
    pub fn cursor(&self, bucket: BucketId) -> ScanCursor {
        ScanCursor {
            bucket,
            key: self.key.clone(),
            stamp: self.record.stamp,
            passed: self.newer.saturating_add(if self.current { 1 } else { 2 }),
            modified_ms: Some(self.record.modified_ms),
        }
    }
}

/// One page of a scan. It is bounded in bytes and in skipped tombstones, so a short or empty page
/// can have a successor.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ScanPage {
    /// Versions and delete markers, by key, the newest of a key first.
    pub versions: Vec<ScannedVersion>,
    /// The next page's [`ScanQuery::after`]; `None` at the end of the bucket, prefix or partition.
    pub next: Option<ScanCursor>,
}

/// The storage class of a version or an upload, and the state of its restore.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClassAndRestore {
    /// The tier that the version was migrated to.
    pub tier: Option<RemoteId>,
    /// The temporary restore, if any.
    pub restore: Option<Restore>,
    /// The name in [`super::extension::Extensions::class`].
    pub local: Option<String>,
}

/// Client interface of the background work, from [`super::MetadataClient::work`].
///
/// Reads are linearizable within a partition.
#[async_trait]
pub trait WorkClient: Send + Sync + 'static {
    /// Returns the status of all partitions in key order. Their ranges have no gaps, even during a
    /// split, but each is read at its own point in time.
    async fn status(&self) -> Result<Vec<WorkStatus>>;

    /// Returns a hash that changes within about a second after a queue or the set of partitions
    /// does, at the cost of one request. `None` if it is unknown.
    async fn queues_hash(&self) -> Result<Option<u64>>;

    /// Returns the status of one partition.
    async fn partition_status(&self, partition: PartitionId) -> Result<WorkStatus>;

    /// Changes a task, at most once per call. `Ok` means that the outcome is committed. After
    /// [`MetadataError::UnknownOutcome`], the change may still take effect.
    async fn task(&self, partition: PartitionId, job: JobId, op: TaskOp) -> Result<Outcome>;

    /// Proposes a command of the move journal. `Ok` means that the outcome is committed. Requires
    /// level 3.
    async fn journal(&self, partition: PartitionId, op: JournalOp) -> Result<Outcome>;

    /// Leaves at least `count` stamps unused in every partition.
    async fn skip_stamps(&self, count: u64) -> Result<()>;

    /// Returns a queue's entries with sequence numbers above `after`, in order: at most `limit`,
    /// [`super::query::PAGE_MAX`] and about 1 MiB. Only an empty result means that none remain.
    async fn outbox(
        &self,
        partition: PartitionId,
        queue: Queue,
        after: u64,
        limit: u32,
    ) -> Result<Vec<OutboxEntry>>;

    /// Returns a page of the versions in the partition's current range. A split shortens that range
    /// silently; the scan's task learns of it by losing its lease.
    async fn scan(&self, partition: PartitionId, query: ScanQuery) -> Result<ScanPage>;

    /// Returns the next matches of a search, from one or more partitions. The pages of a search
    /// cover every key exactly once, whatever splits happen between them.
    async fn search(&self, query: SearchQuery) -> Result<SearchPage>;

    /// Returns up to `limit` of a bucket's staging uploads in the partition, in key order.
    async fn staging(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        limit: u32,
    ) -> Result<Vec<ListedUpload>>;

    /// Returns the class and restore of each version or upload, in order. One that no longer exists
    /// has neither.
    async fn classes(
        &self,
        bucket: BucketId,
        versions: Vec<(String, OwnedBy)>,
    ) -> Result<Vec<ClassAndRestore>>;
}
