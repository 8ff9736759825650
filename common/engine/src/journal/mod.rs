//! The journal, which is the Raft log engine: append-only segment files with an in-memory index.
//!
//! It stores the logs and hard states of all Raft groups. Entries are written once, read only for
//! lagging peers and deleted from the front, so they do not need the sorting and compaction of an
//! LSM tree.
//!
//! A write appends one record to the in-memory tail of the newest segment and updates the index.
//! A sync writes all buffered records at once, and concurrent callers share it (group commit).
//!
//! When a segment is full, the journal rotates to the next one. The `cleaner` thread rewrites any
//! live pairs in the oldest segment and recycles its file under a new number.
//!
//! ```text
//!   oldest ──▶ newest                   spare
//!   [······][·#··#·][######][####▶   ][        ]     # live   · deleted or overwritten
//! ```
//!
//! # Invariants
//!
//! - A batch is one record, so a crash keeps or loses it as a whole.
//! - A segment receives records only after all earlier segments are durable.
//! - No thread holds the state lock during an fsync or a direct write.
//! - Segments are removed oldest first, so a tombstone outlives the data that it deletes.
//!
//! # Limits
//!
//! The index and all [`Keys::Any`] column families stay in memory, and count towards
//! [`Statistics::memory_bytes`]. Segments occupy up to twice the live data plus [`SLACK`] segments,
//! and up to 16 more are kept as spares. A failed write or sync poisons the engine. Corruption is
//! detected at the next startup or by a read of the affected value.
//!
//! The design follows "Bitcask: A Log-Structured Hash Table for Fast Key/Value Data" (Sheehy and
//! Smith, 2010). Segment cleaning follows "The Design and Implementation of a Log-Structured File
//! System" (Rosenblum and Ousterhout, 1992).

mod cleaner;
mod group_commit;
mod header;
mod index;
mod record;
mod recovery;
mod rotation;
mod salt;
mod salvage;
mod segment;
mod tail;
mod torn_tail;

pub use group_commit::{SYNC_GAP, SYNCS_MAX};
pub use salvage::salvage;

use crate::{
    ColumnFamily, Direction, Durability, Error, LogEngine, Operation, Result, Statistics, Visitor,
    WriteBatch,
};
use bytes::Bytes;
use group_commit::GroupCommit;
use index::{Found, Index, Location};
use parking_lot::{Condvar, Mutex, MutexGuard};
use record::{Draft, Kind, Stamp, ValuePosition};
use segment::{Handles, Segment};
use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The number of segments allowed beyond twice the live data.
pub const SLACK: u64 = 4;
/// The number of keys that a scan looks up per lock acquisition.
const SCAN_STEP: usize = 128;
/// The approximate on-disk size of a pair, excluding its value.
const PAIR_BYTES: u64 = 32;

/// The time that [`LogEngine::recent_statistics`] waits for the state lock. Without direct I/O, an
/// append holds it while writing to the page cache, which can block.
const STATISTICS_LOCK_TIMEOUT: Duration = Duration::from_millis(10);

/// The key format of a column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Keys of 16 bytes that are mostly consecutive numbers. Each costs 16 bytes of memory, and
    /// values stay on disk.
    Numbered,
    /// Arbitrary keys. They are kept in memory with their values, so they must be few and small.
    Any,
}

#[derive(Clone, Debug)]
pub struct Options {
    /// The column families, indexed by [`ColumnFamily`].
    pub families: Vec<Keys>,
    /// The segment size, at most 1 GiB. A larger batch gets its own segment. Each segment costs two
    /// extra fsyncs, while larger segments take more memory to clean and longer to zero-fill.
    pub segment_bytes: u64,
    /// The approximate space for spare segments, clamped to between 1 and 16 segments. Spares count
    /// towards [`Statistics::disk_bytes`] until [`LogEngine::release_spare_files`] deletes them.
    /// With too few, files are created and zero-filled under load. With too many, startup slows
    /// down because it reads each one in full.
    pub spare_bytes: u64,
    /// The idle time after which the journal writes a sync marker, at the cost of one fsync.
    /// Normally [`MARKER_DELAY`].
    pub marker_delay: Duration,
}

/// The default sync marker delay. It is short enough that few records lack a marker, and long
/// enough that a busy journal writes none.
pub const MARKER_DELAY: Duration = Duration::from_millis(50);

/// The Raft log engine.
pub struct Journal {
    shared: Arc<Shared>,
    cleaner: Option<JoinHandle<()>>,
    /// The fallback for [`LogEngine::recent_statistics`].
    last_statistics: Mutex<Statistics>,
}

