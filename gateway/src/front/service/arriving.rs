//! Request bodies: counted, verified against their signature, and abandoned when they stall.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::{Clock, Env};
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use http_body::Body;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use s3s::S3Result;

use crate::front::auth::Payload;
use crate::front::s3::errors;

/// The most bytes of a refused body that are read and discarded.
const DRAIN_MAX: u64 = 16 << 20;

/// The longest that draining may delay the response.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// A client that sends nothing for this long is waiting for the response.
const DRAIN_IDLE: Duration = Duration::from_millis(500);

/// The service's handle on a request body that s3s is reading.
#[derive(Clone, Default)]
pub(crate) struct BodyProgress(Arc<ProgressState>);

#[derive(Default)]
struct ProgressState {
    /// Bytes received, including chunk framing.
    received: AtomicU64,
    /// The unread body, if it was dropped before its end.
    leftover: Mutex<Option<Incoming>>,
}

impl BodyProgress {
    /// Bytes received, including chunk framing.
    pub(crate) fn received(&self) -> u64 {
        self.0.received.load(Ordering::Relaxed)
    }

    /// Discards the rest of a refused or ignored body, so that the connection can stay open.
    /// Returns whether the body ended.
    pub(crate) async fn drain(&self, clock: &dyn Clock) -> bool {
        let body = self.0.leftover.lock().take();
        let Some(mut body) = body.filter(|body| !body.is_end_stream()) else {
            return true;
        };
        if body.size_hint().lower() > DRAIN_MAX {
            return false;
        }
        let (began, mut drained) = (clock.now(), 0);
        while drained <= DRAIN_MAX && clock.now().saturating_sub(began) < DRAIN_TIME {
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame,
                () = clock.sleep(DRAIN_IDLE) => return false,
            };
            let Some(Ok(frame)) = frame else {
                return frame.is_none();
            };
            drained += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
        false
    }
}

/// The content of a request's body. The stream ends without an error only if the content is
/// complete and authentic.
pub(crate) struct RequestBody {
    /// `None` once the body has ended.
    body: Option<Incoming>,
    arrival: BodyProgress,
    payload: Payload,
    /// Decoded bytes to yield before reading more.
    ready: VecDeque<Bytes>,
    idle: IdleTimer,
}

/// Limits how long a client may send nothing while its body is being read.
pub(crate) struct IdleTimer {
    env: Env,
    max: Duration,
    /// Runs while the body is pending.
    timer: Option<BoxFuture<'static, ()>>,
}

impl IdleTimer {
    pub(crate) fn new(env: Env, max: Duration) -> Self {
        Self {
            env,
            max,
            timer: None,
        }
    }

    /// Ready when the idle timeout has expired.
    fn poll_over(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let (env, max) = (&self.env, self.max);
        let timer = self.timer.get_or_insert_with(|| {
            let clock = Arc::clone(&env.clock);
            async move { clock.sleep(max).await }.boxed()
        });
        timer.poll_unpin(cx)
    }
}

impl RequestBody {
    pub(crate) fn new(body: Incoming, arrival: BodyProgress, idle: IdleTimer) -> Self {
        Self {
            body: Some(body),
            arrival,
            payload: Payload::default(),
            ready: VecDeque::new(),
            idle,
        }
    }

    /// Sets the verifier, once the request is authenticated.
    pub(crate) fn verified_by(mut self, payload: Payload) -> Self {
        self.payload = payload;
        self
    }

    /// Reads the next frame from the connection into `ready`.
    fn poll_body(&mut self, cx: &mut Context<'_>) -> Poll<S3Result<()>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(Ok(()));
        };
        let end = match Pin::new(body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                self.idle.timer = None;
                // HTTP trailers mean nothing in S3.
                let bytes = frame.into_data().unwrap_or_default();
                let received = &self.arrival.0.received;
                received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                return Poll::Ready(self.payload.push(bytes, &mut self.ready));
            }
            Poll::Ready(Some(Err(_))) => {
                Err(errors::incomplete("the request body was interrupted"))
            }
            Poll::Ready(None) => std::mem::take(&mut self.payload).finish(),
            Poll::Pending => {
                ready!(self.idle.poll_over(cx));
                return Poll::Ready(Err(errors::timed_out()));
            }
        };
        self.body = None;
        Poll::Ready(end)
    }

    /// Leaves the unread part of the body to [`BodyProgress::drain`].
    fn abandon(&mut self) {
        self.ready.clear();
        if let Some(body) = self.body.take() {
            let leftover = &self.arrival.0.leftover;
            *leftover.lock() = Some(body);
        }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        self.abandon();
    }
}

impl Stream for RequestBody {
    type Item = S3Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.ready.is_empty() && self.body.is_some() {
            if let Err(error) = ready!(self.poll_body(cx)) {
                self.abandon();
                return Poll::Ready(Some(Err(error)));
            }
        }
        Poll::Ready(self.ready.pop_front().map(Ok))
    }
}
