//! The write buffer at the end of a [`super::segment::Segment`].
//!
//! A direct write blocks until the disk completes it. Records are therefore buffered until the next
//! sync, which writes them all at once while other threads append to a second buffer. A reader
//! always finds a value in the file or in one of the two buffers. Without direct I/O, records go
//! straight to the page cache.
//!
//! Direct I/O writes whole blocks. A partial last block is padded with zeros, and the next write
//! repeats it with its existing bytes unchanged:
//!
//! ```text
//!   [ block ][ block ][ rec|0000 ]
//! ```
//!
//! Each buffer holds at most [`BUFFERED_MAX`] bytes plus one record per writer. Zero-filling uses
//! two more chunks of memory.

use crate::direct::{self, BLOCK, Buffer};
use std::fs::File;
use std::io::Result;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// The buffer size at which an append writes the buffer out.
const BUFFERED_MAX: usize = 4 << 20;

/// The size of one zero-filling write, a multiple of the block size.
const FILL_BYTES: usize = 256 << 10;

pub(super) enum Tail {
    /// Records are written to the page cache immediately.
    Buffered,
    /// Records are written with direct I/O at the next sync.
    Direct(DoubleBuffer),
}

/// The records that have not reached the file yet.
pub(super) struct DoubleBuffer {
    file: Arc<File>,
    /// The buffer that receives appends.
    filling: Blocks,
    /// The buffer that is being written.
    writing: Option<Arc<Blocks>>,
}

/// A buffer that is block-aligned both in memory and in the file.
#[derive(Default)]
pub(super) struct Blocks {
    memory: Buffer,
    /// The file offset of the buffer.
    at: u64,
    /// The number of bytes in use.
    filled: usize,
    /// The length of the prefix that is already in the file.
    on_disk: usize,
}

impl Tail {
    pub(super) fn open(path: &Path, direct: bool) -> Result<Self> {
        if !direct {
            return Ok(Self::Buffered);
        }
        Ok(Self::Direct(DoubleBuffer {
            file: Arc::new(direct::open(path)?),
            filling: Blocks::default(),
            writing: None,
        }))
    }

    /// Prepares to append at `end`. Returns the offset below which values can be read from the
    /// file.
    pub(super) fn resume(&mut self, file: &File, end: u64) -> Result<u64> {
        let Self::Direct(buffers) = self else {
            return Ok(u64::MAX);
        };
        let mut begun = vec![0; (end % BLOCK as u64) as usize];
        let at = end - begun.len() as u64;
        file.read_exact_at(&mut begun, at)?;
        buffers.filling = Blocks::new(at, &begun);
        Ok(end)
    }

    /// Appends bytes at `end`.
    pub(super) fn append(&mut self, file: &File, end: u64, pieces: &[&[u8]]) -> Result<()> {
        let Self::Direct(buffers) = self else {
            return file.write_all_at(&pieces.concat(), end);
        };
        buffers.filling.add(pieces);
        Ok(())
    }

    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Direct(buffers) if buffers.filling.filled >= BUFFERED_MAX)
    }

    /// Swaps the buffers and returns the one to write, if there is new data. It stays readable
    /// until [`Self::finish_write`].
    pub(super) fn begin_write(&mut self) -> Option<(Arc<File>, Arc<Blocks>)> {
        let Self::Direct(buffers) = self else {
            return None;
        };
        let full = &buffers.filling;
        if full.filled == full.on_disk {
            return None;
        }
        // Carry a partial last block over to the new buffer.
        let last = full.filled - full.filled % BLOCK;
        let next = Blocks::new(full.at + last as u64, &full.bytes()[last..]);
        let full = Arc::new(std::mem::replace(&mut buffers.filling, next));
        buffers.writing = Some(full.clone());
        Some((buffers.file.clone(), full))
    }

    /// Releases the buffer that has been written.
    pub(super) fn finish_write(&mut self) {
        if let Self::Direct(buffers) = self {
            buffers.writing = None;
        }
    }

    /// Returns the bytes at file offset `at` if they are in a buffer.
    pub(super) fn value(&self, at: u64, length: usize) -> Option<Vec<u8>> {
        let Self::Direct(buffers) = self else {
            return None;
        };
        let writing = buffers.writing.as_deref();
        let mut places = writing.into_iter().chain([&buffers.filling]);
        places.find_map(|blocks| blocks.value(at, length))
    }
}

