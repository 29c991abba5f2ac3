//! The functions of `crc_fast`, compiled here instead of in each caller: it marks them all inline.

pub use crc_fast::CrcAlgorithm;

/// A CRC in progress.
#[derive(Debug, Clone, Copy)]
pub struct Digest(crc_fast::Digest);

impl Digest {
    /// Starts a CRC.
    #[inline(never)]
    pub fn new(algorithm: CrcAlgorithm) -> Self {
        Self(crc_fast::Digest::new(algorithm))
    }

    /// Hashes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The CRC of all bytes so far.
    pub fn finalize(&self) -> u64 {
        self.0.finalize()
    }
}

/// The result still points to the kernel that was compiled here.
impl From<Digest> for crc_fast::Digest {
    fn from(digest: Digest) -> Self {
        digest.0
    }
}

/// The CRC of `bytes`.
#[inline(never)]
pub fn checksum(algorithm: CrcAlgorithm, bytes: &[u8]) -> u64 {
    crc_fast::checksum(algorithm, bytes)
}

/// The CRC of two concatenated pieces; `len` is the length of the second, in bytes.
#[inline(never)]
pub fn checksum_combine(algorithm: CrcAlgorithm, first: u64, second: u64, len: u64) -> u64 {
    crc_fast::checksum_combine(algorithm, first, second, len)
}
