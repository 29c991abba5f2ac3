//! CRC-64/NVME, which covers every byte that is written and every object that is read in full.

use crc_fast::{CrcAlgorithm, Digest};

/// The CRC-64/NVME of the bytes seen so far.
#[derive(Debug, Clone, Copy, Default)]
pub struct Crc64(u64);

impl Crc64 {
    /// The CRC of `bytes`.
    pub fn of(bytes: &[u8]) -> u64 {
        let mut crc = Self::default();
        crc.update(bytes);
        crc.value()
    }

    /// Hashes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Nvme, !self.0);
        digest.update(bytes);
        self.0 = digest.finalize();
    }

    /// The CRC.
    pub const fn value(self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_alignment_and_split_agrees_with_crc_fast() {
        let bytes = super::super::bench::noise(70_000);
        for len in (0..3_000).chain([65_535, 65_536, 69_000]) {
            let bytes = &bytes[len % 33..][..len];
            let expected = crc_fast::checksum(CrcAlgorithm::Crc64Nvme, bytes);
            for cut in [0, len / 7, len] {
                let (first, second) = bytes.split_at(cut);
                let mut crc = Crc64::default();
                crc.update(first);
                crc.update(second);
                assert_eq!(crc.value(), expected, "{len} bytes, cut at {cut}");
            }
        }
    }
}
