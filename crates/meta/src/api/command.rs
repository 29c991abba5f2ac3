//! Partition commands and the state machine's replies.
//!
//! A command has the same encoding ([`super::encoding`]) on the wire and in the Raft log. Range,
//! epoch and bucket revision are checked during apply (PROTOCOLS 5).

use bytes::Bytes;
use enfilade_placement::{
    BlobId, BucketId, Epoch, IntentId, PartitionId, RequestId, Stamp, UploadId,
};
use serde::{Deserialize, Serialize};

use super::encoding::bytes_field;
use super::extension::{Amendment, Extensions};
use super::garbage::GarbageAck;
use super::journal::JournalOp;
use super::key::RowPrefix;
use super::level::Level;
use super::record::{
    Attributes, Blob, Checksum, ChecksumAlgorithm, ChecksumScope, Extent, ObjectRecord, PartRecord,
    VersionId,
};
use super::work::{JobId, Message, TaskOp};

/// Partition time in milliseconds: the monotonic time accumulated by the group's leaders (PROTOCOLS
/// 3). Not a wall clock.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct GroupTime(pub u64);

/// A gateway's write request to the partition that owns a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteRequest {
    /// Idempotency id: the blob id for blob writes, otherwise random.
    pub request: RequestId,
    /// The bucket.
    pub bucket: BucketId,
    /// The revision of the bucket that the gateway acted on (PROTOCOLS 6).
    pub revision: u64,
    /// The key.
    pub key: String,
    /// The operation.
    pub op: KeyOp,
}

/// A command in a partition's Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionEnvelope {
    /// Idempotency id. For one hour, retries return the first result (PROTOCOLS 2).
    pub request: RequestId,
    /// The command is refused once partition time has passed this deadline.
    pub deadline: GroupTime,
    /// The range epoch known to the proposer.
    pub epoch: Epoch,
    /// The command.
    pub command: PartitionCommand,
}

/// A command of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionCommand {
    /// A single-key operation.
    Key {
        /// The bucket.
        bucket: BucketId,
        /// The revision of the bucket that the proposer acted on.
        revision: u64,
        /// The key.
        key: String,
        /// The operation.
        op: KeyOp,
    },
    /// Updates a bucket's settings to a revision (PROTOCOLS 6).
    Bucket {
        /// The bucket.
        bucket: BucketId,
        /// The new revision; an older one is refused.
        revision: u64,
        /// The new versioning mode.
        versioning: Versioning,
        /// Whether further writes to the bucket are refused.
        fenced: bool,
        /// Whether to abort the bucket's open uploads, ahead of its deletion.
        abort_uploads: bool,
    },
    /// Acknowledges dead blobs that members have dropped.
    AckGarbage(Vec<GarbageAck>),
    /// Advances partition time; proposed by the leader.
    Tick {
        /// Monotonic time since the leader's last tick or its election, in milliseconds.
        elapsed_ms: u64,
    },
    /// Proposed by the leader before it carries out a membership change ordered by the root group.
    /// Afterwards no leader acts on an earlier change (PROTOCOLS 1).
    Replicas {
        /// The change.
        change: IntentId,
    },
    /// Starts a split ordered by the root group; proposed by the leader (PROTOCOLS 5).
    Divide {
        /// The split.
        split: IntentId,
        /// The new partition.
        child: PartitionId,
        /// The first row key of the child.
        at: RowPrefix,
    },
    /// Copies the next batch of side rows to the child; proposed by the leader.
    CopyForChild {
        /// The split.
        split: IntentId,
    },
    /// Transfers the range to the child once copying is complete; proposed by the leader.
    Split {
        /// The split.
        split: IntentId,
    },
    /// Changes this partition's task of a background job.
    Task {
        /// The job.
        job: JobId,
        /// The change.
        op: TaskOp,
    },
    /// Acknowledges or replays entries of the move journal (PROTOCOLS 9).
    Journal(JournalOp),
    /// Leaves this many stamps unused, so that a copied cluster issues none that its original does
    /// (PROTOCOLS 4). A repetition only skips more.
    SkipStamps(u64),
    /// From now on, stores the results of single-key commands without the key, so that a delete
    /// frees more than it takes (PROTOCOLS 8); proposed by the leader. Needs level 5.
    ShortenResults,
}

