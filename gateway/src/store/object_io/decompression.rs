//! Reads a range of an object whose parts are compressed, wholly or in part.
//!
//! A range that begins or ends inside a compressed part first fetches the one or two table entries
//! that locate its frames. Frames are decompressed and verified one at a time on the reading task,
//! so a reader holds one frame however well the data compresses.

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt, future, stream};

use super::input::Input;
use crate::path::compression::{
    ENTRY_LEN, FRAME_LEN, FrameHeader, HEADER_LEN, entry_offset, frame_count, table_len,
};
use crate::path::types::{CompressionError, ReadError, ReadStream};

/// Two table entries are fetched with one read if they span at most this many bytes.
const ENTRIES_SPAN_MAX: u64 = 64 << 10;

/// The position of a part in an object.
#[derive(Clone)]
pub(super) struct Part {
    /// Its range of the client's bytes.
    plain: Range<u64>,
    /// Its range of the stored bytes, after decryption.
    stored: Range<u64>,
    is_compressed: bool,
}

/// One end of the stored bytes that a read needs.
enum Bound {
    Known(u64),
    /// The table entry `at` this position holds it, as an offset within `frames`.
    Entry {
        at: u64,
        frames: Range<u64>,
    },
}

impl Part {
    /// Lays out parts, given the client length and the compressed length of each.
    pub(super) fn all(lengths: impl Iterator<Item = (u64, Option<u64>)>) -> Vec<Self> {
        let (mut plain, mut stored) = (0..0_u64, 0..0_u64);
        let place = |(len, compressed): (u64, Option<u64>)| {
            plain = plain.end..plain.end.saturating_add(len);
            stored = stored.end..stored.end.saturating_add(compressed.unwrap_or(len));
            Self {
                plain: plain.clone(),
                stored: stored.clone(),
                is_compressed: compressed.is_some(),
            }
        };
        lengths.map(place).collect()
    }

    fn len(&self) -> u64 {
        self.plain.end - self.plain.start
    }

    /// The start of the stored bytes for a read that begins in this part.
    fn start_of(&self, range: &Range<u64>) -> Bound {
        let offset = range.start - self.plain.start;
        match self.is_compressed {
            true => self.frame_start(offset / FRAME_LEN),
            false => Bound::Known(self.stored.start + offset),
        }
    }

    /// The end of the stored bytes for a read that ends in this part.
    fn end_of(&self, range: &Range<u64>) -> Bound {
        let offset = range.end - self.plain.start;
        match self.is_compressed {
            true if self.reads_table(range) => Bound::Known(self.stored.end),
            true => self.frame_start(frame_count(offset)),
            false => Bound::Known(self.stored.start + offset),
        }
    }

    /// Whether a read passes over the part's table. It does so to reach the next part, and when it
    /// covers the whole part, so that the CRC of the blob is verified.
    fn reads_table(&self, range: &Range<u64>) -> bool {
        let covers = range.start <= self.plain.start && range.end == self.plain.end;
        self.is_compressed && (covers || range.end > self.plain.end)
    }

    /// The start of the frame at `index`, or the end of the last frame.
    fn frame_start(&self, index: u64) -> Bound {
        let table = self.stored.end.saturating_sub(table_len(self.len()));
        match index {
            0 => Bound::Known(self.stored.start),
            _ if index == frame_count(self.len()) => Bound::Known(table),
            _ => Bound::Entry {
                at: table.saturating_add(entry_offset(index)),
                frames: self.stored.start..table,
            },
        }
    }
}

impl Bound {
    /// The stored bytes that [`Self::resolve`] needs.
    fn entry(&self) -> Option<Range<u64>> {
        match self {
            Self::Known(_) => None,
            Self::Entry { at, .. } => Some(*at..at.saturating_add(ENTRY_LEN)),
        }
    }

    fn resolve(self, entry: Option<&[u8; 8]>) -> Option<u64> {
        match self {
            Self::Known(position) => Some(position),
            Self::Entry { frames, .. } => {
                let position = frames.start.checked_add(u64::from_le_bytes(*entry?))?;
                frames.contains(&position).then_some(position)
            }
        }
    }
}

