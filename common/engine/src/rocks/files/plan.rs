//! Plans the file reads of one scan, so that it sleeps once instead of once for each sorted run.
//!
//! ```text
//! seek    RocksDB asks for a block of each run. The plan notes those that the block cache lacks, and refuses them.
//! load    One system call reads them all, each with as much more as scans usually need of that file.
//! seek    A new iterator asks for the same blocks, and gets them from the plan's buffer.
//! next    A block outside the buffer is read alone, with as much readahead as the scan has used of that file so far.
//! ```
//!
//! # Rule
//!
//! A plan serves only bytes that it has read from the same immutable file, and RocksDB verifies their checksums. Whatever
//! does not fit into the buffer or cannot be read goes to the ordinary read. An iterator for which a read was refused is
//! never used, because it may lack the rows of that file.

use super::ring::{self, Read};
use super::table_file::{ScannedFiles, TableFile};
use crate::Direction;
use crate::direct::{Buffer, SCAN_BYTES};
use std::cell::RefCell;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::sync::Arc;

/// A seek may miss a part of an index first, and then the block that this names. Further misses are read one by one.
const ROUNDS_MAX: usize = 2;
/// A higher limit says little about the length of a scan.
const KEYS_MAX: usize = 256;
/// The most readahead in one file. A larger block or blob is worth a read of its own.
const AHEAD_BYTES_MAX: u64 = SCAN_BYTES as u64 / 4;
/// One more read costs as much as making another one longer by this.
const READ_COST_BYTES: u64 = 64 << 10;
/// The number of files that a plan follows. Further ones get ordinary reads.
const FILES_MAX: usize = 128;

/// What has become of a read. The layout is that of `Outcome` in `adapter.cc`.
#[repr(u8)]
pub(super) enum Outcome {
    Served,
    /// The read must fail.
    Refused,
    /// The caller must read the file itself.
    Passed,
}

pub(in crate::rocks) struct Plan<'a> {
    files: &'a ScannedFiles,
    keys: u64,
    state: RefCell<State>,
}

/// How a scan reads its files.
#[derive(Clone, Copy)]
pub(in crate::rocks) struct Reading {
    pub(in crate::rocks) direction: Direction,
    /// True if the reads bypass the page cache.
    pub(in crate::rocks) is_direct: bool,
    /// Each read starts and ends at a multiple of this, in the file and in the buffer.
    pub(in crate::rocks) alignment: u64,
}

struct State {
    reading: Reading,
    is_refusing: bool,
    extents: Vec<Extent>,
    /// It is allocated at the first miss.
    buffer: Option<Buffer>,
    /// The bytes of the buffer that extents have taken.
    taken: usize,
}

/// The part of one file that the buffer has.
struct Extent {
    file: Arc<TableFile>,
    /// Its place in the buffer.
    slot: Range<usize>,
    /// The bytes of the file that the slot starts with.
    loaded: Range<u64>,
    /// What the next load should read.
    wanted: Option<Wanted>,
    /// The bytes that the scan has needed after its first block, if it has had that.
    further_bytes: Option<u64>,
}

struct Wanted {
    block: Range<u64>,
    ahead: u64,
}

impl<'a> Plan<'a> {
    /// Starts the plan of a scan that is likely to stop after `keys`.
    pub(in crate::rocks) fn new(files: &'a ScannedFiles, keys: usize, reading: Reading) -> Self {
        Self {
            files,
            keys: keys.clamp(1, KEYS_MAX) as u64,
            state: RefCell::new(State {
                reading,
                is_refusing: false,
                extents: Vec::new(),
                buffer: None,
                taken: 0,
            }),
        }
    }

    /// Calls `seek` until none of its reads has been refused, and returns that iterator. An earlier one keeps its
    /// error, so each call must create a new one.
    pub(in crate::rocks) fn position<T>(&self, seek: impl Fn() -> T) -> T {
        for _ in 0..ROUNDS_MAX {
            self.state.borrow_mut().is_refusing = true;
            let iterator = seek();
            let mut state = self.state.borrow_mut();
            state.is_refusing = false;
            if state.extents.iter().all(|extent| extent.wanted.is_none()) {
                return iterator;
            }
            state.load();
        }
        seek()
    }

    /// Returns whether the scan has needed a block that the block cache lacks.
    pub(in crate::rocks) fn has_read(&self) -> bool {
        self.state.borrow().buffer.is_some()
    }

