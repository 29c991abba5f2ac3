//! Physically contiguous I/O memory, backed by transparent huge pages.
//!
//! A mebibyte of ordinary pages is 256 segments, more than many devices accept per request. The
//! request is then split and its parts are written serially. A huge page is one segment.

use std::ptr::{self, NonNull};

use rustix::mm::{self, Advice, MapFlags, ProtFlags};

/// Huge page size on x86-64, and on 64-bit ARM with 4 KiB pages.
pub(super) const HUGE_PAGE: usize = 2 * 1024 * 1024;

/// An anonymous mapping aligned to [`HUGE_PAGE`]. The kernel backs it with huge pages on first
/// write, if it has any.
pub(super) struct HugePages {
    start: NonNull<u8>,
    len: usize,
}

// SAFETY: the mapping is exclusively owned plain memory. Access follows the borrow rules, except
// through `address`, whose callers are responsible for their own accesses.
#[expect(unsafe_code, reason = "the pointer is to an owned mapping")]
unsafe impl Send for HugePages {}
// SAFETY: as above.
#[expect(unsafe_code, reason = "the pointer is to an owned mapping")]
unsafe impl Sync for HugePages {}

#[expect(unsafe_code, reason = "raw memory mappings")]
impl HugePages {
    /// Maps `count` zeroed huge pages. Returns `None` if `count` is 0 or memory is exhausted.
    pub(super) fn new(count: usize) -> Option<Self> {
        let (access, kind) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE);
        let len = count.checked_mul(HUGE_PAGE).filter(|len| *len > 0)?;
        // Map one extra page, so that an aligned range of `len` bytes fits at any start address.
        // SAFETY: this creates a new mapping at an address that the kernel chooses.
        let start = unsafe { mm::mmap_anonymous(ptr::null_mut(), len + HUGE_PAGE, access, kind) };
        let start = start.ok()?;
        let before = start.addr().next_multiple_of(HUGE_PAGE) - start.addr();
        // SAFETY: the offset is less than the extra page, so it is inside the mapping.
        let first = unsafe { start.byte_add(before) };
        for (from, len) in [
            (start, before),
            // SAFETY: the end of the aligned range is inside the mapping or at its end.
            (unsafe { first.byte_add(len) }, HUGE_PAGE - before),
        ] {
            if len > 0 {
                // SAFETY: this is an unused, page-aligned part of the mapping.
                let _ = unsafe { mm::munmap(from, len) };
            }
        }
        // If huge pages are unavailable, ordinary pages work too.
        // SAFETY: the range is mapped, and this advice does not change its content.
        let _ = unsafe { mm::madvise(first, len, Advice::LinuxHugepage) };
        let start = NonNull::new(first.cast())?;
        Some(Self { start, len })
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: `len` bytes are mapped and initialized for the lifetime of `self`, which is
        // borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }

    /// Returns the address at `offset`, clamped to the end of the mapping, for sub-allocators.
    pub(super) fn address(&self, offset: usize) -> NonNull<u8> {
        // SAFETY: within the mapping, or its end.
        unsafe { self.start.add(offset.min(self.len)) }
    }
}

#[expect(unsafe_code, reason = "unmaps the owned mapping")]
impl Drop for HugePages {
    fn drop(&mut self) {
        // SAFETY: `new` mapped this range, and no borrow of it remains.
        let _ = unsafe { mm::munmap(self.start.as_ptr().cast(), self.len) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_aligned_zeroed_and_all_their_own() {
        let mut pages: Vec<HugePages> = [1, 3, 2]
            .into_iter()
            .map(|count| HugePages::new(count).unwrap())
            .collect();
        for (some, fill) in pages.iter_mut().zip(1..) {
            assert!(some.address(0).addr().get().is_multiple_of(HUGE_PAGE));
            assert!(some.bytes_mut().len().is_multiple_of(HUGE_PAGE));
            assert!(some.bytes_mut().iter().all(|byte| *byte == 0));
            some.bytes_mut().fill(fill);
        }
        for (some, fill) in pages.iter_mut().zip(1..) {
            assert!(some.bytes_mut().iter().all(|byte| *byte == fill));
        }
        assert!(HugePages::new(0).is_none());
    }
}