struct Shared {
    directory: PathBuf,
    options: Options,
    /// True if records are written with direct I/O.
    direct: bool,
    state: Mutex<State>,
    /// Wakes the cleaner.
    wake: Condvar,
    /// Wakes threads that are waiting for a rotation, or for a segment to be prepared.
    spare_ready: Condvar,
    /// Stops zero-filling because a writer needs the segment or the journal is closed. It changes
    /// only while `state` is locked.
    stop_filling: AtomicBool,
    /// Serializes the creation and removal of segments, except for one that a rotation creates on
    /// demand.
    maintenance: Mutex<()>,
    group_commit: GroupCommit,
}

struct State {
    index: Vec<Index>,
    /// The segments in use, oldest first. The last one is active.
    segments: VecDeque<Arc<Segment>>,
    /// The sync handles of the active segment.
    handles: Arc<Handles>,
    /// The spare segments that follow the active one.
    spares: VecDeque<Arc<Segment>>,
    /// True while the file with the next segment number is being created or deleted.
    preparing: bool,
    /// True from the active segment's end record until it is durable. Appends wait meanwhile.
    rotating: bool,
    /// The sequence number of the last record.
    sequence: u64,
    /// The sequence number up to which records are covered by a sync marker.
    marked: u64,
    poisoned: Option<String>,
}

/// Returns whether a directory contains a journal.
pub fn exists(directory: &Path) -> bool {
    segment::numbers(directory).is_ok_and(|numbers| !numbers.is_empty())
}

impl Journal {
    /// Opens or creates the journal in `directory`, and makes all recovered records durable.
    ///
    /// Returns [`Error::Open`] on an I/O error or an unsupported format, and [`Error::Corrupt`] if
    /// durable data is corrupt or missing.
    pub fn open(directory: impl AsRef<Path>, options: Options) -> Result<Self> {
        let directory = directory.as_ref().to_path_buf();
        let (state, direct) = recovery::open(&directory, &options)?;
        let syncs = GroupCommit::new(state.sequence, SYNC_GAP);
        let last = Mutex::new(state.statistics());
        let shared = Arc::new(Shared {
            directory,
            options,
            direct,
            state: Mutex::new(state),
            wake: Condvar::new(),
            spare_ready: Condvar::new(),
            stop_filling: AtomicBool::new(false),
            maintenance: Mutex::new(()),
            group_commit: syncs,
        });
        let cleaner = cleaner::start(&shared)?;
        Ok(Self {
            shared,
            cleaner: Some(cleaner),
            last_statistics: last,
        })
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.shared.stop();
        if let Some(cleaner) = self.cleaner.take() {
            // The thread has no result, and a panic has already been printed.
            let _ = cleaner.join();
        }
    }
}

impl LogEngine for Journal {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        let found = self.shared.state.lock().lookup(family, key);
        found
            .map(|(found, segment)| value(found, segment))
            .transpose()
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let mut start = start.to_vec();
        let mut end = end.to_vec();
        loop {
            let some = self.shared.scan_step(family, (&start, &end), direction);
            let complete = some.len() < SCAN_STEP;
            let last = some.last().map(|(key, ..)| key.clone());
            for (key, found, segment) in some {
                if visit(&key, &value(found, segment)?) == ControlFlow::Break(()) {
                    return Ok(());
                }
            }
            match (last, direction) {
                (Some(last), Direction::Forward) if !complete => start = [&last[..], &[0]].concat(),
                (Some(last), Direction::Backward) if !complete => end = last.to_vec(),
                _ => return Ok(()),
            }
        }
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        let sequence = if batch.is_empty() {
            self.shared.state.lock().healthy()?.sequence
        } else {
            self.shared.append(&batch)?
        };
        match durability {
            Durability::Buffered => Ok(()),
            Durability::Synced => self.shared.sync(sequence),
        }
    }

    fn sync(&self) -> Result<()> {
        let sequence = self.shared.state.lock().healthy()?.sequence;
        self.shared.sync(sequence)
    }

    fn release_spare_files(&self) -> Result<()> {
        self.shared.release_spares()
    }

    fn reclaim(&self) -> Result<()> {
        self.shared.reclaim()
    }

    fn statistics(&self) -> Statistics {
        self.shared.state.lock().statistics()
    }

    fn recent_statistics(&self) -> Statistics {
        let state = self.shared.state.try_lock_for(STATISTICS_LOCK_TIMEOUT);
        let mut last = self.last_statistics.lock();
        if let Some(state) = state {
            *last = state.statistics();
        }
        *last
    }
}

