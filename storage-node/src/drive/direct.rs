//! Direct I/O writes. The device reads aligned data where it is; the rest is first copied into a
//! pooled staging buffer.

use std::fs::File;
use std::io::{self, IoSlice};
use std::ops::Range;

use rustix::io::{Errno, pwritev};

use crate::pool::{BLOCK, Buffer};

/// Alignment of file offsets, lengths and memory for direct I/O.
pub(super) const DIRECT_ALIGN: u64 = BLOCK as u64;

/// Maximum size of the staging buffer. A record of 1 MiB fits with its header.
pub(crate) const STAGED_BYTES_MAX: usize = 1088 * 1024;

/// Shorter stretches are copied even if they are aligned, because a device accepts only so many
/// segments in one request.
const IN_PLACE_BYTES_MIN: usize = 16 * 1024;

/// Writes all slices, which must total whole blocks, with direct I/O. Returns `false` without
/// writing if the file rejects direct I/O.
pub(super) fn write_direct(file: &File, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<bool> {
    write_pieces(STAGED_BYTES_MAX, (offset, slices), |slices, at| {
        Ok(pwritev(file, slices, at)?)
    })
}

/// Whether a direct read or write failed with `EINVAL`, which is how a file rejects direct I/O.
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::INVAL)
}

/// Returns how many bytes a direct write of the slices copies.
pub(crate) fn staged_len(slices: &[IoSlice<'_>]) -> usize {
    let staged = |[head, _, tail]: [&[u8]; 3]| head.len() + tail.len();
    split(slices).map(staged).sum()
}

/// Splits each slice in three. The middle is whole blocks that are aligned both in memory and in
/// the write; it may be empty.
fn split<'a>(slices: &'a [IoSlice<'_>]) -> impl Iterator<Item = [&'a [u8]; 3]> {
    slices.iter().scan(0, |position: &mut usize, slice| {
        let before = position.next_multiple_of(BLOCK) - *position;
        *position += slice.len();
        let (head, rest) = slice.split_at(before.min(slice.len()));
        let aligned = rest.as_ptr().addr().is_multiple_of(BLOCK);
        let (middle, tail) = match aligned && rest.len() >= IN_PLACE_BYTES_MIN {
            true => rest.split_at(rest.len() / BLOCK * BLOCK),
            false => rest.split_at(0),
        };
        Some([head, middle, tail])
    })
}

/// Whole blocks that are contiguous in memory.
enum Segment<'a> {
    InPlace(&'a [u8]),
    /// A range of the staging buffer.
    Staged(Range<usize>),
}

/// The data of one system call.
struct Piece<'a> {
    staging: Buffer,
    segments: Vec<Segment<'a>>,
}

impl Piece<'_> {
    /// Copies as much of `bytes` as fits, and returns the rest.
    fn stage<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let start = self.staging.len();
        let (now, rest) = bytes.split_at(bytes.len().min(self.staging.capacity() - start));
        self.staging.extend_from_slice(now);
        let end = self.staging.len();
        match self.segments.last_mut() {
            _ if now.is_empty() => {}
            Some(Segment::Staged(range)) => range.end = end,
            _ => self.segments.push(Segment::Staged(start..end)),
        }
        rest
    }

    /// Writes the piece at `at`, advances `at` and empties the piece.
    fn flush(
        &mut self,
        at: &mut u64,
        write: &mut impl FnMut(&[IoSlice<'_>], u64) -> io::Result<usize>,
    ) -> io::Result<()> {
        let slices = self.segments.drain(..).map(|segment| match segment {
            Segment::InPlace(bytes) => IoSlice::new(bytes),
            Segment::Staged(range) => IoSlice::new(&self.staging[range]),
        });
        let mut slices: Vec<_> = slices.collect();
        let mut rest = slices.as_mut_slice();
        while !rest.is_empty() {
            match write(rest, *at) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    *at += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.staging.truncate(0);
        Ok(())
    }
}

/// Writes the slices in as few pieces as stage at most `most` bytes each, a multiple of the block
/// size. Returns `false` if the very first write is rejected with `EINVAL`.
fn write_pieces(
    most: usize,
    (offset, slices): (u64, &[IoSlice<'_>]),
    mut write: impl FnMut(&[IoSlice<'_>], u64) -> io::Result<usize>,
) -> io::Result<bool> {
    let staged = staged_len(slices);
    let mut piece = Piece {
        staging: Buffer::with_capacity(staged.div_ceil(staged.div_ceil(most).max(1))),
        segments: Vec::new(),
    };
    let mut at = offset;
    let mut write_all = || {
        for [head, middle, tail] in split(slices) {
            for (mut copied, in_place) in [(head, middle), (tail, &[][..])] {
                copied = piece.stage(copied);
                while !copied.is_empty() {
                    piece.flush(&mut at, &mut write)?;
                    copied = piece.stage(copied);
                }
                if !in_place.is_empty() {
                    piece.segments.push(Segment::InPlace(in_place));
                }
            }
        }
        piece.flush(&mut at, &mut write)
    };
    match write_all() {
        Err(error) if at == offset && is_unsupported(&error) => Ok(false),
        written => written.map(|()| true),
    }
}

#[cfg(test)]
mod tests;
