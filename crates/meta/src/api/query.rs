//! Read requests to partitions, and their responses.

use bytes::Bytes;
use enfilade_placement::{EnclosureId, Epoch, PartitionId, Stamp, UploadId};
use serde::{Deserialize, Serialize};

use super::encoding::bytes_field;
use super::extension::Compressed;
use super::record::{
    Attributes, Blob, ChecksumAlgorithm, ChecksumScope, ObjectRecord, PartRecord, VersionKind,
};

/// Maximum number of entries in a page.
pub const PAGE_MAX: u32 = 1000;

/// An object's record, with its data if that is a single inline blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchedObject {
    /// The record.
    pub record: ObjectRecord,
    /// The object's bytes, when its content is exactly one inline blob; else empty.
    #[serde(with = "bytes_field")]
    pub inline: Bytes,
}

/// A blob and its offset in the object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobAt {
    /// Offset of the blob's first byte in the object.
    pub offset: u64,
    /// The blob.
    pub blob: Blob,
}

/// Which keys to list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListQuery {
    /// Only keys that begin with this.
    pub prefix: String,
    /// Keys that are equal up to the first delimiter after the prefix are folded into one common
    /// prefix.
    pub delimiter: Option<String>,
    /// Only keys and common prefixes after this one, in byte order. If it is a common prefix, all
    /// keys under it are skipped.
    pub after: Option<String>,
    /// The previous page ended early at the key `after`, whose common prefix is not yet listed.
    pub inside: bool,
    /// Maximum number of entries, 0 to [`PAGE_MAX`].
    pub limit: u32,
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListPage {
    /// Keys and common prefixes, merged in byte order.
    pub entries: Vec<ListEntry>,
    /// The next page's [`ListQuery::after`]; `None` at the end. A short or empty page can have a
    /// successor: a page ends early after skipping many deleted keys.
    pub next: Option<String>,
    /// The next page's [`ListQuery::inside`].
    pub inside: bool,
}

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListEntry {
    /// A key with an object.
    Object(ListedObject),
    /// A common prefix, including the delimiter.
    Prefix(String),
}

/// An object in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedObject {
    /// Its key.
    pub key: String,
    /// Its version.
    pub stamp: Stamp,
    /// Size in bytes.
    pub len: u64,
    /// ETag, without quotes.
    pub etag: String,
    /// Last modified, in milliseconds of Unix time.
    pub modified_ms: u64,
    /// The checksum that it was stored with.
    pub checksum: Option<(ChecksumAlgorithm, ChecksumScope)>,
}

/// Which versions to list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VersionsQuery {
    /// Only of keys that begin with this.
    pub prefix: String,
    /// Folds as in [`ListQuery`].
    pub delimiter: Option<String>,
    /// Only entries after this key or common prefix. With a stamp: after that version of the key,
    /// even if the key folds into a prefix that is not yet listed.
    pub after: Option<(String, Option<Stamp>)>,
    /// Maximum number of entries, 0 to [`PAGE_MAX`].
    pub limit: u32,
}

/// One page of versions. Like a [`ListPage`], it may be short.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VersionsPage {
    /// Versions and delete markers, by key, the newest of a key first.
    pub versions: Vec<ListedVersion>,
    /// Common prefixes.
    pub prefixes: Vec<String>,
    /// Where the next page begins; none at the end.
    pub next: Option<(String, Option<Stamp>)>,
}

/// A version in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedVersion {
    /// The object, or the delete marker with the fields that it has.
    pub object: ListedObject,
    /// Whether its S3 version id is `null`.
    pub null_version: bool,
    /// Whether it is the current version of its key.
    pub current: bool,
    /// Object or delete marker.
    pub kind: VersionKind,
}