impl PartitionCommand {
    /// The minimum cluster level at which the command may be proposed (PROTOCOLS 10).
    pub const fn since(&self) -> Level {
        match self {
            Self::ShortenResults => Level::FIFTH,
            _ => Level::FLOOR,
        }
    }
}

/// A bucket's versioning mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Versioning {
    /// Never enabled: an overwrite replaces.
    #[default]
    Off,
    /// Every write creates a version.
    Enabled,
    /// Previously enabled: writes replace the `null` version.
    Suspended,
}

/// Preconditions on the current state of a key, evaluated during apply.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Conditions {
    /// `If-Match`: the current ETag must be among these.
    pub if_match: Option<ETags>,
    /// `If-None-Match`: the current ETag must not be among these.
    pub if_none_match: Option<ETags>,
}

/// The ETags that a precondition matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ETags {
    /// `*`: any object.
    Any,
    /// ETags, without quotes.
    These(Vec<String>),
    /// In `If-Match` of a write or a delete: the key's newest version, which may be a delete
    /// marker, has this stamp.
    Newest(Stamp),
}

/// An object to write, as prepared by the gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewObject {
    /// Its ETag, without quotes.
    pub etag: String,
    /// Wall time of the gateway, in milliseconds of Unix time.
    pub modified_ms: u64,
    /// Client-supplied attributes.
    pub attributes: Attributes,
    /// The checksum requested by the client.
    pub checksum: Option<Checksum>,
    /// The object's data.
    pub blob: Blob,
    /// The data itself if `blob.place` is inline; otherwise empty.
    #[serde(with = "bytes_field")]
    pub inline: Bytes,
}

/// An operation on a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyOp {
    /// Writes an object. A copy is also a put, with its own blob (PROTOCOLS 19).
    Put {
        /// The object.
        object: NewObject,
        /// Conditions on the key.
        conditions: Conditions,
    },
    /// Deletes the object, or writes a delete marker, or deletes one version.
    Delete {
        /// The version to delete permanently. `None` deletes the key according to the bucket's
        /// versioning mode.
        version: Option<VersionId>,
        /// Conditions on the key.
        conditions: Conditions,
        /// Wall time of the gateway, in milliseconds of Unix time, for a marker.
        modified_ms: u64,
    },
    /// Opens a multipart upload.
    CreateUpload {
        /// Its id.
        upload: UploadId,
        /// Wall time of the gateway, in milliseconds of Unix time.
        created_ms: u64,
        /// Client-supplied attributes of the final object.
        attributes: Attributes,
        /// The checksum that parts must carry.
        checksum: Option<(ChecksumAlgorithm, ChecksumScope)>,
    },
    /// Writes or replaces a part.
    PutPart {
        /// The upload.
        upload: UploadId,
        /// The part.
        part: PartRecord,
        /// The data itself if the part's blob is inline; otherwise empty.
        #[serde(with = "bytes_field")]
        inline: Bytes,
    },
    /// Assembles an upload's parts into an object. Retries return the same result for 7 days.
    CompleteUpload {
        /// The upload.
        upload: UploadId,
        /// The parts listed by the client, in order.
        parts: Vec<ChosenPart>,
        /// The ETag derived from the parts, without quotes.
        etag: String,
        /// The checksum derived from the parts.
        checksum: Option<Checksum>,
        /// Wall time of the gateway, in milliseconds of Unix time.
        modified_ms: u64,
        /// Conditions on the key.
        conditions: Conditions,
    },
    /// Drops an upload and its parts.
    AbortUpload {
        /// The upload.
        upload: UploadId,
    },
    /// Condemns an unreferenced blob, or reports that it is referenced (PROTOCOLS 19).
    Condemn {
        /// The blob.
        blob: BlobId,
    },
    /// A `Put`, `CreateUpload`, `PutPart`, `CompleteUpload` or `Delete` of a key with extensions.
    /// Those of a completion are merged over the upload's. Those of a deletion go to its marker, if
    /// any. A part takes only its compression, which otherwise only a `Put` takes.
    Extended {
        /// The operation.
        op: Box<KeyOp>,
        /// The extensions of the object or upload.
        extensions: Extensions,
    },
    /// Changes a version's metadata in place.
    Amend {
        /// The version.
        stamp: Stamp,
        /// The revision of the version that the proposer read.
        revision: u64,
        /// Wall time of the gateway, in milliseconds of Unix time.
        at_ms: u64,
        /// The change.
        change: Amendment,
    },
    /// Deletes one version despite retention in governance mode. Compliance mode and legal holds
    /// still protect it.
    DeleteBypassingGovernance {
        /// The version.
        version: VersionId,
        /// Conditions on the key.
        conditions: Conditions,
        /// Wall time of the gateway, in milliseconds of Unix time.
        modified_ms: u64,
    },
    /// Deletes a version on behalf of a lifecycle rule, if it is unchanged, still in its position,
    /// and not awaiting replication.
    Expire {
        /// The version.
        stamp: Stamp,
        /// The revision of the version that the proposer read.
        revision: u64,
        /// Wall time of the gateway, in milliseconds of Unix time.
        at_ms: u64,
        /// The position that made the rule apply.
        position: Position,
    },
    /// Creates a version without local bytes, keeping its ETag, time and parts.
    Import {
        /// The version; see [`ObjectRecord::into_remote`].
        record: Box<ObjectRecord>,
        /// Its place among the key's versions.
        placement: ImportAs,
    },
    /// An operation of a background job, which is refused once the job's lease has moved on.
    Fenced {
        /// The job.
        job: JobId,
        /// The fence of the job's task in the key's partition. `None` requires that task to be
        /// unfinished.
        fence: Option<u64>,
        /// The operation; not itself `Fenced`.
        op: Box<KeyOp>,
    },
    /// An operation that queues messages in the outbox if it writes, amends or deletes a version.
    Publish {
        /// The operation; neither `Fenced` nor `Publish`.
        op: Box<KeyOp>,
        /// The messages.
        messages: Vec<Message>,
    },
}

