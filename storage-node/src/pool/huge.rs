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

// SAFETY: the mapping is exclusively owned plain memory. The callers of `address` are responsible
// for their own accesses.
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

    /// Returns the memory of the huge page at `start` to the kernel. The page then reads as zeros.
    ///
    /// # Safety
    /// The page must be part of a live mapping, and nothing may refer to its content.
    pub(super) unsafe fn discard(start: NonNull<u8>) {
        // SAFETY: the caller guarantees that the page is mapped and unused.
        let _ = unsafe { mm::madvise(start.as_ptr().cast(), HUGE_PAGE, Advice::LinuxDontNeed) };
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
