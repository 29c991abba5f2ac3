//! The inputs, outputs and errors of the data path.

use bytes::Bytes;
use enfilade_crypto::frame::Sealer;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::{Blob, ChecksumAlgorithm, Content};
use enfilade_placement::Stamp;
use enfilade_storage_node::api::Owner;
use futures::stream::BoxStream;

/// A request body as a stream of pieces of any size. An error ends it.
pub type Body = BoxStream<'static, Result<Bytes, BodyError>>;

/// The reason that a request body failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The client disconnected, or sent fewer bytes than it declared.
    #[error("incomplete request body: {0}")]
    Incomplete(String),
    /// A signature or checksum inside the body is wrong.
    #[error("request body failed verification: {0}")]
    Mismatch(String),
}

/// A body to be written as one blob.
pub struct WriteBody {
    /// The key or part that the blob will belong to.
    pub owner: Owner,
    /// The bytes to write.
    pub body: Body,
    /// The declared length, if any. A different actual length is [`BodyError::Incomplete`].
    pub len: Option<u64>,
    /// The longest body that is accepted, in bytes.
    pub len_max: u64,
    /// The digest to compute in addition to CRC-64/NVME.
    pub digest: Option<ChecksumAlgorithm>,
    /// Whether to compute MD5.
    pub md5: bool,
}

/// A blob that is durable but not yet referenced by a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// The blob. Its `place` is inline when the body was at most the inline limit.
    pub blob: Blob,
    /// The bytes, when inline; else empty.
    pub inline: Bytes,
    /// The MD5 of the body, if requested.
    pub md5: Option<[u8; 16]>,
    /// The requested digest, as raw bytes (CRCs big endian).
    pub digest: Option<(ChecksumAlgorithm, Vec<u8>)>,
}

/// The requested digests of a client's bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BodyDigests {
    pub(crate) md5: Option<[u8; 16]>,
    /// CRC-64/NVME.
    pub(crate) crc64: Option<u64>,
    /// Another algorithm's digest, as raw bytes (CRCs big endian).
    pub(crate) asked: Option<(ChecksumAlgorithm, Vec<u8>)>,
}

/// How a body is turned into stored bytes.
pub(crate) struct Framing {
    /// Whether to compress the body, unless a sample of it does not shrink.
    pub(crate) compress: bool,
    /// Encrypts the body, after any compression.
    pub(crate) sealer: Option<Sealer>,
    /// Whether the caller needs the CRC-64/NVME of the client's bytes.
    pub(crate) crc64: bool,
}

/// A blob that is durable but not yet referenced by a record, and the body that it stores.
pub(crate) struct StoredBlob {
    /// Its length and CRC describe the stored bytes.
    pub(crate) blob: Blob,
    /// The stored bytes, when inline; else empty.
    pub(crate) inline: Bytes,
    /// The length of the client's bytes.
    pub(crate) len: u64,
    /// The digests of the client's bytes.
    pub(crate) digests: BodyDigests,
    /// The length of the compressed bytes before encryption; `None` if they are not compressed.
    pub(crate) compressed_len: Option<u64>,
}

impl From<Written> for StoredBlob {
    /// For a blob that stores the client's bytes as they are.
    fn from(written: Written) -> Self {
        Self {
            len: written.blob.len,
            digests: BodyDigests {
                md5: written.md5,
                crc64: Some(written.blob.crc64),
                asked: written.digest,
            },
            blob: written.blob,
            inline: written.inline,
            compressed_len: None,
        }
    }
}

/// The reason that a write failed. Data already appended is orphaned and later garbage collected.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The body was interrupted or failed verification.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// The body exceeds the length limit.
    #[error("the body is longer than {0} bytes")]
    TooLong(u64),
    /// No volume has enough healthy, responsive members (S3: 503).
    #[error("no volume is available for writing: {0}")]
    NoVolume(String),
    /// The memory budget is exhausted (S3: 503 SlowDown).
    #[error("gateway memory budget exhausted; retry later")]
    Busy,
    /// A metadata request failed.
    #[error("metadata request failed")]
    Metadata(#[source] MetadataError),
}

