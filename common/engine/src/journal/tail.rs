//! The end of a segment: records are gathered in memory until somebody syncs, and written in whole blocks, past the page cache, where
//! that is possible.
//!
//! *Place*: each [`super::segment::Segment`] has one.
//!
//! ```text
//!   [ block ][ block ][ rec|0000 ]      the last block is written again with what comes next: bytes that were there before
//!                                       stay as they are
//! ```
//!
//! *Why in memory*: past the page cache a write takes as long as the disk does. Whoever adds records meanwhile does not wait, and all of
//! them are one write.
//!
//! *Invariants*: bytes are found in the file, in what is being written or in what is filled, whenever somebody looks.
//!
//! *Limits*: [`GATHERED_MAX`] bytes and one record, twice; two pieces of zeros while a file is filled.
//!
//! *Next stop*: [`crate::direct`].

use crate::direct::{self, BLOCK, Buffer};
use std::fs::File;
use std::io::Result;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

/// Bytes that are gathered at most: whoever adds more writes them out.
const GATHERED_MAX: usize = 4 << 20;

/// Zeros that are written at once, a multiple of a block's size.
const FILL_BYTES: usize = 256 << 10;

/// Where a segment goes on.
pub(super) enum Tail {
    /// Through the page cache, at once.
    Buffered,
    /// Past it, when somebody syncs.
    Direct(Gathered),
}

/// What is on its way to the file.
pub(super) struct Gathered {
    file: Arc<File>,
    /// Takes what is added.
    filling: Blocks,
    /// Is being written.
    writing: Option<Arc<Blocks>>,
}

/// Whole blocks in memory, the first of which begins at a multiple of a block's size, there and in the file.
#[derive(Default)]
pub(super) struct Blocks {
    memory: Buffer,
    /// Where they begin in the file.
    at: u64,
    /// Bytes that are there.
    filled: usize,
    /// How many of them the file has already.
    known: usize,
}

impl Tail {
    pub(super) fn open(path: &Path, direct: bool) -> Result<Self> {
        if !direct {
            return Ok(Self::Buffered);
        }
        Ok(Self::Direct(Gathered {
            file: Arc::new(direct::open(path)?),
            filling: Blocks::default(),
            writing: None,
        }))
    }

    /// Goes on at the `end` of what a file has; up to where all is in the file from now on.
    pub(super) fn resume(&mut self, file: &File, end: u64) -> Result<u64> {
        let Self::Direct(gathered) = self else {
            return Ok(u64::MAX);
        };
        let mut begun = vec![0; (end % BLOCK as u64) as usize];
        let at = end - begun.len() as u64;
        file.read_exact_at(&mut begun, at)?;
        gathered.filling = Blocks::new(at, &begun);
        Ok(end)
    }

    /// Adds bytes behind the `end` of what is there; whether they should be written out now.
    pub(super) fn append(&mut self, file: &File, end: u64, pieces: &[&[u8]]) -> Result<bool> {
        let Self::Direct(gathered) = self else {
            file.write_all_at(&pieces.concat(), end)?;
            return Ok(false);
        };
        gathered.filling.add(pieces);
        Ok(gathered.filling.filled >= GATHERED_MAX)
    }

    /// What is to be written, if there is something. Until it is [`Self::written`] it is found here.
    pub(super) fn take_out(&mut self) -> Option<(Arc<File>, Arc<Blocks>)> {
        let Self::Direct(gathered) = self else {
            return None;
        };
        let full = &gathered.filling;
        if full.filled == full.known {
            return None;
        }
        // The last block, if it is not full, is where the next bytes go.
        let last = full.filled - full.filled % BLOCK;
        let next = Blocks::new(full.at + last as u64, &full.bytes()[last..]);
        let full = Arc::new(std::mem::replace(&mut gathered.filling, next));
        gathered.writing = Some(full.clone());
        Some((gathered.file.clone(), full))
    }

    /// What was taken out is in the file.
    pub(super) fn written(&mut self) {
        if let Self::Direct(gathered) = self {
            gathered.writing = None;
        }
    }

    /// Bytes at a place that may not be in the file yet.
    pub(super) fn value(&self, at: u64, length: usize) -> Option<Vec<u8>> {
        let Self::Direct(gathered) = self else {
            return None;
        };
        let writing = gathered.writing.as_deref();
        let mut places = writing.into_iter().chain([&gathered.filling]);
        places.find_map(|blocks| blocks.value(at, length))
    }
}

/// Writes zeros into a file that nobody has written to, past the page cache (through it they cost more than they bring), while
/// `goes_on` at the place of the next ones: up to `bytes`, and to the end of a block.
pub(super) fn fill(path: &Path, bytes: u64, mut goes_on: impl FnMut(u64) -> bool) -> Result<()> {
    let file = direct::open(path)?;
    let zeros = Blocks::new(0, &[0; FILL_BYTES]);
    for at in (0..bytes).step_by(FILL_BYTES) {
        if !goes_on(at) {
            break;
        }
        let left = usize::try_from(bytes - at).unwrap_or(usize::MAX);
        let length = left.min(FILL_BYTES).next_multiple_of(BLOCK);
        file.write_all_at(&zeros.bytes()[..length], at)?;
    }
    Ok(())
}

impl Blocks {
    /// Holds these bytes, which the file has, and goes on behind them.
    fn new(at: u64, known: &[u8]) -> Self {
        let mut blocks = Self {
            at,
            known: known.len(),
            ..Self::default()
        };
        blocks.add(&[known]);
        blocks
    }

    /// The bytes that are there.
    fn bytes(&self) -> &[u8] {
        &self.memory[..self.filled]
    }

    /// Those bytes, with zeros up to a whole block, and where they go.
    pub(super) fn whole(&self) -> (&[u8], u64) {
        (&self.memory[..self.filled.next_multiple_of(BLOCK)], self.at)
    }

    /// Where the bytes end in the file.
    pub(super) fn end(&self) -> u64 {
        self.at + self.filled as u64
    }

    fn add(&mut self, pieces: &[&[u8]]) {
        let bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
        let whole = (self.filled + bytes).next_multiple_of(BLOCK);
        self.hold(whole);
        let blocks = &mut self.memory[..whole];
        for piece in pieces {
            blocks[self.filled..][..piece.len()].copy_from_slice(piece);
            self.filled += piece.len();
        }
        // What was here before is no record of this place.
        blocks[self.filled..].fill(0);
    }

    /// Makes room for `length` bytes.
    fn hold(&mut self, length: usize) {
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
        fn both_ways_leave_the_same(
            sizes in prop::collection::vec(prop_oneof![0..64_usize, 0..9000_usize, Just(BLOCK), Just(2 * direct::PIECE_BYTES)], 1..12),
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
                        tail.resume(file, end).expect("what is there");
                    }
                    let (head, rest) = bytes.split_at(size / 3);
                    tail.append(file, end, &[head, rest]).expect("a write");
                    if direct && let Some((out, blocks)) = tail.take_out() {
                        // Not in the file yet, and no longer what is filled.
                        let (whole, at) = blocks.whole();
                        let found = tail.value(end, bytes.len());
                        prop_assert!(found.as_ref() == Some(&bytes));
                        out.write_all_at(whole, at).expect("a write");
                        prop_assert_eq!(blocks.end(), end + bytes.len() as u64);
                        tail.written();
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