/// Zero-fills a new file up to `bytes`, rounded up to a block, while `keep_filling` returns true
/// for the next offset. It uses direct I/O, because zero-filling through the page cache costs more
/// than it saves.
pub(super) fn zero_fill(
    path: &Path,
    bytes: u64,
    mut keep_filling: impl FnMut(u64) -> bool,
) -> Result<()> {
    let file = direct::open(path)?;
    let zeros = Blocks::new(0, &[0; FILL_BYTES]);
    for at in (0..bytes).step_by(FILL_BYTES) {
        if !keep_filling(at) {
            break;
        }
        let left = usize::try_from(bytes - at).unwrap_or(usize::MAX);
        let length = left.min(FILL_BYTES).next_multiple_of(BLOCK);
        file.write_all_at(&zeros.bytes()[..length], at)?;
    }
    Ok(())
}

impl Blocks {
    /// Creates a buffer that starts with bytes that the file already has at offset `at`.
    fn new(at: u64, known: &[u8]) -> Self {
        let mut blocks = Self {
            at,
            on_disk: known.len(),
            ..Self::default()
        };
        blocks.add(&[known]);
        blocks
    }

    fn bytes(&self) -> &[u8] {
        &self.memory[..self.filled]
    }

    /// Returns the contents padded to whole blocks, and their file offset.
    pub(super) fn padded(&self) -> (&[u8], u64) {
        (&self.memory[..self.filled.next_multiple_of(BLOCK)], self.at)
    }

    /// Returns the file offset after the last byte.
    pub(super) fn end(&self) -> u64 {
        self.at + self.filled as u64
    }

    fn add(&mut self, pieces: &[&[u8]]) {
        let bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
        let whole = (self.filled + bytes).next_multiple_of(BLOCK);
        self.reserve(whole);
        let blocks = &mut self.memory[..whole];
        for piece in pieces {
            blocks[self.filled..][..piece.len()].copy_from_slice(piece);
            self.filled += piece.len();
        }
        // Clear stale data from an earlier use of the buffer.
        blocks[self.filled..].fill(0);
    }

    /// Grows the buffer to at least `length` bytes.
    fn reserve(&mut self, length: usize) {
        if self.memory.len() >= length {
            return;
        }
        let mut memory = Buffer::new(length.next_power_of_two());
        memory[..self.filled].copy_from_slice(self.bytes());
        self.memory = memory;
    }

    fn value(&self, at: u64, length: usize) -> Option<Vec<u8>> {
        let from = usize::try_from(at.checked_sub(self.at)?).ok()?;
        let value = self.bytes().get(from..from.checked_add(length)?)?;
        Some(value.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn direct_and_buffered_io_write_the_same_bytes(
            sizes in prop::collection::vec(prop_oneof![0..64_usize, 0..9000_usize, Just(BLOCK), Just(2 * direct::POOLED_BYTES)], 1..12),
            again in 0..12_usize,
        ) {
            let directory = direct::test_directory();
            let mut expected = Vec::new();
            let path = |direct: bool| directory.path().join(direct.to_string());
            let files = [false, true].map(|direct| {
                let mut options = File::options();
                options.read(true).write(true).create(true).truncate(true);
                options.open(path(direct)).expect("a file")
            });
            let open = |direct| Tail::open(&path(direct), direct).expect("a tail");
            let mut tails = [open(false), open(true)];
            for (number, size) in sizes.iter().enumerate() {
                let bytes = vec![number as u8 + 1; *size];
                let end = expected.len() as u64;
                for (direct, (tail, file)) in [false, true].into_iter().zip(tails.iter_mut().zip(&files)) {
                    if number == again {
                        *tail = open(direct);
                        tail.resume(file, end).expect("the last block is readable");
                    }
                    let (head, rest) = bytes.split_at(size / 3);
                    tail.append(file, end, &[head, rest]).expect("a write");
                    if direct && let Some((out, blocks)) = tail.begin_write() {
                        // The value is now only in the buffer that is being written.
                        let (whole, at) = blocks.padded();
                        let found = tail.value(end, bytes.len());
                        prop_assert!(found.as_ref() == Some(&bytes));
                        out.write_all_at(whole, at).expect("a write");
                        prop_assert_eq!(blocks.end(), end + bytes.len() as u64);
                        tail.finish_write();
                    }
                }
                expected.extend(bytes);
            }
            for direct in [false, true] {
                let found = std::fs::read(path(direct)).expect("a file");
                prop_assert!(found[..expected.len()] == expected, "direct: {direct}");
                prop_assert!(found[expected.len()..].iter().all(|byte| *byte == 0));
            }
        }
    }
}
