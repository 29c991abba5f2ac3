//! Fetches the pieces of an object ahead of the client, and verifies them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::Place;
use enfilade_placement::BlobId;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::AbortOnDropHandle;

use super::hedge::read_group;
use super::pace::{Pace, in_turn};
use super::pause::ReadAhead;
use super::pieces::{Piece, PieceSource, Pieces};
use super::watermark::ReadGuard;
use crate::path::Inner;
use crate::path::budget::{Lease, guarded};
use crate::path::digest::crc64::Crc64;
use crate::path::types::{ReadContent, ReadError};

/// The longest chunk that is returned at once. The HTTP library buffers whole chunks.
const CHUNK_MAX: usize = 64 << 10;

/// The longest read that is handed to its consumer as a whole, which may then pause for any time.
const COMPLETE_MAX: u64 = 2 << 20;

/// A response that has begun can no longer ask its client to retry, so it waits this many times
/// longer for budget.
const BEGUN_WAIT_FACTOR: u32 = 6;

/// A read in progress.
pub(super) struct Reader {
    inner: Arc<Inner>,
    pieces: Pieces,
    pace: Pace,
    /// The bytes of an inline blob, when they came with the record.
    inline: Bytes,
    /// Pieces that are being fetched.
    window: VecDeque<Fetch>,
    /// The piece whose bytes are being returned.
    current: Option<FetchedPiece>,
    /// The CRC of the returned bytes of the current blob, without those of its last piece.
    crc: Crc64,
    /// Whether a piece has arrived.
    begun: bool,
    _running: ReadGuard,
}

struct Fetch {
    piece: Piece,
    /// Declared before the lease, so that the fetch is cancelled first.
    chunks: BoxFuture<'static, Result<Vec<Bytes>, ReadError>>,
    lease: Lease,
}

struct FetchedPiece {
    piece: Piece,
    chunks: Vec<Bytes>,
    /// The number of chunks that have been returned.
    returned: usize,
    /// Held in full until the last chunk, because the chunks share their buffers.
    _lease: Lease,
    /// Covers the buffers for as long as the consumer keeps one of the chunks.
    reservation: Option<Arc<OwnedSemaphorePermit>>,
}

impl FetchedPiece {
    /// Reserves sending memory for the whole piece, unless it has some. Returns the reservation.
    fn reserve(&mut self, inner: &Inner) -> Option<Arc<OwnedSemaphorePermit>> {
        if self.reservation.is_none() {
            self.reservation = inner.sending.reserve(self.piece.memory()).map(Arc::new);
        }
        self.reservation.clone()
    }
}

impl Reader {
    pub(super) fn new(
        inner: Arc<Inner>,
        at: ObjectKey,
        content: ReadContent,
        range: Range<u64>,
    ) -> Self {
        let now = inner.env.clock.now();
        Self {
            _running: inner.reads.begin(now, (&at, &content.content), &range),
            pace: Pace::new(Arc::clone(&inner), range.end.saturating_sub(range.start)),
            pieces: Pieces::new(Arc::clone(&inner.metadata), at, &content, range),
            inline: content.inline,
            window: VecDeque::new(),
            current: None,
            crc: Crc64::default(),
            begun: false,
            inner,
        }
    }

