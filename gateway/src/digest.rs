//! Body digests: MD5 for the ETag, CRC-64/NVME for the record, and the client's requested checksum.
//!
//! CRCs are computed per piece while it is in cache, then combined ([`crc`]). The MD5s of all
//! bodies share SIMD lanes ([`lanes`]). SHA gains little from lanes and is computed per body.

pub mod bench;
pub mod crc;
pub mod kernel;
pub mod lanes;
pub mod md5;

use enfilade_cluster::api::record::ChecksumAlgorithm;
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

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
    /// SHA-1.
    Sha1(Box<Sha1>),
    /// SHA-256.
    Sha256(Box<Sha256>),
}

impl Sha {
    /// Starts a digest for an algorithm; `None` for CRCs.
    pub fn of(algorithm: ChecksumAlgorithm) -> Option<Self> {
        match algorithm {
            ChecksumAlgorithm::Sha1 => Some(Self::Sha1(Box::default())),
            ChecksumAlgorithm::Sha256 => Some(Self::Sha256(Box::default())),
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
        }
    }

    /// The digest of all bytes so far.
    pub fn finish(self) -> Vec<u8> {
        match self {
            Self::Sha1(digest) => digest.finalize().to_vec(),
            Self::Sha256(digest) => digest.finalize().to_vec(),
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
