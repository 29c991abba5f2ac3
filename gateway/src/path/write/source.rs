//! The body of a write, cut into stripes as it arrives.

use std::collections::VecDeque;
use std::ops::Deref;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use enfilade_meta::env::Clock;
use enfilade_storage_node::pool::Buffer;
use futures::{StreamExt, stream};

use crate::path::budget::{Budget, Lease};
use crate::path::types::{Body, BodyError, WriteError};
use crate::path::within;

/// The step in which the buffer of a slow body grows.
const BLOCK_BYTES: usize = 16 << 10;

/// A body that is being read.
pub(crate) struct Source {
    body: Body,
    /// Received bytes that have not been consumed yet.
    rest: Bytes,
    /// The incomplete stripe of a slow body. It precedes `rest`.
    buffered: VecDeque<Bytes>,
    /// Covers `buffered`, unless the caller does.
    leases: Vec<Lease>,
    announced: Option<u64>,
    len_max: u64,
    received: u64,
    ended: bool,
    /// Whether the last piece was empty, with which QoS announces a pause.
    is_paused: bool,
}

/// A buffer that takes the bytes of a body. Slow bodies use the heap, because their buffers would
/// keep the pool from reusing its pages.
pub(super) trait Sink: Deref<Target = [u8]> {
    fn append(&mut self, bytes: &[u8]);
}

