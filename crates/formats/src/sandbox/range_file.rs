//! A blocking view of the object, for the parsers in a child.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read, Seek, SeekFrom};
use std::sync::Arc;

use bytes::Bytes;

/// The unit of buffered reads, which is also the unit in which drives verify data.
const BLOCK: u64 = 64 << 10;

/// The number of blocks that a view keeps.
const BLOCKS_KEPT: usize = 16;

type Fetch = dyn Fn(u64, &mut [u8]) -> io::Result<()> + Send + Sync;

/// A file whose bytes are fetched on demand. A clone has its own position.
#[derive(Clone)]
pub(crate) struct RangeFile {
    fetch: Arc<Fetch>,
    size: u64,
    position: u64,
    /// Blocks by offset, the most recently used first.
    blocks: VecDeque<(u64, Bytes)>,
}

impl RangeFile {
    pub(super) fn new(
        size: u64,
        fetch: impl Fn(u64, &mut [u8]) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self {
            fetch: Arc::new(fetch),
            size,
            position: 0,
            blocks: VecDeque::new(),
        }
    }

    #[cfg(test)]
    pub(crate) fn from_bytes(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        Self::new(bytes.len() as u64, move |offset, into| {
            into.copy_from_slice(&bytes[offset as usize..][..into.len()]);
            Ok(())
        })
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Fills `into` from `offset`, without buffering and without moving the position.
    pub(crate) fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        if offset.saturating_add(into.len() as u64) > self.size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        (self.fetch)(offset, into)
    }
}

impl BufRead for RangeFile {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.position >= self.size {
            return Ok(&[]);
        }
        let start = self.position - self.position % BLOCK;
        match self.blocks.iter().position(|(offset, _)| *offset == start) {
            Some(0) => {}
            Some(index) => self.blocks.make_contiguous()[..=index].rotate_right(1),
            None => {
                let mut block = vec![0; BLOCK.min(self.size - start) as usize];
                self.read_exact_at(&mut block, start)?;
                self.blocks.truncate(BLOCKS_KEPT - 1);
                self.blocks.push_front((start, block.into()));
            }
        }
        Ok(&self.blocks[0].1[(self.position - start) as usize..])
    }

    fn consume(&mut self, amount: usize) {
        self.position = self.position.saturating_add(amount as u64);
    }
}

impl Read for RangeFile {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(into)?;
        self.consume(len);
        Ok(len)
    }
}

impl Seek for RangeFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(delta) => self.size.checked_add_signed(delta),
            SeekFrom::Current(delta) => self.position.checked_add_signed(delta),
        };
        let outside = || io::Error::new(io::ErrorKind::InvalidInput, "an offset is out of range");
        self.position = position.ok_or_else(outside)?;
        Ok(self.position)
    }
}
