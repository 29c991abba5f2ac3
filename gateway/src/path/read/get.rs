//! Fetches the pieces of an object ahead of the client, and verifies them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use enfilade_cluster::api::key::ObjectKey;
use enfilade_placement::BlobId;
use tokio_util::task::AbortOnDropHandle;

use super::hedge::read_group;
use super::pieces::{Piece, PieceSource, Pieces};
use super::watermark::ReadGuard;
use crate::path::Inner;
use crate::path::budget::Lease;
use crate::path::types::{ReadContent, ReadError};

/// The longest chunk that is returned at once. The HTTP library buffers whole chunks.
const CHUNK_MAX: usize = 64 << 10;

/// After a stall, this many stripes are fetched one at a time before read-ahead resumes.
const CAUTIOUS_STRIPES: u32 = 8;

/// A response that has begun can no longer ask its client to retry, so it waits this many times
/// longer for budget.
const BEGUN_WAIT_FACTOR: u32 = 6;

/// A read in progress.
pub(crate) struct Reader {
    inner: Arc<Inner>,
    pieces: Pieces,
    /// The bytes of an inline blob, when they came with the record.
    inline: Bytes,
    /// Pieces that are being fetched.
    window: VecDeque<Fetch>,
    /// The piece whose bytes are being returned.
    current: Option<FetchedPiece>,
    /// The CRC of the bytes of the current blob that have been returned.
    crc: Digest,
    /// Stripes that are still to be fetched without read-ahead.
    cautious: u32,
    budget_wait: Duration,
    _running: ReadGuard,
}

struct Fetch {
    piece: Piece,
    lease: Lease,
    chunks: AbortOnDropHandle<Result<Vec<Bytes>, ReadError>>,
}

struct FetchedPiece {
    piece: Piece,
    lease: Lease,
    /// The chunks that have not been returned yet.
    chunks: VecDeque<Bytes>,
    returned: u64,
}

impl Reader {
    pub(crate) fn new(
        inner: Arc<Inner>,
        at: ObjectKey,
        content: ReadContent,
        range: Range<u64>,
    ) -> Self {
        Self {
            pieces: Pieces::new(Arc::clone(&inner.metadata), at, &content, range),
            inline: content.inline,
            window: VecDeque::new(),
            current: None,
            crc: new_crc(),
            cautious: 0,
            budget_wait: inner.settings.budget_wait,
            _running: inner.reads.begin(inner.env.clock.now()),
            inner,
        }
    }

