//! Decides from the start of a body whether to compress it.
//!
//! A body that fails the probe takes the same path as without compression, so the probe is all that
//! it pays. The probe's effort grows with the body, to stay a small share of the cost of the write.

use super::{FRAME_LEN, HEADER_LEN, context};

/// Shorter bodies are not worth a probe.
pub(crate) const BODY_LEN_MIN: u64 = 128;

/// The most bytes that are read before the decision.
const WINDOW_MAX: u64 = 4 * FRAME_LEN;

/// The bounds on the bytes that are compressed on trial.
const SAMPLE_MIN: u64 = 2 << 10;
const SAMPLE_MAX: u64 = 64 << 10;

/// The number of places from which a sample is taken, so that a file's header does not decide.
const SLICES: usize = 4;

/// The bytes to read before the decision, for a body of `len` bytes: whole frames.
pub(crate) fn window(len: Option<u64>) -> u64 {
    let share = len.map_or(WINDOW_MAX, |len| len / 8);
    share.clamp(1, WINDOW_MAX).next_multiple_of(FRAME_LEN)
}

/// Whether a sample of `start`, the first bytes of a body of `len` bytes, shrinks by an eighth.
pub(crate) fn is_compressible(start: &[u8], len: Option<u64>) -> bool {
    let wanted = len.map_or(SAMPLE_MAX, |len| (len / 32).clamp(SAMPLE_MIN, SAMPLE_MAX)) as usize;
    if start.len() <= wanted {
        return shrinks(start);
    }
    // The slices end the quarters of `start`.
    let ends = (1..=SLICES).map(|slice| start.len() / SLICES * slice);
    let slices: Vec<_> = ends.map(|end| &start[end - wanted / SLICES..end]).collect();
    shrinks(&slices.concat())
}

fn shrinks(sample: &[u8]) -> bool {
    let limit = (sample.len() - sample.len() / 8).saturating_sub(HEADER_LEN);
    let capacity = zstd::zstd_safe::compress_bound(sample.len());
    context::compress(sample, limit, &mut Vec::with_capacity(capacity))
}
