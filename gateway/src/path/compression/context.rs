//! Calls zstd with reused contexts.
//!
//! A context is borrowed for one call, so there are never more of them than threads that compress
//! or decompress at the same time. Each takes less than 1 MiB.

use std::io::Cursor;

use parking_lot::Mutex;
use zstd::bulk::{Compressor, Decompressor};

/// The fastest level that still codes entropy. Higher levels gain little within 64 KiB.
const LEVEL: i32 = 1;

static COMPRESSORS: Mutex<Vec<Compressor<'static>>> = Mutex::new(Vec::new());
static DECOMPRESSORS: Mutex<Vec<Decompressor<'static>>> = Mutex::new(Vec::new());

/// Appends `plain` to `out` as a zstd frame, if that is shorter than `limit` and fits into the
/// spare capacity of `out`. Returns whether it did.
pub(super) fn compress(plain: &[u8], limit: usize, out: &mut Vec<u8>) -> bool {
    let idle = COMPRESSORS.lock().pop();
    let Some(mut compressor) = idle.or_else(|| Compressor::new(LEVEL).ok()) else {
        return false;
    };
    let start = out.len();
    let mut end = Cursor::new(&mut *out);
    end.set_position(start as u64);
    let written = compressor.compress_to_buffer(plain, &mut end);
    COMPRESSORS.lock().push(compressor);
    let fits = written.is_ok_and(|len| len < limit);
    if !fits {
        out.truncate(start);
    }
    fits
}

/// The content of a zstd frame; `None` if it is invalid or longer than `len_max`.
pub(super) fn decompress(frame: &[u8], len_max: usize) -> Option<Vec<u8>> {
    let idle = DECOMPRESSORS.lock().pop();
    let mut decompressor = idle.or_else(|| Decompressor::new().ok())?;
    let mut plain = Vec::with_capacity(len_max);
    let written = decompressor.decompress_to_buffer(frame, &mut plain);
    DECOMPRESSORS.lock().push(decompressor);
    written.ok().map(|_| plain)
}
