//! Reads a version's original from an adopted bucket.

mod checksum;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::RemoteCopy;
use enfilade_remote::s3::S3Client;
use enfilade_remote::{ByteStream, RemoteError};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::HeaderMap;
use parking_lot::Mutex;

use self::checksum::{Checksum, Parts};
use super::ahead::{self, Blocks};
use super::seal::{plain_range, seal};
use crate::path::types::{ReadError, ReadStream, TierError};
use crate::store::Store;

/// Reads a range of a version's stored bytes from its original.
///
/// # Errors
/// `Damaged` when the original was changed or deleted, or the source refuses it alone.
pub(crate) async fn read_source(
    store: &Store,
    at: &ObjectKey,
    record: &ObjectRecord,
    copy: &RemoteCopy,
    (range, patience): (Range<u64>, Option<Duration>),
) -> Result<ReadStream, TierError> {
    let Some(encryption) = record.extensions().encryption() else {
        return read_original(store, at, record, copy, (range, patience)).await;
    };
    let key = Box::pin(store.kms.unwrap_key(encryption)).await;
    let key = key.map_err(|error| {
        TierError::Unavailable(format!("cannot encrypt the source of the import: {error}"))
    })?;
    let plain = (plain_range(&range, record.len), patience);
    let plain = read_original(store, at, record, copy, plain);
    Ok(seal(plain.await?, &key, range, record.len))
}

/// Reads a range, pinned by version id and ETag. A read of the whole object is compared with its
/// checksum, before its last bytes are returned. A job, which alone has `patience`, may replace the
/// original by what it reads, so without a checksum it reads everything twice.
async fn read_original(
    store: &Store,
    at: &ObjectKey,
    record: &ObjectRecord,
    copy: &RemoteCopy,
    (range, patience): (Range<u64>, Option<Duration>),
) -> Result<ReadStream, TierError> {
    if range.is_empty() {
        return Ok(stream::empty().boxed());
    }
    let (remotes, remote) = (Arc::clone(&store.remotes), copy.remote);
    let opened = async {
        let original = Arc::new(Original {
            client: remotes.bucket(remote).await.map_err(unavailable)?,
            key: at.key.clone(),
            version: Some(copy.name.clone()).filter(|name| !name.is_empty()),
            etag: record.etag.clone(),
            len: record.len,
        });
        let is_job = patience.is_some();
        let distrusts = remotes.get(remote).is_some_and(|it| it.options.read_back);
        let has_checksum = range == (0..record.len) && !distrusts;
        // Before the download begins, which would time out meanwhile.
        let parts = match has_checksum {
            true => Parts::of(&original, is_job).await?,
            false => None,
        };
        let (headers, first) = original.begin(&range).await?;
        let mut checksum = match parts {
            Some(parts) => Some(Checksum::Parts(Box::new(parts))),
            None if has_checksum => Checksum::in_etag(&original, &headers),
            None => None,
        };
        if checksum.is_none() && has_checksum && is_job {
            checksum = Checksum::stored(&original).await?;
        }
        let mut body = original.read(store, range.clone(), patience, Some(first));
        if checksum.is_none() && is_job {
            body = agreed(body, original.read(store, range.clone(), patience, None));
        }
        let mut checked = CheckedBody {
            body,
            left: range.end - range.start,
            checksum,
            held: Vec::new(),
        };
        // An error in the first piece can still become the status of the response.
        Ok((checked.next().await?, checked))
    };
    let opened: Result<_, TierError> = opened.await;
    let report = move |error: TierError| {
        remotes.report(remote, Err(&error.to_string()));
        error
    };
    let (first, checked) = opened.map_err(&report)?;
    store.remotes.report(remote, Ok(()));
    let rest = stream::try_unfold(checked, |mut checked| async move {
        Ok(checked.next().await?.map(|bytes| (bytes, checked)))
    });
    let all = stream::iter(first.map(Ok)).chain(rest);
    Ok(all
        .map_err(move |error| ReadError::Tier(report(error)))
        .boxed())
}

/// An object in an adopted bucket.
struct Original {
    client: S3Client,
    key: String,
    version: Option<String>,
    etag: String,
    len: u64,
}

impl Original {
    async fn get(&self, range: Range<u64>) -> Result<(HeaderMap, ByteStream), RemoteError> {
        let version = self.version.as_deref();
        let get = self
            .client
            .get(&self.key, version, Some(range), Some(&self.etag));
        Ok(get.await?)
    }

    /// Requests the first part of a range.
    async fn begin(&self, range: &Range<u64>) -> Result<(HeaderMap, ByteStream), TierError> {
        match self.get(ahead::first_part(range)).await {
            // The credentials work, so waiting would not help, and would hold up the other objects.
            Err(error @ RemoteError::Denied(_)) if self.client.probe().await.is_ok() => {
                Err(TierError::Damaged(format!(
                    "the source of the import refuses this object: {error}; make it readable \
                     there, and run `enfilade tier recall`"
                )))
            }
            response => response.map_err(classify),
        }
    }

    /// Reads a range. `first` is the response to [`Self::begin`].
    fn read(
        self: &Arc<Self>,
        store: &Store,
        range: Range<u64>,
        patience: Option<Duration>,
        first: Option<ByteStream>,
    ) -> Blocks {
        let original = Arc::clone(self);
        let first = Arc::new(Mutex::new(first));
        let open = move |range| {
            let original = Arc::clone(&original);
            let first = first.lock().take();
            let response = async move {
                match first {
                    Some(body) => Ok(body),
                    None => original.get(range).await.map(|(_, body)| body),
                }
            };
            stream::once(response)
                .try_flatten()
                .map_err(classify)
                .boxed()
        };
        ahead::read_patiently(store, range, patience, open)
    }
}

