//! Read buffers aligned for direct I/O, allocated from a pool of huge pages. Devices fill huge
//! pages several times faster than ordinary ones, and pooling avoids allocating and zeroing memory
//! for every read.

use std::collections::BTreeMap;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::LazyLock;

use bytes::Bytes;
use parking_lot::Mutex;

use super::huge::{HUGE_PAGE, HugePages};

/// Block size in bytes: the strictest alignment that a drive or file system requires.
pub(super) const BLOCK: usize = 4096;

/// Size of the process-wide pool: enough for 16 concurrent 1 MiB reads and as many small ones.
/// Reads that do not fit fall back to the heap.
pub(crate) const KEPT_BYTES_MAX: usize = 12 * HUGE_PAGE;

/// Buffers of at most this many blocks are allocated from the end of the pool, so that long-lived
/// ones do not fragment it.
const FEW: usize = 18;

static KEPT: LazyLock<Option<BufferPool>> = LazyLock::new(BufferPool::new);

#[derive(Clone)]
#[repr(C, align(4096))]
struct Block([u8; BLOCK]);

/// The pool's memory, which is never unmapped, and its free list.
struct BufferPool {
    pages: HugePages,
    free: Mutex<FreeList>,
}

impl BufferPool {
    fn new() -> Option<Self> {
        let pages = HugePages::new(KEPT_BYTES_MAX / HUGE_PAGE)?;
        let all = BTreeMap::from([(0, KEPT_BYTES_MAX / BLOCK)]);
        Some(Self {
            pages,
            free: Mutex::new(FreeList(all)),
        })
    }
}

/// Free ranges, as first block to block count. Adjacent ranges are merged.
#[derive(Debug, PartialEq, Eq)]
struct FreeList(BTreeMap<usize, usize>);

impl FreeList {
    /// Allocates `count` contiguous blocks and returns the first.
    fn take(&mut self, count: usize) -> Option<usize> {
        let fits = |(start, free): (&usize, &usize)| (*free >= count).then_some((*start, *free));
        let few = count <= FEW;
        let (start, free) = match few {
            true => self.0.iter().rev().find_map(fits),
            false => self.0.iter().find_map(fits),
        }?;
        self.0.remove(&start);
        let left = free - count;
        if left > 0 {
            self.0.insert(if few { start } else { start + count }, left);
        }
        Some(if few { start + left } else { start })
    }

    fn give_back(&mut self, mut first: usize, mut count: usize) {
        if let Some(after) = self.0.remove(&(first + count)) {
            count += after;
        }
        if let Some((start, before)) = self.0.range_mut(..first).next_back()
            && *start + *before == first
        {
            *before += count;
            (first, count) = (*start, *before);
        }
        self.0.insert(first, count);
    }
}

/// An aligned buffer. It is always initialized, with zeros or with data from an earlier read.
pub(super) struct Buffer(Memory);

enum Memory {
    /// Pooled memory: first block and block count.
    Kept(&'static BufferPool, usize, usize),
    Own(Box<[Block]>),
}

/// Returns the buffer size that a read of `len` bytes needs at any alignment.
pub(crate) fn room_for(len: usize) -> usize {
    (len + BLOCK - 1).div_ceil(BLOCK) * BLOCK
}

impl Buffer {
    /// Allocates at least `len` bytes.
    pub(super) fn take(len: usize) -> Self {
        Self::take_kept(len).unwrap_or_else(|| {
            let count = len.div_ceil(BLOCK).max(1);
            Self(Memory::Own(vec![Block([0; BLOCK]); count].into()))
        })
    }

    /// Like [`Buffer::take`], but returns `None` if the pool is exhausted.
    pub(super) fn take_kept(len: usize) -> Option<Self> {
        let kept = KEPT.as_ref()?;
        let count = len.div_ceil(BLOCK).max(1);
        let first = kept.free.lock().take(count)?;
        Some(Self(Memory::Kept(kept, first, count)))
    }

