//! The MD5 work that `enfilade bench digest` measures.

use std::hint::black_box;

use super::kernel::{BLOCK, Kernel, Lane, Words};

/// The numbers of concurrent bodies to measure.
pub const BODIES: [usize; 6] = [1, 2, 4, 8, 16, 32];

/// The length of each repeatedly hashed body; 32 of them fit in an L2 cache.
pub const BODY: usize = 32 << 10;

/// The measured operation: hashes the next blocks of every body.
pub fn hash(kernel: Kernel, states: &mut [Words], data: &[u8]) {
    let mut lanes: Vec<Lane<'_>> = states
        .iter_mut()
        .zip(data.as_chunks::<BODY>().0)
        .map(|(words, body)| Lane {
            words,
            blocks: body.as_chunks::<BLOCK>().0,
        })
        .collect();
    for lanes in lanes.chunks_mut(kernel.lanes()) {
        kernel.compress(black_box(lanes));
    }
}

/// Deterministic pseudorandom bytes.
pub fn noise(len: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let next = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    (0..len).map(next).collect()
}
