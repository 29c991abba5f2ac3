//! HTTP/1.1 messages on one connection.
//!
//! A general HTTP library reads a body into its own buffers, and passes them from the task of the
//! connection to that of the caller. A channel reads a payload from the socket straight into the
//! pooled buffer that keeps it, and sends a whole message with one vectored write.

use std::future::Future;
use std::io::{self, Cursor, IoSlice};
use std::pin::pin;

use bytes::Bytes;
use enfilade_meta::api::encoding;
use futures::FutureExt as _;
use http::StatusCode;
use serde::de::DeserializeOwned;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
    WriteHalf,
};
use tokio::time::error::Elapsed;

use super::preamble::{self, Preamble, Usage};
use super::{Checksum, HEAD_MAX};
use crate::api::append::AppendHeader;
use crate::api::read::Verifier;
use crate::pool::Buffer;

/// The maximum size of an HTTP header, which is buffered before its credential is checked.
const PREAMBLE_MAX: usize = 16 << 10;
/// The size of the read buffer. A small message arrives with one read; larger reads bypass it.
const READ_AHEAD: usize = 8 << 10;
/// Payloads of at least this size are received into a pooled buffer.
const POOLED_MIN: usize = 16 << 10;

/// Why a message could not be sent or received.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    /// The connection ended before the first byte of a message.
    #[error("the connection was closed: {0}")]
    Closed(io::Error),
    #[error("the HTTP header is too large")]
    Oversized,
    #[error("{0}")]
    Malformed(String),
    #[error("the transfer failed: {0}")]
    Io(#[from] io::Error),
}

impl WireError {
    pub(crate) fn timed_out(_: Elapsed) -> Self {
        Self::Io(io::ErrorKind::TimedOut.into())
    }
}

/// A whole body. Both parts are empty if the message has none.
#[derive(Default)]
pub(crate) struct Body {
    head: Bytes,
    pub(crate) payload: Bytes,
}

impl Body {
    /// Decodes the head.
    pub(crate) fn head<T: DeserializeOwned>(&self) -> Result<T, WireError> {
        decode(&self.head)
    }

    /// Verifies and decodes a body from [`super::checked`].
    pub(crate) fn checked<T: DeserializeOwned>(&self) -> Result<T, WireError> {
        if Checksum::of(&self.payload) != self.head()? {
            let reason = "checksum mismatch after transfer".to_owned();
            return Err(WireError::Malformed(reason));
        }
        decode(&self.payload)
    }
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    encoding::decode(bytes).map_err(|error| WireError::Malformed(error.to_string()))
}

fn end_of_stream() -> io::Error {
    io::ErrorKind::UnexpectedEof.into()
}

/// One end of a connection. After an error or a cancelled operation, it must carry no further call.
pub(crate) struct Channel<S> {
    stream: BufReader<S>,
    /// The HTTP header of the message being received.
    lines: Vec<u8>,
    unread: usize,
}

