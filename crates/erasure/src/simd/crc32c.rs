//! CRC32C of several blocks at once, with SSE4.2.

use std::arch::x86_64::{_MM_HINT_T0, _mm_crc32_u32, _mm_crc32_u64, _mm_prefetch};

use super::LANES;
use crate::checksum::CHECKSUM_BLOCK_BYTES;

/// Bytes in a cache line.
const LINE: usize = 64;

/// One CRC32C instruction can start in every cycle but takes three, so each block gets its own
/// register. Unlike parts of one message, the results need no combining.
#[target_feature(enable = "sse4.2")]
pub(super) fn interleave(
    state: u32,
    first: u32,
    blocks: &[[u8; CHECKSUM_BLOCK_BYTES]; LANES],
) -> [u32; LANES] {
    let mut states = [0; LANES];
    for (lane, number) in states.iter_mut().zip(0..) {
        *lane = u64::from(_mm_crc32_u32(state, first.wrapping_add(number)));
    }
    let next = blocks.as_ptr_range().end.cast::<i8>();
    for line in 0..CHECKSUM_BLOCK_BYTES / LINE {
        // The data usually comes from a device, and the next blocks usually follow in memory.
        for lane in 0..LANES {
            _mm_prefetch::<_MM_HINT_T0>(next.wrapping_add((line * LANES + lane) * LINE));
        }
        for word in 0..LINE / 8 {
            for (state, block) in states.iter_mut().zip(blocks) {
                let word = block.as_chunks().0[line * (LINE / 8) + word];
                *state = _mm_crc32_u64(*state, u64::from_le_bytes(word));
            }
        }
    }
    states.map(|state| !(state as u32))
}