    /// The next chunk; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        self.fill().await?;
        Ok(self.next_fetched())
    }

    /// Starts the fetches that are due, and waits until a chunk is available or the read has ended.
    pub(super) async fn fill(&mut self) -> Result<(), ReadError> {
        self.read_ahead().await?;
        if self.current.is_some() {
            return Ok(());
        }
        let Some(fetch) = self.window.pop_front() else {
            return Ok(());
        };
        let chunks = match fetch.chunks.await {
            Ok(chunks) => split_long(chunks),
            Err(error) => return Err(self.explain(error).await),
        };
        self.check(&fetch.piece, &chunks)?;
        self.begun = true;
        self.current = Some(FetchedPiece {
            piece: fetch.piece,
            chunks,
            returned: 0,
            _lease: fetch.lease,
            reservation: None,
        });
        Ok(())
    }

    /// All remaining chunks, if they have arrived and the consumer may keep them without a copy.
    pub(super) fn take_rest(&mut self) -> Option<Vec<Bytes>> {
        let complete = self.window.is_empty() && self.pieces.is_empty();
        let current = self.current.as_mut();
        let current = current.filter(|current| complete && current.piece.len() <= COMPLETE_MAX)?;
        current.reserve(&self.inner)?;
        Some(std::iter::from_fn(|| self.next_fetched()).collect())
    }

    /// The next chunk of the current piece, which is dropped with its last chunk.
    fn next_fetched(&mut self) -> Option<Bytes> {
        let current = self.current.as_mut()?;
        let bytes = current.chunks.get(current.returned)?.clone();
        current.returned += 1;
        // The socket write that follows finds the chunk in this core's cache.
        if current.piece.check.is_some() && current.piece.expected_crc().is_none() {
            self.crc.update(&bytes);
        }
        self.pace.taken(bytes.len() as u64);
        self.inner.metrics.read_bytes.inc_by(bytes.len() as u64);
        // A chunk keeps a much larger buffer in memory, so it is copied unless that is reserved. A
        // slow consumer gets no reservation, which it would keep from the fast ones.
        let fast = !self.pace.is_cautious();
        let chunk = match fast.then(|| current.reserve(&self.inner)).flatten() {
            Some(reservation) => guarded(bytes, reservation),
            None => Bytes::copy_from_slice(&bytes),
        };
        if current.returned == current.chunks.len() {
            self.pace.drained(current.piece.memory());
            self.current = None;
        }
        Some(chunk)
    }

    /// Begins the fetches that are due. Waits for budget only while this read holds none.
    async fn read_ahead(&mut self) -> Result<(), ReadError> {
        while !self.pieces.is_empty()
            && let Some(limit) = self.pace.next_limit(self.window.len())
            && let Some(mut piece) = self.pieces.next(limit).await?
        {
            let lease = match self.holds_budget() {
                true => self.inner.read_budget.lease_ample(piece.memory()),
                false => Some(self.lease_first(&mut piece).await?),
            };
            let Some(lease) = lease else {
                self.pieces.put_back(piece);
                break;
            };
            self.fetch(piece, lease);
        }
        Ok(())
    }

    /// Leases memory for a read that holds none, and shortens `piece` to fit. Only a single stripe
    /// waits, because the queue is fair and a large request would delay all behind it.
    async fn lease_first(&mut self, piece: &mut Piece) -> Result<Lease, ReadError> {
        let (budget, wait) = (&self.inner.read_budget, self.budget_wait());
        loop {
            if let Some(lease) = budget.lease_now(piece.memory()) {
                return Ok(lease);
            }
            if !self.pieces.halve(piece) {
                let lease = budget.lease(&*self.inner.env.clock, piece.memory(), wait);
                return lease.await.ok_or(ReadError::Busy);
            }
        }
    }

    fn budget_wait(&self) -> Duration {
        let factor = if self.begun { BEGUN_WAIT_FACTOR } else { 1 };
        self.inner.settings.budget_wait.saturating_mul(factor)
    }

    fn fetch(&mut self, piece: Piece, lease: Lease) {
        let (inner, at) = (Arc::clone(&self.inner), self.pieces.object().0.clone());
        let mut chunks = match piece.what.clone() {
            PieceSource::Group(group) => {
                let fetch = read_group(Arc::clone(&inner), at, group, self.budget_wait(), &[]);
                in_turn(inner, piece.memory(), fetch).boxed()
            }
            PieceSource::Inline { len, range } => {
                read_inline(inner, (at, piece.blob), self.inline.clone(), (len, range)).boxed()
            }
        };
        // The caller that opens a read awaits its only piece at once. Any other piece must make
        // progress whether or not the consumer polls.
        if self.begun || self.holds_budget() || !self.pieces.is_empty() {
            let task = AbortOnDropHandle::new(tokio::spawn(chunks));
            // A task ends early only when the process shuts down.
            chunks = task
                .map(|ended| ended.unwrap_or(Err(ReadError::Busy)))
                .boxed();
        }
        self.pace.fetching(piece.len(), piece.memory());
        self.window.push_back(Fetch {
            piece,
            chunks,
            lease,
        });
    }

    /// Compares the CRC of a blob that is read whole before its last piece is returned, so that
    /// the client never receives all of a wrong object.
    fn check(&mut self, piece: &Piece, chunks: &[Bytes]) -> Result<(), ReadError> {
        if piece.check.is_some_and(|check| check.first) {
            self.crc = Crc64::default();
        }
        let (blob, Some(expected)) = (piece.blob, piece.expected_crc()) else {
            return Ok(());
        };
        // A copy, because the chunks may be released and fetched again.
        let mut crc = self.crc;
        chunks.iter().for_each(|chunk| crc.update(chunk));
        if crc.value() == expected {
            return Ok(());
        }
        self.inner.metrics.mismatches.inc();
        let at = self.pieces.object().0.clone();
        self.inner.missing.mismatch(at, blob);
        tracing::error!(%blob, "a blob does not match the CRC-64 of its record");
        Err(ReadError::Mismatch(blob))
    }

    /// Checks the record before reporting a stripe as lost: a blob that is no longer referenced was
    /// deleted, not lost (PROTOCOLS 20).
    async fn explain(&mut self, error: ReadError) -> ReadError {
        let ReadError::Lost { blob, .. } = &error else {
            return error;
        };
        let (at, stamp) = self.pieces.object();
        match self.inner.metadata.object(at, Some(stamp.into())).await {
            Ok(Some(found)) if self.pieces.are_referenced_by(&found.record) => {
                tracing::error!(%error, key = %at, "failed to read an object");
                error
            }
            Ok(_) => ReadError::Gone(*blob),
            Err(error) => ReadError::Metadata(error),
        }
    }
}