/// Opens `range` of the client's bytes. `fetch` opens a range of the decrypted stored bytes.
///
/// # Errors
/// When the table or the first frame cannot be read or is invalid. Later errors end the stream.
pub(super) async fn open<F: Future<Output = Result<ReadStream, ReadError>>>(
    fetch: impl Fn(Range<u64>) -> F,
    mut parts: Vec<Part>,
    range: Range<u64>,
) -> Result<ReadStream, ReadError> {
    parts.retain(|part| part.plain.start.max(range.start) < part.plain.end.min(range.end));
    let (Some(first), Some(last)) = (parts.first(), parts.last()) else {
        return Ok(stream::empty().boxed());
    };
    let range = range.start..range.end.min(last.plain.end);
    let stored = locate(&fetch, first.start_of(&range), last.end_of(&range)).await?;
    parts.reverse();
    let mut stage = Box::new(DecompressionStage {
        input: Input::new(fetch(stored).await?),
        parts,
        position: range.start,
        range,
    });
    let first = stage.next().await?;
    if stage.parts.is_empty() {
        return Ok(stream::iter(first.map(Ok)).boxed());
    }
    let rest = stream::try_unfold(stage, |mut stage| async {
        Ok(stage.next().await?.map(|chunk| (chunk, stage)))
    });
    Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
}

/// The stored bytes between two bounds, after at most one round trip for their table entries.
async fn locate<F: Future<Output = Result<ReadStream, ReadError>>>(
    fetch: &impl Fn(Range<u64>) -> F,
    start: Bound,
    end: Bound,
) -> Result<Range<u64>, ReadError> {
    let (start, end) = match (start.entry(), end.entry()) {
        (Some(from), Some(to)) if to.end.abs_diff(from.start) <= ENTRIES_SPAN_MAX => {
            let both = read_table(fetch, Some(from.start..to.end)).await?;
            (
                start.resolve(both.first_chunk()),
                end.resolve(both.last_chunk()),
            )
        }
        (from, to) => {
            let entries = future::try_join(read_table(fetch, from), read_table(fetch, to));
            let (from, to) = entries.await?;
            (
                start.resolve(from.first_chunk()),
                end.resolve(to.first_chunk()),
            )
        }
    };
    match (start, end) {
        (Some(start), Some(end)) if start < end => Ok(start..end),
        _ => Err(CompressionError::Table.into()),
    }
}

async fn read_table<F: Future<Output = Result<ReadStream, ReadError>>>(
    fetch: &impl Fn(Range<u64>) -> F,
    range: Option<Range<u64>>,
) -> Result<Vec<u8>, ReadError> {
    let Some(range) = range.filter(|range| !range.is_empty()) else {
        return Ok(Vec::new());
    };
    let len = (range.end - range.start) as usize;
    let mut input = Input::new(fetch(range).await?);
    Ok(input
        .read_exact(len)
        .await?
        .ok_or(CompressionError::Table)?)
}

struct DecompressionStage {
    input: Input,
    /// The parts that are still to be read, with the current one last.
    parts: Vec<Part>,
    /// The client bytes of the whole read.
    range: Range<u64>,
    /// The next client byte to return.
    position: u64,
}

impl DecompressionStage {
    /// The next client bytes; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        let Some(part) = self.parts.last().cloned() else {
            return Ok(None);
        };
        let end = part.plain.end.min(self.range.end);
        let chunk = match part.is_compressed {
            true => self.next_frame(&part).await?,
            false => self.next_bytes(end - self.position).await?,
        };
        self.position += chunk.len() as u64;
        if self.position == end {
            self.end_part(&part).await?;
        }
        Ok(Some(chunk))
    }

    async fn next_bytes(&mut self, len_max: u64) -> Result<Bytes, ReadError> {
        let bytes = self.input.read(len_max).await?;
        Ok(bytes.ok_or(CompressionError::Length)?)
    }

    /// The requested bytes of the next frame.
    async fn next_frame(&mut self, part: &Part) -> Result<Bytes, ReadError> {
        let index = (self.position - part.plain.start) / FRAME_LEN;
        let start = part.plain.start + index * FRAME_LEN;
        let len = FRAME_LEN.min(part.plain.end - start);
        let truncated = CompressionError::Frame(index);
        let header = self.input.read_exact(HEADER_LEN).await?.ok_or(truncated)?;
        let header = FrameHeader::parse(&header, index, len as usize)?;
        let frame = self.input.read_exact(header.len).await?.ok_or(truncated)?;
        let wanted = (self.position - start) as usize..len.min(self.range.end - start) as usize;
        Ok(Bytes::from(header.decode(&frame)?).slice(wanted))
    }

    /// Passes over the part's table. After the last part it waits for the end of the input, so that
    /// an error there precedes the last bytes of the read.
    async fn end_part(&mut self, part: &Part) -> Result<(), ReadError> {
        let mut table = match part.reads_table(&self.range) {
            true => table_len(part.len()),
            false => 0,
        };
        while table > 0 {
            table -= self.next_bytes(table).await?.len() as u64;
        }
        self.parts.pop();
        if self.parts.is_empty() && self.input.read(1).await?.is_some() {
            return Err(CompressionError::Length.into());
        }
        Ok(())
    }
}
