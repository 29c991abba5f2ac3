//! Encrypts an original while it is read, so that it gives the stored bytes of its version.
//!
//! Reads pin the original by its ETag, so the version's key seals only these bytes, and every read
//! gives the same frames as the local blobs and the copies on tiers that are made from it.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use enfilade_crypto::DataKey;
use enfilade_crypto::frame::{PLAIN_LEN, STORED_LEN, Sealer};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::path::types::{ReadError, ReadStream, TierError};

/// The plaintext of the frames that hold `stored`, in an object of `len` bytes.
pub(crate) fn plain_range(stored: &Range<u64>, len: u64) -> Range<u64> {
    stored.start / STORED_LEN * PLAIN_LEN..len.min(stored.end.div_ceil(STORED_LEN) * PLAIN_LEN)
}

/// Turns the bytes of [`plain_range`] into those of `stored`.
pub(crate) fn seal(plain: ReadStream, key: &DataKey, stored: Range<u64>, len: u64) -> ReadStream {
    let frames = Frames {
        plain,
        sealer: Sealer::repeatable(key, stored.start / STORED_LEN),
        arrived: BytesMut::new(),
        stored,
        len,
    };
    let frames = stream::try_unfold(frames, |mut frames| async move {
        Ok(frames.next().await?.map(|frame| (frame, frames)))
    });
    frames.fuse().boxed()
}

struct Frames {
    plain: ReadStream,
    sealer: Sealer,
    /// Less than a frame, and one piece.
    arrived: BytesMut,
    /// The stored bytes that have not been returned yet.
    stored: Range<u64>,
    len: u64,
}

impl Frames {
    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        if self.stored.is_empty() {
            return Ok(None);
        }
        let index = self.stored.start / STORED_LEN;
        let left = self.len.saturating_sub(index * PLAIN_LEN);
        let wanted = left.min(PLAIN_LEN) as usize;
        while self.arrived.len() < wanted {
            let short = || TierError::Unavailable("the source of the import ended early".into());
            let piece = self.plain.try_next().await?.ok_or_else(short)?;
            self.arrived.extend_from_slice(&piece);
        }
        let plain = self.arrived.split_to(wanted);
        let frame = Bytes::from(self.sealer.seal(&plain, left <= PLAIN_LEN)?);
        let (start, end) = (index * STORED_LEN, (index + 1) * STORED_LEN);
        let within = |offset: u64| frame.len().min((offset - start) as usize);
        let piece = frame.slice(within(self.stored.start)..within(end.min(self.stored.end)));
        self.stored.start = end;
        Ok(Some(piece))
    }
}
