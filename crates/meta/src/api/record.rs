//! Metadata records of object versions, uploads and parts, as stored in rows and sent in messages.

use std::collections::BTreeMap;

use enfilade_crypto::frame;
use enfilade_placement::{BlobId, Profile, Stamp, UploadId, VolumeId};
use serde::{Deserialize, Serialize};

use super::extension::{ExtendedContent, Extensions};
use super::residency::Residency;

/// Maximum number of blobs and extents inside a record. Larger content goes to separate rows.
pub const CONTENT_IN_RECORD_MAX: usize = 64;

/// A run of consecutive stripes of one blob in one volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The volume that stores the stripes.
    pub volume: VolumeId,
    /// Number of the first stripe within the blob.
    pub first_stripe: u32,
    /// How many stripes.
    pub stripes: u32,
}

/// How the stripes of a blob are coded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// `k` data and `m` parity fragments a stripe.
    Full,
    /// One data fragment, at the member that the blob id names, and `m` parity fragments; the other
    /// data fragments are zeros and not stored (PROTOCOLS 17).
    Shortened,
}

/// Where a blob's data is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// Beside the record, in the partition.
    Inline,
    /// In volumes.
    Striped {
        /// The erasure code of all its extents.
        profile: Profile,
        /// How its stripes are coded.
        layout: Layout,
        /// Its stripes, in order, without gaps.
        extents: Vec<Extent>,
    },
}

/// The immutable bytes of one object or one part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    /// Its id: random, never reused.
    pub id: BlobId,
    /// Size in bytes.
    pub len: u64,
    /// CRC-64/NVME over the stored bytes: the client's, unless they are compressed or encrypted
    /// (PROTOCOLS 18).
    pub crc64: u64,
    /// Where the data is stored.
    pub place: Place,
}

/// The blobs whose concatenation is an object's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Stored in the record.
    Blobs(Vec<Blob>),
    /// Stored in separate rows keyed by offset, when [`CONTENT_IN_RECORD_MAX`] is exceeded.
    Rows {
        /// How many blobs.
        blobs: u32,
    },
    /// Any other variant, with extensions.
    Extended(Box<ExtendedContent>),
    /// No local bytes: the data is in the version's remote copies.
    Remote,
}

impl Content {
    /// The content without its extensions; never [`Content::Extended`].
    pub fn stored(&self) -> &Self {
        match self {
            Self::Extended(extended) => extended.content.stored(),
            content => content,
        }
    }

    /// The blobs, if they are stored in the record. `None` if they are in separate rows.
    pub fn in_record(&self) -> Option<&[Blob]> {
        match self.stored() {
            Self::Blobs(blobs) => Some(blobs),
            Self::Remote => Some(&[]),
            _ => None,
        }
    }

    /// The number of blobs.
    pub fn blob_count(&self) -> usize {
        match self {
            Self::Blobs(blobs) => blobs.len(),
            Self::Rows { blobs } => *blobs as usize,
            Self::Extended(extended) => extended.content.blob_count(),
            Self::Remote => 0,
        }
    }

    /// Replaces the revision and extensions, and removes the residency.
    pub(crate) fn extended(self, revision: u64, extensions: Extensions) -> Self {
        self.resident(revision, extensions, Residency::default())
    }

    /// Replaces the revision, extensions and residency. Without any, the encoding is that of level
    /// 1.
    pub(crate) fn resident(
        self,
        revision: u64,
        extensions: Extensions,
        residency: Residency,
    ) -> Self {
        let plain = revision == 0 && extensions.is_empty() && residency == *Residency::none();
        match self {
            Self::Extended(old) => old.content.resident(revision, extensions, residency),
            content if plain => content,
            content => Self::Extended(Box::new(ExtendedContent {
                revision,
                extensions,
                content,
                residency,
            })),
        }
    }
}

/// An algorithm of `x-amz-checksum-*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChecksumAlgorithm {
    /// CRC-32 (ISO-HDLC).
    Crc32,
    /// CRC-32C.
    Crc32c,
    /// CRC-64/NVME.
    Crc64Nvme,
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
}

/// Whether a checksum is over the object's bytes, or over the checksums of its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChecksumScope {
    /// `FULL_OBJECT`.
    FullObject,
    /// `COMPOSITE`.
    Composite,
}

/// A checksum stored at the client's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    /// Its algorithm.
    pub algorithm: ChecksumAlgorithm,
    /// Its scope.
    pub scope: ChecksumScope,
    /// Its value as S3 writes it: base64, with `-N` for a composite.
    pub value: String,
}

/// Object lock fields; all empty unless the bucket has object lock.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lock {
    /// Retained until, in milliseconds of Unix time, and whether in compliance mode.
    pub retain_until: Option<(u64, bool)>,
    /// Under legal hold.
    pub legal_hold: bool,
}

/// Client-supplied metadata of an object.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Attributes {
    /// Standard headers, by lower-case name: `content-type`, `cache-control`,
    /// `content-disposition`, `content-encoding`, `content-language`, `expires`,
    /// `x-amz-website-redirect-location`.
    pub headers: BTreeMap<String, String>,
    /// `x-amz-meta-*`, by lower-case name without that prefix.
    pub metadata: BTreeMap<String, String>,
    /// Tags.
    pub tags: BTreeMap<String, String>,
    /// Object lock.
    pub lock: Lock,
}