/// A bucket's usage counters. After a split, one partition's share may be negative; only the sum
/// over the bucket's partitions is meaningful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Keys with an object.
    pub objects: i64,
    /// Bytes of those objects.
    pub bytes: i64,
    /// Noncurrent object versions, including those under a delete marker.
    pub older: i64,
    /// Bytes of the noncurrent versions.
    pub older_bytes: i64,
    /// Delete markers.
    pub markers: i64,
    /// Open uploads.
    pub uploads: i64,
    /// Their parts.
    pub parts: i64,
    /// Bytes of those parts.
    pub part_bytes: i64,
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, more: Self) {
        self.objects += more.objects;
        // Imported sizes are claims of other systems, and an overflow must not stop a replica.
        self.bytes = self.bytes.wrapping_add(more.bytes);
        self.older += more.older;
        self.older_bytes = self.older_bytes.wrapping_add(more.older_bytes);
        self.markers += more.markers;
        self.uploads += more.uploads;
        self.parts += more.parts;
        self.part_bytes += more.part_bytes;
    }
}

/// Which uploads to list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UploadsQuery {
    /// Only of keys that begin with this.
    pub prefix: String,
    /// Folds as in [`ListQuery`].
    pub delimiter: Option<String>,
    /// Only entries after this key or common prefix. With an upload id: after that upload of the
    /// key, even if the key folds into a prefix that is not yet listed.
    pub after: Option<(String, Option<UploadId>)>,
    /// Maximum number of entries, 0 to [`PAGE_MAX`].
    pub limit: u32,
}

/// One page of uploads. Like a [`ListPage`], it may be short.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct UploadsPage {
    /// Uploads, by key, then id.
    pub uploads: Vec<ListedUpload>,
    /// Common prefixes.
    pub prefixes: Vec<String>,
    /// Where the next page begins; none at the end.
    pub next: Option<(String, Option<UploadId>)>,
}

/// An upload in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedUpload {
    /// Its key.
    pub key: String,
    /// Its id.
    pub upload: UploadId,
    /// When it was created, in milliseconds of Unix time.
    pub created_ms: u64,
    /// The checksum that its parts carry.
    pub checksum: Option<(ChecksumAlgorithm, ChecksumScope)>,
}

/// Which parts to list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartsQuery {
    /// The upload.
    pub upload: UploadId,
    /// Only parts with a greater number.
    pub after: u16,
    /// Maximum number of parts, 0 to 10,000.
    pub limit: u32,
}

/// One page of parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartsPage {
    /// The attributes supplied when the upload was created.
    pub attributes: Attributes,
    /// The checksum that parts carry.
    pub checksum: Option<(ChecksumAlgorithm, ChecksumScope)>,
    /// The parts.
    pub parts: Vec<PartRecord>,
    /// Whether there are more.
    pub more: bool,
}

/// A page of an upload's parts, with their compression.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredParts {
    /// The page.
    pub page: PartsPage,
    /// One entry for each part of the page.
    pub compressed: Vec<Option<Compressed>>,
}

impl From<PartsPage> for StoredParts {
    /// For parts that are not compressed.
    fn from(page: PartsPage) -> Self {
        let compressed = vec![None; page.parts.len()];
        Self { page, compressed }
    }
}

/// The state of one Raft group on one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The group.
    pub group: PartitionId,
    /// The enclosure of the replica that reports.
    pub replica: EnclosureId,
    /// The leader's enclosure, as known to this replica.
    pub leader: Option<EnclosureId>,
    /// Raft's term.
    pub term: u64,
    /// The last applied log index.
    pub applied: u64,
    /// The enclosures of the voters.
    pub voters: Vec<EnclosureId>,
    /// The enclosures of the learners.
    pub learners: Vec<EnclosureId>,
    /// Usage of all buckets in the partition; zero for the root group.
    pub usage: Usage,
    /// The epoch of its range; [`Epoch::FIRST`] for the root group.
    pub epoch: Epoch,
    /// Whether the replica may vote: it has caught up and is not waiting for a lease to expire.
    pub votes: bool,
    /// The load of one replica, for rebalancing: 1000 for a small, idle partition. Only the leader
    /// knows it; 0 elsewhere and for the root group.
    pub weight: u64,
}