    pub(super) fn read(
        &self,
        file: &Arc<TableFile>,
        offset: u64,
        result: &mut [MaybeUninit<u8>],
    ) -> Outcome {
        let state = &mut *self.state.borrow_mut();
        let bytes = result.len() as u64;
        if bytes == 0 || bytes > AHEAD_BYTES_MAX {
            return Outcome::Passed;
        }
        let Some(index) = state.follow(file) else {
            return Outcome::Passed;
        };
        let block = offset..offset + bytes;
        let extent = &mut state.extents[index];
        if extent.place_of(&block).is_none() {
            let likely = match extent.further_bytes {
                Some(further) if !state.is_refusing => further + bytes,
                _ => file.expected_bytes(self.keys),
            };
            extent.wanted = Some(Wanted {
                block: block.clone(),
                ahead: whole_blocks(likely, bytes).min(AHEAD_BYTES_MAX),
            });
            if state.is_refusing {
                return Outcome::Refused;
            }
            state.load();
        }
        let extent = &mut state.extents[index];
        extent.further_bytes = Some(extent.further_bytes.map_or(0, |further| further + bytes));
        match (extent.place_of(&block), &state.buffer) {
            (Some(place), Some(buffer)) => {
                result.write_copy_of_slice(&buffer[place]);
                Outcome::Served
            }
            _ => Outcome::Passed,
        }
    }
}

impl Drop for Plan<'_> {
    fn drop(&mut self) {
        for extent in &self.state.get_mut().extents {
            let further_bytes = extent.further_bytes.unwrap_or(0);
            self.files.record(&extent.file, self.keys, further_bytes);
        }
    }
}

/// Rounds readahead to whole blocks of about the given size, because a part of one is useless. The last block is
/// included if it costs less than the read that it is likely to save.
fn whole_blocks(bytes: u64, block_bytes: u64) -> u64 {
    let is_worthwhile = (bytes % block_bytes) * READ_COST_BYTES >= block_bytes * block_bytes;
    let blocks = bytes / block_bytes + u64::from(is_worthwhile);
    blocks * (block_bytes + block_bytes / 32)
}

impl Extent {
    /// Returns where the buffer has these bytes of the file.
    fn place_of(&self, block: &Range<u64>) -> Option<Range<usize>> {
        if block.start < self.loaded.start || block.end > self.loaded.end {
            return None;
        }
        let place = |offset| self.slot.start + (offset - self.loaded.start) as usize;
        Some(place(block.start)..place(block.end))
    }
}

impl Wanted {
    /// Returns the aligned part of the file with the block, and with as much of the readahead as fits into `room`.
    fn range(&self, reading: Reading, room: usize) -> Range<u64> {
        let align = reading.alignment;
        let down = |offset: u64| offset - offset % align;
        let start = down(self.block.start);
        let end = self.block.end.next_multiple_of(align);
        let spare = (room as u64).saturating_sub(end - start);
        match reading.direction {
            Direction::Forward => {
                start
                    ..(self.block.end + self.ahead)
                        .next_multiple_of(align)
                        .min(end + spare)
            }
            Direction::Backward => {
                down(self.block.start.saturating_sub(self.ahead)).max(start.saturating_sub(spare))
                    ..end
            }
        }
    }

    /// Returns the room that the block needs without readahead.
    fn bytes_min(&self, reading: Reading) -> usize {
        let range = self.range(reading, 0);
        (range.end - range.start) as usize
    }
}

impl State {
    /// Returns the index of the file's extent, unless the plan has too many.
    fn follow(&mut self, file: &Arc<TableFile>) -> Option<usize> {
        let known = self
            .extents
            .iter()
            .position(|extent| Arc::ptr_eq(&extent.file, file));
        if known.is_some() || self.extents.len() == FILES_MAX {
            return known;
        }
        self.extents.push(Extent {
            file: file.clone(),
            slot: 0..0,
            loaded: 0..0,
            wanted: None,
            further_bytes: None,
        });
        Some(self.extents.len() - 1)
    }

    /// Reads all that is wanted, as far as the buffer has room.
    fn load(&mut self) {
        let wanted = self
            .extents
            .iter()
            .filter_map(|extent| extent.wanted.as_ref());
        // One file's readahead must leave room for the blocks of the others.
        let mut reserved: usize = wanted.map(|wanted| wanted.bytes_min(self.reading)).sum();
        let mut reads = Vec::new();
        let mut loading = Vec::new();
        for extent in &mut self.extents {
            let Some(wanted) = extent.wanted.take() else {
                continue;
            };
            reserved -= wanted.bytes_min(self.reading);
            let free = SCAN_BYTES - self.taken;
            let room = free.saturating_sub(reserved).max(extent.slot.len());
            let range = wanted.range(self.reading, room);
            let bytes = (range.end - range.start) as usize;
            if bytes > free.max(extent.slot.len()) {
                continue;
            }
            let Some(file) = extent.file.open(self.reading.is_direct) else {
                continue;
            };
            if bytes > extent.slot.len() {
                extent.slot = self.taken..self.taken + bytes;
                self.taken += bytes;
            }
            reads.push(Read {
                file,
                offset: range.start,
                target: extent.slot.start..extent.slot.start + bytes,
                bytes: 0,
            });
            loading.push(extent);
        }
        ring::read_all(&mut reads, self.buffer.get_or_insert_with(Buffer::for_scan));
        for (extent, read) in loading.into_iter().zip(reads) {
            extent.loaded = read.offset..read.offset + read.bytes as u64;
        }
    }
}