/// Identifies one version of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionId {
    /// The one with this stamp, whether or not it is the `null` version.
    Stamp(Stamp),
    /// The `null` version: the one that was written while versioning was not enabled.
    Null,
}

impl From<Stamp> for VersionId {
    fn from(stamp: Stamp) -> Self {
        Self::Stamp(stamp)
    }
}

/// The kind of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionKind {
    /// An object with bytes.
    Object,
    /// A delete marker: empty content.
    DeleteMarker,
}

/// The metadata of one object version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRecord {
    /// Its version, in Raft order; also the S3 version id where the bucket keeps versions.
    pub stamp: Stamp,
    /// Object or delete marker.
    pub kind: VersionKind,
    /// Whether its S3 version id is `null`: written while versioning was not enabled.
    pub null_version: bool,
    /// Bytes of the object, as the client sees it.
    pub len: u64,
    /// The ETag, without quotes.
    pub etag: String,
    /// Last modified, in milliseconds of Unix time, by the gateway's wall clock.
    pub modified_ms: u64,
    /// Client-supplied attributes.
    pub attributes: Attributes,
    /// The checksum that the client asked for.
    pub checksum: Option<Checksum>,
    /// The lengths of its parts in order, when it came by multipart; for `partNumber` reads.
    pub parts: Vec<u64>,
    /// The object's blobs.
    pub content: Content,
}

impl ObjectRecord {
    /// Its extensions.
    pub fn extensions(&self) -> &Extensions {
        match &self.content {
            Content::Extended(extended) => &extended.extensions,
            _ => Extensions::none(),
        }
    }

    /// How often it was amended.
    pub fn revision(&self) -> u64 {
        match &self.content {
            Content::Extended(extended) => extended.revision,
            _ => 0,
        }
    }

    /// Its remote copies and replication state.
    pub fn residency(&self) -> &Residency {
        match &self.content {
            Content::Extended(extended) => &extended.residency,
            _ => Residency::none(),
        }
    }

    /// Whether the cluster holds its bytes.
    pub fn is_local(&self) -> bool {
        !matches!(self.content.stored(), Content::Remote)
    }

    /// The stamp that keys its content rows, for [`super::MetadataClient::blobs`].
    pub fn content_stamp(&self) -> Stamp {
        self.residency().generation.unwrap_or(self.stamp)
    }

    /// The stored length of each part, after compression and encryption. An object that was not
    /// uploaded in parts has one entry.
    pub fn stored_parts(&self) -> Vec<u64> {
        self.stored_lengths().collect()
    }

    /// The number of stored bytes, in the cluster or in each remote copy.
    pub fn stored_len(&self) -> u64 {
        self.stored_lengths().fold(0, u64::saturating_add)
    }

    fn stored_lengths(&self) -> impl Iterator<Item = u64> {
        let encrypted = self.extensions().encryption().is_some();
        let parts = self.part_lengths();
        let parts = parts.map(|(len, compressed)| compressed.unwrap_or(len));
        parts.map(move |len| match encrypted {
            true => frame::stored_len(len),
            false => len,
        })
    }

    /// For each part, the number of client bytes and, if it is compressed, its compressed length
    /// before encryption. An object that was not uploaded in parts has one entry.
    pub fn part_lengths(&self) -> impl Iterator<Item = (u64, Option<u64>)> {
        let whole = self.parts.is_empty().then_some(self.len);
        let compressed = self.extensions().compressed().into_iter();
        let compressed = compressed.flat_map(|compressed| compressed.parts.iter().copied());
        let parts = self.parts.iter().copied().chain(whole);
        parts.zip(compressed.chain(std::iter::repeat(None)))
    }

    /// Whether its compression, if any, agrees with its length and parts.
    pub(crate) fn has_valid_compression(&self) -> bool {
        self.extensions().compressed().is_none_or(|compressed| {
            compressed.len == self.len && compressed.parts.len() == self.parts.len().max(1)
        })
    }

    /// Turns the record into one without local bytes, for [`super::command::KeyOp::Import`]. A
    /// delete marker keeps its empty content.
    #[must_use]
    pub fn into_remote(self, extensions: Extensions, residency: Residency) -> Self {
        let content = match self.kind {
            VersionKind::Object => Content::Remote,
            VersionKind::DeleteMarker => Content::Blobs(Vec::new()),
        };
        let content = content.resident(0, extensions, residency);
        Self { content, ..self }
    }
}

/// An open multipart upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadRecord {
    /// Its id.
    pub id: UploadId,
    /// When it was created, in milliseconds of Unix time.
    pub created_ms: u64,
    /// Client-supplied attributes of the final object.
    pub attributes: Attributes,
    /// The checksum algorithm that parts must use, and the scope of the object's checksum.
    pub checksum: Option<(ChecksumAlgorithm, ChecksumScope)>,
}

/// One part of an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRecord {
    /// Its number, 1 to 10,000.
    pub number: u16,
    /// Its ETag, without quotes.
    pub etag: String,
    /// Last modified, in milliseconds of Unix time.
    pub modified_ms: u64,
    /// The checksum that the client asked for.
    pub checksum: Option<Checksum>,
    /// The part's data.
    pub blob: Blob,
}

impl Blob {
    /// The blob's count towards [`CONTENT_IN_RECORD_MAX`]: its extents, at least one.
    pub fn weight(&self) -> usize {
        match &self.place {
            Place::Inline => 1,
            Place::Striped { extents, .. } => extents.len().max(1),
        }
    }
}