/// A key, its index entry, and the segment to read its value from.
type Pair = (Bytes, Found, Option<Arc<Segment>>);

impl Shared {
    /// Returns the first [`SCAN_STEP`] pairs of a range, or all of them if there are fewer.
    fn scan_step(
        &self,
        family: ColumnFamily,
        (start, end): (&[u8], &[u8]),
        direction: Direction,
    ) -> Vec<Pair> {
        let state = self.state.lock();
        let pairs = state.family(family).range(start, end, direction, SCAN_STEP);
        let with_segment = |(key, found)| {
            let segment = state.segment_of(&found);
            (key, found, segment)
        };
        pairs.into_iter().map(with_segment).collect()
    }

    /// Appends a batch, makes it visible to readers and returns its sequence number.
    fn append(&self, batch: &WriteBatch) -> Result<u64> {
        let draft = Draft::new(batch);
        let mut state = self.state.lock();
        self.make_room(&mut state, draft.len())?;
        self.add_and_unlock(state, draft, batch)
    }

    /// Adds a batch, and then keeps the write buffer within its bound.
    fn add_and_unlock(
        &self,
        mut state: MutexGuard<'_, State>,
        draft: Draft<'_>,
        batch: &WriteBatch,
    ) -> Result<u64> {
        let sequence = self.add(&mut state, draft, batch)?;
        let segment = state.current().clone();
        drop(state);
        let written = segment.write_out_if_full();
        written.map_err(|error| self.poison(&mut self.state.lock(), &error))?;
        Ok(sequence)
    }

    fn add(&self, state: &mut State, mut draft: Draft<'_>, batch: &WriteBatch) -> Result<u64> {
        let spans = std::mem::take(&mut draft.spans);
        let (segment, offset) = self.write(state, Kind::Batch, draft)?;
        state.apply(batch, &spans, segment, offset);
        // Wake the cleaner only for the first record after a marker. It then polls until it has
        // written the next marker.
        if state.marked + 1 == state.sequence {
            self.wake.notify_one();
        }
        Ok(state.sequence)
    }

    /// Appends a record after [`Self::make_room`], and returns its segment and offset.
    fn write(
        &self,
        state: &mut State,
        kind: Kind,
        mut draft: Draft<'_>,
    ) -> Result<(NonZeroU32, u32)> {
        let segment = state.current().clone();
        let offset = u32::try_from(segment.end.load(Ordering::Relaxed));
        let offset = offset.expect("a segment is full before 4 GiB");
        let written = segment.append(&draft.seal(self.stamp(state, kind), segment.salt));
        written.map_err(|error| self.poison(state, &error))?;
        Ok((segment.number, offset))
    }

    /// Assigns the next sequence number.
    fn stamp(&self, state: &mut State, kind: Kind) -> Stamp {
        state.sequence += 1;
        Stamp {
            kind,
            sequence: state.sequence,
            durable: self.group_commit.durable(),
        }
    }

    /// Creates a segment with [`Segment::create`] and syncs its directory entry.
    fn create(
        &self,
        number: NonZeroU32,
        keep_filling: impl FnMut(u64) -> bool,
    ) -> std::io::Result<Arc<Segment>> {
        let bytes = self.options.segment_bytes;
        let segment = Segment::create(&self.directory, number, bytes, self.direct, keep_filling)?;
        segment::sync_directory(&self.directory)?;
        Ok(Arc::new(segment))
    }

    /// Blocks until all records up to `sequence` are durable.
    fn sync(&self, sequence: u64) -> Result<()> {
        let Some(permit) = self.group_commit.acquire(sequence) else {
            return Ok(());
        };
        let (last, segment, handles) = {
            let state = self.state.lock();
            state.healthy()?;
            (
                state.sequence,
                state.current().clone(),
                state.handles.clone(),
            )
        };
        let synced = segment.sync_with(&handles[permit.slot]);
        synced.map_err(|error| self.poison(&mut self.state.lock(), &error))?;
        self.group_commit.advance_durable(last);
        Ok(())
    }

    fn poison(&self, state: &mut State, error: &std::io::Error) -> Error {
        let reason = format!("{}: {error}", self.directory.display());
        Error::Poisoned(state.poisoned.get_or_insert(reason).clone())
    }
}

impl State {
    fn healthy(&self) -> Result<&Self> {
        match &self.poisoned {
            Some(reason) => Err(Error::Poisoned(reason.clone())),
            None => Ok(self),
        }
    }

    fn family(&self, family: ColumnFamily) -> &Index {
        self.index
            .get(usize::from(family.0))
            .expect("the engine was opened with this column family")
    }

