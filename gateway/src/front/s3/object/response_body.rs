//! The response body of a download.
//!
//! An open read holds a connection and delays garbage collection. If the client reads nothing for a
//! long time, the response is therefore aborted. A read that is complete in memory needs no such
//! limit.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Env;
use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use s3s::StdError;
use s3s::dto::StreamingBlob;
use s3s::stream::{ByteStream, RemainingLength};
use tokio_util::task::AbortOnDropHandle;

use crate::path::types::ReadStream;

/// Turns a read into a response body of exactly `len` bytes. Any other length, or a client that
/// reads nothing for `idle`, aborts the connection. Must be called within a tokio runtime.
pub(crate) fn outgoing(bytes: ReadStream, len: u64, env: &Env, idle: Duration) -> StreamingBlob {
    let is_open = bytes.size_hint().1.is_none();
    let read = ReadState {
        bytes: Some(bytes),
        given: Some(env.clock.now()),
    };
    let read = Arc::new(Mutex::new(read));
    let watch = is_open.then(|| tokio::spawn(watch(Arc::clone(&read), env.clone(), idle)));
    StreamingBlob::new(DownloadBody {
        read,
        env: env.clone(),
        left: len,
        _watch: watch.map(AbortOnDropHandle::new),
    })
}

struct ReadState {
    /// `None` after the idle timeout.
    bytes: Option<ReadStream>,
    /// When the last piece was yielded; `None` while the client waits for the next.
    given: Option<Duration>,
}

/// Drops the read once the client has been idle for `idle`. Aborted when the response is dropped.
async fn watch(read: Arc<Mutex<ReadState>>, env: Env, idle: Duration) {
    let mut pause = idle;
    loop {
        env.clock.sleep(pause).await;
        let untaken = |given| env.clock.now().saturating_sub(given);
        let waits = read.lock().given.map_or(Duration::ZERO, untaken);
        pause = idle.saturating_sub(waits);
        if pause.is_zero() {
            let bytes = read.lock().bytes.take();
            drop(bytes);
            tracing::info!(?waits, "aborting a download: the client stopped reading");
            return;
        }
    }
}

struct DownloadBody {
    read: Arc<Mutex<ReadState>>,
    env: Env,
    left: u64,
    _watch: Option<AbortOnDropHandle<()>>,
}

impl Drop for DownloadBody {
    /// Releases the read immediately; the watchdog task may end slightly later.
    fn drop(&mut self) {
        let bytes = self.read.lock().bytes.take();
        drop(bytes);
    }
}

impl Stream for DownloadBody {
    type Item = Result<Bytes, StdError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let piece = {
            let mut read = self.read.lock();
            read.given = None;
            let Some(bytes) = &mut read.bytes else {
                let text = "the client stopped reading the response";
                return Poll::Ready(Some(Err(
                    io::Error::new(io::ErrorKind::TimedOut, text).into()
                )));
            };
            let piece = ready!(bytes.poll_next_unpin(cx));
            read.given = Some(self.env.clock.now());
            piece
        };
        Poll::Ready(match piece {
            Some(Ok(piece)) => match self.left.checked_sub(piece.len() as u64) {
                Some(left) => {
                    self.left = left;
                    Some(Ok(piece))
                }
                None => Some(Err("the read returned more bytes than requested".into())),
            },
            Some(Err(error)) => {
                tracing::warn!(%error, "download aborted: failed to read the object");
                Some(Err(error.into()))
            }
            None if self.left > 0 => {
                Some(Err("the read returned fewer bytes than requested".into()))
            }
            None => None,
        })
    }
}

impl ByteStream for DownloadBody {
    fn remaining_length(&self) -> RemainingLength {
        RemainingLength::new_exact(usize::try_from(self.left).unwrap_or(usize::MAX))
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::testing::eventually;
    use futures::stream;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    #[tokio::test(start_paused = true)]
    async fn a_read_that_ends_early_breaks_the_connection() {
        let bytes = stream::iter([Ok(Bytes::from_static(b"ab"))]).boxed();
        let mut blob = outgoing(bytes, 3, &Env::real(), LONG);
        assert!(blob.next().await.unwrap().is_ok());
        assert!(blob.next().await.unwrap().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_client_does_not_take_is_let_go_of() {
        let held = Arc::new(());
        let keeps = Arc::clone(&held);
        let bytes = stream::repeat_with(move || {
            let _keeps = &keeps;
            Ok(Bytes::from_static(b"a"))
        });
        let mut blob = outgoing(
            bytes.boxed(),
            1 << 40,
            &Env::real(),
            Duration::from_millis(20),
        );
        assert!(blob.next().await.unwrap().is_ok());
        eventually(async || Arc::strong_count(&held) == 1).await;
        assert!(
            blob.next().await.unwrap().is_err(),
            "and never a short object"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_waits_for_a_slow_drive_is_not_given_up() {
        let idle = Duration::from_millis(20);
        let bytes = stream::once(async move {
            tokio::time::sleep(idle * 5).await;
            Ok(Bytes::from_static(b"a"))
        });
        let open = bytes.chain(stream::poll_fn(|_| Poll::Pending));
        let mut blob = outgoing(open.boxed(), 1, &Env::real(), idle);
        assert!(blob.next().await.unwrap().is_ok());
    }

    /// Runs without a runtime, in which starting a task would panic.
    #[test]
    fn a_complete_read_starts_no_task() {
        let bytes = stream::iter([Ok(Bytes::from_static(b"ab"))]).boxed();
        let mut blob = outgoing(bytes, 2, &Env::real(), LONG);
        let chunk = futures::FutureExt::now_or_never(blob.next()).flatten();
        assert_eq!(chunk.unwrap().unwrap(), "ab");
    }
}