impl<S: AsyncRead + Unpin> Channel<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream: BufReader::with_capacity(READ_AHEAD, stream),
            lines: Vec::new(),
            unread: 0,
        }
    }

    /// The bytes of the current body that have not been read.
    pub(crate) const fn unread(&self) -> usize {
        self.unread
    }

    /// Whether the peer has neither sent anything nor closed the connection, as far as is known.
    pub(crate) fn is_quiet(&mut self) -> bool {
        self.stream.fill_buf().now_or_never().is_none()
    }

    /// Runs `work`, but abandons it if the peer closes the connection.
    pub(crate) async fn while_open<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, WireError> {
        let mut work = pin!(work);
        tokio::select! {
            biased;
            done = &mut work => return Ok(done),
            arrived = self.stream.fill_buf() => if arrived?.is_empty() {
                return Err(end_of_stream().into());
            },
        }
        Ok(work.await)
    }

    /// Waits for the next message, and reads its HTTP header.
    pub(crate) async fn receive(&mut self) -> Result<Preamble<'_>, WireError> {
        match self.stream.fill_buf().await.map_err(WireError::Closed)? {
            [] => return Err(WireError::Closed(end_of_stream())),
            [b'A'..=b'Z', ..] => {}
            // A TLS handshake, for example, need not contain a line break.
            _ => return Err(WireError::Malformed("the message is not HTTP".to_owned())),
        }
        self.lines.clear();
        while !self.lines.ends_with(b"\n\r\n") && !self.lines.ends_with(b"\n\n") {
            let room = PREAMBLE_MAX - self.lines.len();
            if room == 0 {
                return Err(WireError::Oversized);
            }
            let mut limited = (&mut self.stream).take(room as u64);
            if limited.read_until(b'\n', &mut self.lines).await? == 0 {
                return Err(end_of_stream().into());
            }
        }
        let preamble = Preamble::parse(&self.lines)?;
        self.unread = preamble.length;
        Ok(preamble)
    }

    /// Reads and decodes a head of at most `most` bytes.
    pub(crate) async fn head<T: DeserializeOwned>(&mut self, most: usize) -> Result<T, WireError> {
        decode(&self.encoded_head(most).await?)
    }

    async fn encoded_head(&mut self, most: usize) -> Result<Bytes, WireError> {
        let mut prefix = [0; 4];
        self.expect(prefix.len())?;
        self.fill(&mut prefix).await?;
        let len = u32::from_le_bytes(prefix) as usize;
        if len > most {
            let reason = format!("header of {len} bytes exceeds {most}");
            return Err(WireError::Malformed(reason));
        }
        self.take(len).await
    }

    /// Reads a whole body, whose payload has at most `most` bytes.
    pub(crate) async fn body(&mut self, most: usize) -> Result<Body, WireError> {
        if self.unread == 0 {
            return Ok(Body::default());
        }
        let head = self.encoded_head(HEAD_MAX).await?;
        if self.unread > most {
            let reason = "the response is longer than requested".to_owned();
            return Err(WireError::Malformed(reason));
        }
        let payload = self.take(self.unread).await?;
        Ok(Body { head, payload })
    }

    /// Reads the payload of an append, whose `header` has been validated.
    pub(crate) async fn fragments(
        &mut self,
        header: &AppendHeader,
    ) -> Result<Vec<Bytes>, WireError> {
        let mut payload = self.take(header.payload_len()).await?;
        let lens = header.fragments.iter().map(|fragment| fragment.len);
        Ok(lens.map(|len| payload.split_to(len as usize)).collect())
    }

    /// Reads, verifies and decodes a body of at most `most` bytes from [`super::checked`].
    pub(crate) async fn checked<T: DeserializeOwned>(
        &mut self,
        most: usize,
    ) -> Result<T, WireError> {
        if self.unread > most {
            let reason = format!("body of {} bytes exceeds {most}", self.unread);
            return Err(WireError::Malformed(reason));
        }
        self.body(most).await?.checked()
    }

    /// Reads the next `len` bytes of the body into one buffer. The caller bounds `len`.
    pub(crate) async fn take(&mut self, len: usize) -> Result<Bytes, WireError> {
        self.expect(len)?;
        if len < POOLED_MIN {
            let mut buffer = vec![0; len];
            self.fill(&mut buffer).await?;
            return Ok(buffer.into());
        }
        let mut buffer = Buffer::for_overwrite(len);
        self.fill(&mut buffer).await?;
        Ok(buffer.freeze())
    }

    fn expect(&self, len: usize) -> Result<(), WireError> {
        match len <= self.unread {
            true => Ok(()),
            false => Err(WireError::Malformed("the body is truncated".to_owned())),
        }
    }

    async fn fill(&mut self, buffer: &mut [u8]) -> Result<(), WireError> {
        self.unread -= self.stream.read_exact(buffer).await?;
        Ok(())
    }

    /// Skips the rest of the body, unless it is longer than `most` bytes.
    pub(crate) async fn discard(&mut self, most: usize) {
        if self.unread <= most && self.skip(self.unread).await {
            self.unread = 0;
        }
    }

    /// Returns whether `len` bytes arrived.
    pub(crate) async fn skip(&mut self, len: usize) -> bool {
        let mut limited = (&mut self.stream).take(len as u64);
        let skipped = tokio::io::copy_buf(&mut limited, &mut tokio::io::sink()).await;
        skipped.is_ok_and(|skipped| skipped == len as u64)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Channel<S> {
    /// Separates the directions of a shared connection.
    pub(crate) fn split(self) -> (Channel<impl AsyncRead + Unpin>, WriteHalf<S>) {
        let ahead = Cursor::new(self.stream.buffer().to_vec());
        let (reader, writer) = tokio::io::split(self.stream.into_inner());
        let (unread, channel) = (self.unread, Channel::new(ahead.chain(reader)));
        (Channel { unread, ..channel }, writer)
    }

    /// Ends the connection, and skips up to `most` bytes that the peer still sends. Unread bytes
    /// would reset the connection, which can destroy the last response.
    pub(crate) async fn close(&mut self, most: usize) {
        if self.stream.shutdown().await.is_ok() {
            self.skip(most).await;
        }
    }

    /// Sends a `POST` request to a host and path, naming the verifier of the response.
    pub(crate) async fn send_request(
        &mut self,
        target: (&str, &str, Verifier),
        authorization: &[u8],
        body: &[Bytes],
        closes: bool,
    ) -> Result<(), WireError> {
        let preamble =
            preamble::request(target, authorization, length(body), Usage::Alone { closes });
        self.send(&preamble, body).await
    }

    /// Sends a response. `closes` tells the client not to use the connection again.
    pub(crate) async fn send_response(
        &mut self,
        status: StatusCode,
        body: &[Bytes],
        closes: bool,
    ) -> Result<(), WireError> {
        let preamble = preamble::response(status, length(body), Usage::Alone { closes });
        self.send(&preamble, body).await
    }

    async fn send(&mut self, preamble: &[u8], body: &[Bytes]) -> Result<(), WireError> {
        let parts = std::iter::once(preamble).chain(body.iter().map(|part| &part[..]));
        send(&mut self.stream, parts).await
    }
}

/// Sends `parts` with as few writes as the stream allows.
pub(super) async fn send<'a>(
    stream: &mut (impl AsyncWrite + Unpin),
    parts: impl Iterator<Item = &'a [u8]>,
) -> Result<(), WireError> {
    let mut slices: Vec<IoSlice<'_>> = parts.map(IoSlice::new).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match stream.write_vectored(rest).await? {
            0 => return Err(WireError::Io(io::ErrorKind::WriteZero.into())),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    Ok(stream.flush().await?)
}

pub(super) fn length(body: &[Bytes]) -> usize {
    body.iter().map(Bytes::len).sum()
}

#[cfg(test)]
mod tests;
