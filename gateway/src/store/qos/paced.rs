//! Bodies that flow at the rates of their tenants.
//!
//! A body pays for a piece before it takes the piece from its source. If it has to wait, it first
//! yields an empty chunk, so that its consumer can release buffers and turns.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};

use super::pass::{Account, Pass};

type Chunks<E> = BoxStream<'static, Result<Bytes, E>>;

/// The way in which the bytes of a body travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Upload,
    Download,
    /// Within the cluster.
    Copy,
}

impl Pass {
    /// Paces a body of `len` bytes, if that is known.
    pub(crate) fn pace<E: 'static>(
        &self,
        direction: Direction,
        source: Chunks<E>,
        len: Option<u64>,
    ) -> Chunks<E> {
        let Some(account) = &self.0 else {
            return source;
        };
        Box::pin(Paced {
            account: Arc::clone(account),
            direction,
            source,
            left: len.unwrap_or(u64::MAX),
            rest: Bytes::new(),
            payment: None,
        })
    }
}

struct Paced<E> {
    account: Arc<Account>,
    direction: Direction,
    source: Chunks<E>,
    /// The bytes that are still expected.
    left: u64,
    /// The part of the last chunk that has not been yielded.
    rest: Bytes,
    payment: Option<BoxFuture<'static, ()>>,
}

impl<E> Stream for Paced<E> {
    type Item = Result<Bytes, E>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(payment) = &mut this.payment {
                ready!(payment.poll_unpin(cx));
                this.payment = None;
            }
            let (credit, wanted) = (this.account.credit(), this.rest.len() as u64);
            let wanted = wanted.max(this.left);
            if credit == 0 && wanted > 0 {
                let (account, bytes) = (Arc::clone(&this.account), this.account.piece());
                let mut payment =
                    async move { account.wait_for(0, bytes.min(wanted)).await }.boxed();
                if payment.poll_unpin(cx).is_pending() {
                    this.payment = Some(payment);
                    return Poll::Ready(Some(Ok(Bytes::new())));
                }
            } else if this.rest.is_empty() {
                this.account.set_busy(this.direction != Direction::Upload);
                match ready!(this.source.poll_next_unpin(cx)) {
                    Some(Ok(chunk)) if !chunk.is_empty() => this.rest = chunk,
                    other => {
                        this.account.set_busy(this.direction != Direction::Download);
                        return Poll::Ready(other);
                    }
                }
            } else {
                let len = credit.min(this.rest.len() as u64);
                this.account.spend(len);
                this.account.set_busy(this.direction != Direction::Download);
                this.left = this.left.saturating_sub(len);
                let chunk = match len == this.rest.len() as u64 {
                    // An emptied chunk would still keep its buffer.
                    true => std::mem::take(&mut this.rest),
                    false => this.rest.split_to(len as usize),
                };
                return Poll::Ready(Some(Ok(chunk)));
            }
        }
    }

    /// Bounded if the source is, and the body will not wait for a gate.
    fn size_hint(&self) -> (usize, Option<usize>) {
        let is_paid = self.account.credit() >= self.left && self.rest.is_empty();
        (0, self.source.size_hint().1.filter(|_| is_paid))
    }
}
