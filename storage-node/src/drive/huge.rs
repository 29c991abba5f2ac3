//! Memory that a device is handed in one piece.
//!
//! To the device a mebibyte in ordinary pages is 256 pieces, more than many take at once: it is
//! split then, and the parts are written one after another. A huge page is one piece.

use std::ptr::{self, NonNull};

use rustix::mm::{self, Advice, MapFlags, ProtFlags};

/// Bytes of a huge page: of x86-64, and of 64-bit ARM with pages of 4 KiB.
pub(super) const HUGE_PAGE: usize = 2 * 1024 * 1024;

/// So many bytes at a multiple of [`HUGE_PAGE`]: huge pages, where the system has them to give. It
/// gives each when something is first written to it.
pub(super) struct HugePages {
    start: NonNull<u8>,
    len: usize,
}

// SAFETY: plain memory that nothing else knows of; it is lent out by the rules of borrowing, but
// for `address`, whose users answer for what they do there.
#[expect(unsafe_code, reason = "the pointer is to an owned mapping")]
unsafe impl Send for HugePages {}
// SAFETY: as above.
#[expect(unsafe_code, reason = "the pointer is to an owned mapping")]
unsafe impl Sync for HugePages {}

#[expect(unsafe_code, reason = "raw memory mappings")]
impl HugePages {
    /// So many of them, of zeros; none when there is no memory.
    pub(super) fn new(count: usize) -> Option<Self> {
        let (access, kind) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE);
        let len = count.checked_mul(HUGE_PAGE).filter(|len| *len > 0)?;
        // One more: as many whole ones are in it, wherever it begins.
        // SAFETY: a new mapping, at an address that the system chooses.
        let start = unsafe { mm::mmap_anonymous(ptr::null_mut(), len + HUGE_PAGE, access, kind) };
        let start = start.ok()?;
        let before = start.addr().next_multiple_of(HUGE_PAGE) - start.addr();
        // SAFETY: at most a page after the beginning of a mapping that has one more than `len`.
        let first = unsafe { start.byte_add(before) };
        for (from, len) in [
            (start, before),
            // SAFETY: the end of the last page, which is inside of the mapping or its end.
            (unsafe { first.byte_add(len) }, HUGE_PAGE - before),
        ] {
            if len > 0 {
                // SAFETY: a part of the mapping that nothing uses, in whole pages.
                let _ = unsafe { mm::munmap(from, len) };
            }
        }
        // Where there are no huge pages, ordinary ones serve as well.
        // SAFETY: the pages are mapped, and their content stays as it is.
        let _ = unsafe { mm::madvise(first, len, Advice::LinuxHugepage) };
        let start = NonNull::new(first.cast())?;
        Some(Self { start, len })
    }

    /// Its bytes.
    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: so many bytes are mapped and initialised (to zero) as long as `self` lives, which
        // is borrowed.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }

    /// Where some of its bytes are, for whoever lends them out part by part; the end when there are
    /// not as many.
    pub(super) fn address(&self, offset: usize) -> NonNull<u8> {
        // SAFETY: within the mapping, or its end.
        unsafe { self.start.add(offset.min(self.len)) }
    }
}

#[expect(unsafe_code, reason = "unmaps the owned mapping")]
impl Drop for HugePages {
    fn drop(&mut self) {
        // SAFETY: `new` mapped so many bytes there, and nobody borrows them.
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
