//! Finds a checksum that the source of an import has stored for an object, and computes it again.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use enfilade_digest::crc::{CrcAlgorithm, Digest};
use enfilade_remote::RemoteError;
use enfilade_remote::RemoteFailure;
use futures::{StreamExt as _, stream};
use http::HeaderMap;

use super::{Original, unavailable};
use crate::path::digest::md5::Md5;
use crate::path::types::TierError;

/// The requests for the lengths of parts that are in flight. A client waits for one such round at
/// most; the 10,000 parts of the largest object take a job 16 s at 50 ms each.
const IN_FLIGHT: u16 = 32;

/// The most parts of an upload.
const PARTS_MAX: u16 = 10_000;

const CRCS: [(&str, CrcAlgorithm); 3] = [
    ("x-amz-checksum-crc64nvme", CrcAlgorithm::Crc64Nvme),
    ("x-amz-checksum-crc32c", CrcAlgorithm::Crc32Iscsi),
    ("x-amz-checksum-crc32", CrcAlgorithm::Crc32IsoHdlc),
];

/// The digest of the bytes so far, and its value for the whole object.
pub(super) enum Checksum {
    Md5(Md5, [u8; 16]),
    Crc(Box<Digest>, u64),
    Parts(Box<Parts>),
}

impl Checksum {
    /// The checksum that is the ETag of an object from a single upload.
    pub(super) fn in_etag(original: &Original, headers: &HeaderMap) -> Option<Self> {
        if let Some(crc) = fast_crc(original) {
            return Some(Self::Crc(
                Box::new(Digest::new(CrcAlgorithm::Crc64Nvme)),
                crc,
            ));
        }
        let md5 = digits(&original.etag).filter(|_| has_md5_etag(headers))?;
        Some(Self::Md5(Md5::default(), md5))
    }

    /// Asks for a CRC of the whole object.
    pub(super) async fn stored(original: &Original) -> Result<Option<Self>, TierError> {
        let version = original.version.as_deref();
        let response = original.client.head_with_checksums(&original.key, version);
        let Some(headers) = optional(response.await)? else {
            return Ok(None);
        };
        if header(&headers, "x-amz-checksum-type") == Some("COMPOSITE") {
            return Ok(None);
        }
        Ok(CRCS.into_iter().find_map(|(name, algorithm)| {
            // A checksum of the parts' checksums ends with their number, and is no base64.
            let bytes = STANDARD.decode(header(&headers, name)?).ok()?;
            let crc = bytes
                .iter()
                .fold(0, |crc, byte| crc << 8 | u64::from(*byte));
            (!bytes.is_empty()).then(|| Self::Crc(Box::new(Digest::new(algorithm)), crc))
        }))
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Md5(md5, _) => md5.update(bytes),
            Self::Crc(crc, _) => crc.update(bytes),
            Self::Parts(parts) => parts.update(bytes),
        }
    }

    pub(super) fn matches(self) -> bool {
        match self {
            Self::Md5(md5, expected) => md5.finish() == expected,
            Self::Crc(crc, expected) => crc.finalize() == expected,
            Self::Parts(parts) => parts.matches(),
        }
    }
}

/// The ETag of a multipart upload: the MD5 of its parts' ETags. Those are MD5s, or in a bucket of
/// Enfilade possibly fast ETags, and nothing tells which.
pub(super) struct Parts {
    expected: [u8; 16],
    /// The lengths of the parts that have not ended.
    lens: VecDeque<u64>,
    /// The number of bytes of the first of them so far, and their digests.
    len: u64,
    md5: Md5,
    crc: Digest,
    /// The digests of the parts that have ended, for each kind of ETag.
    of_md5s: Md5,
    of_crcs: Md5,
}

