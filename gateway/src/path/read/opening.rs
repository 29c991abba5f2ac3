//! Decrypts the frames of a download. No byte is returned before its frame is authenticated.
//!
//! A fixed number of downloads decrypt a batch of frames at once, on other threads. The others
//! take one frame at a time, so paused clients hold a bounded amount of memory.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_crypto::frame::{FrameError, Opener, Position, SALT_LEN};
use futures::{StreamExt, stream};

use crate::path::budget::guarded;
use crate::path::types::{ReadError, ReadStream};
use crate::path::{BATCH_FRAMES, Inner};

/// A frame that a read covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FrameSlice {
    pub(crate) position: Position,
    /// Its stored length.
    pub(crate) len: usize,
    /// The requested bytes of its plaintext.
    pub(crate) wanted: Range<usize>,
}

type Frames = Box<dyn Iterator<Item = FrameSlice> + Send>;

/// Opens the plaintext; see [`crate::path::DataPath::decrypt`].
pub(crate) async fn open(
    inner: Arc<Inner>,
    stored: ReadStream,
    frames: Frames,
    opener: Opener,
) -> Result<ReadStream, ReadError> {
    let stage = OpeningStage {
        inner,
        stored,
        rest: Bytes::new(),
        frames,
        opener: Box::new(opener),
        opened: VecDeque::new(),
    };
    let plain = stream::try_unfold(stage.refilled().await?, |stage| async {
        let mut stage = stage.refilled().await?;
        Ok(stage.opened.pop_front().map(|chunk| (chunk, stage)))
    });
    Ok(plain.boxed())
}

struct OpeningStage {
    inner: Arc<Inner>,
    stored: ReadStream,
    /// Stored bytes that follow the last batch.
    rest: Bytes,
    /// The frames that have not been read yet.
    frames: Frames,
    opener: Box<Opener>,
    /// Plaintext that has not been returned yet.
    opened: VecDeque<Bytes>,
}

impl OpeningStage {
    /// Decrypts the next batch unless plaintext is waiting or the read is complete.
    async fn refilled(mut self) -> Result<Self, ReadError> {
        if !self.opened.is_empty() {
            return Ok(self);
        }
        let permit = Arc::clone(&self.inner.opened_batches).try_acquire_owned();
        let count = if permit.is_ok() { BATCH_FRAMES } else { 1 };
        let frames: Vec<_> = self.frames.by_ref().take(count).collect();
        let mut buffer = self.receive(&frames).await?;
        let (mut opener, small) = (self.opener, frames.len() <= 1);
        let job = move || (decrypt(&mut opener, &frames, &mut buffer), buffer, opener);
        let done = self.inner.ciphering.finish(small, job).await;
        let (wanted, buffer, opener) = done.ok_or(ReadError::Busy)?;
        self.opener = opener;
        let buffer = guarded(buffer.into(), permit);
        let chunks = wanted?.into_iter().map(|range| buffer.slice(range));
        self.opened.extend(chunks);
        Ok(self)
    }

    /// The stored bytes of `frames`.
    async fn receive(&mut self, frames: &[FrameSlice]) -> Result<Vec<u8>, ReadError> {
        let mut buffer = Vec::with_capacity(frames.iter().map(|frame| frame.len).sum());
        for frame in frames {
            let end = buffer.len() + frame.len;
            while buffer.len() < end {
                if self.rest.is_empty() {
                    let truncated = FrameError(frame.position.index);
                    self.rest = self.stored.next().await.ok_or(truncated)??;
                }
                let len = self.rest.len().min(end - buffer.len());
                buffer.extend_from_slice(&self.rest.split_to(len));
            }
        }
        Ok(buffer)
    }
}

/// Decrypts `frames` in place and returns where their requested plaintext lies in `buffer`.
fn decrypt(
    opener: &mut Opener,
    frames: &[FrameSlice],
    buffer: &mut [u8],
) -> Result<Vec<Range<usize>>, FrameError> {
    let mut start = 0;
    let opened = frames.iter().map(|frame| {
        opener.open(frame.position, &mut buffer[start..start + frame.len])?;
        let plain = start + SALT_LEN;
        start += frame.len;
        Ok(plain + frame.wanted.start..plain + frame.wanted.end)
    });
    opened.collect()
}
