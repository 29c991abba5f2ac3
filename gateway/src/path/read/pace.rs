//! Decides how large the pieces of a read are and when the next one is fetched (PROTOCOLS 16).
//!
//! A read keeps within its fair share of the read budget. As the share shrinks, the read first
//! gives up read-ahead and then fetches smaller pieces, because every request to a member costs the
//! same CPU time whatever its size.

use std::sync::{Arc, LazyLock};

use super::pieces::PieceLimit;
use crate::path::admission::TURN_MAX;
use crate::path::budget::Share;
use crate::path::{Inner, within};

/// After a stall, this many stripes are fetched one at a time before read-ahead resumes.
const CAUTIOUS_STRIPES: u32 = 8;

/// Requests to a member are halved, down to the short size, until the share holds this many.
const LARGE_SHARE: u64 = 4;

/// The largest piece of any profile, and the most read-ahead of one read.
const AHEAD_MAX: u64 = 8 << 20;

/// The read-ahead that all reads divide among them. Concurrent reads hide each other's latency, so
/// more would only evict their data from the CPU caches before it is sent.
const AHEAD_PER_CORE: u64 = 8 << 20;

/// The bytes of large pieces that are fetched at the same time.
const ADMITTED_PER_CORE: u64 = 32 << 20;

static CORES: LazyLock<u64> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from) as u64);

/// Runs the `fetch` of a piece of `bytes`. A large piece waits for its turn.
pub(super) async fn in_turn<T>(inner: Arc<Inner>, bytes: u64, fetch: impl Future<Output = T>) -> T {
    let mut fetch = std::pin::pin!(fetch);
    if bytes > inner.settings.read_bytes {
        let capacity = *CORES * ADMITTED_PER_CORE;
        let _turn = inner.read_turns.admit(bytes, capacity).await;
        if let Some(fetched) = within(&*inner.env.clock, TURN_MAX, &mut fetch).await {
            return fetched;
        }
    }
    fetch.await
}

/// The size and timing of the pieces of one read.
pub(super) struct Pace {
    inner: Arc<Inner>,
    /// Whether the read is too long for one request to a member. A short read claims no share.
    long: bool,
    share: Option<Share>,
    /// Stripes that are still to be fetched without read-ahead.
    cautious: u32,
    /// Bytes that the consumer has taken since the start or its last stall.
    taken: u64,
    /// The largest piece so far, as an estimate of the next one.
    piece: u64,
    /// Bytes that the pieces of this read have leased.
    leased: u64,
    /// Bytes that are fetched or being fetched, and have not been taken.
    ahead: u64,
}

impl Pace {
    /// The pace of a read of `len` bytes.
    pub(super) fn new(inner: Arc<Inner>, len: u64) -> Self {
        Self {
            long: len > inner.settings.short_read_bytes(),
            inner,
            share: None,
            cautious: 0,
            taken: 0,
            piece: 0,
            leased: 0,
            ahead: 0,
        }
    }

    /// The limit of the next piece, or `None` if it is too early to fetch it. `fetching` counts the
    /// pieces that the consumer has not reached.
    pub(super) fn next_limit(&mut self, fetching: usize) -> Option<PieceLimit> {
        if self.cautious > 0 {
            return (self.leased == 0).then_some(PieceLimit::ONE_STRIPE);
        }
        let Inner {
            settings,
            read_budget,
            ..
        } = &*self.inner;
        let (share, readers) = match self.long {
            true => {
                let share = self.share.get_or_insert_with(|| read_budget.share());
                (share.bytes(), share.sharers())
            }
            false => (u64::MAX, 1),
        };
        let room = share.saturating_sub(self.leased);
        // Read-ahead grows with the bytes taken, so a client that takes nothing wastes little.
        let earned = self.piece.saturating_add(self.taken);
        let ahead_max = (*CORES * AHEAD_PER_CORE / readers).min(AHEAD_MAX);
        let ahead_max = ahead_max.max(self.piece / 4).min(earned);
        let due = fetching < settings.groups_ahead && self.ahead <= ahead_max && self.piece <= room;
        let mut member = settings.read_bytes;
        while member > share / LARGE_SHARE && member > settings.short_read_bytes() {
            member = (member / 2).max(settings.short_read_bytes());
        }
        (due || self.leased == 0).then_some(PieceLimit {
            member,
            total: room.min(AHEAD_MAX),
        })
    }

    /// Whether the consumer has stalled recently.
    pub(super) const fn is_cautious(&self) -> bool {
        self.cautious > 0
    }

    /// Records the start of a fetch of `len` bytes under a lease of `leased` bytes.
    pub(super) fn fetching(&mut self, len: u64, leased: u64) {
        self.piece = self.piece.max(leased);
        self.leased += leased;
        self.ahead += len;
    }

    /// Records that the consumer took `len` bytes.
    pub(super) const fn taken(&mut self, len: u64) {
        self.taken += len;
        self.ahead -= len;
    }

    /// Records that the consumer took all of a piece, whose lease of `leased` bytes has ended.
    pub(super) const fn drained(&mut self, leased: u64) {
        self.leased -= leased;
        self.cautious = self.cautious.saturating_sub(1);
    }

    /// Records that the consumer stalled and that all pieces were discarded.
    pub(super) fn stalled(&mut self) {
        self.share = None;
        self.cautious = CAUTIOUS_STRIPES;
        (self.taken, self.leased, self.ahead) = (0, 0, 0);
    }
}
