//! Memory that is written past the page cache.
//!
//! *Why*: the disk is told of each stretch of physical memory by itself. What an allocator has given back to the kernel and taken
//! again lies on small pages, all over the place: on a virtual disk 256 KiB of that took four to five times as long to write as from
//! one large page, and every sync of the log waited behind them (`benches/EXPERIMENTS.md`).
//!
//! *Life of a piece*: large pages are mapped and cut when no piece of a size is free → a [`Buffer`] has one → it is free again, and never
//! goes back to the kernel.
//!
//! *Limits*: [`PAGES_MAX`] pages a process for each of the two sizes. Beyond them, and for other sizes, a buffer is ordinary memory.
//!
//! *Next stop*: [`crate::journal`], `rocks`.

use super::BLOCK;
use memmap2::{Advice, MmapMut};
use parking_lot::Mutex;
use std::ops::{Deref, DerefMut};

/// A large page, where the small ones have 4 KiB.
const PAGE_BYTES: usize = 2 << 20;
/// Holds what a sync of the log writes, as a rule.
pub(crate) const PIECE_BYTES: usize = PAGE_BYTES / 2;
/// Holds it when portions of many regions come at once: few syncs, with many of the bytes.
const LARGE_BYTES: usize = 2 * PAGE_BYTES;
/// So few small pages do not matter.
const FEW_BYTES: usize = 4 * BLOCK;
/// A log has two pieces at a time, and each thread that writes a table has one.
const PAGES_MAX: usize = 4;

static USUAL: Mutex<Pieces> = Mutex::new(Pieces::new(PIECE_BYTES));
static LARGE: Mutex<Pieces> = Mutex::new(Pieces::new(LARGE_BYTES));

/// All of one size.
struct Pieces {
    bytes: usize,
    free: Vec<&'static mut [u8]>,
    pages: usize,
}

impl Pieces {
    const fn new(bytes: usize) -> Self {
        Self {
            bytes,
            free: Vec::new(),
            pages: 0,
        }
    }

    /// Those that are for so many bytes, if any are.
    fn holding(bytes: usize) -> Option<&'static Mutex<Self>> {
        match bytes {
            _ if bytes <= FEW_BYTES => None,
            _ if bytes <= PIECE_BYTES => Some(&USUAL),
            _ => (bytes <= LARGE_BYTES).then_some(&LARGE),
        }
    }

    fn take(&mut self) -> Option<&'static mut [u8]> {
        if self.free.is_empty() && self.pages < PAGES_MAX {
            let pages = self.bytes.div_ceil(PAGE_BYTES);
            self.pages += pages;
            self.free.extend(large_pages(pages)?.chunks_mut(self.bytes));
        }
        self.free.pop()
    }
}

fn large_pages(count: usize) -> Option<&'static mut [u8]> {
    let bytes = count * PAGE_BYTES;
    // With one more they can begin where they must. The rest is never touched, and takes no memory.
    let map = Box::leak(Box::new(MmapMut::map_anon(bytes + PAGE_BYTES).ok()?));
    // A kernel that has no large pages gives small ones.
    let _ = map.advise(Advice::HugePage);
    let start = map.as_ptr().align_offset(PAGE_BYTES);
    Some(&mut map[start..][..bytes])
}

/// Bytes that begin at a multiple of [`BLOCK`]. They hold whatever was there before.
pub(crate) enum Buffer {
    Piece(&'static mut [u8]),
    /// And where it begins there.
    Ordinary(Vec<u8>, usize),
}

impl Buffer {
    /// Of at least so many bytes.
    pub(crate) fn new(bytes: usize) -> Self {
        if let Some(piece) = Pieces::holding(bytes).and_then(|pieces| pieces.lock().take()) {
            return Self::Piece(piece);
        }
        let memory = vec![0; bytes + BLOCK];
        let start = memory.as_ptr().align_offset(BLOCK);
        Self::Ordinary(memory, start)
    }
}

impl Default for Buffer {
    fn default() -> Self {
        Self::Ordinary(Vec::new(), 0)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Piece(piece) => piece,
            Self::Ordinary(memory, start) => &memory[*start..],
        }
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Piece(piece) => piece,
            Self::Ordinary(memory, start) => &mut memory[*start..],
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Self::Piece(piece) = self
            && let Some(pieces) = Pieces::holding(piece.len())
        {
            pieces.lock().free.push(std::mem::take(piece));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn buffers_are_aligned_long_enough_and_apart() {
        let sizes = [0, FEW_BYTES, PIECE_BYTES, LARGE_BYTES].map(|bytes| [bytes, bytes + 1]);
        // More than there are pieces.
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
    fn pieces_are_few_and_each_lies_on_as_few_large_pages_as_can_be() {
        for bytes in [PIECE_BYTES, LARGE_BYTES] {
            let mut pieces = Pieces::new(bytes);
            let taken: Vec<_> = std::iter::from_fn(|| pieces.take()).take(100).collect();
            assert_eq!(taken.len() * bytes, PAGES_MAX * PAGE_BYTES);
            for piece in taken {
                let end = piece.as_ptr().addr() % PAGE_BYTES + piece.len();
                assert!(end <= bytes.next_multiple_of(PAGE_BYTES));
            }
        }
    }

    #[test]
    fn a_piece_is_used_again() {
        let began = Instant::now();
        for bytes in [PIECE_BYTES, LARGE_BYTES].repeat(100) {
            // Other tests may have all of them for a moment.
            while !matches!(&Buffer::new(bytes), Buffer::Piece(piece) if piece.len() == bytes) {
                assert!(began.elapsed() < Duration::from_secs(30), "none came back");
            }
        }
    }
}
