//! The objects of `bench s3`.
//!
//! Each object is a different window on one block of random bytes, which repeats in larger objects.
//! Its content is fixed, so a download can be checked while another client overwrites it.

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;
use enfilade_remote::RemoteError;
use enfilade_remote::s3::{S3Client, checksum_crc32, content_md5};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderValue};
use tokio::sync::OnceCell;

use crate::noise;

/// Longer than the window of common compressors, and a prime, so that repetitions are unaligned.
const BLOCK_LEN: u64 = 16_777_259;
/// The distance between the starts of consecutive objects within the block.
const STRIDE: u64 = 1_048_583;
/// The number of keys in a full page of a listing.
const PAGE_LEN: usize = 1000;
const RANGE_LEN: u64 = 1 << 20;
/// The defaults of boto3 and the AWS CLI.
const PART_LEN: u64 = 8 << 20;
const CONCURRENT_PARTS: usize = 10;

/// A numbered set of objects of one size.
pub struct Objects {
    pub(crate) size: u64,
    block: Bytes,
    encrypt: bool,
    md5: Vec<OnceCell<HeaderValue>>,
    part_crc32s: Vec<OnceLock<Vec<String>>>,
}

impl Objects {
    /// `count` objects of `size` bytes. With `encrypt`, uploads ask for SSE-S3.
    pub fn new(size: u64, count: u32, encrypt: bool) -> Self {
        Self {
            size,
            block: noise(BLOCK_LEN as usize, 0).into(),
            encrypt,
            md5: (0..count).map(|_| OnceCell::new()).collect(),
            part_crc32s: (0..count).map(|_| OnceLock::new()).collect(),
        }
    }

    /// The number of objects.
    pub fn count(&self) -> u32 {
        self.md5.len() as u32
    }

    /// `len` bytes of an object from `offset` on.
    fn content(&self, index: u32, offset: u64, mut len: u64) -> impl Iterator<Item = Bytes> {
        let mut start = (u64::from(index) * STRIDE + offset) % BLOCK_LEN;
        std::iter::from_fn(move || {
            let end = BLOCK_LEN.min(start + len);
            let piece = self.block.slice(start as usize..end as usize);
            (start, len) = (0, len - (end - start));
            (!piece.is_empty()).then_some(piece)
        })
    }

    fn body(&self, index: u32) -> Vec<Bytes> {
        self.content(index, 0, self.size).collect()
    }

    /// The headers of an upload. The first call computes the object's MD5.
    pub async fn headers(&self, index: u32) -> HeaderMap {
        let md5 = || async { content_md5(&self.body(index)).await };
        let md5 = self.md5[index as usize].get_or_init(md5).await;
        let mut headers = self.encryption();
        headers.insert("content-md5", md5.clone());
        headers
    }

    fn encryption(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if self.encrypt {
            let algorithm = HeaderValue::from_static("AES256");
            headers.insert("x-amz-server-side-encryption", algorithm);
        }
        headers
    }

    /// Uploads an object.
    pub async fn put(&self, s3: &S3Client, index: u32) -> Result<(), RemoteError> {
        let headers = self.headers(index).await;
        let result = s3.put(&key(index), headers, self.body(index)).await;
        result.map(drop).map_err(RemoteError::from)
    }

    /// The bytes of a part, counted from 0.
    fn part(&self, index: u32, part: usize) -> Vec<Bytes> {
        let offset = part as u64 * PART_LEN;
        let len = PART_LEN.min(self.size - offset);
        self.content(index, offset, len).collect()
    }

    /// The CRC32 of each part of an object. The first call computes them.
    pub fn part_crc32s(&self, index: u32) -> &[String] {
        self.part_crc32s[index as usize].get_or_init(|| {
            let parts = 0..self.size.div_ceil(PART_LEN).max(1) as usize;
            let crc32s = parts.map(|part| checksum_crc32(&self.part(index, part)));
            crc32s.collect()
        })
    }

