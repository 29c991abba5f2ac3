//! Row keys of a partition. This is a stable format: existing rows must stay readable.
//!
//! Numbers are big endian. `row` is [`crate::api::key::ObjectKey::row_prefix`]; a bucket's `row` is
//! its id. Keys of keyed tables start with `row` and contain no group id, so a split moves none of
//! them (PROTOCOLS 5). Keys of [`Table::Side`](crate::rows::Table::Side) start with the group and a
//! kind. Side rows of an object key have `row` next (or in their value, where noted), so that a
//! split can divide them.

use enfilade_digest::crc::{CrcAlgorithm, checksum};
use enfilade_placement::{BlobId, BucketId, PartitionId, RequestId, Stamp, UploadId, VolumeId};

use crate::api::command::GroupTime;
use crate::api::key::RowPrefix;
use crate::api::residency::RemoteId;
use crate::api::work::{JobId, Queue};
use crate::typed::{Span, starting_with};

/// `row`: the latest version, in `Latest`.
pub(super) fn latest(row: &RowPrefix) -> Vec<u8> {
    row.as_bytes().to_vec()
}

/// `row`: the stamp of the `null` version, in `Nulls`.
pub(super) fn null(row: &RowPrefix) -> Vec<u8> {
    row.as_bytes().to_vec()
}

/// Decodes the stamp that follows `row` in a key of `Versions`.
pub(super) fn stamp(rest: &[u8]) -> Option<Stamp> {
    let inverted = u64::from_be_bytes(rest.try_into().ok()?);
    Some(Stamp::new(!inverted))
}

/// `row, !stamp (8)`: a version in `Versions`, newest first.
pub(super) fn version(row: &RowPrefix, stamp: Stamp) -> Vec<u8> {
    row.with(&(!stamp.get()).to_be_bytes())
}

/// `row, blob (16)`: an inline blob in `Inline`, a reference in `Blobs`.
pub(super) fn blob(row: &RowPrefix, blob: BlobId) -> Vec<u8> {
    row.with(&blob.to_bytes())
}

/// `row, stamp (8), offset (8)`: blobs of a record from that offset on, in `Content`.
pub(super) fn content(row: &RowPrefix, stamp: Stamp, offset: u64) -> Vec<u8> {
    let mut key = row.with(&stamp.get().to_be_bytes());
    key.extend_from_slice(&offset.to_be_bytes());
    key
}

/// The offset that a key of `Content` ends with.
pub(super) fn content_offset(key: &[u8]) -> Option<u64> {
    key.last_chunk().map(|offset| u64::from_be_bytes(*offset))
}

/// All rows of `Content` of one record.
pub(super) fn all_content(row: &RowPrefix, stamp: Stamp) -> Span {
    starting_with(row.with(&stamp.get().to_be_bytes()))
}

/// `row, upload (16)`: an upload in `Uploads`.
pub(super) fn upload(row: &RowPrefix, upload: UploadId) -> Vec<u8> {
    row.with(&upload.to_bytes())
}

/// `row, upload (16), number (2)`: a part in `Parts`.
pub(super) fn part(row: &RowPrefix, upload: UploadId, number: u16) -> Vec<u8> {
    let mut key = row.with(&upload.to_bytes());
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// All rows of `Parts` of one upload.
pub(super) fn all_parts(row: &RowPrefix, upload: UploadId) -> Span {
    starting_with(row.with(&upload.to_bytes()))
}

/// All rows that begin with `row`.
pub(super) fn all_of(row: &RowPrefix) -> Span {
    starting_with(row.as_bytes().to_vec())
}

/// The kinds of side rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Kind {
    /// Singleton: the range and its epoch.
    Range = 1,
    /// Singleton: partition time and the expiry cursor.
    Clock = 2,
    /// Singleton: the last allocated stamp.
    Stamp = 3,
    /// Singleton: the last allocated garbage sequence number.
    Sequence = 4,
    /// `bucket (8)`: a bucket's settings.
    Bucket = 5,
    /// `row, request (16)`: the result of a request.
    Result = 6,
    /// `row, blob (16)`: a condemned blob.
    Condemned = 7,
    /// `row, upload (16)`: the result of a completed upload.
    Completed = 8,
    /// `until (8)`, then the key, without the group, of a side row that expires when partition time
    /// has passed `until`. No value.
    Expiry = 9,
    /// `volume (8), sequence (8)`: a dead blob; `row` is in the value.
    Garbage = 10,
    /// `volume (8), member (1)`: the sequence number up to which the member has acked everything.
    Floor = 11,
    /// `bucket (8)`: its uploads are being aborted. No value.
    Aborting = 12,
    /// `bucket (8)`: its usage counters. They stay with the parent in a split, so only sums over a
    /// bucket's partitions are meaningful.
    Usage = 13,
    /// Singleton: the latest membership change that a leader acted on.
    Replicas = 14,
    /// Singleton: the progress of a split.
    Division = 15,
    /// `row, stamp (8)`: a deleted version retained for in-flight reads.
    Remains = 16,
    /// `job (8)`: a task. Level 2, like all following kinds.
    Task = 17,
    /// Singleton: the last allocated sequence number of the outbox.
    OutboxSequence = 18,
    /// `queue (9)`: a queue's length and floor.
    Queue = 19,
    /// `queue (9), sequence (8)`: an entry of a queue.
    Entry = 20,
    /// `remote (8)`: the counters of its copies, which stay with the parent in a split.
    Remote = 21,
    /// Singleton: the progress of the move journal. Level 3, like the following kind.
    Journal = 30,
    /// `row, stamp (8)`: the entry of the move journal that a version got after a restore. It
    /// expires, and stays with the parent in a split.
    Replayed = 31,
    /// Singleton: single-key commands store a `ShortResult`, and the last `Result` of one expires
    /// by this time. Level 5, like the following kind.
    Shortened = 32,
    /// `request (16), CRC-32C of row (4)`: the result of a single-key request. A split gives the
    /// child a copy of each.
    ShortResult = 33,
}

