//! Joins the chunks of a long response, so that a fast client gets few large socket writes.
//!
//! The HTTP library stops taking chunks once it holds 128 KiB, which bounds the memory of a paused
//! client. It does accept one chunk of any size, and writes all of its slices at once. The size of
//! such a batch follows the speed of the response, and its memory is reserved.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use enfilade_meta::env::Clock;
use http_body::{Body, Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;

use crate::path::sending::SendingMemory;

/// The bounds of a batch. Below the minimum, chunks pass one at a time.
const BATCH_MIN: usize = 256 << 10;
const BATCH_MAX: usize = 512 << 10;

/// Batches grow while each takes less time than this, and shrink otherwise. A client thus takes its
/// batch well before a download counts it as paused.
const BATCH_TIME: Duration = Duration::from_millis(25);

/// Consecutive chunks of a response.
#[derive(Default)]
pub(super) struct Batch {
    /// Empty only if the whole batch is. A single chunk needs no allocation.
    first: Bytes,
    rest: VecDeque<Bytes>,
    len: usize,
    _reservation: Option<OwnedSemaphorePermit>,
}

impl Batch {
    fn push(&mut self, chunk: Bytes) {
        self.len += chunk.len();
        if self.first.is_empty() {
            self.first = chunk;
        } else if !chunk.is_empty() {
            self.rest.push_back(chunk);
        }
    }
}

impl From<Bytes> for Batch {
    fn from(chunk: Bytes) -> Self {
        let mut batch = Self::default();
        batch.push(chunk);
        batch
    }
}

impl Buf for Batch {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let chunks = std::iter::once(&self.first).chain(&self.rest);
        let chunks = chunks.filter(|chunk| !chunk.is_empty());
        let mut filled = 0;
        for (slice, chunk) in slices.iter_mut().zip(chunks) {
            *slice = IoSlice::new(chunk);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        self.len -= count;
        while count >= self.first.len()
            && let Some(next) = self.rest.pop_front()
        {
            count -= std::mem::replace(&mut self.first, next).len();
        }
        self.first.advance(count);
    }
}

/// Sizes the batches of one response.
struct Sizer {
    memory: SendingMemory,
    clock: Arc<dyn Clock>,
    /// Twice the size of the next batch. Grows by the bytes that were sent in time.
    credit: usize,
    /// When the last batch was complete.
    last: Duration,
}

impl Sizer {
    /// An empty batch, and the size at which it is complete.
    fn begin(&self) -> (Batch, usize) {
        let size = self.credit / 2;
        let reserve = || self.memory.reserve_spare(size as u64);
        let reservation = (size >= BATCH_MIN).then(reserve).flatten();
        let size = if reservation.is_some() { size } else { 0 };
        let batch = Batch {
            _reservation: reservation,
            ..Batch::default()
        };
        (batch, size)
    }

    fn completed(&mut self, len: usize) {
        let now = self.clock.now();
        let took = now.saturating_sub(std::mem::replace(&mut self.last, now));
        self.credit = match took < BATCH_TIME {
            true => (self.credit + len).min(2 * BATCH_MAX),
            false => self.credit / 2,
        };
    }
}

type Polled<B> = Option<Result<Frame<Bytes>, <B as Body>::Error>>;

/// A response body that yields batches.
pub(super) struct BatchedBody<B: Body> {
    body: B,
    /// `None` if every batch is a single chunk.
    sizer: Option<Sizer>,
    /// The incomplete batch, and its final size.
    open: Option<(Batch, usize)>,
    /// The end, error or trailers that followed the last batch.
    deferred: Option<Polled<B>>,
}

impl<B: Body> BatchedBody<B> {
    /// Passes every chunk on by itself.
    pub(super) const fn single(body: B) -> Self {
        Self {
            body,
            sizer: None,
            open: None,
            deferred: None,
        }
    }

    /// Joins the chunks of `body` if it is known to be long.
    pub(super) fn joined(body: B, memory: &SendingMemory, clock: &Arc<dyn Clock>) -> Self {
        let long = body.size_hint().lower() >= BATCH_MIN as u64;
        Self {
            sizer: long.then(|| Sizer {
                memory: memory.clone(),
                clock: Arc::clone(clock),
                credit: 2 * BATCH_MIN,
                last: clock.now(),
            }),
            ..Self::single(body)
        }
    }
}

impl<B: Body<Data = Bytes, Error: Unpin> + Unpin> Body for BatchedBody<B> {
    type Data = Batch;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Batch>, B::Error>>> {
        let this = self.get_mut();
        let single = |polled: Polled<B>| Some(polled?.map(|frame| frame.map_data(Batch::from)));
        if let Some(polled) = this.deferred.take() {
            return Poll::Ready(single(polled));
        }
        let Some(sizer) = &mut this.sizer else {
            return Pin::new(&mut this.body).poll_frame(cx).map(single);
        };
        let (batch, size) = this.open.get_or_insert_with(|| sizer.begin());
        while this.deferred.is_none() && (batch.len == 0 || batch.len < *size) {
            // An incomplete batch must wait. If it filled the connection, a paused client would
            // leave the pending read unpolled, with memory that the read could not release.
            match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                Some(Ok(frame)) => match frame.into_data() {
                    // QoS pauses the body, with no read pending. The batch must not wait for it.
                    Ok(chunk) if chunk.is_empty() => {
                        sizer.completed(batch.len);
                        let batch = this.open.take().map(|(batch, _)| batch);
                        return Poll::Ready(batch.map(|batch| Ok(Frame::data(batch))));
                    }
                    Ok(chunk) => batch.push(chunk),
                    Err(trailers) => this.deferred = Some(Some(Ok(trailers))),
                },
                end => this.deferred = Some(end),
            }
        }
        sizer.completed(batch.len);
        Poll::Ready(match this.open.take().filter(|(batch, _)| batch.len > 0) {
            Some((batch, _)) => Some(Ok(Frame::data(batch))),
            None => single(this.deferred.take().flatten()),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.open.is_none() && self.deferred.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let held = self.open.as_ref().map_or(0, |(batch, _)| batch.len as u64);
        let rest = self.body.size_hint();
        let exact = rest.exact().map(|rest| SizeHint::with_exact(rest + held));
        exact.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::env::Env;
    use futures::FutureExt;
    use http_body_util::BodyExt;

    use super::*;
    use crate::path::tests::noise;

    const CHUNK: usize = 64 << 10;

    /// A body that yields its steps, where `None` is pending once.
    struct Script(VecDeque<Option<Result<Bytes, &'static str>>>);

    impl Body for Script {
        type Data = Bytes;
        type Error = &'static str;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Polled<Self>> {
            match self.0.pop_front() {
                Some(None) => Poll::Pending,
                step => Poll::Ready(step.flatten().map(|step| step.map(Frame::data))),
            }
        }

        fn size_hint(&self) -> SizeHint {
            let chunks = self.0.iter().flatten().flatten();
            SizeHint::with_exact(chunks.map(|chunk| chunk.len() as u64).sum())
        }
    }

    fn body(bytes: &[u8], memory: &SendingMemory) -> BatchedBody<Script> {
        let step = |chunk| Some(Ok(Bytes::copy_from_slice(chunk)));
        let script = Script(bytes.chunks(CHUNK).map(step).collect());
        let clock = Env::seeded(1).clock;
        BatchedBody::joined(script, memory, &clock)
    }

    async fn next(body: &mut BatchedBody<Script>) -> Option<Batch> {
        body.frame().await?.unwrap().into_data().ok()
    }

    #[tokio::test(start_paused = true)]
    async fn batches_grow_for_a_fast_client_and_end_for_a_slow_one() {
        let memory = SendingMemory::new(32 << 20);
        let mut body = body(&vec![0; 100 * CHUNK], &memory);
        let mut chunks = Vec::new();
        for pause in [0, 0, 0, 0, 1, 1, 1, 1] {
            tokio::time::advance(BATCH_TIME * pause).await;
            chunks.push(next(&mut body).await.unwrap().len / CHUNK);
        }
        assert_eq!(chunks, [4, 6, 8, 8, 8, 4, 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_needs_a_reservation_and_holds_it_until_it_is_dropped() {
        let memory = SendingMemory::new(BATCH_MIN as u64 * 3 / 2);
        let bytes = vec![0; 8 * CHUNK];
        let held = next(&mut body(&bytes, &memory)).await.unwrap();
        assert_eq!(held.len, BATCH_MIN);
        assert_eq!(next(&mut body(&bytes, &memory)).await.unwrap().len, CHUNK);
        drop(held);
        assert_eq!(memory.reserved(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn partial_writes_send_every_byte_once_and_in_order() {
        let bytes = noise(20 * CHUNK + 5, 1);
        for written_max in [1_000, CHUNK, CHUNK + 1, usize::MAX] {
            let (mut body, mut sent) = (body(&bytes, &SendingMemory::new(32 << 20)), Vec::new());
            while let Some(mut batch) = next(&mut body).await {
                while batch.has_remaining() {
                    let mut slices = [IoSlice::new(&[]); 3];
                    let (count, before) = (batch.chunks_vectored(&mut slices), sent.len());
                    let offered = slices[..count].iter().flat_map(|slice| slice.iter());
                    sent.extend(offered.take(written_max).copied());
                    batch.advance(sent.len() - before);
                }
            }
            assert!(sent == bytes, "{written_max}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_a_batch_and_not_the_body() {
        let memory = SendingMemory::new(32 << 20);
        let mut body = body(&vec![0; 8 * CHUNK], &memory);
        body.body.0[1] = Some(Ok(Bytes::new()));
        body.body.0[2] = Some(Ok(Bytes::new()));
        assert_eq!(next(&mut body).await.unwrap().len, CHUNK);
        assert_eq!(next(&mut body).await.unwrap().len, 0);
        assert_eq!(memory.reserved(), 0);
        assert!(next(&mut body).await.unwrap().len > 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_waits_for_a_pending_read_and_precedes_its_error() {
        let mut body = body(&vec![0; 8 * CHUNK], &SendingMemory::new(32 << 20));
        body.body.0[1] = None;
        body.body.0[3] = Some(Err("lost"));
        assert!(body.frame().now_or_never().is_none());
        assert_eq!(next(&mut body).await.unwrap().len, 2 * CHUNK);
        assert!(matches!(body.frame().await, Some(Err("lost"))));
    }
}