impl ReadAhead for Reader {
    fn holds_budget(&self) -> bool {
        self.current.is_some() || !self.window.is_empty()
    }

    fn release(&mut self) {
        while let Some(fetch) = self.window.pop_back() {
            self.pieces.put_back(fetch.piece);
        }
        if let Some(mut current) = self.current.take() {
            let returned = &current.chunks[..current.returned];
            if current.piece.expected_crc().is_some() {
                // The second fetch may return other bytes, so the blob is checked again.
                returned.iter().for_each(|chunk| self.crc.update(chunk));
            }
            let len: usize = returned.iter().map(Bytes::len).sum();
            current.piece.skip(len as u64);
            self.pieces.put_back(current.piece);
        }
        self.pace.stalled();
    }
}

/// The bytes `range` of an object that came with its record, if they match the record's CRC. A
/// [`Reader`] handles every other case, and reports a mismatch.
pub(super) fn verified_inline(content: &ReadContent, range: &Range<u64>) -> Option<Bytes> {
    let [blob] = content.content.in_record()? else {
        return None;
    };
    let bytes = &content.inline;
    let start = usize::try_from(range.start).ok()?;
    let end = usize::try_from(range.end.min(blob.len)).ok()?;
    let verified = blob.place == Place::Inline
        && bytes.len() as u64 == blob.len
        && start < end
        && Crc64::of(bytes) == blob.crc64;
    verified.then(|| bytes.slice(start..end))
}

/// The bytes `range` of an inline blob of `len` bytes.
async fn read_inline(
    inner: Arc<Inner>,
    (at, blob): (ObjectKey, BlobId),
    here: Bytes,
    (len, range): (u64, Range<u64>),
) -> Result<Vec<Bytes>, ReadError> {
    let bytes = if here.len() as u64 == len {
        here
    } else {
        let found = inner
            .metadata
            .inline(&at, blob)
            .await
            .map_err(ReadError::Metadata)?;
        found.ok_or(ReadError::Gone(blob))?
    };
    let place = |offset: u64| usize::try_from(offset).ok();
    let part = place(range.start).zip(place(range.end));
    match part.filter(|_| bytes.len() as u64 == len) {
        Some((start, end)) => Ok(vec![bytes.slice(start..end)]),
        None => Err(ReadError::Mismatch(blob)),
    }
}

/// Splits the chunks that are longer than [`CHUNK_MAX`].
fn split_long(chunks: Vec<Bytes>) -> Vec<Bytes> {
    let mut split = Vec::with_capacity(chunks.len());
    for mut chunk in chunks {
        while chunk.len() > CHUNK_MAX {
            split.push(chunk.split_to(CHUNK_MAX));
        }
        split.push(chunk);
    }
    split
}
