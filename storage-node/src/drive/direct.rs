//! Direct I/O writes, staged through a thread-local huge page.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::OFlags;
use rustix::io::Errno;

use super::buffer::BLOCK;
use super::huge::{HUGE_PAGE, HugePages};

/// Alignment of file offsets, lengths and memory for direct I/O. No drive or file system requires
/// more.
pub(super) const DIRECT_ALIGN: u64 = BLOCK as u64;

/// Maximum size of one write, and the size of the staging buffer. Each committer has one.
pub(super) const PIECE_MAX: usize = HUGE_PAGE;

/// Opens an existing file with `O_DIRECT`. Returns `None` if that fails.
pub(super) fn open_direct(path: &Path) -> Option<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options.custom_flags(OFlags::DIRECT.bits().cast_signed());
    options.open(path).ok()
}

/// Writes all slices, which must total whole blocks, with direct I/O. Returns `false` without
/// writing if the file rejects direct I/O or the staging buffer cannot be allocated.
pub(super) fn write_direct(file: &File, offset: u64, slices: &[IoSlice<'_>]) -> io::Result<bool> {
    thread_local! {
        static BUFFER: RefCell<Option<HugePages>> = const { RefCell::new(None) };
    }
    BUFFER.with_borrow_mut(|buffer| {
        if buffer.is_none() {
            *buffer = HugePages::new(1);
        }
        let Some(buffer) = buffer else {
            return Ok(false);
        };
        write_pieces(buffer.bytes_mut(), (offset, slices), |bytes, at| {
            file.write_at(bytes, at)
        })
    })
}

/// Whether a direct read or write failed with `EINVAL`, which is how a file rejects direct I/O.
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::INVAL)
}

/// A cursor over the slices still to be copied.
struct Source<'a> {
    slices: &'a [IoSlice<'a>],
    /// Bytes already copied from the first slice.
    copied: usize,
}

impl Source<'_> {
    /// Copies the next bytes into `buffer` and returns the count, which is short only at the end.
    fn fill(&mut self, buffer: &mut [u8]) -> usize {
        let mut filled = 0;
        while let Some((first, others)) = self.slices.split_first() {
            let rest = &first[self.copied..];
            let count = rest.len().min(buffer.len() - filled);
            buffer[filled..filled + count].copy_from_slice(&rest[..count]);
            filled += count;
            self.copied += count;
            if self.copied < first.len() {
                break;
            }
            (self.slices, self.copied) = (others, 0);
        }
        filled
    }
}

/// Writes the slices in pieces of about equal length that fit into the buffer.
fn write_pieces(
    buffer: &mut [u8],
    (offset, slices): (u64, &[IoSlice<'_>]),
    mut write: impl FnMut(&[u8], u64) -> io::Result<usize>,
) -> io::Result<bool> {
    let total: usize = slices.iter().map(|slice| slice.len()).sum();
    let count = total.div_ceil(buffer.len()).max(1);
    let piece = total.div_ceil(count).next_multiple_of(BLOCK);
    let buffer = &mut buffer[..piece];
    let mut source = Source { slices, copied: 0 };
    let mut at = offset;
    loop {
        let filled = source.fill(buffer);
        if filled == 0 {
            return Ok(true);
        }
        if !write_blocks(&buffer[..filled], at, at == offset, &mut write)? {
            return Ok(false);
        }
        at += filled as u64;
    }
}

/// Writes blocks. Returns `false` if the very first write is rejected with `EINVAL`.
fn write_blocks(
    mut blocks: &[u8],
    offset: u64,
    first: bool,
    write: &mut impl FnMut(&[u8], u64) -> io::Result<usize>,
) -> io::Result<bool> {
    let mut at = offset;
    while !blocks.is_empty() {
        match write(blocks, at) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                at += written as u64;
                blocks = &blocks[written..];
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if first && at == offset && is_unsupported(&error) => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests;