    /// The next bytes; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        loop {
            if let Some(chunk) = self.next_fetched() {
                return Ok(Some(chunk));
            }
            self.read_ahead().await?;
            let Some(fetch) = self.window.pop_front() else {
                return Ok(None);
            };
            // A task that ended early: the process is shutting down.
            let chunks = fetch.chunks.await.map_err(|_| ReadError::Busy)?;
            let chunks = match chunks {
                Ok(chunks) => chunks,
                Err(error) => return Err(self.explain(error).await),
            };
            let len: usize = chunks.iter().map(Bytes::len).sum();
            fetch.lease.shrink_to(len as u64);
            self.check(&fetch.piece, &chunks)?;
            self.cautious = self.cautious.saturating_sub(1);
            self.budget_wait = self
                .inner
                .settings
                .budget_wait
                .saturating_mul(BEGUN_WAIT_FACTOR);
            self.current = Some(FetchedPiece {
                piece: fetch.piece,
                lease: fetch.lease,
                chunks: chunks.into(),
                returned: 0,
            });
        }
    }

    /// Whether this read holds part of the read budget.
    pub(super) fn holds_budget(&self) -> bool {
        self.current.is_some() || !self.window.is_empty()
    }

    /// Discards everything that was read ahead and returns its budget. [`Reader::next`] fetches
    /// those bytes again.
    pub(crate) fn release(&mut self) {
        while let Some(fetch) = self.window.pop_back() {
            self.pieces.put_back(fetch.piece);
        }
        if let Some(mut current) = self.current.take() {
            current.piece.skip(current.returned);
            self.pieces.put_back(current.piece);
        }
        self.cautious = CAUTIOUS_STRIPES;
    }

    /// The next chunk of the current piece, which is dropped with its last chunk.
    fn next_fetched(&mut self) -> Option<Bytes> {
        let mut current = self.current.take()?;
        let mut chunk = current.chunks.pop_front()?;
        if chunk.len() > CHUNK_MAX {
            current.chunks.push_front(chunk.split_off(CHUNK_MAX));
        }
        if current.piece.check.is_some() {
            self.crc.update(&chunk);
        }
        current.returned += chunk.len() as u64;
        current.lease.release(chunk.len());
        self.inner.metrics.read_bytes.inc_by(chunk.len() as u64);
        self.current = (!current.chunks.is_empty()).then_some(current);
        Some(chunk)
    }

    /// Begins to fetch what comes next. Waits for budget only while this read holds none.
    async fn read_ahead(&mut self) -> Result<(), ReadError> {
        let inner = Arc::clone(&self.inner);
        let budget = &inner.read_budget;
        let depth = match self.cautious {
            0 => inner.settings.groups_ahead.max(1),
            _ => 1,
        };
        while self.window.len() < depth {
            let Some(piece) = self.next_piece().await? else {
                return Ok(());
            };
            let bytes = piece.bytes_max();
            let lease = match (budget.lease_now(bytes), self.window.is_empty()) {
                (Some(lease), _) => lease,
                (None, false) => {
                    self.pieces.put_back(piece);
                    return Ok(());
                }
                (None, true) => {
                    let lease = budget.lease(&*inner.env.clock, bytes, self.budget_wait);
                    lease.await.ok_or(ReadError::Busy)?
                }
            };
            self.fetch(piece, lease);
        }
        Ok(())
    }

    /// The next piece: one stripe when the budget is low or the client has stalled recently.
    async fn next_piece(&mut self) -> Result<Option<Piece>, ReadError> {
        let budget = &self.inner.read_budget;
        let short = budget.used() > budget.total() / 2;
        let max = if short || self.cautious > 0 {
            0
        } else {
            self.inner.settings.read_bytes
        };
        self.pieces.next(max).await
    }

    fn fetch(&mut self, piece: Piece, lease: Lease) {
        let (inner, at) = (Arc::clone(&self.inner), self.pieces.object().0.clone());
        let chunks = match piece.what.clone() {
            PieceSource::Group(group) => tokio::spawn(read_group(inner, at, group)),
            PieceSource::Inline { len, range } => {
                let here = self.inline.clone();
                tokio::spawn(read_inline(inner, (at, piece.blob), here, (len, range)))
            }
        };
        let chunks = AbortOnDropHandle::new(chunks);
        self.window.push_back(Fetch {
            piece,
            lease,
            chunks,
        });
    }

    /// Compares the CRC of a blob that is read whole before its last piece is returned, so that
    /// the client never receives all of a wrong object.
    fn check(&mut self, piece: &Piece, chunks: &[Bytes]) -> Result<(), ReadError> {
        let (blob, Some(check)) = (piece.blob, piece.check) else {
            return Ok(());
        };
        if check.first {
            self.crc = new_crc();
        }
        let Some(expected) = check.last else {
            return Ok(());
        };
        // A copy, because the chunks may be released and fetched again.
        let mut crc = self.crc;
        chunks.iter().for_each(|chunk| crc.update(chunk));
        if crc.finalize() == expected {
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
    async fn explain(&self, error: ReadError) -> ReadError {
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

impl Piece {
    fn bytes_max(&self) -> u64 {
        match &self.what {
            PieceSource::Group(group) => group.bytes_max(),
            PieceSource::Inline { len, .. } => *len,
        }
    }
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

fn new_crc() -> Digest {
    Digest::new(CrcAlgorithm::Crc64Nvme)
}
