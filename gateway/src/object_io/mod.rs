//! Reads and writes the bytes of objects as clients see them. Independent of S3.
//!
//! Every handler reaches the data path through [`read`] and [`write`], which hide whether the bytes
//! are stored as they are or as encrypted frames, and whether they are local or on a tier.

mod layout;
mod opening;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use enfilade_cluster::api::key::ObjectKey;
use enfilade_cluster::api::query::FetchedObject;
use enfilade_cluster::api::record::Blob;
use enfilade_crypto::DataKey;
use enfilade_crypto::frame::{Opener, Sealer, plain_len};

use self::layout::FrameRange;
use crate::path::DataPath;
use crate::path::types::{BodyDigests, ReadError, ReadStream, WriteBody, WriteError, Written};
use crate::s3::Backend;
use crate::tiering;

/// A blob that is durable but not yet referenced by a record.
pub(crate) struct StoredBlob {
    /// Its length and CRC describe the stored bytes.
    pub(crate) blob: Blob,
    /// The stored bytes, when inline; else empty.
    pub(crate) inline: Bytes,
    /// The length of the client's bytes.
    pub(crate) len: u64,
    /// The digests of the client's bytes.
    pub(crate) digests: BodyDigests,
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
        }
    }
}

/// Writes an object or a part as one blob, encrypted if there is a `key`. The CRC-64 of the
/// client's bytes then takes another pass, which is made only if the caller `needs_crc64`.
///
/// # Errors
/// As [`DataPath::write`].
pub(crate) async fn write(
    path: &DataPath,
    body: WriteBody,
    key: Option<&DataKey>,
    needs_crc64: bool,
) -> Result<StoredBlob, WriteError> {
    let Some(key) = key else {
        return path.write(body).await.map(StoredBlob::from);
    };
    let part = body.owner.upload.map_or(0, |(_, number)| number);
    let sealer = Sealer::new(key, part);
    // Boxed, so that plain writes do not carry this larger future.
    let (written, digests) = Box::pin(path.write_sealed(body, sealer, needs_crc64)).await?;
    Ok(StoredBlob {
        len: plain_len(written.blob.len),
        digests,
        blob: written.blob,
        inline: written.inline,
    })
}

/// Opens `range` of an object, whether its bytes are local or remote. `key` is its data key if it
/// is encrypted; then only the frames that overlap the range are fetched.
///
/// # Errors
/// As [`DataPath::read`], and [`ReadError::Tier`].
pub(crate) async fn read(
    backend: &Backend,
    at: ObjectKey,
    found: FetchedObject,
    key: Option<DataKey>,
    range: Range<u64>,
) -> Result<ReadStream, ReadError> {
    let stored = |found, range| tiering::read_stored(backend, &at, found, range);
    read_from(stored, found, key, range).await
}

/// As [`read`], with `stored` as the source of the stored bytes.
async fn read_from<F: Future<Output = Result<ReadStream, ReadError>>>(
    stored: impl FnOnce(FetchedObject, Range<u64>) -> F,
    found: FetchedObject,
    key: Option<DataKey>,
    range: Range<u64>,
) -> Result<ReadStream, ReadError> {
    debug_assert_eq!(
        key.is_some(),
        found.record.extensions().encryption().is_some()
    );
    let Some(key) = key else {
        return stored(found, range).await;
    };
    let mut parts = found.record.parts.clone();
    if parts.is_empty() {
        parts.push(found.record.len);
    }
    let (range, frames) = FrameRange::covering(parts, range);
    let stored = stored(found, range).await?;
    Box::pin(opening::decrypt(stored, frames, Opener::new(key))).await
}