/// The bytes of `first`, each once `second` has shown the same.
fn agreed(first: Blocks, second: Blocks) -> Blocks {
    let start = (first, second, Bytes::new());
    let pieces = stream::try_unfold(start, |(mut first, mut second, mut other)| async move {
        let Some(piece) = first.try_next().await? else {
            return Ok(None);
        };
        let mut rest = piece.clone();
        while !rest.is_empty() {
            if other.is_empty() {
                other = second.try_next().await?.ok_or_else(wrong_length)?;
            }
            let len = rest.len().min(other.len());
            if rest.split_to(len) != other.split_to(len) {
                return Err(TierError::Damaged(
                    "two reads from the source of the import gave different bytes; check its \
                     storage and the network, and run `enfilade tier recall`"
                        .to_owned(),
                ));
            }
        }
        Ok(Some((piece, (first, second, other))))
    });
    pieces.fuse().boxed()
}

fn wrong_length() -> TierError {
    TierError::Unavailable("the source of the import sent a wrong number of bytes".to_owned())
}

fn unavailable(error: RemoteError) -> TierError {
    TierError::Unavailable(format!("cannot read the source of the import: {error}"))
}

fn classify(error: RemoteError) -> TierError {
    match error {
        RemoteError::NotFound(_) | RemoteError::Changed(_) => TierError::Damaged(format!(
            "the source of the import was changed before this object was copied: {error}"
        )),
        error => unavailable(error),
    }
}

/// The bytes at the end of a read that are returned only after the checks. A smaller object is
/// thus checked before the response starts.
const TAIL: u64 = 256 << 10;

/// A response body that must have a length, and may have to match a checksum.
struct CheckedBody {
    body: Blocks,
    left: u64,
    checksum: Option<Checksum>,
    /// The tail: at most [`TAIL`] bytes and one piece.
    held: Vec<u8>,
}

impl CheckedBody {
    async fn next(&mut self) -> Result<Option<Bytes>, TierError> {
        while let Some(bytes) = self.body.try_next().await? {
            let left = self.left.checked_sub(bytes.len() as u64);
            self.left = left.ok_or_else(wrong_length)?;
            if let Some(checksum) = &mut self.checksum {
                checksum.update(&bytes);
            }
            if self.left >= TAIL {
                return Ok(Some(bytes));
            }
            self.held.extend_from_slice(&bytes);
        }
        self.body = stream::empty().boxed();
        if self.left > 0 {
            return Err(wrong_length());
        }
        if self.checksum.take().is_some_and(|sum| !sum.matches()) {
            return Err(TierError::Damaged(
                "the bytes from the source of the import do not match their ETag or checksum; \
                 check the object there, and run `enfilade tier recall`; if its ETags are no \
                 MD5s, first run `enfilade remote update NAME --verify read-twice`"
                    .to_owned(),
            ));
        }
        let tail = std::mem::take(&mut self.held);
        Ok((!tail.is_empty()).then(|| tail.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::path::digest::md5::Md5;

    /// The number of bytes returned, and the error that ended the read.
    async fn read(sent: &[u8], original: &[u8]) -> (usize, Option<TierError>) {
        let pieces = sent.chunks(100_000).map(Bytes::copy_from_slice).map(Ok);
        let mut md5 = Md5::default();
        md5.update(original);
        let mut checked = CheckedBody {
            body: stream::iter(Vec::from_iter(pieces)).boxed(),
            left: original.len() as u64,
            checksum: Some(Checksum::Md5(Md5::default(), md5.finish())),
            held: Vec::new(),
        };
        let mut all = Vec::new();
        loop {
            match checked.next().await {
                Ok(Some(bytes)) => all.extend(bytes),
                end => {
                    assert!(sent.starts_with(&all));
                    return (all.len(), end.err());
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_body_is_never_returned_to_its_end() {
        let original: Vec<u8> = (0..1_000_000u32).map(|at| (at % 251) as u8).collect();
        assert!(matches!(
            read(&original, &original).await,
            (1_000_000, None)
        ));
        let mut flipped = original.clone();
        flipped[5] ^= 1;
        let wrong = read(&flipped, &original).await;
        assert!(matches!(wrong, (700_000, Some(TierError::Damaged(_)))));
        let small = read(&flipped[..200_000], &original[..200_000]).await;
        assert!(matches!(small, (0, Some(TierError::Damaged(_)))));
        for (sent, len) in [(999, 1000), (1001, 1000)] {
            let result = read(&original[..sent], &original[..len]).await;
            assert!(matches!(result, (0, Some(TierError::Unavailable(_)))));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn two_reads_agree_whatever_their_pieces_and_end_at_the_first_difference() {
        let blocks = |bytes: &'static [u8], len| {
            stream::iter(bytes.chunks(len).map(Bytes::from_static).map(Ok)).boxed()
        };
        for (second, agreeing) in [("abcdefgh", 8), ("abcdXfgh", 3), ("abcdefg", 6)] {
            let pieces = agreed(blocks(b"abcdefgh", 3), blocks(second.as_bytes(), 2));
            let pieces: Vec<_> = pieces.collect().await;
            let bytes = Vec::from_iter(pieces.iter().flatten().flatten().copied());
            assert_eq!(bytes, b"abcdefgh"[..agreeing]);
            assert_eq!(pieces.iter().any(Result::is_err), agreeing < 8);
        }
    }
}