    /// Uploads an object in parts. A failed upload is aborted, so that the bucket can be removed.
    pub(crate) async fn put_parts(&self, s3: &S3Client, index: u32) -> Result<(), RemoteError> {
        let (key, crc32s) = (&key(index), self.part_crc32s(index));
        let upload = &s3.create_crc32_upload(key, self.encryption()).await?;
        let parts = stream::iter(0..crc32s.len()).map(|part| async move {
            let (number, body) = (part as u32 + 1, self.part(index, part));
            let etag = s3.put_crc32_part(key, upload, number, &body, &crc32s[part]);
            etag.await.map(|etag| (part, etag))
        });
        let result = async {
            let parts = parts.buffer_unordered(CONCURRENT_PARTS);
            let mut parts: Vec<_> = parts.try_collect().await?;
            parts.sort();
            let etags: Vec<_> = parts.into_iter().map(|(_, etag)| etag).collect();
            s3.complete_crc32_upload(key, upload, &etags, crc32s).await
        };
        let result = result.await;
        if result.is_err() {
            // The first error is the one to report.
            s3.abort_upload(key, upload).await.ok();
        }
        Ok(result?)
    }

    /// The length of the ranges that [`Self::random_range`] returns.
    pub(crate) fn range_len(&self) -> u64 {
        RANGE_LEN.min(self.size)
    }

    pub(crate) fn random_range(&self) -> Range<u64> {
        let start = rand::random_range(0..=self.size - self.range_len());
        start..start + self.range_len()
    }

    /// Downloads an object, or a range of it, and compares every byte.
    pub(crate) async fn get(
        &self,
        s3: &S3Client,
        index: u32,
        range: Option<Range<u64>>,
    ) -> Result<(), RemoteError> {
        let key = key(index);
        let Range { start, end } = range.clone().unwrap_or(0..self.size);
        let (_, mut body) = s3.get(&key, None, range, None).await?;
        let wrong = || RemoteError::Changed(format!("GET {key} returned wrong bytes"));
        let mut offset = start;
        while let Some(chunk) = body.try_next().await? {
            if !self.matches(index, offset, &chunk) {
                return Err(wrong());
            }
            offset += chunk.len() as u64;
        }
        (offset == end).then_some(()).ok_or_else(wrong)
    }

    pub(crate) async fn head(&self, s3: &S3Client, index: u32) -> Result<(), RemoteError> {
        s3.head(&key(index), None)
            .await
            .map(drop)
            .map_err(RemoteError::from)
    }

    /// Lists the first page. A short page is an error, because it would inflate the rate.
    pub(crate) async fn list(&self, s3: &S3Client) -> Result<(), RemoteError> {
        let listed = s3.list(None).await?.entries.len();
        let expected = self.md5.len().min(PAGE_LEN);
        let short = || RemoteError::Changed(format!("LIST returned {listed} of {expected} keys"));
        (listed >= expected).then_some(()).ok_or_else(short)
    }

    fn matches(&self, index: u32, offset: u64, mut chunk: &[u8]) -> bool {
        let len = chunk.len() as u64;
        let mut expected = self.content(index, offset, len);
        offset + len <= self.size
            && expected.all(|piece| chunk.split_off(..piece.len()) == Some(&piece[..]))
    }
}

fn key(index: u32) -> String {
    format!("object-{index:07}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_matches_only_its_own_object_at_its_own_offset() {
        let size = 2 * BLOCK_LEN + 5;
        let objects = Objects::new(size, 4, false);
        let mut body = objects.body(3).concat();
        assert_eq!(body.len() as u64, size);
        assert!(objects.matches(3, 0, &body));
        assert!(objects.matches(3, 9, &body[9..]));
        assert!(!objects.matches(2, 0, &body));
        assert!(!objects.matches(3, 1, &body[..100]));
        let longer: Vec<_> = objects.content(3, 0, size + 1).collect();
        assert!(!objects.matches(3, 0, &longer.concat()));
        *body.last_mut().unwrap() ^= 1;
        assert!(!objects.matches(3, 0, &body));
    }
}