    fn lookup(&self, family: ColumnFamily, key: &[u8]) -> Option<(Found, Option<Arc<Segment>>)> {
        let found = self.family(family).get(key)?;
        let segment = self.segment_of(&found);
        Some((found, segment))
    }

    fn segment_of(&self, found: &Found) -> Option<Arc<Segment>> {
        match found {
            Found::Value(_) => None,
            Found::OnDisk(location) => Some(segment_of(&self.segments, location.segment).clone()),
        }
    }

    fn statistics(&self) -> Statistics {
        let files = self.segments.iter().chain(&self.spares);
        Statistics {
            disk_bytes: files.map(|file| file.bytes_on_disk()).sum(),
            spare_bytes: self.spare_bytes(),
            dead_bytes: self.dead_bytes(),
            memory_bytes: self.index.iter().map(|index| index.bytes() as u64).sum(),
        }
    }

    /// Returns the space that deleting all spare segments but one would free.
    fn spare_bytes(&self) -> u64 {
        let spare_count = self.spares.iter().skip(1);
        spare_count.map(|one| one.bytes_on_disk()).sum()
    }

    /// Estimates the additional space that [`Shared::reclaim`] would free: the dead records in all
    /// but the newest segment. Unused space at the end of a segment does not count.
    fn dead_bytes(&self) -> u64 {
        let older = self.segments.len().saturating_sub(1);
        let dead = self.segments.iter().take(older).map(|one| {
            let live = one.live.load(Ordering::Relaxed);
            one.end.load(Ordering::Relaxed).saturating_sub(live)
        });
        dead.sum()
    }

    fn current(&self) -> &Arc<Segment> {
        self.segments.back().expect("a journal has a segment")
    }

    fn next_number(&self) -> NonZeroU32 {
        let last = self.spares.back().or(self.segments.back());
        let next = last.map_or(Some(NonZeroU32::MIN), |last| last.number.checked_add(1));
        next.expect("segment numbers do not overflow")
    }

    /// Makes the batch that was written at `offset` of `segment` visible to readers.
    fn apply(
        &mut self,
        batch: &WriteBatch,
        spans: &[ValuePosition],
        segment: NonZeroU32,
        offset: u32,
    ) {
        count_live(&self.segments, segment, spans);
        let mut spans = spans.iter();
        for operation in batch.operations() {
            let family = usize::from(operation.family().0);
            let index = self.index.get_mut(family);
            let index = index.expect("the engine was opened with this column family");
            match operation {
                Operation::Put(_, key, value) => {
                    let span = *spans.next().expect("every put has a span");
                    let span = ValuePosition {
                        offset: offset + span.offset,
                        ..span
                    };
                    let location = Location { segment, span };
                    count_dead(&self.segments, index.put(key, value.parts(), location));
                }
                Operation::Delete(_, key) => {
                    count_dead(&self.segments, index.delete(key));
                }
                Operation::DeleteRange(_, start, end) => {
                    for old in index.delete_range(start, end) {
                        count_dead(&self.segments, Some(old));
                    }
                }
            }
        }
    }
}

fn value(found: Found, segment: Option<Arc<Segment>>) -> Result<Bytes> {
    match (found, segment) {
        (Found::OnDisk(location), Some(segment)) => segment.value(location.span),
        (Found::Value(value), _) => Ok(value),
        (Found::OnDisk(_), None) => unreachable!("a location is looked up with its segment"),
    }
}

fn segment_of(segments: &VecDeque<Arc<Segment>>, number: NonZeroU32) -> &Arc<Segment> {
    let oldest = segments.front().map_or(0, |first| first.number.get());
    let at = number.get().checked_sub(oldest);
    at.and_then(|at| segments.get(at as usize))
        .expect("a segment exists while the index refers to it")
}

/// Adds newly written values to a segment's live bytes.
fn count_live(segments: &VecDeque<Arc<Segment>>, number: NonZeroU32, values: &[ValuePosition]) {
    let live = &segment_of(segments, number).live;
    live.fetch_add(values.iter().copied().map(cost).sum(), Ordering::Relaxed);
}

/// Subtracts an overwritten or deleted value, if any, from its segment's live bytes.
fn count_dead(segments: &VecDeque<Arc<Segment>>, old: Option<Location>) {
    if let Some(old) = old {
        let live = &segment_of(segments, old.segment).live;
        live.fetch_sub(cost(old.span), Ordering::Relaxed);
    }
}

/// Returns the number of live bytes that a pair accounts for.
fn cost(value: ValuePosition) -> u64 {
    PAIR_BYTES + u64::from(value.length)
}
