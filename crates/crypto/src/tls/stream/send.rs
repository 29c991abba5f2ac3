//! The sending direction.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::{AlertDescription, ContentType, Error};
use tokio::io::AsyncWrite;

use super::buffers::{Unsent, send_len, with_batch};
use super::{FATAL, KEY_UPDATE, TlsStream, WARNING, invalid_data};
use crate::tls::record::{CONTENT_MAX, OVERHEAD};

/// Consecutive slices share a record up to this length, because copying them costs less than a
/// record of their own.
const JOINED_MAX: usize = 1 << 10;

impl<S: AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.check()?;
        if this.closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        ready!(this.poll_unsent(cx))?;
        Poll::Ready(with_batch(|batch| {
            let sealed = this.seal(slices, &mut batch[..send_len()]);
            let sealed = sealed.inspect_err(|error| this.failure = Some(error.clone()));
            let (taken, len) = sealed.map_err(invalid_data)?;
            this.send(cx, batch, len).map(|()| taken)
        }))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_close(cx, AlertDescription::CloseNotify))?;
        match ready!(Pin::new(&mut self.socket).poll_shutdown(cx)) {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Poll::Ready(Ok(())),
            result => Poll::Ready(result),
        }
    }
}

impl<S: AsyncWrite + Unpin> TlsStream<S> {
    /// Encrypts as much of `slices` as fits into `batch`. Returns the bytes taken from the former,
    /// and those written to the latter.
    fn seal(&mut self, slices: &[IoSlice<'_>], batch: &mut [u8]) -> Result<(usize, usize), Error> {
        let (mut taken, mut len) = (0, 0);
        if self.update_requested || self.sealer.records() >= self.records_max {
            let [kind, high, middle, low] = KEY_UPDATE;
            let message = [kind, high, middle, low, 0];
            len = self.sealer.seal(ContentType::Handshake, &message, batch)?;
            (self.sealer, self.update_requested) = (self.schedule.next_sealer()?, false);
        }
        let pieces = slices.iter().flat_map(|slice| slice.chunks(CONTENT_MAX));
        let (mut pieces, mut joined) = (pieces.peekable(), [0; JOINED_MAX]);
        loop {
            let mut joined_len = 0;
            while let Some(piece) = pieces.next_if(|piece| joined_len + piece.len() <= JOINED_MAX) {
                joined[joined_len..][..piece.len()].copy_from_slice(piece);
                joined_len += piece.len();
            }
            let content = match joined_len {
                0 => pieces.next().unwrap_or_default(),
                _ => &joined[..joined_len],
            };
            if content.is_empty() || len + content.len() + OVERHEAD > batch.len() {
                return Ok((taken, len));
            }
            len += (self.sealer).seal(ContentType::ApplicationData, content, &mut batch[len..])?;
            taken += content.len();
        }
    }

    /// Writes the first `len` bytes of `batch`, and keeps those that the socket does not accept.
    fn send(&mut self, cx: &mut Context<'_>, batch: &mut Vec<u8>, len: usize) -> io::Result<()> {
        let mut sent = 0;
        while sent < len {
            let Poll::Ready(written) = poll_some(&mut self.socket, cx, &batch[sent..len]) else {
                self.unsent = Unsent::keep(batch, sent..len);
                break;
            };
            // No record may follow a lost one.
            sent += written.inspect_err(|_| self.closed = true)?;
        }
        Ok(())
    }

    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.bytes().is_empty() {
            let written = ready!(poll_some(&mut self.socket, cx, self.unsent.bytes()))?;
            self.unsent.consume(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Sends an alert as the last record.
    pub(super) fn poll_close(
        &mut self,
        cx: &mut Context<'_>,
        alert: AlertDescription,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        if !std::mem::replace(&mut self.closed, true) && self.failure.is_none() {
            let level = match alert {
                AlertDescription::CloseNotify => WARNING,
                _ => FATAL,
            };
            let mut record = vec![0; 2 + OVERHEAD];
            let len = (self.sealer).seal(ContentType::Alert, &[level, alert.into()], &mut record);
            self.send(cx, &mut record, len.map_err(invalid_data)?)?;
        }
        self.poll_unsent(cx)
    }
}

/// Writes at least one byte.
fn poll_some<S: AsyncWrite + Unpin>(
    socket: &mut S,
    cx: &mut Context<'_>,
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    Poll::Ready(match ready!(Pin::new(socket).poll_write(cx, bytes))? {
        0 => Err(io::ErrorKind::WriteZero.into()),
        written => Ok(written),
    })
}
