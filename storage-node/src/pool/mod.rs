//! The process-wide pool of aligned buffers for object data.
//!
//! A fresh allocation costs a page fault and a cleared page for every 4 KiB, and a device accepts
//! only so many scattered pages in one request. The pool reuses huge pages instead.
//!
//! The pool does not limit the buffers in use: the budgets of their users do. It limits the memory
//! that it retains besides them; see [`set_idle_limit`].

mod arena;
mod huge;
mod ranges;

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

use bytes::buf::UninitSlice;
use bytes::{BufMut, Bytes};

use self::arena::{Arena, Extent};

/// Alignment of every buffer, and the unit of its capacity, in bytes. No drive or file system
/// requires more for direct I/O.
pub const BLOCK: usize = 4096;

/// Default of [`set_idle_limit`], in bytes.
pub const IDLE_LIMIT: usize = 24 * 1024 * 1024;

static POOL: Arena = Arena::new(IDLE_LIMIT);

/// Sets how many bytes the pool retains for reuse besides the buffers in use. It returns the excess
/// to the kernel in whole huge pages, and does not grow while gaps between buffers exceed the
/// limit.
pub fn set_idle_limit(bytes: usize) {
    POOL.set_idle_limit(bytes);
}

#[derive(Clone)]
#[repr(C, align(4096))]
struct Block([u8; BLOCK]);

enum Memory {
    Pooled(Extent<'static>),
    /// The pool could not supply the buffer.
    Heap(Vec<Block>),
}

/// A byte vector that starts at a multiple of [`BLOCK`] and returns to the pool when dropped.
///
/// It dereferences to the bytes that were put into it, so the bytes of an earlier user stay
/// hidden. [`Buffer::for_overwrite`] is the one exception.
pub struct Buffer {
    memory: Memory,
    len: usize,
}

impl Buffer {
    /// Returns an empty buffer with room for `capacity` bytes, rounded up to whole blocks.
    pub fn with_capacity(capacity: usize) -> Self {
        let blocks = capacity.div_ceil(BLOCK);
        let heap = || Memory::Heap(vec![Block([0; BLOCK]); blocks]);
        let memory = POOL.take(blocks).map_or_else(heap, Memory::Pooled);
        Self { memory, len: 0 }
    }

    /// Returns a buffer of `len` arbitrary bytes, which may belong to another request. The caller
    /// must overwrite every byte that it passes on. Debug builds fill the buffer with a pattern, so
    /// that tests notice an omission.
    pub fn for_overwrite(len: usize) -> Self {
        let mut buffer = Self::with_capacity(len);
        buffer.len = len;
        if cfg!(debug_assertions) {
            buffer.fill(0xDB);
        }
        buffer
    }

    /// Returns the number of bytes that fit without moving the buffer.
    pub fn capacity(&self) -> usize {
        match &self.memory {
            Memory::Pooled(extent) => extent.blocks() * BLOCK,
            Memory::Heap(blocks) => blocks.len() * BLOCK,
        }
    }

    /// Appends `bytes`. A buffer that lacks the room moves to a larger allocation.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.spare(bytes.len())[..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Shortens the buffer to `len` bytes, or extends it with `value`.
    pub fn resize(&mut self, len: usize, value: u8) {
        let more = len.saturating_sub(self.len);
        self.spare(more)[..more].fill(value);
        self.len = len;
    }

    /// Shortens the buffer to at most `len` bytes. The capacity stays.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Converts the buffer without copying. Its whole capacity stays in use until the last clone or
    /// slice of the result is dropped.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }

    /// Returns the start address, which does not change when the value moves.
    pub(crate) fn address(&mut self) -> NonNull<u8> {
        match &mut self.memory {
            Memory::Pooled(extent) => extent.start(),
            Memory::Heap(blocks) => NonNull::from(blocks.as_mut_slice()).cast(),
        }
    }

    /// Returns the unused capacity, after growing it to at least `wanted` bytes.
    fn spare(&mut self, wanted: usize) -> &mut [u8] {
        let len = self.len;
        if self.capacity() - len < wanted {
            let mut larger = Self::with_capacity((len + wanted).max(2 * self.capacity()));
            larger.extend_from_slice(self);
            *self = larger;
        }
        &mut self.whole()[len..]
    }

    fn whole(&mut self) -> &mut [u8] {
        let capacity = self.capacity();
        // SAFETY: as in `deref`; the slice borrows the buffer mutably.
        #[expect(unsafe_code, reason = "views the blocks as bytes")]
        unsafe {
            std::slice::from_raw_parts_mut(self.address().as_ptr(), capacity)
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let start = match &self.memory {
            Memory::Pooled(extent) => extent.start().as_ptr().cast_const(),
            Memory::Heap(blocks) => blocks.as_ptr().cast(),
        };
        // SAFETY: `len` never exceeds the capacity. The blocks are contiguous plain bytes, which
        // the allocation or the kernel initialized, and belong to this buffer until it is dropped.
        #[expect(unsafe_code, reason = "views the blocks as bytes")]
        unsafe {
            std::slice::from_raw_parts(start, self.len)
        }
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        let len = self.len;
        &mut self.whole()[..len]
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl AsMut<[u8]> for Buffer {
    fn as_mut(&mut self) -> &mut [u8] {
        self
    }
}

impl Default for Buffer {
    /// Returns a buffer without capacity, which allocates nothing.
    fn default() -> Self {
        let memory = Memory::Heap(Vec::new());
        Self { memory, len: 0 }
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({} of {} bytes)", self.len, self.capacity())
    }
}

/// Fills the unused capacity. Unlike [`Buffer::extend_from_slice`], this never grows the buffer.
// SAFETY: `chunk_mut` returns exactly the `remaining_mut` bytes that follow the content, and
// `advance_mut` stays within them.
#[expect(unsafe_code, reason = "the trait is unsafe")]
unsafe impl BufMut for Buffer {
    fn remaining_mut(&self) -> usize {
        self.capacity() - self.len
    }

    unsafe fn advance_mut(&mut self, count: usize) {
        self.len += count.min(self.remaining_mut());
    }

    fn chunk_mut(&mut self) -> &mut UninitSlice {
        UninitSlice::new(self.spare(0))
    }
}

#[cfg(test)]
mod tests;
