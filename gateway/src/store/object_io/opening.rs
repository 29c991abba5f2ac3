//! Decrypts the frames of a download. No byte is returned before its frame is authenticated.
//!
//! Frames are decrypted one at a time on the reading task, as CRCs are checked there. A frame takes
//! about 20 us, less than a thread handoff, and a paused client holds no more than one.

use bytes::Bytes;
use enfilade_crypto::frame::{FrameError, Opener, SALT_LEN};
use futures::{StreamExt, stream};

use super::input::Input;
use super::layout::FrameRange;
use crate::path::types::{ReadError, ReadStream};

/// Decrypts `stored`, which must hold exactly the bytes of `frames`.
///
/// # Errors
/// When the first frame is invalid. Later errors end the stream.
pub(super) async fn decrypt(
    stored: ReadStream,
    frames: FrameRange,
    opener: Opener,
) -> Result<ReadStream, ReadError> {
    let mut stage = Box::new(OpeningStage {
        stored: Input::new(stored),
        frames,
        opener,
    });
    let first = stage.next().await?;
    if stage.frames.is_empty() {
        return Ok(stream::iter(first.map(Ok)).boxed());
    }
    let rest = stream::try_unfold(stage, |mut stage| async {
        Ok(stage.next().await?.map(|chunk| (chunk, stage)))
    });
    Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
}

struct OpeningStage {
    stored: Input,
    /// The frames that have not been read yet.
    frames: FrameRange,
    opener: Opener,
}

impl OpeningStage {
    /// The requested plaintext of the next frame; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        let Some(frame) = self.frames.next() else {
            return Ok(None);
        };
        let buffer = self.stored.read_exact(frame.len).await?;
        let mut buffer = buffer.ok_or(FrameError(frame.position.index))?;
        self.opener.open(frame.position, &mut buffer)?;
        let wanted = SALT_LEN + frame.wanted.start..SALT_LEN + frame.wanted.end;
        Ok(Some(Bytes::from(buffer).slice(wanted)))
    }
}
