//! Body digests: MD5 for the ETag, CRC-64/NVME for the record, and the client's requested checksum.
//!
//! CRCs are computed per piece while it is in cache, then combined ([`crc`]). The MD5s of all
//! bodies share SIMD lanes ([`lanes`]). SHA gains little from lanes and is computed per body.

pub mod crc;
pub mod lanes;
pub(crate) mod sha;

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use enfilade_meta::api::record::ChecksumAlgorithm;
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

pub(crate) use enfilade_digest::crc64;
pub use enfilade_digest::{bench, kernel, md5};

/// Digests of a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Digests {
    /// MD5, if requested.
    pub md5: Option<[u8; 16]>,
    /// CRC-64/NVME.
    pub crc64: u64,
    /// The client's requested digest, as raw bytes (CRCs big endian).
    pub asked: Option<(ChecksumAlgorithm, Vec<u8>)>,
}

/// An incremental SHA digest.
pub enum Sha {
    /// SHA-1 by the sha1 crate.
    Sha1(Box<Sha1>),
    /// SHA-256 by the sha2 crate.
    Sha256(Box<Sha256>),
    /// Either algorithm by AWS-LC, which is faster on CPUs without SHA instructions.
    AwsLc(Box<Context>),
}

impl Sha {
    /// Starts a digest for an algorithm; `None` for CRCs.
    pub fn of(algorithm: ChecksumAlgorithm) -> Option<Self> {
        let start = |algorithm| Some(Self::AwsLc(Box::new(Context::new(algorithm))));
        match algorithm {
            ChecksumAlgorithm::Sha1 => start(&SHA1_FOR_LEGACY_USE_ONLY),
            ChecksumAlgorithm::Sha256 => start(&SHA256),
            ChecksumAlgorithm::Crc32 | ChecksumAlgorithm::Crc32c | ChecksumAlgorithm::Crc64Nvme => {
                None
            }
        }
    }

    /// Hashes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Sha1(digest) => digest.update(bytes),
            Self::Sha256(digest) => digest.update(bytes),
            Self::AwsLc(digest) => digest.update(bytes),
        }
    }

    /// The digest of all bytes so far.
    pub fn finish(self) -> Vec<u8> {
        match self {
            Self::Sha1(digest) => digest.finalize().to_vec(),
            Self::Sha256(digest) => digest.finalize().to_vec(),
            Self::AwsLc(digest) => digest.finish().as_ref().to_vec(),
        }
    }
}

/// The ETag of data without an MD5: its CRC-64/NVME and length as 32 hex digits, with the suffix
/// `-1` so that no client mistakes it for an MD5.
pub fn fast_etag(crc64: u64, len: u64) -> String {
    format!("{crc64:016x}{len:016x}-1")
}

#[cfg(test)]
mod tests;
