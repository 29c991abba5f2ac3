//! Maps a range of plaintext to the frames that hold it. Each part is framed on its own.

use std::ops::Range;

use enfilade_crypto::frame::{OVERHEAD, PLAIN_LEN, Position, STORED_LEN, stored_len};

/// A frame that a read covers.
pub(super) struct FrameSlice {
    pub(super) position: Position,
    /// Its stored length.
    pub(super) len: usize,
    /// The requested bytes of its plaintext.
    pub(super) wanted: Range<usize>,
}

/// Iterates over the frames that overlap a range.
pub(super) struct FrameRange {
    /// The plaintext lengths of the parts after the current one.
    parts: std::vec::IntoIter<u64>,
    /// The current part, as offsets in the plaintext of the object.
    part: Range<u64>,
    /// The plaintext that is still to be covered.
    range: Range<u64>,
}

impl FrameRange {
    /// The stored bytes and the frames that cover `range` of an object with these parts.
    pub(super) fn covering(parts: Vec<u64>, range: Range<u64>) -> (Range<u64>, Self) {
        let range = range.start..range.end.min(parts.iter().sum());
        let stored = match range.is_empty() {
            true => 0..0,
            false => frame_at(&parts, range.start).start..frame_at(&parts, range.end - 1).end,
        };
        let frames = Self {
            parts: parts.into_iter(),
            part: 0..0,
            range,
        };
        (stored, frames)
    }

    /// Whether no frame is left.
    pub(super) fn is_empty(&self) -> bool {
        self.range.is_empty()
    }
}

/// The stored bytes of the frame that holds the plaintext byte at `offset`.
fn frame_at(parts: &[u64], mut offset: u64) -> Range<u64> {
    let mut base = 0;
    for &len in parts {
        if offset < len {
            let start = offset / PLAIN_LEN * STORED_LEN;
            return base + start..base + stored_len(len).min(start + STORED_LEN);
        }
        offset -= len;
        base += stored_len(len);
    }
    base..base
}

impl Iterator for FrameRange {
    type Item = FrameSlice;

    fn next(&mut self) -> Option<FrameSlice> {
        if self.range.is_empty() {
            return None;
        }
        while self.part.end <= self.range.start {
            self.part = self.part.end..self.part.end + self.parts.next()?;
        }
        let index = (self.range.start - self.part.start) / PLAIN_LEN;
        let start = self.part.start + index * PLAIN_LEN;
        let end = self.part.end.min(start + PLAIN_LEN);
        let wanted = self.range.start - start..self.range.end.min(end) - start;
        self.range.start = end;
        Some(FrameSlice {
            position: Position {
                index,
                last: end == self.part.end,
            },
            len: (end - start + OVERHEAD) as usize,
            wanted: wanted.start as usize..wanted.end as usize,
        })
    }
}
