//! MD5 in up to four NEON vectors of 4 lanes.
//!
//! A step is a chain of five instructions, each with a latency of at least 2 cycles, and has about
//! eight in all. The two vector units of a Cortex-A72 or A78 therefore run a second vector in the
//! time of one, which makes a row 8 lanes wide. The states of four vectors take half the registers.

use std::arch::aarch64::{
    uint32x4_t, vaddq_u32, vbslq_u32, vdupq_n_u32, veorq_u32, vld1q_u8, vld1q_u32, vornq_u32,
    vreinterpretq_u32_u8, vshlq_n_u32, vsriq_n_u32, vst1q_u32, vzip1q_u32, vzip2q_u32,
};
use std::array::from_fn;
use std::hint::black_box;

use super::{BLOCK, K, Lane, gathered, scatter};

const LANES: usize = 4;

/// Each constant in every lane.
static CONSTANTS: [[u32; LANES]; 64] = {
    let mut constants = [[0; LANES]; 64];
    let mut step = 0;
    while step < 64 {
        constants[step] = [K[step]; LANES];
        step += 1;
    }
    constants
};

macro_rules! f {
    ($x:expr, $y:expr, $z:expr) => {
        vbslq_u32($x, $y, $z)
    };
}
macro_rules! g {
    ($x:expr, $y:expr, $z:expr) => {
        vbslq_u32($z, $x, $y)
    };
}
macro_rules! h {
    ($x:expr, $y:expr, $z:expr) => {
        veorq_u32($x, opaque(veorq_u32($y, $z)))
    };
}
macro_rules! i {
    ($x:expr, $y:expr, $z:expr) => {
        veorq_u32($y, vornq_u32($x, $z))
    };
}

/// Compresses `count` blocks of each of 1 to 16 lanes.
#[target_feature(enable = "neon")]
pub(super) fn compress(lanes: &mut [Lane<'_>], count: usize) {
    match lanes.len().div_ceil(LANES) {
        1 => interleave::<1>(lanes, count),
        2 => interleave::<2>(lanes, count),
        3 => interleave::<3>(lanes, count),
        _ => interleave::<4>(lanes, count),
    }
}

#[target_feature(enable = "neon")]
fn interleave<const VECTORS: usize>(lanes: &mut [Lane<'_>], count: usize) {
    let mut state: [_; VECTORS] = from_fn(|at| gathered(lanes, at).map(|words| load(&words)));
    // Unused lanes repeat the last one.
    let blocks = |lane: usize| &lanes[lane.min(lanes.len() - 1)].blocks[..count];
    let from: [[_; LANES]; VECTORS] = from_fn(|at| from_fn(|lane| blocks(at * LANES + lane)));
    let mut block = [[vdupq_n_u32(0); 16]; VECTORS];
    for index in 0..count {
        for at in 0..VECTORS {
            transpose(from[at].map(|blocks| &blocks[index]), &mut block[at]);
        }
        // The compiler would build each known constant with three instructions instead of a load.
        let constants = black_box(&CONSTANTS);
        let [mut a, mut b, mut c, mut d] = from_fn(|word| state.map(|words| words[word]));
        macro_rules! step {
            ($a:ident $b:ident $c:ident $d:ident, $f:ident, $k:expr, $m:literal, $r:literal) => {
                let constant = load(&constants[$k]);
                for at in 0..VECTORS {
                    let sum = opaque(vaddq_u32($a[at], vaddq_u32(block[at][$m], constant)));
                    let sum = vaddq_u32(sum, $f!($b[at], $c[at], $d[at]));
                    let rotated = vsriq_n_u32::<{ 32 - $r }>(vshlq_n_u32::<$r>(sum), sum);
                    $a[at] = vaddq_u32($b[at], rotated);
                }
            };
        }
        all_steps!(step, a b c d);
        for at in 0..VECTORS {
            for (word, new) in state[at].iter_mut().zip([a[at], b[at], c[at], d[at]]) {
                *word = vaddq_u32(*word, new);
            }
        }
    }
    for (at, vectors) in state.into_iter().enumerate() {
        let mut words = [[0; LANES]; 4];
        for (words, vector) in words.iter_mut().zip(vectors) {
            // SAFETY: `words` has 4 words.
            unsafe { vst1q_u32(words.as_mut_ptr(), vector) };
        }
        scatter(lanes, at, &words);
    }
}

/// Puts each of the 16 words of a block of 4 lanes in a vector.
#[target_feature(enable = "neon")]
#[inline]
fn transpose(blocks: [&[u8; BLOCK]; LANES], words: &mut [uint32x4_t; 16]) {
    let zip = |x, y| [vzip1q_u32(x, y), vzip2q_u32(x, y)];
    for (quarter, words) in words.as_chunks_mut().0.iter_mut().enumerate() {
        let [r0, r1, r2, r3] = blocks.map(|block| {
            let bytes = &block.as_chunks::<16>().0[quarter];
            // SAFETY: `bytes` has 16 bytes; any alignment will do.
            vreinterpretq_u32_u8(unsafe { vld1q_u8(bytes.as_ptr()) })
        });
        let ([low0, high0], [low1, high1]) = (zip(r0, r2), zip(r1, r3));
        let ([w0, w1], [w2, w3]) = (zip(low0, low1), zip(high0, high1));
        *words = [w0, w1, w2, w3];
    }
}

#[target_feature(enable = "neon")]
#[inline]
fn load(words: &[u32; LANES]) -> uint32x4_t {
    // SAFETY: `words` has 4 words.
    unsafe { vld1q_u32(words.as_ptr()) }
}

/// Returns `vector`, computed on its own. The compiler would otherwise reorder sums, so that more
/// of their terms wait for the previous step.
#[target_feature(enable = "neon")]
#[inline]
fn opaque(mut vector: uint32x4_t) -> uint32x4_t {
    // SAFETY: the template is a comment.
    unsafe {
        std::arch::asm!(
            "/* {0:v} */",
            inout(vreg) vector,
            options(pure, nomem, nostack, preserves_flags),
        );
    }
    vector
}
