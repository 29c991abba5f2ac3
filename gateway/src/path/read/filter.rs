//! Has the nodes evaluate a query on a range of an object, and returns their results in order.
//!
//! The reader keeps a few rounds in flight, one for each piece of the object. Rounds begin with one
//! stripe and grow, so a query that ends early causes little work. The reader never fails: it
//! leaves to its caller any range that it cannot deliver.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_query::select::{Filtered, Request};
use enfilade_storage_node::api::filter::is_acceptable;
use tokio_util::task::AbortOnDropHandle;

use super::pause::{Pausable, ReadAhead};
use super::pieces::{PieceLimit, Pieces};
use super::round::Rounds;
use super::watermark::ReadGuard;
use crate::path::Inner;
use crate::path::budget::{Lease, Share};
use crate::path::types::ReadContent;

/// The most rounds in flight, including the one whose spans are being returned.
const ROUNDS_MAX: usize = 3;

/// The largest round, in multiples of the `read_bytes` setting.
const ROUND_READS: u64 = 4;

/// The waste after which the reader skips ahead, in multiples of the `read_bytes` setting.
const WASTE_READS: u64 = 16;

/// The outcome for consecutive bytes of the object.
pub(crate) enum Span {
    /// A node's result for one unit.
    Filtered(Filtered),
    /// The verified bytes of a unit that no node evaluated.
    Bytes(Bytes),
    /// The number of bytes that the caller must read itself.
    Unread(u64),
}

impl Span {
    /// The number of object bytes that the span covers.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Filtered(result) => u64::from(result.len),
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Unread(len) => *len,
        }
    }
}

/// A range of an object as a sequence of spans. Dropping it cancels the work of the nodes.
pub(crate) struct FilteredRead {
    reader: Pausable<Reader>,
    rounds: Arc<Rounds>,
}

impl FilteredRead {
    /// See [`crate::path::DataPath::filter`].
    pub(in crate::path) fn open(
        inner: Arc<Inner>,
        at: ObjectKey,
        content: ReadContent,
        query: Request,
        range: Range<u64>,
    ) -> Option<Self> {
        if !is_acceptable(&query) {
            return None;
        }
        let rounds = Arc::new(Rounds::new(Arc::clone(&inner), at.clone(), query));
        let now = inner.env.clock.now();
        let reader = Reader {
            _running: inner.reads.begin(now, (&at, &content.content), &range),
            rounds: Arc::clone(&rounds),
            at,
            content,
            range,
            window: None,
            waste: 0,
            skip: 2 * WASTE_READS * inner.settings.read_bytes,
            inner: Arc::clone(&inner),
        };
        Some(Self {
            reader: Pausable::new(inner, Box::new(reader)),
            rounds,
        })
    }

    /// The next span; `None` at the end of the range. The read ends if this future is dropped.
    pub(crate) async fn next(&mut self) -> Option<Span> {
        let mut reader = self.reader.resume();
        let span = reader.next().await;
        self.reader.pause(reader);
        span
    }

    /// Records that the caller could not use a result, and reads its `len` bytes itself.
    pub(crate) fn rejected(&mut self, len: u64) {
        let mut reader = self.reader.resume();
        // Cancels the credit for the result, and adds the cost of a separate read.
        reader.waste += 6 * len;
        self.reader.pause(reader);
    }

    /// The bytes of the results and units that have arrived from nodes, even if they were not used.
    pub(crate) fn received(&self) -> u64 {
        self.rounds.received()
    }
}

struct Reader {
    inner: Arc<Inner>,
    rounds: Arc<Rounds>,
    at: ObjectKey,
    content: ReadContent,
    /// The bytes that have not been returned.
    range: Range<u64>,
    window: Option<Window>,
    /// Grows while nodes decline over two thirds of the units, or the caller rejects over a third.
    waste: u64,
    /// The bytes to leave to the caller after too much waste. Doubles each time.
    skip: u64,
    _running: ReadGuard,
}

/// The rounds that are ahead of the consumer.
struct Window {
    pieces: Pieces,
    share: Share,
    in_flight: VecDeque<(AbortOnDropHandle<Vec<Span>>, Lease)>,
    /// The rest of the round that has arrived.
    current: Option<(std::vec::IntoIter<Span>, Lease)>,
    /// The bytes that have been returned, which bound the size of the next round.
    returned: u64,
}

impl Reader {
    async fn next(&mut self) -> Option<Span> {
        if self.range.is_empty() {
            self.release();
            return None;
        }
        let left = self.range.end - self.range.start;
        let wasteful = self.waste > WASTE_READS * self.inner.settings.read_bytes;
        let span = match wasteful {
            true => None,
            false => self.next_in_window().await,
        };
        let mut span = span.unwrap_or_else(|| {
            let len = left.min(self.skip);
            (self.window, self.waste, self.skip) = (None, 0, self.skip.saturating_mul(2));
            Span::Unread(len)
        });
        let len = span.len();
        self.range.start += len;
        match &mut span {
            Span::Filtered(_) => self.waste = self.waste.saturating_sub(2 * len),
            Span::Bytes(bytes) => {
                self.waste += len;
                // A slice would keep its whole buffer in memory after the lease has ended.
                *bytes = Bytes::copy_from_slice(bytes);
            }
            Span::Unread(_) => {}
        }
        Some(span)
    }

    /// The next span of the window; `None` if no round could be started or completed.
    async fn next_in_window(&mut self) -> Option<Span> {
        let window = self.window.get_or_insert_with(|| {
            let metadata = Arc::clone(&self.inner.metadata);
            Window {
                pieces: Pieces::new(metadata, self.at.clone(), &self.content, self.range.clone()),
                share: self.inner.read_budget.share(),
                in_flight: VecDeque::new(),
                current: None,
                returned: 0,
            }
        });
        loop {
            if let Some(span) = window.current.as_mut().and_then(|(spans, _)| spans.next()) {
                window.returned += span.len();
                return Some(span);
            }
            window.current = None;
            window.fill(&self.inner, &self.rounds).await?;
            let (round, lease) = window.in_flight.pop_front()?;
            window.current = Some((round.await.ok()?.into_iter(), lease));
        }
    }
}

impl ReadAhead for Reader {
    fn holds_budget(&self) -> bool {
        self.window.is_some()
    }

    fn release(&mut self) {
        self.window = None;
    }
}

impl Window {
    /// Starts the rounds that are due. Waits for budget only while the window holds none. Returns
    /// `None` if that wait times out, or if the blobs of the object cannot be listed.
    async fn fill(&mut self, inner: &Inner, rounds: &Arc<Rounds>) -> Option<()> {
        let (settings, budget) = (&inner.settings, &inner.read_budget);
        let fair = self.share.bytes() / ROUNDS_MAX as u64;
        let limit = PieceLimit {
            member: settings.read_bytes,
            total: fair
                .min(self.returned)
                .min(ROUND_READS * settings.read_bytes),
        };
        while self.in_flight.len() < ROUNDS_MAX
            && let Some(mut piece) = self.pieces.next(limit).await.ok()?
        {
            let lease = match budget.lease_ample(piece.memory()) {
                Some(lease) => lease,
                None if self.in_flight.is_empty() => {
                    while self.pieces.halve(&mut piece) {}
                    let lease =
                        budget.lease(&*inner.env.clock, piece.memory(), settings.budget_wait);
                    lease.await?
                }
                None => {
                    self.pieces.put_back(piece);
                    break;
                }
            };
            let round = tokio::spawn(Arc::clone(rounds).run(piece));
            self.in_flight
                .push_back((AbortOnDropHandle::new(round), lease));
        }
        Some(())
    }
}
