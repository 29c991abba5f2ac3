//! Reads parts of a file, and stops a parser that reads more than headers and footers.

use std::collections::HashSet;
use std::fmt::Display;
use std::io::{self, BufRead, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;

use crate::sandbox::RangeFile;

/// The unit in which a file is fetched, and the length of its head and its tail.
pub(super) const BLOCK: u64 = 64 * 1024;
/// The extractors stop here, well before the limit at which the parent ends the child.
const READ_MAX: u64 = 16 * 1024 * 1024;

/// A file that refuses to be read in more than [`READ_MAX`] bytes of distinct blocks.
pub(super) struct Reader {
    file: RangeFile,
    blocks: HashSet<u64>,
}

impl Reader {
    pub(super) fn new(file: RangeFile) -> Self {
        Self {
            file,
            blocks: HashSet::new(),
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.file.size()
    }

    /// Positions the file for a parser.
    pub(super) fn at(&mut self, offset: u64) -> io::Result<&mut Self> {
        self.require(offset)?;
        self.seek(SeekFrom::Start(offset))?;
        Ok(self)
    }

    /// Fails if the file ends before `end`.
    pub(super) fn require(&self, end: u64) -> io::Result<()> {
        if end <= self.size() {
            return Ok(());
        }
        Err(damaged(format!(
            "the file is truncated: it has {} bytes, and its headers describe at least {end}",
            self.size()
        )))
    }

    pub(super) fn array<const N: usize>(&mut self, offset: u64) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.at(offset)?.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the part of `range` that lies inside the file, or its first `limit` bytes.
    pub(super) fn bytes(&mut self, range: Range<u64>, limit: u64) -> io::Result<Vec<u8>> {
        let length = range.end.saturating_sub(range.start).min(limit);
        let mut bytes = Vec::new();
        self.at(range.start)?.take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads the last `length` bytes, or all of a shorter file.
    pub(super) fn tail(&mut self, length: u64) -> io::Result<Vec<u8>> {
        self.bytes(self.size().saturating_sub(length)..self.size(), length)
    }
}

impl BufRead for Reader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let block = self.file.stream_position()? / BLOCK;
        if self.blocks.len() as u64 >= READ_MAX / BLOCK && !self.blocks.contains(&block) {
            let limit = READ_MAX >> 20;
            return Err(damaged(format!("its headers exceed {limit} MiB")));
        }
        self.blocks.insert(block);
        self.file.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.file.consume(amount);
    }
}

impl Read for Reader {
    /// Fills the buffer across blocks, because some parsers take a short read for the end.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            let count = self.fill_buf()?.read(&mut buffer[filled..])?;
            if count == 0 {
                break;
            }
            self.consume(count);
            filled += count;
        }
        Ok(filled)
    }
}

impl Seek for Reader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

/// The error for a file that breaks the rules of its format.
pub(super) fn damaged(cause: impl Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, cause.to_string())
}

/// The big-endian number in `length` bytes at `offset`.
pub(super) fn big(bytes: &[u8], offset: usize, length: usize) -> io::Result<u64> {
    Ok(field(bytes, offset, length)?.iter().fold(0, append))
}

/// The little-endian number in `length` bytes at `offset`.
pub(super) fn little(bytes: &[u8], offset: usize, length: usize) -> io::Result<u64> {
    Ok(field(bytes, offset, length)?.iter().rev().fold(0, append))
}

fn field(bytes: &[u8], offset: usize, length: usize) -> io::Result<&[u8]> {
    let field = bytes.get(offset..).and_then(|rest| rest.get(..length));
    field.ok_or_else(|| damaged("a header is incomplete"))
}

fn append(number: u64, byte: &u8) -> u64 {
    (number << 8) | u64::from(*byte)
}

/// The offset of the first occurrence of `pattern`.
pub(super) fn find(bytes: &[u8], pattern: &[u8]) -> Option<usize> {
    bytes.windows(pattern.len()).position(|at| at == pattern)
}

/// The offset of the last occurrence of `pattern`.
pub(super) fn find_last(bytes: &[u8], pattern: &[u8]) -> Option<usize> {
    bytes.windows(pattern.len()).rposition(|at| at == pattern)
}