/// The position of an expiring version among the versions of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Position {
    /// The current object. It expires as by a DELETE without a version id.
    Current,
    /// A noncurrent object or delete marker.
    Noncurrent {
        /// The minimum number of newer noncurrent versions, including delete markers.
        newer: u32,
        /// The latest modification time of the next newer version, in milliseconds of Unix time.
        /// A version that has been current again since the scan must not expire.
        superseded_by_ms: u64,
    },
    /// A delete marker that is the key's only version.
    LoneMarker,
}

/// The place of an imported version among the versions of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ImportAs {
    /// The version gets a new stamp, as in a PUT. Nothing changes if a version of the key has the
    /// same source copy, ETag and length.
    Newest,
    /// The version keeps its stamp, so a key's versions can be imported repeatedly and in any
    /// order. An existing version gains the copies, and the newest `null` version wins. A conflict
    /// with data that the cluster wrote itself is refused as a failed precondition.
    Original {
        /// Whether the version was current. If the newest imported version was not, a placeholder
        /// delete marker covers it.
        current: bool,
    },
}

impl KeyOp {
    /// Adds extensions. Without any, the operation is unchanged.
    #[must_use]
    pub fn with(self, added: Extensions) -> Self {
        match self {
            op if added.is_empty() => op,
            Self::Extended { op, mut extensions } => {
                extensions.merge(&added);
                Self::Extended { op, extensions }
            }
            Self::Fenced { job, fence, op } => Self::Fenced {
                job,
                fence,
                op: Box::new(op.with(added)),
            },
            Self::Publish { op, messages } => Self::Publish {
                op: Box::new(op.with(added)),
                messages,
            },
            op => Self::Extended {
                op: Box::new(op),
                extensions: added,
            },
        }
    }

    /// Adds messages. Without any, the operation is unchanged.
    #[must_use]
    pub fn publishing(self, added: Vec<Message>) -> Self {
        match self {
            op if added.is_empty() => op,
            Self::Fenced { job, fence, op } => Self::Fenced {
                job,
                fence,
                op: Box::new(op.publishing(added)),
            },
            Self::Publish { op, mut messages } => {
                messages.extend(added);
                Self::Publish { op, messages }
            }
            op => Self::Publish {
                op: Box::new(op),
                messages: added,
            },
        }
    }

    /// The operation without its fence, messages and extensions.
    pub fn base(&self) -> &Self {
        match self {
            Self::Extended { op, .. } | Self::Fenced { op, .. } | Self::Publish { op, .. } => {
                op.base()
            }
            op => op,
        }
    }

    /// The stamp that [`ETags::Newest`] demands.
    pub(crate) fn expected_newest(&self) -> Option<Stamp> {
        let (Self::Put { conditions, .. }
        | Self::Delete { conditions, .. }
        | Self::CompleteUpload { conditions, .. }) = self.base()
        else {
            return None;
        };
        match conditions.if_match {
            Some(ETags::Newest(stamp)) => Some(stamp),
            _ => None,
        }
    }
}

