//! Cuts a stream of stored bytes into the pieces that a decoder asks for.

use bytes::Bytes;
use futures::TryStreamExt;

use crate::path::types::{ReadError, ReadStream};

/// A stream that is read in pieces of chosen lengths.
pub(super) struct Input {
    stream: ReadStream,
    /// Bytes that have arrived but have not been read.
    rest: Bytes,
}

impl Input {
    pub(super) const fn new(stream: ReadStream) -> Self {
        Self {
            stream,
            rest: Bytes::new(),
        }
    }

    /// The next bytes, at most `len_max`; `None` at the end.
    pub(super) async fn read(&mut self, len_max: u64) -> Result<Option<Bytes>, ReadError> {
        while self.rest.is_empty() {
            let Some(bytes) = self.stream.try_next().await? else {
                return Ok(None);
            };
            self.rest = bytes;
        }
        let len = len_max.min(self.rest.len() as u64);
        Ok(Some(self.rest.split_to(len as usize)))
    }

    /// A copy of the next `len` bytes; `None` if the stream ends before.
    pub(super) async fn read_exact(&mut self, len: usize) -> Result<Option<Vec<u8>>, ReadError> {
        let mut buffer = Vec::with_capacity(len);
        while buffer.len() < len {
            let Some(bytes) = self.read((len - buffer.len()) as u64).await? else {
                return Ok(None);
            };
            buffer.extend_from_slice(&bytes);
        }
        Ok(Some(buffer))
    }
}
