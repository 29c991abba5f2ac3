//! Reads a version's original from an adopted bucket.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_core::api::key::ObjectKey;
use enfilade_core::api::record::ObjectRecord;
use enfilade_core::api::residency::RemoteCopy;
use enfilade_remote::s3::S3Client;
use enfilade_remote::{ByteStream, RemoteError};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::HeaderMap;
use parking_lot::Mutex;

use super::ahead::{self, Blocks};
use super::seal::{plain_range, seal};
use crate::path::digest::md5::Md5;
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

/// Reads a range, pinned by version id and ETag. A read of the whole object is compared with an
/// ETag that is an MD5, before its last bytes are returned.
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
        let client = remotes.bucket(remote).await.map_err(unavailable)?;
        let version = Some(copy.name.as_str()).filter(|name| !name.is_empty());
        let first = Some(ahead::first_part(&range));
        let get = client.get(&at.key, version, first, Some(&record.etag));
        let (headers, body) = match get.await {
            // The credentials work, so waiting would not help, and would hold up the other objects.
            Err(error @ RemoteError::Denied(_)) if client.probe().await.is_ok() => {
                return Err(TierError::Damaged(format!(
                    "the source of the import refuses this object: {error}; make it readable \
                     there, and run `enfilade tier recall`"
                )));
            }
            response => response.map_err(classify)?,
        };
        let is_whole = range == (0..record.len);
        let md5 = md5_of(&record.etag, &headers).filter(|_| is_whole);
        let original = Arc::new(Original {
            client,
            key: at.key.clone(),
            version: version.map(str::to_owned),
            etag: record.etag.clone(),
            first: Mutex::new(Some(body)),
        });
        let open = move |range| Arc::clone(&original).open(range);
        let mut checked = CheckedBody {
            body: ahead::read_patiently(store, range.clone(), patience, open),
            left: range.end - range.start,
            md5: md5.map(|expected| (Md5::default(), expected)),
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
    /// The response for the first range, which was requested for its headers.
    first: Mutex<Option<ByteStream>>,
}

impl Original {
    fn open(self: Arc<Self>, range: Range<u64>) -> Blocks {
        let first = self.first.lock().take();
        let response = async move {
            let (version, etag) = (self.version.as_deref(), Some(self.etag.as_str()));
            match first {
                Some(body) => Ok(body),
                None => Ok((self
                    .client
                    .get(&self.key, version, Some(range), etag)
                    .await?)
                    .1),
            }
        };
        stream::once(response)
            .try_flatten()
            .map_err(classify)
            .boxed()
    }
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

/// The MD5 that an ETag holds. With SSE-KMS, an ETag only looks like one.
fn md5_of(etag: &str, headers: &HeaderMap) -> Option<[u8; 16]> {
    let encryption = headers.get("x-amz-server-side-encryption");
    let md5 = hex::decode(etag).ok()?.try_into().ok()?;
    encryption
        .is_none_or(|kind| kind == "AES256")
        .then_some(md5)
}

/// The bytes at the end of a read that are returned only after the checks. A smaller object is
/// thus checked before the response starts.
const TAIL: u64 = 256 << 10;

/// A response body that must have a length, and may have to match an MD5.
struct CheckedBody {
    body: Blocks,
    left: u64,
    md5: Option<(Md5, [u8; 16])>,
    /// The tail: at most [`TAIL`] bytes and one piece.
    held: Vec<u8>,
}

impl CheckedBody {
    async fn next(&mut self) -> Result<Option<Bytes>, TierError> {
        let wrong_length = || {
            let text = "the source of the import sent a wrong number of bytes";
            TierError::Unavailable(text.to_owned())
        };
        while let Some(bytes) = self.body.try_next().await? {
            let left = self.left.checked_sub(bytes.len() as u64);
            self.left = left.ok_or_else(wrong_length)?;
            if let Some((md5, _)) = &mut self.md5 {
                md5.update(&bytes);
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
        if let Some((md5, expected)) = self.md5.take()
            && md5.finish() != expected
        {
            let text = "the bytes from the source of the import do not match their ETag";
            return Err(TierError::Damaged(text.to_owned()));
        }
        let tail = std::mem::take(&mut self.held);
        Ok((!tail.is_empty()).then(|| tail.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of bytes returned, and the error that ended the read.
    async fn read(sent: &[u8], original: &[u8]) -> (usize, Option<TierError>) {
        let pieces = sent.chunks(100_000).map(Bytes::copy_from_slice).map(Ok);
        let mut md5 = Md5::default();
        md5.update(original);
        let mut checked = CheckedBody {
            body: stream::iter(Vec::from_iter(pieces)).boxed(),
            left: original.len() as u64,
            md5: Some((Md5::default(), md5.finish())),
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

    #[test]
    fn only_a_plain_etag_is_taken_for_an_md5() {
        let (etag, mut headers) = ("ab".repeat(16), HeaderMap::new());
        assert_eq!(md5_of(&etag, &headers), Some([0xab; 16]));
        assert_eq!(md5_of(&format!("{etag}-2"), &headers), None);
        headers.insert("x-amz-server-side-encryption", "aws:kms".parse().unwrap());
        assert_eq!(md5_of(&etag, &headers), None);
    }
}
