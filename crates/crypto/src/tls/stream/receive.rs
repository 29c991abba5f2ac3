//! The receiving direction. No byte is returned before its record is authenticated.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::{AlertDescription, Error, InvalidMessage};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::TlsStream;
use super::buffers::{Held, with_batch};
use super::guard::Action;
use crate::tls::record::{RECORD_MAX, Record};

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, room) = (self.get_mut(), out.remaining());
        this.take_opened(out);
        let mut sealed = std::mem::take(&mut this.sealed);
        sealed.consume(this.open_all(cx, &sealed, out));
        this.sealed = sealed;
        while this.is_reading(out) {
            let received = with_batch(|batch| this.poll_receive(cx, batch, out));
            if out.remaining() < room {
                // An error of the socket shows again in the next call.
                break;
            }
            ready!(received)?;
        }
        Poll::Ready(match out.remaining() < room {
            true => Ok(()),
            false => this.check(),
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> TlsStream<S> {
    fn is_reading(&self, out: &ReadBuf<'_>) -> bool {
        out.remaining() > 0 && !self.peer_closed && self.failure.is_none()
    }

    fn take_opened(&mut self, out: &mut ReadBuf<'_>) {
        let len = self.opened.len().min(out.remaining());
        out.put_slice(&self.opened[..len]);
        self.opened.consume(len);
    }

    /// Reads from the socket once, behind the incomplete record that is held. It reads little more
    /// than fits into `out`, because the rest must be kept.
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        batch: &mut [u8],
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let held = self.sealed.len();
        let end = out.remaining().saturating_add(RECORD_MAX).min(batch.len());
        let mut new = ReadBuf::new(&mut batch[held..end]);
        ready!(Pin::new(&mut self.socket).poll_read(cx, &mut new))?;
        let end = held + new.filled().len();
        if end == held {
            let text = "the peer closed the connection without a TLS close_notify";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, text)));
        }
        batch[..held].copy_from_slice(&self.sealed);
        let used = self.open_all(cx, &batch[..end], out);
        self.sealed = Held::from(batch[used..end].to_vec());
        Poll::Ready(Ok(()))
    }

    /// Opens the complete records of `sealed` while `out` has room, and returns their length.
    fn open_all(&mut self, cx: &mut Context<'_>, sealed: &[u8], out: &mut ReadBuf<'_>) -> usize {
        let mut used = 0;
        while self.is_reading(out) {
            match self.open_first(&sealed[used..], out) {
                Ok(Some(len)) => used += len,
                Ok(None) => break,
                Err(error) => self.fail(cx, error),
            }
        }
        used
    }

    /// Opens the first record if it is complete, and returns its length.
    fn open_first(&mut self, sealed: &[u8], out: &mut ReadBuf<'_>) -> Result<Option<usize>, Error> {
        let Some(record) = Record::first(sealed)? else {
            return Ok(None);
        };
        if record.opened_len() <= out.remaining() {
            let len = self.open(&record, out.initialize_unfilled_to(record.opened_len()))?;
            out.advance(len);
        } else {
            let mut opened = vec![0; record.opened_len()];
            let len = self.open(&record, &mut opened)?;
            opened.truncate(len);
            self.opened = Held::from(opened);
            self.take_opened(out);
        }
        Ok(Some(record.len()))
    }

    /// Decrypts a record into `opened`, and returns the length of its application data.
    fn open(&mut self, record: &Record<'_>, opened: &mut [u8]) -> Result<usize, Error> {
        let (kind, len) = self.opener.open(record, opened)?;
        match self.guard.admit(kind, &opened[..len], record.len())? {
            Action::Deliver => return Ok(len),
            Action::Ignore => {}
            Action::Close => self.peer_closed = true,
            Action::UpdateKey { is_requested } => {
                self.opener = self.schedule.next_opener()?;
                self.update_requested |= is_requested;
            }
        }
        Ok(0)
    }

    /// Ends the connection, and tells the peer why if that needs no waiting.
    fn fail(&mut self, cx: &mut Context<'_>, error: Error) {
        let alert = match error {
            Error::AlertReceived(_) => None,
            Error::DecryptError => Some(AlertDescription::BadRecordMac),
            Error::PeerSentOversizedRecord => Some(AlertDescription::RecordOverflow),
            Error::InvalidMessage(InvalidMessage::InvalidKeyUpdate) => {
                Some(AlertDescription::IllegalParameter)
            }
            _ => Some(AlertDescription::UnexpectedMessage),
        };
        if let Some(alert) = alert {
            // The first error is the cause.
            let _ = self.poll_close(cx, alert);
        }
        self.failure = Some(error);
    }
}
