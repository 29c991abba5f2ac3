//! CRC-64/NVME, which covers every byte that is written and every object that is read in full.
//!
//! `crc_fast` uses wide carry-less multiplication only with AVX-512. On CPUs that have it with AVX2
//! alone, such as AMD Zen 3, this module folds long inputs with 256-bit vectors into a short
//! message with the same CRC, and leaves that message to `crc_fast`.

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
        #[cfg(target_arch = "x86_64")]
        if bytes.len() >= wide::LEN_MIN
            && !is_x86_feature_detected!("avx512vl")
            && let Some(crc) = wide::update(self.0, bytes)
        {
            self.0 = crc;
            return;
        }
        self.0 = narrow(self.0, bytes);
    }

    /// The CRC.
    pub const fn value(self) -> u64 {
        self.0
    }
}

/// Continues `crc` over `bytes`.
fn narrow(crc: u64, bytes: &[u8]) -> u64 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Nvme, !crc);
    digest.update(bytes);
    digest.finalize()
}

#[cfg(target_arch = "x86_64")]
mod wide {
    use std::arch::x86_64::{
        __m256i, _mm256_clmulepi64_epi128, _mm256_extract_epi64, _mm256_set_epi64x,
        _mm256_xor_si256,
    };

    /// Shorter inputs do not repay the final reduction.
    pub(super) const LEN_MIN: usize = 2048;

    /// Independent accumulators, which hide the latency of a multiplication.
    const VECTORS: usize = 8;
    const BLOCK: usize = 32 * VECTORS;

    /// The factors that move the two halves of a 128-bit lane forward by one block. The product of
    /// two reflected polynomials has an extra factor x, so each exponent is one less.
    const FIRST_HALF: i64 = power(8 * BLOCK + 63).cast_signed();
    const SECOND_HALF: i64 = power(8 * BLOCK - 1).cast_signed();

    /// x^`exponent` modulo the polynomial, reflected.
    const fn power(mut exponent: usize) -> u64 {
        let mut power = 1_u64 << 63;
        while exponent > 0 {
            power = (power >> 1) ^ ((power & 1) * 0x9a6c_9329_ac4b_c9b5);
            exponent -= 1;
        }
        power
    }

    /// Continues `crc` over `bytes`. `None` if the CPU lacks the instructions or `bytes` is shorter
    /// than a block.
    #[expect(unsafe_code, reason = "calls a function that needs CPU features")]
    pub(super) fn update(crc: u64, bytes: &[u8]) -> Option<u64> {
        if !is_x86_feature_detected!("vpclmulqdq") || !is_x86_feature_detected!("avx2") {
            return None;
        }
        let (blocks, tail) = bytes.as_chunks();
        let (first, rest) = blocks.split_first()?;
        // SAFETY: both features were detected above.
        let folded = unsafe { fold(!crc, first, rest) };
        // The folded block includes the register's state, so the register starts at zero.
        let crc = super::narrow(u64::MAX, folded.as_flattened().as_flattened());
        Some(super::narrow(crc, tail))
    }

    /// One block that leaves the same remainder as all blocks do after the register state `state`.
    #[target_feature(enable = "avx2,vpclmulqdq")]
    fn fold(state: u64, first: &[u8; BLOCK], rest: &[[u8; BLOCK]]) -> [[[u8; 8]; 4]; VECTORS] {
        let factors = _mm256_set_epi64x(SECOND_HALF, FIRST_HALF, SECOND_HALF, FIRST_HALF);
        let mut sums: [__m256i; VECTORS] = std::array::from_fn(|index| load(first, index));
        sums[0] = _mm256_xor_si256(sums[0], _mm256_set_epi64x(0, 0, 0, state.cast_signed()));
        for block in rest {
            for (index, sum) in sums.iter_mut().enumerate() {
                let low = _mm256_clmulepi64_epi128::<0x00>(*sum, factors);
                let high = _mm256_clmulepi64_epi128::<0x11>(*sum, factors);
                *sum = _mm256_xor_si256(_mm256_xor_si256(low, load(block, index)), high);
            }
        }
        sums.map(|sum| {
            let words = [
                _mm256_extract_epi64::<0>(sum),
                _mm256_extract_epi64::<1>(sum),
                _mm256_extract_epi64::<2>(sum),
                _mm256_extract_epi64::<3>(sum),
            ];
            words.map(i64::to_le_bytes)
        })
    }

    /// The vector `index` of a block; compiles to one load.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn load(block: &[u8; BLOCK], index: usize) -> __m256i {
        let word = |at: usize| i64::from_le_bytes(block.as_chunks().0[4 * index + at]);
        _mm256_set_epi64x(word(3), word(2), word(1), word(0))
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
                // CPUs with AVX-512 reach the wide code only here.
                #[cfg(target_arch = "x86_64")]
                if let Some(wide) = wide::update(crc.value(), second) {
                    assert_eq!(wide, expected, "{len} bytes, cut at {cut}");
                }
                crc.update(second);
                assert_eq!(crc.value(), expected, "{len} bytes, cut at {cut}");
            }
        }
    }
}
