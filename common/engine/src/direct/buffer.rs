//! Aligned buffers for direct I/O, backed by huge pages.
//!
//! The kernel passes each physically contiguous range of a buffer to the device separately. Memory
//! from the allocator is often scattered over small pages, which makes a write to a virtual disk
//! several times slower and delays the Raft log fsyncs queued behind it.
//!
//! Writes have two pools, one for each buffer size, and scans have a third, so that they take no buffer from the Raft
//! log. A pool maps a bounded number of huge pages on demand, and never returns them to the kernel. A [`Buffer`] falls
//! back to the heap if its pool is exhausted or no pool suits its size.

use super::BLOCK;
use memmap2::{Advice, MmapMut};
use parking_lot::Mutex;
use std::ops::{Deref, DerefMut};

/// The size of a huge page on a system with 4 KiB base pages.
const PAGE_BYTES: usize = 2 << 20;
/// The buffer size that fits a typical Raft log write.
pub(crate) const POOLED_BYTES: usize = PAGE_BYTES / 2;
/// The buffer size for bulk writes to many regions. They cause few fsyncs but much of the volume.
const LARGE_BYTES: usize = 2 * PAGE_BYTES;
/// The buffer size of a scan, which fits a block of each file of a full level 0 and some readahead.
#[cfg(feature = "rocks")]
pub(crate) const SCAN_BYTES: usize = PAGE_BYTES / 4;
/// Buffers up to this size span too few pages to benefit from a pool.
const UNPOOLED_BYTES_MAX: usize = 4 * BLOCK;
/// The number of huge pages per pool for writes. A Raft log uses two buffers at a time, and each thread that
/// writes an SST file uses one.
const PAGES_MAX: usize = 4;

static STANDARD_POOL: Mutex<Pool> = Mutex::new(Pool::new(POOLED_BYTES, PAGES_MAX));
static LARGE_POOL: Mutex<Pool> = Mutex::new(Pool::new(LARGE_BYTES, PAGES_MAX));
/// It has a buffer for each of the at most 256 scan threads of a store.
#[cfg(feature = "rocks")]
static SCAN_POOL: Mutex<Pool> = Mutex::new(Pool::new(SCAN_BYTES, 256 * SCAN_BYTES / PAGE_BYTES));

/// A pool of buffers of one size.
pub(crate) struct Pool {
    bytes: usize,
    free: Vec<&'static mut [u8]>,
    pages: usize,
    pages_max: usize,
}

impl Pool {
    const fn new(bytes: usize, pages_max: usize) -> Self {
        Self {
            bytes,
            free: Vec::new(),
            pages: 0,
            pages_max,
        }
    }

    /// Returns the pool for a buffer of `bytes`, if there is one.
    fn for_size(bytes: usize) -> Option<&'static Mutex<Self>> {
        match bytes {
            _ if bytes <= UNPOOLED_BYTES_MAX => None,
            _ if bytes <= POOLED_BYTES => Some(&STANDARD_POOL),
            _ => (bytes <= LARGE_BYTES).then_some(&LARGE_POOL),
        }
    }

    fn take(&mut self) -> Option<&'static mut [u8]> {
        if self.free.is_empty() && self.pages < self.pages_max {
            let pages = self.bytes.div_ceil(PAGE_BYTES);
            self.pages += pages;
            self.free
                .extend(map_huge_pages(pages)?.chunks_mut(self.bytes));
        }
        self.free.pop()
    }
}

fn map_huge_pages(count: usize) -> Option<&'static mut [u8]> {
    let bytes = count * PAGE_BYTES;
    // Map one extra page to allow for alignment. The excess is never touched, so it uses no memory.
    let map = Box::leak(Box::new(MmapMut::map_anon(bytes + PAGE_BYTES).ok()?));
    // A kernel without huge pages falls back to small ones.
    let _ = map.advise(Advice::HugePage);
    let start = map.as_ptr().align_offset(PAGE_BYTES);
    Some(&mut map[start..][..bytes])
}

/// A buffer that is aligned to [`BLOCK`]. It may contain data from an earlier use.
pub(crate) enum Buffer {
    Pooled(&'static mut [u8], &'static Mutex<Pool>),
    /// A heap allocation and the offset of its first aligned byte.
    Heap(Vec<u8>, usize),
}

impl Buffer {
    /// Allocates at least `bytes` bytes.
    pub(crate) fn new(bytes: usize) -> Self {
        Self::from_pool(Pool::for_size(bytes), bytes)
    }

    /// Allocates [`SCAN_BYTES`].
    #[cfg(feature = "rocks")]
    pub(crate) fn for_scan() -> Self {
        Self::from_pool(Some(&SCAN_POOL), SCAN_BYTES)
    }

    fn from_pool(pool: Option<&'static Mutex<Pool>>, bytes: usize) -> Self {
        if let Some(pool) = pool
            && let Some(slice) = pool.lock().take()
        {
            return Self::Pooled(slice, pool);
        }
        let memory = vec![0; bytes + BLOCK];
        let start = memory.as_ptr().align_offset(BLOCK);
        Self::Heap(memory, start)
    }
}

impl Default for Buffer {
    fn default() -> Self {
        Self::Heap(Vec::new(), 0)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Pooled(slice, _) => slice,
            Self::Heap(memory, start) => &memory[*start..],
        }
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Pooled(slice, _) => slice,
            Self::Heap(memory, start) => &mut memory[*start..],
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Self::Pooled(slice, pool) = self {
            pool.lock().free.push(std::mem::take(slice));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn buffers_are_aligned_large_enough_and_disjoint() {
        let sizes =
            [0, UNPOOLED_BYTES_MAX, POOLED_BYTES, LARGE_BYTES].map(|bytes| [bytes, bytes + 1]);
        // Allocate more buffers than the pools hold.
        let sizes = (1..=10 * PAGES_MAX as u8).zip(sizes.into_iter().flatten().cycle());
        let filled = sizes.map(|(mark, bytes)| {
            let mut buffer = Buffer::new(bytes);
            buffer[..bytes].fill(mark);
            (mark, bytes, buffer)
        });
        for (mark, bytes, buffer) in filled.collect::<Vec<_>>() {
            assert_eq!(buffer.as_ptr().addr() % BLOCK, 0);
            assert!(buffer[..bytes] == vec![mark; bytes]);
        }
    }

    #[test]
    fn pools_are_bounded_and_buffers_span_few_huge_pages() {
        for bytes in [POOLED_BYTES, LARGE_BYTES] {
            let mut pool = Pool::new(bytes, PAGES_MAX);
            let taken: Vec<_> = std::iter::from_fn(|| pool.take()).take(100).collect();
            assert_eq!(taken.len() * bytes, PAGES_MAX * PAGE_BYTES);
            for slice in taken {
                let end = slice.as_ptr().addr() % PAGE_BYTES + slice.len();
                assert!(end <= bytes.next_multiple_of(PAGE_BYTES));
            }
        }
    }

    #[test]
    fn pooled_buffers_are_reused() {
        let began = Instant::now();
        for bytes in [POOLED_BYTES, LARGE_BYTES].repeat(100) {
            // Concurrent tests may briefly exhaust the pool.
            while !matches!(&Buffer::new(bytes), Buffer::Pooled(slice, _) if slice.len() == bytes) {
                assert!(
                    began.elapsed() < Duration::from_secs(30),
                    "no buffer returned to the pool"
                );
            }
        }
    }
}