/// The keys of a group's side rows.
#[derive(Debug, Clone, Copy)]
pub struct Side(PartitionId);

impl Side {
    pub(super) const fn new(group: PartitionId) -> Self {
        Self(group)
    }

    /// The group.
    pub(super) const fn group(self) -> PartitionId {
        self.0
    }

    fn key(self, kind: Kind, rest: &[&[u8]]) -> Vec<u8> {
        let mut key = Vec::with_capacity(5 + rest.iter().map(|part| part.len()).sum::<usize>());
        key.extend_from_slice(&self.0.get().to_be_bytes());
        key.push(kind as u8);
        for part in rest {
            key.extend_from_slice(part);
        }
        key
    }

    /// The key of a singleton row.
    pub(super) fn single(self, kind: Kind) -> Vec<u8> {
        self.key(kind, &[])
    }

    /// All rows of a kind.
    pub(super) fn all(self, kind: Kind) -> Span {
        starting_with(self.key(kind, &[]))
    }

    /// All rows of a kind keyed by object, starting at `row`.
    pub(super) fn of_kind_from(self, kind: Kind, row: &RowPrefix) -> Span {
        let (_, end) = self.all(kind);
        (self.key(kind, &[row.as_bytes()]), end)
    }

    /// Translates another group's side key to this group.
    pub(super) fn of(self, key: &[u8]) -> Vec<u8> {
        let rest = key.get(4..).unwrap_or_default();
        [&self.0.get().to_be_bytes(), rest].concat()
    }

    /// A row of a bucket.
    pub(super) fn bucket(self, kind: Kind, bucket: BucketId) -> Vec<u8> {
        self.key(kind, &[&bucket.get().to_be_bytes()])
    }

    /// The result of a request.
    pub(super) fn result(self, row: &RowPrefix, request: RequestId) -> Vec<u8> {
        self.key(Kind::Result, &[row.as_bytes(), &request.to_bytes()])
    }

    /// The result of a single-key request, in a size that does not depend on the key.
    pub(super) fn short_result(self, row: &RowPrefix, request: RequestId) -> Vec<u8> {
        let sum = checksum(CrcAlgorithm::Crc32Iscsi, row.as_bytes()).to_be_bytes();
        self.key(Kind::ShortResult, &[&request.to_bytes(), &sum[4..]])
    }

    /// A condemned blob.
    pub(super) fn condemned(self, row: &RowPrefix, blob: BlobId) -> Vec<u8> {
        self.key(Kind::Condemned, &[row.as_bytes(), &blob.to_bytes()])
    }

    /// The result of a completed upload.
    pub(super) fn completed(self, row: &RowPrefix, upload: UploadId) -> Vec<u8> {
        self.key(Kind::Completed, &[row.as_bytes(), &upload.to_bytes()])
    }

    /// A deleted version retained for in-flight reads.
    pub(super) fn remains(self, row: &RowPrefix, stamp: Stamp) -> Vec<u8> {
        self.key(Kind::Remains, &[row.as_bytes(), &stamp.get().to_be_bytes()])
    }

    /// The entry of the move journal that a version got.
    pub(super) fn replayed(self, row: &RowPrefix, stamp: Stamp) -> Vec<u8> {
        self.key(
            Kind::Replayed,
            &[row.as_bytes(), &stamp.get().to_be_bytes()],
        )
    }