/// A part listed in a `CompleteMultipartUpload` request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChosenPart {
    /// Its number.
    pub number: u16,
    /// The expected ETag, without quotes.
    pub etag: String,
    /// The expected checksum value, if the client supplied one.
    pub checksum: Option<String>,
}

/// The result of a committed command.
pub type Outcome = Result<KeyReply, Refusal>;

/// The reply to a successful command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyReply {
    /// The object was written.
    Put {
        /// Its version.
        stamp: Stamp,
        /// Whether the bucket is versioned, so that the client receives the version id.
        versioned: bool,
    },
    /// The key or version was deleted, or did not exist.
    Deleted {
        /// The delete marker that was written or deleted.
        marker: Option<Stamp>,
        /// Whether the key or version existed.
        existed: bool,
    },
    /// The upload is open.
    UploadCreated,
    /// The part was written.
    PartPut,
    /// The object was assembled.
    Completed {
        /// Its version.
        stamp: Stamp,
        /// Whether the bucket is versioned.
        versioned: bool,
        /// Its ETag, without quotes.
        etag: String,
        /// Its checksum.
        checksum: Option<Checksum>,
        /// Its size in bytes.
        len: u64,
    },
    /// The upload and its parts were removed.
    UploadAborted,
    /// The blob is referenced: only fragments outside these extents may be dropped.
    Referenced(Vec<Extent>),
    /// The blob is condemned: its fragments may be dropped.
    Condemned,
    /// Success without a payload: bucket settings, garbage acks, ticks.
    Done,
    /// This command transferred part of the range and created the child (PROTOCOLS 5).
    Split {
        /// The new partition.
        child: PartitionId,
    },
}

/// Why the state machine refused a command. Committed and final: the command changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// A precondition failed (412).
    #[error("a precondition on the key failed")]
    PreconditionFailed,
    /// `If-Match` on a key that has no object (404).
    #[error("the key does not exist")]
    NoSuchKey,
    /// No such upload: never created, aborted, or completed more than 7 days ago (404).
    #[error("the multipart upload does not exist")]
    NoSuchUpload,
    /// A listed part is missing, or its ETag or checksum differs (400).
    #[error("part {0} is missing, or its ETag or checksum does not match")]
    InvalidPart(u16),
    /// The part list is empty or not in ascending order (400).
    #[error("the parts are not in ascending order")]
    InvalidPartOrder,
    /// A part other than the last is smaller than 5 MiB (400).
    #[error("part {0} is too small")]
    PartTooSmall(u16),
    /// The version is retained or on legal hold (403).
    #[error("the version is locked")]
    Locked,
    /// The blob was condemned while the request was in flight (503; the client starts over).
    #[error("the blob was condemned")]
    BlobCondemned,
    /// Another record already references the blob: a bug in the proposer (500).
    #[error("the blob is already referenced")]
    BlobReferenced,
    /// The deadline has passed: the command was not and will not be applied (503).
    #[error("the request's deadline has passed")]
    Expired,
    /// The bucket is fenced: it is being deleted (404 or 503).
    #[error("the bucket is being deleted")]
    BucketFenced,
    /// The gateway acted on an older bucket revision: refresh and retry with a new id.
    #[error("stale bucket settings: the current revision is {0}")]
    StaleRevision(u64),
    /// The key is outside the partition's range, or the epoch is stale: refresh the route and
    /// retry.
    #[error("the route is stale: the partition's epoch is {0}")]
    StaleRoute(Epoch),
    /// The version was amended, replaced or deleted since it was read: read it again.
    #[error("the version has changed")]
    StaleVersion,
    /// The operation takes no extensions, would add or remove the encryption of existing data, or
    /// does not fit the version's residency: a bug in the proposer (500).
    #[error("the extensions do not fit the operation or the stored data")]
    InvalidExtension,
    /// The task was claimed by another worker, split, closed or removed: stop working on it.
    #[error("the lease of the job's task was lost")]
    LeaseLost,
    /// The change would remove the last copy, or a required one: make a verified copy first.
    #[error("the version would lose its last copy or a required copy")]
    LastCopy,
    /// The version cannot expire until it has been replicated.
    #[error("the version is awaiting replication")]
    ReplicationPending,
}
