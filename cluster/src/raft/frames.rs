//! The framing of RocksDB's write-ahead logs and manifest: blocks of 32 KiB, each a sequence of
//! frames with a checksum, a length and a type.
//!
//! RocksDB's own reader is not enough to detect damage: it takes a wrong length in the last block
//! for a torn tail, and some wrong types make it skip the file or loop for ever.

use enfilade_digest::crc::{CrcAlgorithm, checksum};

/// No frame crosses a multiple of this offset.
pub(super) const BLOCK: usize = 32 << 10;
/// Checksum (4 bytes), length (2) and type (1).
const HEADER: usize = 7;
/// The offset of the type in a header.
pub(super) const TYPE_OFFSET: usize = 6;
/// The type of a frame that holds a whole record.
pub(super) const TYPE_FULL: u8 = 1;

/// The length of the frame at an offset, if it is intact.
fn frame_at(file: &[u8], at: usize) -> Option<usize> {
    let &[a, b, c, d, low, high, _] = file.get(at..)?.first_chunk::<HEADER>()?;
    let len = HEADER + usize::from(u16::from_le_bytes([low, high]));
    let covered = file.get(at + TYPE_OFFSET..at + len)?;
    let sum = || checksum(CrcAlgorithm::Crc32Iscsi, covered) as u32;
    let masked = |sum: u32| sum.rotate_right(15).wrapping_add(0xa282_ead8);
    let fits = at % BLOCK + len <= BLOCK;
    (fits && masked(sum()) == u32::from_le_bytes([a, b, c, d])).then_some(len)
}

/// The offset of the next frame: a remainder of a block that cannot hold a header is padding.
const fn next_frame(at: usize) -> usize {
    match BLOCK - at % BLOCK {
        left if left < HEADER => at + left,
        _ => at,
    }
}

/// The end of the last frame before any damage. `file` starts at a block boundary.
pub(super) fn intact_len(file: &[u8]) -> usize {
    let mut end = 0;
    while let Some(len) = frame_at(file, next_frame(end)) {
        end = next_frame(end) + len;
    }
    end
}

/// The first frame of a file that is not intact.
pub(super) struct Damage {
    /// Its offset.
    pub(super) at: usize,
    /// An intact frame follows, so it is not just an incomplete last write.
    pub(super) inside: bool,
    /// Its header was never written, as after a power cut.
    pub(super) hole: bool,
    /// Its type is one that this database never writes and RocksDB mishandles.
    pub(super) foreign_type: bool,
}

/// Finds the first damage of a file; a header that is cut short counts as none.
pub(super) fn damage(file: &[u8]) -> Option<Damage> {
    let at = next_frame(intact_len(file));
    let header = file.get(at..)?.first_chunk::<HEADER>()?;
    let next_block = (at + 1).next_multiple_of(BLOCK);
    let later_blocks = (next_block..file.len()).step_by(BLOCK);
    let mut later = (at + 1..next_block).chain(later_blocks);
    Some(Damage {
        at,
        inside: later.any(|at| frame_at(file, at).is_some()),
        hole: header[..4] == [0; 4] || header[4..] == [0; 3],
        foreign_type: header[TYPE_OFFSET] > 4,
    })
}
