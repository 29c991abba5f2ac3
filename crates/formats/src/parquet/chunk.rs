//! The bytes of column chunks, fetched in pieces of bounded size.

use std::io::{self, Read};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::{ChunkReader, Length};

use crate::sandbox::RangeFile;

/// The read-ahead of all the columns of a query together.
const READ_AHEAD: u64 = 16 << 20;

/// The bounds of one column's read-ahead.
const PIECE_MIN: u64 = 4 << 10;
const PIECE_MAX: u64 = 1 << 20;

/// The bytes of the file that a column chunk occupies.
pub(super) fn extent(chunk: &ColumnChunkMetaData, size: u64) -> super::Result<Range<u64>> {
    if chunk.file_path().is_some_and(|path| !path.is_empty()) {
        return Err("the data is in another file".to_owned());
    }
    let start = u64::try_from(dictionary_offset(chunk).unwrap_or(chunk.data_page_offset()));
    match (start, u64::try_from(chunk.compressed_size())) {
        (Ok(start), Ok(len)) if start + len <= size => Ok(start..start + len),
        _ => Err("the footer places the data outside the file".to_owned()),
    }
}

/// Some writers store zero for "no dictionary", although the magic number is at that offset.
pub(super) fn dictionary_offset(chunk: &ColumnChunkMetaData) -> Option<i64> {
    chunk.dictionary_page_offset().filter(|offset| *offset != 0)
}

/// One column chunk. Clones share their buffer.
#[derive(Clone)]
pub(super) struct Chunk(Arc<Shared>);

struct Shared {
    file: RangeFile,
    end: u64,
    piece: u64,
    /// The last piece that was fetched, and its offset.
    buffer: Mutex<(u64, Bytes)>,
}

impl Chunk {
    /// Opens the chunks of one row group. Small adjacent chunks are fetched together.
    pub(super) fn open_all(file: &RangeFile, extents: &[Range<u64>]) -> io::Result<Vec<Self>> {
        let piece = (READ_AHEAD / extents.len().max(1) as u64).clamp(PIECE_MIN, PIECE_MAX);
        let is_small = |extent: &Range<u64>| extent.end - extent.start <= piece;
        let mut buffer = (0, Bytes::new());
        let mut chunks = Vec::with_capacity(extents.len());
        for (index, extent) in extents.iter().enumerate() {
            let held = buffer.0 <= extent.start && extent.end <= buffer.0 + buffer.1.len() as u64;
            if is_small(extent) && !held {
                let mut run = extent.clone();
                for next in &extents[index + 1..] {
                    if next.start != run.end || !is_small(next) || next.end - run.start > PIECE_MAX
                    {
                        break;
                    }
                    run.end = next.end;
                }
                buffer = (run.start, fetch(file, run)?);
            }
            chunks.push(Self(Arc::new(Shared {
                file: file.clone(),
                end: extent.end,
                piece,
                buffer: Mutex::new(buffer.clone()),
            })));
        }
        Ok(chunks)
    }

    /// Fills `into` from `offset`. Reads in ascending order fetch each byte once.
    fn fill(&self, mut offset: u64, mut into: &mut [u8]) -> io::Result<()> {
        let Shared {
            file, end, piece, ..
        } = &*self.0;
        if offset.saturating_add(into.len() as u64) > *end {
            return Err(io::Error::other("a page extends beyond its column chunk"));
        }
        let mut buffer = self.0.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        while !into.is_empty() {
            if !(buffer.0..buffer.0 + buffer.1.len() as u64).contains(&offset) {
                *buffer = (offset, fetch(file, offset..(offset + piece).min(*end))?);
            }
            let len = (&buffer.1[(offset - buffer.0) as usize..]).read(into)?;
            into = &mut into[len..];
            offset += len as u64;
        }
        Ok(())
    }
}

fn fetch(file: &RangeFile, range: Range<u64>) -> io::Result<Bytes> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes.into())
}

impl Length for Chunk {
    fn len(&self) -> u64 {
        self.0.end
    }
}

impl ChunkReader for Chunk {
    type T = HeaderReader;

    fn get_read(&self, offset: u64) -> parquet::errors::Result<HeaderReader> {
        let chunk = self.clone();
        Ok(HeaderReader { chunk, offset })
    }

    fn get_bytes(&self, offset: u64, len: usize) -> parquet::errors::Result<Bytes> {
        let mut page = vec![0; len];
        self.fill(offset, &mut page)?;
        Ok(page.into())
    }
}

/// Reads a page header, whose length is not known in advance.
pub(super) struct HeaderReader {
    chunk: Chunk,
    offset: u64,
}

impl Read for HeaderReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = self.chunk.len().saturating_sub(self.offset);
        let len = left.min(into.len() as u64) as usize;
        self.chunk.fill(self.offset, &mut into[..len])?;
        self.offset += len as u64;
        Ok(len)
    }
}