impl Parts {
    /// Asks for the length of each part. `None` unless the ETag derives from parts whose lengths
    /// the source tells.
    pub(super) async fn of(original: &Original, is_job: bool) -> Result<Option<Self>, TierError> {
        let most = if is_job { PARTS_MAX } else { IN_FLIGHT };
        let parsed = original.etag.split_once('-').and_then(|(md5, count)| {
            let count = count.parse().ok().filter(|it| (1..=most).contains(it))?;
            Some((digits(md5)?, count))
        });
        let Some((expected, count)) = parsed.filter(|_| fast_crc(original).is_none()) else {
            return Ok(None);
        };
        let version = original.version.as_deref();
        let ask = |number| original.client.head_part(&original.key, version, number);
        let mut responses = stream::iter(1..=count)
            .map(ask)
            .buffered(IN_FLIGHT.into())
            .boxed();
        let mut lens = VecDeque::new();
        let mut left = original.len;
        while let Some(response) = responses.next().await {
            let len = match optional(response)? {
                Some(headers) => part_len(&headers, count),
                // MinIO refuses the request for an empty last part.
                None => (left == 0 && !lens.is_empty()).then_some(0),
            };
            let Some(len) = len.filter(|len| *len <= left) else {
                return Ok(None);
            };
            left -= len;
            lens.push_back(len);
        }
        Ok((left == 0).then(|| Self::new(expected, lens)))
    }

    fn new(expected: [u8; 16], lens: VecDeque<u64>) -> Self {
        Self {
            expected,
            lens,
            len: 0,
            md5: Md5::default(),
            crc: Digest::new(CrcAlgorithm::Crc64Nvme),
            of_md5s: Md5::default(),
            of_crcs: Md5::default(),
        }
    }

    fn update(&mut self, mut bytes: &[u8]) {
        while let Some(&len) = self.lens.front() {
            let left = usize::try_from(len - self.len).unwrap_or(usize::MAX);
            let (piece, rest) = bytes.split_at(left.min(bytes.len()));
            self.md5.update(piece);
            self.crc.update(piece);
            self.len += piece.len() as u64;
            if self.len < len {
                return;
            }
            self.of_md5s.update(&std::mem::take(&mut self.md5).finish());
            self.of_crcs.update(&self.crc.finalize().to_be_bytes());
            self.of_crcs.update(&len.to_be_bytes());
            self.crc = Digest::new(CrcAlgorithm::Crc64Nvme);
            self.len = 0;
            self.lens.pop_front();
            bytes = rest;
        }
    }

    fn matches(self) -> bool {
        [self.of_md5s.finish(), self.of_crcs.finish()].contains(&self.expected)
    }
}

/// The length in the response for one of `count` parts, if their ETags derive from their bytes.
fn part_len(headers: &HeaderMap, count: u16) -> Option<u64> {
    // By convention, `-1` also marks an ETag that is no MD5, and then the source counts no parts.
    let is_upload = count > 1 || headers.contains_key("x-amz-mp-parts-count");
    let len = header(headers, "content-length")?.parse().ok()?;
    (is_upload && has_md5_etag(headers)).then_some(len)
}

/// With SSE-KMS, an ETag only looks like an MD5.
fn has_md5_etag(headers: &HeaderMap) -> bool {
    header(headers, "x-amz-server-side-encryption").is_none_or(|kind| kind == "AES256")
}

/// The CRC in a [fast ETag](crate::path::digest::fast_etag).
fn fast_crc(original: &Original) -> Option<u64> {
    let crc = original
        .etag
        .strip_suffix(&format!("{:016x}-1", original.len))?;
    u64::from_str_radix(crc, 16).ok()
}

fn digits(text: &str) -> Option<[u8; 16]> {
    hex::decode(text).ok()?.try_into().ok()
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// `None` if the source refuses a request. If the object is the cause, its download fails too.
fn optional(response: Result<HeaderMap, RemoteFailure>) -> Result<Option<HeaderMap>, TierError> {
    match response.map_err(RemoteError::from) {
        Err(error @ RemoteError::Unavailable(_)) => Err(unavailable(error)),
        response => Ok(response.ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn md5(bytes: &[u8]) -> [u8; 16] {
        let mut md5 = Md5::default();
        md5.update(bytes);
        md5.finish()
    }

    #[test]
    fn a_multipart_etag_is_computed_from_pieces_of_any_length() {
        let parts: [&[u8]; 4] = [b"first", b"", b"the second", b""];
        let etag = md5(&parts.map(md5).concat());
        let matches = |bytes: &[u8], piece_len| {
            let mut sum = Parts::new(etag, parts.iter().map(|it| it.len() as u64).collect());
            bytes.chunks(piece_len).for_each(|piece| sum.update(piece));
            sum.matches()
        };
        let whole = parts.concat();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert!(matches(&whole, at + 1) && !matches(&flipped, at + 1));
        }
    }
}