impl Sink for Buffer {
    fn append(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

impl Sink for BytesMut {
    fn append(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Why [`Source::fill`] returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FillOutcome {
    /// The buffer reached the requested length.
    Full,
    /// The body ended first.
    Ended,
    /// The deadline passed first.
    Slow,
}

impl Source {
    /// # Errors
    /// When the declared length exceeds `len_max`.
    pub(crate) fn new(
        body: Body,
        announced: Option<u64>,
        len_max: u64,
    ) -> Result<Self, WriteError> {
        if announced.is_some_and(|len| len > len_max) {
            return Err(WriteError::TooLong(len_max));
        }
        Ok(Self {
            body,
            rest: Bytes::new(),
            buffered: VecDeque::new(),
            leases: Vec::new(),
            announced,
            len_max,
            received: 0,
            ended: false,
            is_paused: false,
        })
    }

    /// The whole body again, given the bytes that were `consumed`.
    pub(super) fn into_body(self, consumed: Bytes) -> Body {
        let received = [consumed]
            .into_iter()
            .chain(self.buffered)
            .chain([self.rest]);
        let received = stream::iter(received.filter(|bytes| !bytes.is_empty()).map(Ok));
        match self.ended {
            true => received.boxed(),
            false => received.chain(self.body).boxed(),
        }
    }

    /// Whether the body has announced that its next bytes will be delayed.
    pub(super) const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Bytes received so far.
    pub(crate) fn received(&self) -> u64 {
        self.received
    }

    /// Whether the body has ended at its declared length and has been fully consumed.
    pub(super) fn is_ended(&self) -> bool {
        self.ended && self.rest.is_empty() && self.buffered.is_empty()
    }

    /// Bytes not yet consumed, if the length was declared.
    pub(crate) fn left(&self) -> Option<u64> {
        let given = self.received - (self.rest.len() + self.buffered_len()) as u64;
        self.announced
            .map(|announced| announced.saturating_sub(given))
    }

    /// Appends to `into` until it holds `want` bytes, the body ends, or the deadline `until`
    /// passes. This is the only copy of the body's bytes, unless the body is slow.
    ///
    /// # Errors
    /// When the body is interrupted, differs from its declared length or exceeds the limit.
    pub(super) async fn fill(
        &mut self,
        into: &mut impl Sink,
        want: usize,
        clock: &dyn Clock,
        until: Duration,
    ) -> Result<FillOutcome, WriteError> {
        self.unbuffer(into, want);
        self.receive(into, want, clock, (until, until)).await
    }

    /// As [`Source::fill`], but does not wait for a body that is [paused](Source::is_paused).
    ///
    /// # Errors
    /// As [`Source::fill`].
    pub(super) async fn fill_unless_paused(
        &mut self,
        into: &mut impl Sink,
        want: usize,
        clock: &dyn Clock,
        until: Duration,
    ) -> Result<FillOutcome, WriteError> {
        self.unbuffer(into, want);
        let deadlines = (until, Duration::ZERO);
        self.receive(into, want, clock, deadlines).await
    }

    /// Moves buffered bytes to `into` until it holds `want`.
    fn unbuffer(&mut self, into: &mut impl Sink, want: usize) {
        while into.len() < want
            && let Some(mut block) = self.buffered.pop_front()
        {
            into.append(&block.split_to(block.len().min(want - into.len())));
            if !block.is_empty() {
                self.buffered.push_front(block);
            }
        }
    }

    /// Takes back the last bytes that [`Source::fill`] returned. Returns `false` if `budget` has no
    /// room for them, so that the caller must cover them.
    pub(super) fn put_back(&mut self, bytes: &[u8], budget: &Budget) -> bool {
        if bytes.is_empty() {
            return true;
        }
        self.buffered.push_front(Bytes::copy_from_slice(bytes));
        self.cover(bytes.len(), budget)
    }

    /// As [`Source::fill`], but keeps the bytes here. With a `budget`, it leases for them as they
    /// arrive, and returns `None` if there is no room. It never waits for the budget, because
    /// bodies that hold parts of stripes would wait for each other.
    ///
    /// # Errors
    /// As [`Source::fill`].
    pub(super) async fn buffer(
        &mut self,
        want: usize,
        budget: Option<&Budget>,
        clock: &dyn Clock,
        until: Duration,
    ) -> Result<Option<FillOutcome>, WriteError> {
        let mut filled = FillOutcome::Full;
        while filled == FillOutcome::Full && self.buffered_len() < want {
            let len = (want - self.buffered_len()).min(BLOCK_BYTES);
            if budget.is_some_and(|budget| !self.cover(len, budget)) {
                return Ok(None);
            }
            let mut block = BytesMut::with_capacity(len);
            filled = self.receive(&mut block, len, clock, (until, until)).await?;
            if !block.is_empty() {
                self.buffered.push_back(block.freeze());
            }
        }
        Ok(Some(filled))
    }

    /// Leases `len` more bytes, unless that takes from the last quarter of `budget`.
    fn cover(&mut self, len: usize, budget: &Budget) -> bool {
        let lease = budget.lease_ample(len as u64);
        lease.map(|lease| self.leases.push(lease)).is_some()
    }

    /// Releases the leases of the buffered bytes, which the caller covers from now on.
    pub(super) fn release(&mut self) {
        self.leases.clear();
    }

    fn buffered_len(&self) -> usize {
        self.buffered.iter().map(Bytes::len).sum()
    }

    /// As [`Source::fill`], for the bytes that follow the buffered ones.
    async fn receive(
        &mut self,
        into: &mut impl Sink,
        want: usize,
        clock: &dyn Clock,
        (until, until_if_paused): (Duration, Duration),
    ) -> Result<FillOutcome, WriteError> {
        loop {
            let room = want.saturating_sub(into.len());
            let piece = self.rest.split_to(room.min(self.rest.len()));
            into.append(&piece);
            // The connection reuses its read buffer only if no piece of it is left.
            drop(piece);
            if into.len() >= want {
                return Ok(FillOutcome::Full);
            }
            if self.ended {
                return Ok(FillOutcome::Ended);
            }
            let until = if self.is_paused {
                until_if_paused
            } else {
                until
            };
            let left = until.saturating_sub(clock.now());
            match within(clock, left, self.body.next()).await {
                Some(piece) => self.accept(piece)?,
                None => return Ok(FillOutcome::Slow),
            }
        }
    }

    /// Whether all declared bytes have arrived, but not the end of the body.
    pub(super) fn awaits_end(&self) -> bool {
        !self.ended && self.announced == Some(self.received)
    }

    /// Once all declared bytes have arrived, waits for the end of the body, where verification may
    /// still fail.
    ///
    /// # Errors
    /// As [`Source::fill`].
    pub(super) async fn end_if_complete(&mut self) -> Result<(), WriteError> {
        while self.awaits_end() {
            let piece = self.body.next().await;
            self.accept(piece)?;
        }
        Ok(())
    }

    /// Whether every byte has been consumed. Waits for the next piece if only that can tell.
    ///
    /// # Errors
    /// As [`Source::fill`].
    pub(super) async fn is_exhausted(&mut self) -> Result<bool, WriteError> {
        while !self.ended && self.rest.is_empty() && self.left().is_none_or(|left| left == 0) {
            let piece = self.body.next().await;
            self.accept(piece)?;
        }
        Ok(self.is_ended())
    }

    fn accept(&mut self, piece: Option<Result<Bytes, BodyError>>) -> Result<(), WriteError> {
        let Some(piece) = piece.transpose()? else {
            self.ended = true;
            return match self.announced {
                Some(announced) if announced != self.received => Err(self.incomplete(announced)),
                _ => Ok(()),
            };
        };
        self.received += piece.len() as u64;
        self.is_paused = piece.is_empty();
        if self.received > self.len_max {
            return Err(WriteError::TooLong(self.len_max));
        }
        if let Some(announced) = self
            .announced
            .filter(|announced| self.received > *announced)
        {
            return Err(self.incomplete(announced));
        }
        if !piece.is_empty() {
            self.rest = piece;
        }
        Ok(())
    }

    fn incomplete(&self, announced: u64) -> WriteError {
        let text = format!("received {} bytes, expected {announced}", self.received);
        WriteError::Body(BodyError::Incomplete(text))
    }
}
