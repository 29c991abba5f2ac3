//! The stored form of a compressed blob, and the decision to compress one.
//!
//! The client's bytes are cut into frames of [`FRAME_LEN`] bytes, which are compressed
//! independently. Each is stored as a header and a zstd frame, and a table of their offsets ends
//! the blob. Headers and table are zstd's skippable frames, so `zstd -d` restores the client's
//! bytes. All integers are little endian.
//!
//! ```text
//! header: FRAME_MAGIC u32 | 8 u32 | length of the zstd frame u32 | check u32
//! table:  TABLE_MAGIC u32 | 8 * (frames - 1) u32 | offset u64 of each header but the first
//! ```
//!
//! The check is the CRC-32C of the frame's client bytes, XORed with the frame's index. It therefore
//! also verifies the table entry that led to the frame. A blob of one frame has no table.

pub mod bench;
mod context;
pub(crate) mod probe;
#[cfg(test)]
pub(crate) mod tests;

use crate::path::digest::crc::Crc;
use crate::path::types::CompressionError;

/// The client bytes in every frame but the last.
pub(crate) const FRAME_LEN: u64 = 64 << 10;

/// The length of the header of a frame.
pub(crate) const HEADER_LEN: usize = 16;

/// The length of an entry of the table.
pub(crate) const ENTRY_LEN: u64 = 8;

/// The length of the magic number and size with which a skippable frame begins.
const PREFIX_LEN: u64 = 8;

/// The first bytes of a header.
const HEADER_PREFIX: [u8; 8] = [0x50, 0x2a, 0x4d, 0x18, 8, 0, 0, 0];

const TABLE_MAGIC: [u8; 4] = [0x51, 0x2a, 0x4d, 0x18];

/// The magic number of a zstd frame, and the descriptor of one segment with a 32-bit size.
const RAW_PREFIX: [u8; 5] = [0x28, 0xb5, 0x2f, 0xfd, 0xa0];

/// The bytes that a zstd frame with one raw block adds to its content.
const RAW_OVERHEAD: usize = 12;

/// The most frames that are stored raw without an attempt, after frames that did not shrink.
const PAUSE_MAX: u32 = 16;

/// The number of frames for `len` client bytes.
pub(crate) const fn frame_count(len: u64) -> u64 {
    len.div_ceil(FRAME_LEN)
}

/// The length of the table of a blob with `len` client bytes.
pub(crate) const fn table_len(len: u64) -> u64 {
    match frame_count(len) {
        0 | 1 => 0,
        frames => entry_offset(frames),
    }
}

/// The position within the table of the entry for the frame at `index`, which is at least 1.
pub(crate) const fn entry_offset(index: u64) -> u64 {
    PREFIX_LEN + (index - 1) * ENTRY_LEN
}

/// The most bytes that the frames for `len` client bytes take.
pub(crate) const fn frames_len_max(len: u64) -> u64 {
    len.saturating_add(frame_count(len) * (HEADER_LEN + RAW_OVERHEAD) as u64)
}

/// Compresses the frames of one blob, in order.
pub(crate) struct Encoder {
    /// The stored length of each frame so far, with its header.
    frames: Vec<u32>,
    /// The number of frames that are still to be stored without an attempt.
    paused: u32,
    /// The pause after the next frame that does not shrink.
    next_pause: u32,
}

impl Encoder {
    /// Starts a blob of at most `len_max` client bytes.
    pub(crate) fn new(len_max: u64) -> Self {
        Self {
            frames: Vec::with_capacity(frame_count(len_max) as usize),
            paused: 0,
            next_pause: 0,
        }
    }

