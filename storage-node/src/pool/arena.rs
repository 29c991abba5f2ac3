//! Allocation of whole blocks from huge pages.
//!
//! Buffers of all sizes share the pages. Size classes would waste nearly half of a buffer that
//! holds a record and its header, and would strand memory when the load changes.

use std::ops::Range;
use std::ptr::NonNull;

use parking_lot::{Mutex, MutexGuard};

use super::BLOCK;
use super::huge::{HUGE_PAGE, HugePages};
use super::ranges::Ranges;

/// Blocks in a huge page.
pub(super) const PAGE: usize = HUGE_PAGE / BLOCK;

/// Blocks in a segment, which is the unit of address space and the largest extent.
pub(super) const SEGMENT: usize = 32 * PAGE;

/// Distance between the block numbers of two segments. The gap keeps their ranges from merging.
const STRIDE: usize = SEGMENT + PAGE;

/// A growing set of huge pages.
pub(super) struct Arena(Mutex<State>);

struct State {
    /// Mappings, which last as long as the arena.
    segments: Vec<HugePages>,
    /// Unused blocks in pages that occupy memory.
    idle: Ranges,
    /// Whole pages that occupy only address space.
    vacant: Ranges,
    /// The most idle blocks to retain.
    idle_limit: usize,
}

/// Contiguous blocks, which belong to this value until it is dropped.
pub(super) struct Extent<'a> {
    arena: &'a Arena,
    blocks: Range<usize>,
    start: NonNull<u8>,
}

// SAFETY: the extent is the only owner of plain memory, and does not access it.
#[expect(unsafe_code, reason = "the pointer is to owned blocks")]
unsafe impl Send for Extent<'_> {}
// SAFETY: as above.
#[expect(unsafe_code, reason = "the pointer is to owned blocks")]
unsafe impl Sync for Extent<'_> {}

impl Extent<'_> {
    pub(super) fn start(&self) -> NonNull<u8> {
        self.start
    }

    pub(super) fn blocks(&self) -> usize {
        self.blocks.len()
    }
}

impl Drop for Extent<'_> {
    fn drop(&mut self) {
        let mut state = self.arena.0.lock();
        state.idle.add(self.blocks.clone());
        trim(state);
    }
}

impl Arena {
    pub(super) const fn new(idle_limit: usize) -> Self {
        Self(Mutex::new(State {
            segments: Vec::new(),
            idle: Ranges::new(),
            vacant: Ranges::new(),
            idle_limit: idle_limit / BLOCK,
        }))
    }

    pub(super) fn set_idle_limit(&self, bytes: usize) {
        let mut state = self.0.lock();
        state.idle_limit = bytes / BLOCK;
        trim(state);
    }

    /// Allocates `count` blocks. Returns `None` if the count is 0 or exceeds a segment, or if the
    /// arena cannot grow.
    pub(super) fn take(&self, count: usize) -> Option<Extent<'_>> {
        if !(1..=SEGMENT).contains(&count) {
            return None;
        }
        let mut state = self.0.lock();
        let blocks = state.idle.take(count).or_else(|| {
            state.grow(count.next_multiple_of(PAGE))?;
            state.idle.take(count)
        })?;
        Some(Extent {
            arena: self,
            start: state.address(blocks.start),
            blocks,
        })
    }

    /// Returns the number of blocks that occupy memory, and how many of them are idle.
    #[cfg(test)]
    pub(super) fn resident_and_idle(&self) -> (usize, usize) {
        let state = self.0.lock();
        let mapped = state.segments.len() * SEGMENT;
        (mapped - state.vacant.total(), state.idle.total())
    }
}

impl State {
    fn address(&self, block: usize) -> NonNull<u8> {
        self.segments[block / STRIDE].address(block % STRIDE * BLOCK)
    }

    /// Makes `count` contiguous vacant blocks idle, unless too many blocks are idle already.
    fn grow(&mut self, count: usize) -> Option<()> {
        if self.idle.total() > self.idle_limit {
            return None;
        }
        let pages = self.vacant.take(count).or_else(|| {
            let first = self.segments.len() * STRIDE;
            self.segments.push(HugePages::new(SEGMENT / PAGE)?);
            self.vacant.add(first..first + SEGMENT);
            self.vacant.take(count)
        })?;
        self.idle.add(pages);
        Some(())
    }
}

/// Returns idle pages to the kernel while the limit is exceeded.
fn trim(mut state: MutexGuard<'_, State>) {
    while state.idle.total() > state.idle_limit
        && let Some(page) = state.idle.take_aligned(PAGE)
    {
        let start = state.address(page.start);
        // SAFETY: the page is in a segment, which stays mapped. It is in no extent and, during the
        // call, in neither set of ranges, so nothing else can reach it.
        #[expect(unsafe_code, reason = "discards the content of an unused page")]
        MutexGuard::unlocked(&mut state, || unsafe { HugePages::discard(start) });
        state.vacant.add(page);
    }
}