    /// Returns the start address, which stays valid until the buffer is dropped, even if it moves.
    pub(super) fn address(&mut self) -> NonNull<u8> {
        match &mut self.0 {
            Memory::Kept(kept, first, _) => kept.pages.address(*first * BLOCK),
            Memory::Own(blocks) => NonNull::from(&mut **blocks).cast(),
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        let (start, count) = match &self.0 {
            Memory::Kept(kept, first, count) => {
                let start = kept.pages.address(*first * BLOCK);
                (start.as_ptr().cast_const(), *count)
            }
            Memory::Own(blocks) => (blocks.as_ptr().cast(), blocks.len()),
        };
        // SAFETY: a block is plain bytes without padding (`repr(C)`, size equal to alignment). The
        // blocks are contiguous and were initialized by the allocation or the kernel. Pooled blocks
        // belong exclusively to this buffer until it is dropped.
        #[expect(unsafe_code, reason = "views the blocks as bytes")]
        unsafe {
            std::slice::from_raw_parts(start, count * BLOCK)
        }
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        let len = self.bytes().len();
        let start = self.address();
        // SAFETY: as in `bytes`; the slice borrows the buffer mutably.
        #[expect(unsafe_code, reason = "views the blocks as bytes")]
        unsafe {
            std::slice::from_raw_parts_mut(start.as_ptr(), len)
        }
    }

    /// Converts `range` into `Bytes`, or `None` if it is out of bounds. The memory is released when
    /// the last clone is dropped.
    pub(super) fn share(self, range: Range<usize>) -> Option<Bytes> {
        self.bytes().get(range.clone())?;
        Some(Bytes::from_owner(SharedSlice {
            buffer: self,
            range,
        }))
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Memory::Kept(kept, first, count) = self.0 {
            kept.free.lock().give_back(first, count);
        }
    }
}

struct SharedSlice {
    buffer: Buffer,
    range: Range<usize>,
}

impl AsRef<[u8]> for SharedSlice {
    fn as_ref(&self) -> &[u8] {
        self.buffer
            .bytes()
            .get(self.range.clone())
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_and_have_room() {
        for len in [1, 4096, 4097, 65536, 69632, 1 << 20, 5 << 20, 40 << 20] {
            let mut buffer = Buffer::take(len);
            assert!(buffer.bytes().len() >= len, "{len}");
            assert!(buffer.bytes().len() <= room_for(len), "{len}");
            assert!(buffer.address().as_ptr().cast::<Block>().is_aligned());
            buffer.bytes_mut()[len - 1] = 7;
            let shared = buffer.share(len - 1..len).unwrap();
            assert_eq!(&shared[..], &[7]);
        }
        assert!(Buffer::take(4096).share(0..1 << 20).is_none());
        assert!(Buffer::take_kept(KEPT_BYTES_MAX + 1).is_none());
    }

    #[test]
    fn no_two_buffers_share_a_byte_and_more_than_is_kept_can_be_had() {
        let lens = [1 << 20, 100, 70_000, 300_000];
        let many = (0..200).map(|i| (i, lens[i % 4]));
        let mut many: Vec<_> = many.map(|(i, len)| (i, Buffer::take(len))).collect();
        for (i, buffer) in &mut many {
            buffer.bytes_mut().fill(*i as u8);
        }
        for (i, buffer) in &many {
            assert!(buffer.bytes().iter().all(|byte| *byte == *i as u8));
        }
    }

    #[test]
    fn what_is_given_back_in_any_order_is_whole_again() {
        let all = || FreeList(BTreeMap::from([(0, 1000)]));
        let mut free = all();
        let counts = [1, 257, 17, 3, 257, 18, 19, 2];
        let taken: Vec<_> = (0..200)
            .map_while(|i| free.take(counts[i % 8]).map(|first| (first, counts[i % 8])))
            .collect();
        assert!(taken.len() > 8);
        let mut used = vec![false; 1000];
        for (first, count) in &taken {
            for block in &mut used[*first..first + count] {
                assert!(!std::mem::replace(block, true));
            }
        }
        let every_other = |from: usize| taken.iter().skip(from).step_by(2);
        for (first, count) in every_other(1).chain(every_other(0)) {
            free.give_back(*first, *count);
        }
        assert_eq!(free, all());
    }
}