    /// Decodes a key of [`Kind::Remains`]; `None` for other kinds.
    pub(super) fn remains_of(key: &[u8]) -> Option<(RowPrefix, Stamp)> {
        let (kind, rest) = key.get(4..)?.split_first()?;
        let (row, stamp) = rest.split_last_chunk::<8>()?;
        let version = || {
            let row = RowPrefix::from_bytes(row.to_vec());
            (row, Stamp::new(u64::from_be_bytes(*stamp)))
        };
        (*kind == Kind::Remains as u8).then(version)
    }

    /// The entry that expires `target` after `until`.
    pub(super) fn expiry(self, until: GroupTime, target: &[u8]) -> Vec<u8> {
        let target = target.get(4..).unwrap_or_default();
        self.key(Kind::Expiry, &[&until.0.to_be_bytes(), target])
    }

    /// The expiry entries from `from` up to, but excluding, `now`.
    pub(super) fn expired(self, from: GroupTime, now: GroupTime) -> Span {
        let first = self.key(Kind::Expiry, &[&from.0.to_be_bytes()]);
        (first, Some(self.key(Kind::Expiry, &[&now.0.to_be_bytes()])))
    }

    /// Decodes an expiry entry into its time and target row key.
    pub(super) fn expiry_target(self, entry: &[u8]) -> Option<(GroupTime, Vec<u8>)> {
        let (until, target) = entry.get(5..)?.split_first_chunk::<8>()?;
        let group = self.0.get().to_be_bytes();
        Some((
            GroupTime(u64::from_be_bytes(*until)),
            [&group, target].concat(),
        ))
    }

    /// A dead blob.
    pub(super) fn garbage(self, volume: VolumeId, sequence: u64) -> Vec<u8> {
        let volume = volume.get().to_be_bytes();
        self.key(Kind::Garbage, &[&volume, &sequence.to_be_bytes()])
    }

    /// The dead blobs of a volume with sequence numbers above `floor`.
    pub(super) fn garbage_after(self, volume: VolumeId, floor: u64) -> Span {
        let (_, end) = starting_with(self.key(Kind::Garbage, &[&volume.get().to_be_bytes()]));
        (self.garbage(volume, floor.saturating_add(1)), end)
    }

    /// The volume and number in the key of a dead blob.
    pub(super) fn garbage_id(key: &[u8]) -> Option<(VolumeId, u64)> {
        let (volume, sequence) = key.get(5..)?.split_first_chunk::<8>()?;
        let volume = VolumeId::new(u64::from_be_bytes(*volume));
        Some((volume, u64::from_be_bytes(sequence.try_into().ok()?)))
    }

    /// The sequence number up to which a member has acked everything.
    pub(super) fn floor(self, volume: VolumeId, member: u8) -> Vec<u8> {
        self.key(Kind::Floor, &[&volume.get().to_be_bytes(), &[member]])
    }

    /// The floors of all members of a volume.
    pub(super) fn floors(self, volume: VolumeId) -> Span {
        starting_with(self.key(Kind::Floor, &[&volume.get().to_be_bytes()]))
    }

    /// A job's task.
    pub(super) fn task(self, job: JobId) -> Vec<u8> {
        self.key(Kind::Task, &[&job.0.to_be_bytes()])
    }

    /// A queue's length and floor.
    pub(super) fn queue(self, queue: Queue) -> Vec<u8> {
        self.key(Kind::Queue, &[&queue_id(queue)])
    }

    /// An entry of a queue.
    pub(super) fn entry(self, queue: Queue, sequence: u64) -> Vec<u8> {
        self.key(Kind::Entry, &[&queue_id(queue), &sequence.to_be_bytes()])
    }

    /// The entries of a queue with sequence numbers above `floor`.
    pub(super) fn entries_after(self, queue: Queue, floor: u64) -> Span {
        let (_, end) = starting_with(self.key(Kind::Entry, &[&queue_id(queue)]));
        (self.entry(queue, floor.saturating_add(1)), end)
    }

    /// The counters of a remote.
    pub(super) fn remote(self, remote: RemoteId) -> Vec<u8> {
        self.key(Kind::Remote, &[&remote.0.to_be_bytes()])
    }
}

/// `kind (1), remote or NAS volume (8)`; the latter is 0 for a queue without one.
fn queue_id(queue: Queue) -> [u8; 9] {
    let mut id = [0; 9];
    id[0] = match queue {
        Queue::Manifests(_) => 1,
        Queue::Garbage(_) => 2,
        Queue::Replication(_) => 3,
        Queue::Notifications(_) => 4,
        Queue::Placement => 5,
        Queue::Recalls => 6,
        Queue::Reencoding => 7,
        Queue::Extraction => 8,
        Queue::ExtractionRetries => 9,
        Queue::Moves => 20,
        Queue::Changes(_) => 21,
    };
    let reader = match queue {
        Queue::Changes(volume) => volume,
        _ => queue.remote().map_or(0, |remote| remote.0),
    };
    id[1..].copy_from_slice(&reader.to_be_bytes());
    id
}