/// The start of the cause in [`WriteError::NoVolume`] when too few drives have space for a volume
/// (S3: 507).
pub const STORAGE_FULL: &str = "The storage is full. Delete objects or add drives; writes resume \
    when the drives are less than 90 % full. Deleted data is freed within about a minute; see \
    `enfilade status`.";

/// The start of the cause in [`WriteError::NoVolume`] when a class has no volumes (S3: 503).
pub(crate) const CLASS_UNAVAILABLE: &str = "No volume accepts writes for the storage class";

/// The cause in [`WriteError::NoVolume`] when the cluster is full but still spilling (S3: 503).
pub(crate) const SPILLING: &str = "The storage is full, and cold data is being moved to a tier. \
    Retry the request; if this persists, see `enfilade job list` and `enfilade tier list`.";

/// The location of an object's bytes, taken from its record.
#[derive(Debug, Clone)]
pub struct ReadContent {
    /// The version of the object.
    pub stamp: Stamp,
    /// The object's blobs, or a marker that they are stored in rows and fetched page by page.
    pub content: Content,
    /// The bytes, when the content is exactly one inline blob and they came with the record.
    pub inline: Bytes,
}

impl From<FetchedObject> for ReadContent {
    fn from(found: FetchedObject) -> Self {
        Self {
            stamp: found.record.stamp,
            content: found.record.content,
            inline: found.inline,
        }
    }
}

/// Bytes of an object, in order. The size hint has an upper bound only if all are in memory.
pub type ReadStream = BoxStream<'static, Result<Bytes, ReadError>>;

/// The reason that a read failed. A read that has begun ends with an error, never by silent
/// truncation.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A stripe is missing more fragments than its profile tolerates.
    #[error(
        "cannot read stripe {stripe} of blob {blob}: {present} of {needed} fragments available"
    )]
    Lost {
        /// The blob.
        blob: enfilade_placement::BlobId,
        /// The stripe.
        stripe: u32,
        /// The number of readable fragments.
        present: usize,
        /// The number of fragments needed to decode.
        needed: usize,
    },
    /// The blob was deleted and garbage collected during the read.
    #[error("blob {0} was deleted during the read")]
    Gone(enfilade_placement::BlobId),
    /// The whole blob does not match its CRC-64/NVME.
    #[error("blob {0} does not match its checksum")]
    Mismatch(enfilade_placement::BlobId),
    /// The memory budget is exhausted (S3: 503 SlowDown).
    #[error("gateway memory budget exhausted; retry later")]
    Busy,
    /// A metadata request failed.
    #[error("metadata request failed")]
    Metadata(#[source] MetadataError),
    /// A frame of an encrypted object is truncated, altered or out of place.
    #[error("failed to decrypt the object: {0}")]
    Undecryptable(#[from] enfilade_crypto::frame::FrameError),
    /// The stored bytes of a compressed object are truncated, altered or out of place.
    #[error("failed to decompress the object: {0}")]
    Undecodable(#[from] CompressionError),
    /// No remote copy of the object could be read.
    #[error(transparent)]
    Tier(#[from] TierError),
}

/// The part of a compressed object that is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CompressionError {
    /// The frame at this index of its blob, or the table entry that led to it.
    #[error("compressed frame {0} is invalid")]
    Frame(u64),
    /// An offset table.
    #[error("the offset table is invalid")]
    Table,
    /// The number of stored bytes.
    #[error("the stored bytes do not end where the record or the offset table says")]
    Length,
}

/// The reason that a remote copy could not be read or written (S3: 503).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    /// The remote is down, overloaded or refuses the request. The copy may be intact.
    #[error("{0}")]
    Unavailable(String),
    /// The remote responds, but the copy is missing, truncated or altered.
    #[error("{0}")]
    Damaged(String),
    /// The copy is archived, and must be restored first (S3: 403).
    #[error("{0}")]
    Offline(String),
}
