//! Reads and writes the bytes of objects as clients see them. Independent of S3.
//!
//! Every handler reaches the data path through [`read`] and [`write`], which hide whether the bytes
//! are compressed or encrypted, and whether they are local or on a tier.

mod decompression;
mod input;
mod layout;
mod opening;
mod pushdown;
#[cfg(test)]
mod tests;

use std::ops::Range;

use enfilade_crypto::DataKey;
use enfilade_crypto::frame::{Opener, Sealer};
use enfilade_meta::api::extension::{Compressed, Extension, Extensions};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_placement::VolumeKind;

use self::decompression::Part;
use self::layout::FrameRange;
pub(crate) use self::pushdown::{Pushdown, Segment};
use crate::path::DataPath;
use crate::path::compression::probe::BODY_LEN_MIN;
pub(crate) use crate::path::types::StoredBlob;
use crate::path::types::{Framing, ReadError, ReadStream, WriteBody, WriteError};
use crate::store::Store;
use crate::store::tier::read::read_stored;

/// How the bytes of an object or a part are stored.
#[derive(Clone, Copy)]
pub(crate) struct WriteOptions<'a> {
    /// The volumes to write to; `None` for those of the standard class.
    pub(crate) kind: Option<VolumeKind>,
    /// Whether to compress the bytes, unless a sample of them does not shrink.
    pub(crate) compress: bool,
    /// The data key, if the bytes are to be encrypted.
    pub(crate) key: Option<&'a DataKey>,
    /// Whether the caller needs the CRC-64 of the client's bytes, which takes another pass if they
    /// are compressed or encrypted.
    pub(crate) needs_crc64: bool,
}

impl StoredBlob {
    /// The extensions that the command for the blob must carry for it to be readable. `crc64` is
    /// kept with a compressed blob, in place of the blob's own CRC.
    pub(crate) fn extensions(&self, crc64: Option<u64>) -> Extensions {
        let compressed = self.compressed_len.map(|compressed_len| Compressed {
            len: self.len,
            crc64,
            parts: vec![Some(compressed_len)],
        });
        compressed.map(Extension::Compressed).into_iter().collect()
    }
}

/// Writes an object or a part as one blob.
///
/// # Errors
/// As [`DataPath::write`].
pub(crate) async fn write(
    path: &DataPath,
    body: WriteBody,
    options: WriteOptions<'_>,
) -> Result<StoredBlob, WriteError> {
    let compress = options.compress && body.len.is_none_or(|len| len >= BODY_LEN_MIN);
    if !compress && options.key.is_none() {
        return path
            .write_as(options.kind, body)
            .await
            .map(StoredBlob::from);
    }
    let part = body.owner.upload.map_or(0, |(_, number)| number);
    let framing = Framing {
        compress,
        sealer: options.key.map(|key| Sealer::new(key, part)),
        crc64: options.needs_crc64,
    };
    // Boxed, so that plain writes do not carry this larger future.
    Box::pin(path.write_framed(options.kind, body, framing)).await
}

/// Opens `range` of an object, whether its bytes are local or remote. `key` is its data key if it
/// is encrypted. Of a compressed or encrypted object, only the frames that overlap the range are
/// fetched.
///
/// # Errors
/// As [`DataPath::read`], and [`ReadError::Tier`].
pub(crate) async fn read(
    store: &Store,
    at: ObjectKey,
    found: FetchedObject,
    key: Option<DataKey>,
    range: Range<u64>,
) -> Result<ReadStream, ReadError> {
    let stored = |found, range| read_stored(store, &at, found, range);
    read_from(stored, found, key, range).await
}

/// As [`read`], with `stored` as the source of the stored bytes.
async fn read_from<F: Future<Output = Result<ReadStream, ReadError>>>(
    stored: impl Fn(FetchedObject, Range<u64>) -> F,
    found: FetchedObject,
    key: Option<DataKey>,
    range: Range<u64>,
) -> Result<ReadStream, ReadError> {
    if found.record.extensions().compressed().is_none() {
        return read_decrypted(&stored, found, key, range).await;
    }
    let parts = Part::all(found.record.part_lengths());
    let fetch = |range| read_decrypted(&stored, found.clone(), key.clone(), range);
    Box::pin(decompression::open(fetch, parts, range)).await
}

/// Opens `range` of the stored bytes as they were before encryption.
async fn read_decrypted<F: Future<Output = Result<ReadStream, ReadError>>>(
    stored: &impl Fn(FetchedObject, Range<u64>) -> F,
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
    let parts = found.record.part_lengths();
    let parts = parts
        .map(|(len, compressed)| compressed.unwrap_or(len))
        .collect();
    let (range, frames) = FrameRange::covering(parts, range);
    let stored = stored(found, range).await?;
    Box::pin(opening::decrypt(stored, frames, Opener::new(key))).await
}