    /// Appends the frames of the next bytes to `out`, and the table if they are the `last`. Their
    /// number must otherwise be a multiple of [`FRAME_LEN`].
    pub(crate) fn encode(&mut self, plain: &[u8], last: bool, out: &mut Vec<u8>) {
        let len = plain.len() as u64;
        debug_assert!(last || len.is_multiple_of(FRAME_LEN));
        let table = match last {
            true => table_len(self.frames.len() as u64 * FRAME_LEN + len),
            false => 0,
        };
        out.reserve_exact((frames_len_max(len) + table) as usize);
        for frame in plain.chunks(FRAME_LEN as usize) {
            self.append_frame(frame, out);
        }
        if table > 0 {
            out.extend_from_slice(&TABLE_MAGIC);
            out.extend_from_slice(&((table - PREFIX_LEN) as u32).to_le_bytes());
            let mut offset = 0;
            for len in &self.frames[..self.frames.len() - 1] {
                offset += u64::from(*len);
                out.extend_from_slice(&offset.to_le_bytes());
            }
        }
    }

    fn append_frame(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&HEADER_PREFIX);
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&check(self.frames.len() as u64, plain).to_le_bytes());
        if !self.append_compressed(plain, out) {
            append_raw(plain, out);
        }
        let len = (out.len() - start - HEADER_LEN) as u32;
        out[start + HEADER_PREFIX.len()..][..4].copy_from_slice(&len.to_le_bytes());
        self.frames.push(len + HEADER_LEN as u32);
    }

    /// Appends `plain` if it shrinks. Consecutive failures pause the attempts for ever longer.
    fn append_compressed(&mut self, plain: &[u8], out: &mut Vec<u8>) -> bool {
        if self.paused > 0 {
            self.paused -= 1;
            return false;
        }
        let shrank = context::compress(plain, plain.len(), out);
        (self.paused, self.next_pause) = match shrank {
            true => (0, 0),
            false => (self.next_pause, (self.next_pause * 2).clamp(1, PAUSE_MAX)),
        };
        shrank
    }
}

/// Appends a zstd frame that holds `plain` in one raw block.
fn append_raw(plain: &[u8], out: &mut Vec<u8>) {
    let len = plain.len() as u32;
    out.extend_from_slice(&RAW_PREFIX);
    out.extend_from_slice(&len.to_le_bytes());
    // The block header: the size, the type 0, and the bit that marks the last block.
    out.extend_from_slice(&(len << 3 | 1).to_le_bytes()[..3]);
    out.extend_from_slice(plain);
}

fn check(index: u64, plain: &[u8]) -> u32 {
    (Crc::Crc32c.of_bytes(plain) ^ index) as u32
}

/// The parsed header of a frame.
pub(crate) struct FrameHeader {
    index: u64,
    plain_len: usize,
    /// The length of the zstd frame that follows.
    pub(crate) len: usize,
    check: u32,
}

impl FrameHeader {
    /// Parses the header of the frame at `index`, which holds `plain_len` client bytes.
    ///
    /// # Errors
    /// If the bytes are not a header, or announce more than such a frame can take.
    pub(crate) fn parse(
        bytes: &[u8],
        index: u64,
        plain_len: usize,
    ) -> Result<Self, CompressionError> {
        let fields = bytes.strip_prefix(&HEADER_PREFIX).map(<[u8]>::as_chunks);
        let Some(([len, check], [])) = fields else {
            return Err(CompressionError::Frame(index));
        };
        let len = u32::from_le_bytes(*len) as usize;
        if len > plain_len + RAW_OVERHEAD {
            return Err(CompressionError::Frame(index));
        }
        Ok(Self {
            index,
            plain_len,
            len,
            check: u32::from_le_bytes(*check),
        })
    }

    /// Returns the client bytes of the zstd frame that follows the header.
    ///
    /// # Errors
    /// Unless they have the expected length and match the header's check.
    pub(crate) fn decode(&self, frame: &[u8]) -> Result<Vec<u8>, CompressionError> {
        context::decompress(frame, self.plain_len)
            .filter(|plain| plain.len() == self.plain_len && check(self.index, plain) == self.check)
            .ok_or(CompressionError::Frame(self.index))
    }
}
