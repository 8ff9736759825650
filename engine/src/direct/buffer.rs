//! Memory that is written past the page cache.
//!
//! *Why*: the disk is told of each stretch of physical memory by itself. What an allocator has given back to the kernel and taken
//! again lies on small pages, all over the place: on a virtual disk 256 KiB of that took four to five times as long to write as from
//! one large page, and every sync of the log waited behind them (`benches/EXPERIMENTS.md`).
//!
//! *Life of a piece*: a large page is mapped and cut when no piece is free → a [`Buffer`] has one → it is free again, and never goes
//! back to the kernel.
//!
//! *Limits*: [`PAGES_MAX`] pages a process. Beyond them, and for other sizes, a buffer is ordinary memory.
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
/// So few small pages do not matter.
const FEW_BYTES: usize = 4 * BLOCK;
/// A log has two pieces at a time, and each thread that writes a table has one.
const PAGES_MAX: usize = 4;

static PIECES: Mutex<Pieces> = Mutex::new(Pieces::new());

struct Pieces {
    free: Vec<&'static mut [u8]>,
    pages: usize,
}

impl Pieces {
    const fn new() -> Self {
        Self {
            free: Vec::new(),
            pages: 0,
        }
    }

    fn take(&mut self) -> Option<&'static mut [u8]> {
        if self.free.is_empty() && self.pages < PAGES_MAX {
            self.pages += 1;
            self.free.extend(large_page()?.chunks_mut(PIECE_BYTES));
        }
        self.free.pop()
    }
}

fn large_page() -> Option<&'static mut [u8]> {
    // Twice as much holds one that begins where it must. The rest is never touched, and takes no memory.
    let map = Box::leak(Box::new(MmapMut::map_anon(2 * PAGE_BYTES).ok()?));
    // A kernel that has no large pages gives small ones.
    let _ = map.advise(Advice::HugePage);
    let start = map.as_ptr().align_offset(PAGE_BYTES);
    Some(&mut map[start..][..PAGE_BYTES])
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
        if (FEW_BYTES + 1..=PIECE_BYTES).contains(&bytes)
            && let Some(piece) = PIECES.lock().take()
        {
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
        if let Self::Piece(piece) = self {
            PIECES.lock().free.push(std::mem::take(piece));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    #[test]
    fn buffers_are_aligned_long_enough_and_apart() {
        let sizes = [0, BLOCK, FEW_BYTES + 1, PIECE_BYTES, PIECE_BYTES + 1];
        // More than there are pieces.
        let sizes = (1..=5 * PAGES_MAX as u8).zip(sizes.into_iter().cycle());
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
    fn pieces_are_few_and_each_lies_within_a_large_page() {
        let mut pieces = Pieces::new();
        let taken: Vec<_> = std::iter::from_fn(|| pieces.take()).take(100).collect();
        assert_eq!(taken.len() * PIECE_BYTES, PAGES_MAX * PAGE_BYTES);
        for piece in taken {
            assert!(piece.as_ptr().addr() % PAGE_BYTES + piece.len() <= PAGE_BYTES);
        }
    }

    #[test]
    fn a_piece_is_used_again() {
        let began = Instant::now();
        for _ in 0..100 {
            // Other tests may have all of them for a moment.
            while !matches!(Buffer::new(PIECE_BYTES), Buffer::Piece(_)) {
                assert!(began.elapsed() < Duration::from_secs(30), "none came back");
            }
        }
    }
}
