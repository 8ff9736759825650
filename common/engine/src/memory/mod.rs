//! An in-memory engine with fault injection, which replaces the real engines in tests and the
//! simulation.
//!
//! # Crashes
//!
//! The engine models the crash guarantees of the journal and RocksDB. A write is applied to
//! `visible` and appended to `unsynced`. A sync copies `visible` to `durable`, which takes O(1)
//! with persistent maps, and clears `unsynced`. Replaying `unsynced` on `durable` always yields
//! `visible`.
//!
//! A process crash preserves `visible`. A power loss preserves `durable` and a prefix of the
//! unsynced batches, whose length the caller chooses. Beyond [`UNSYNCED_BATCHES_MAX`] batches, the
//! oldest becomes durable without a sync, like kernel writeback.
//!
//! # Write failures
//!
//! A write fails if it exceeds the capacity or hits an injected [`Fault`]. Later writes then return
//! [`Error::Poisoned`] until [`Memory::restart`] or [`Memory::power_loss`].
//!
//! # Corruption
//!
//! [`Memory::corrupt`] silently corrupts a simulated SST file. Any read or scan that touches its
//! key range fails, and [`Engine::corrupt_files`] reports the file from then on. Only
//! [`Engine::discard_corrupt_file`] removes it. Restarts, writes and ingestion do not help, because
//! a reader still has to consult the file underneath the newer ones. A snapshot keeps the set of
//! corrupt files that existed when it was taken.
//!
//! # Tombstones
//!
//! After [`Memory::keep_tombstones`], the engine remembers the keys that it has deleted one by one, as RocksDB does
//! until it compacts them. They change no result. A page scan that passes enough of them reports a
//! [long skip](Snapshot::take_long_skip).

mod corruption;
mod tombstones;
mod view;

use crate::ingest::{Ingest, IngestWriter, OrderCheck};
use crate::{
    ApproximateSize, Cached, ColumnFamily, CorruptFile, Direction, Durability, Engine, Error,
    LogEngine, Operation, Result, Snapshot, Statistics, Visitor, WriteBatch,
};
use bytes::Bytes;
use corruption::{Corruption, check_key};
use imbl::OrdMap;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tombstones::Tombstones;
use view::View;

/// The maximum number of unsynced batches. It is high enough to lose as much as a real disk would,
/// and bounds the memory of a long run that never syncs.
pub const UNSYNCED_BATCHES_MAX: usize = 65_536;

/// An injected I/O failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The write fails, and none of the batch is applied.
    Write,
    /// The batch is applied but its sync fails, so a power loss may keep or lose it.
    Sync,
}

type Map = OrdMap<Bytes, Bytes>;

/// A handle to a simulated disk. Clones share the disk, so it can outlive a simulated process.
#[derive(Clone)]
pub struct Memory {
    disk: Arc<Mutex<Disk>>,
}

struct Disk {
    /// The state that readers see, with one map per column family.
    visible: Vec<Map>,
    /// The state that is guaranteed to survive a power loss.
    durable: Vec<Map>,
    /// The batches between `durable` and `visible`, oldest first.
    unsynced: VecDeque<WriteBatch>,
    /// The number of batches written before those in `unsynced`.
    settled: u64,
    /// The reason for rejecting all writes.
    poisoned: Option<String>,
    /// The pending fault, and the number of writes or syncs that succeed before it.
    fault: Option<(Fault, usize)>,
    /// The total size of the visible keys and values.
    bytes: u64,
    /// The limit on `bytes`.
    capacity: u64,
    /// If false, `get_cached` always reports a cache miss.
    cached: bool,
    corruptions: Vec<Corruption>,
    tombstones: Option<Tombstones>,
    /// The finished ingestion sets, which are durable.
    staged: BTreeMap<String, Vec<(ColumnFamily, Bytes, Bytes)>>,
}

impl Memory {
    /// Creates an empty disk of unlimited capacity with `families` column families.
    pub fn new(families: usize) -> Self {
        Self::with(vec![Map::new(); families])
    }

    /// Creates a disk with initial data, which does not count towards its capacity.
    fn with(families: Vec<Map>) -> Self {
        Self {
            disk: Arc::new(Mutex::new(Disk {
                visible: families.clone(),
                durable: families,
                unsynced: VecDeque::new(),
                settled: 0,
                poisoned: None,
                fault: None,
                bytes: 0,
                capacity: u64::MAX,
                cached: true,
                corruptions: Vec::new(),
                tombstones: None,
                staged: BTreeMap::new(),
            })),
        }
    }

    /// Returns the number of unsynced batches, which bounds `keep` in [`Memory::power_loss`].
    pub fn unsynced(&self) -> usize {
        self.disk.lock().unsynced.len()
    }

    /// Returns the number of batches written so far, for use with [`Memory::sync_up_to`].
    pub fn written(&self) -> u64 {
        let disk = self.disk.lock();
        disk.settled + disk.unsynced.len() as u64
    }

    /// Completes a sync that started after `written` batches. Later batches remain unsynced.
    pub fn sync_up_to(&self, written: u64) -> Result<()> {
        let mut disk = self.disk.lock();
        disk.check_sync()?;
        while disk.settled < written && disk.persist_oldest() {}
        Ok(())
    }

    /// Simulates a power loss that preserves only the first `keep` unsynced batches. It also clears
    /// the poisoned state and any pending fault. Existing snapshots are unaffected.
    pub fn power_loss(&self, keep: usize) {
        let mut disk = self.disk.lock();
        disk.visible = disk.durable.clone();
        disk.settled += disk.unsynced.len() as u64;
        let survivors: Vec<_> = disk.unsynced.drain(..).take(keep).collect();
        for batch in survivors {
            apply(&mut disk.visible, &batch);
        }
        // Batches that survived the power loss are durable.
        disk.durable = disk.visible.clone();
        disk.bytes = disk.visible.iter().map(map_bytes).sum();
        disk.clear_faults();
    }

    /// Returns a copy of the durable pairs for inspection.
    pub fn durable(&self) -> Self {
        let durable = self.disk.lock().durable.clone();
        Self::with(durable)
    }

    /// Simulates a process restart, which loses no writes and clears the poisoned state and any
    /// pending fault. Use [`Self::power_loss`] to restart an engine without a WAL.
    pub fn restart(&self) {
        self.disk.lock().clear_faults();
    }

    /// Injects `fault` after the next `after` writes and syncs have succeeded.
    pub fn fail_writes(&self, fault: Fault, after: usize) {
        self.disk.lock().fault = Some((fault, after));
    }

    /// Limits the total size of the visible keys and values. A write beyond it fails as on a full
    /// disk.
    pub fn set_capacity(&self, bytes: u64) {
        self.disk.lock().capacity = bytes;
    }

    /// Corrupts a file and marks all corruption as detected.
    pub fn corrupt_and_detect(&self, file: CorruptFile) {
        self.corrupt(file);
        self.detect_corruption();
    }

    /// Corrupts a file. This stays undetected until a read touches its key range.
    pub fn corrupt(&self, file: CorruptFile) {
        let detected = Arc::default();
        self.disk
            .lock()
            .corruptions
            .push(Corruption { file, detected });
    }

    /// Returns all corrupt files, including undetected ones.
    pub fn all_corrupt_files(&self) -> Vec<CorruptFile> {
        let disk = self.disk.lock();
        disk.corruptions
            .iter()
            .map(|one| one.file.clone())
            .collect()
    }

    /// Detects all corruption, as a full compaction would, and returns whether any of it was new.
    pub fn detect_corruption(&self) -> bool {
        let detected = |one: &Corruption| !one.detected.swap(true, Ordering::Relaxed);
        let disk = self.disk.lock();
        disk.corruptions.iter().filter(|one| detected(one)).count() > 0
    }

    /// Sets whether [`Engine::get_cached`] always hits, which is the default, or always misses.
    pub fn set_cached(&self, cached: bool) {
        self.disk.lock().cached = cached;
    }

    /// Keeps tombstones for the deletions from now on. A page scan reports a long skip when it passes
    /// `long_skip_rows` of them at once.
    pub fn keep_tombstones(&self, long_skip_rows: usize) {
        let mut disk = self.disk.lock();
        disk.tombstones = Some(Tombstones::new(disk.visible.len(), long_skip_rows));
    }
}

impl LogEngine for Memory {
    fn get(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        let disk = self.disk.lock();
        check_key(&disk.corruptions, family, key)?;
        Ok(disk.family(family).get(key).cloned())
    }

    fn scan(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.snapshot().scan(family, start, end, direction, visit)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        let mut disk = self.disk.lock();
        disk.check_poison()?;
        let fault = disk.next_fault();
        if fault == Some(Fault::Write) {
            return Err(disk.poison("injected write failure"));
        }
        let mut visible = disk.visible.clone();
        let grown = apply(&mut visible, &batch);
        let bytes = disk.bytes.saturating_add_signed(grown);
        if grown > 0 && bytes > disk.capacity {
            return Err(disk.poison("no space left on the disk"));
        }
        disk.visible = visible;
        disk.bytes = bytes;
        if let Some(tombstones) = &mut disk.tombstones {
            tombstones.add(&batch);
        }
        if !batch.is_empty() {
            disk.push_unsynced(batch);
        }
        if fault == Some(Fault::Sync) {
            return Err(disk.poison("injected sync failure"));
        }
        if durability == Durability::Synced {
            disk.make_durable();
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        let mut disk = self.disk.lock();
        disk.check_sync()?;
        disk.make_durable();
        Ok(())
    }

    fn release_spare_files(&self) -> Result<()> {
        Ok(())
    }

    fn reclaim(&self) -> Result<()> {
        Ok(())
    }

    fn statistics(&self) -> Statistics {
        let disk = self.disk.lock();
        Statistics {
            disk_bytes: disk.bytes,
            spare_bytes: 0,
            dead_bytes: 0,
            memory_bytes: disk.bytes,
        }
    }
}

impl Engine for Memory {
    fn get_cached(&self, family: ColumnFamily, key: &[u8]) -> Result<Cached> {
        let disk = self.disk.lock();
        if !disk.cached {
            return Ok(Cached::Unknown);
        }
        check_key(&disk.corruptions, family, key)?;
        Ok(disk
            .family(family)
            .get(key)
            .map_or(Cached::Missing, |value| Cached::Found(value.clone())))
    }

    fn get_durable(&self, family: ColumnFamily, key: &[u8]) -> Result<Option<Bytes>> {
        let disk = self.disk.lock();
        check_key(&disk.corruptions, family, key)?;
        let map = disk.durable.get(usize::from(family.0));
        Ok(map.and_then(|map| map.get(key)).cloned())
    }

    fn approximate_size(
        &self,
        family: ColumnFamily,
        start: &[u8],
        end: &[u8],
    ) -> Result<ApproximateSize> {
        let view = View::of(&self.disk.lock());
        let Some(bounds) = bounds(start, end) else {
            return Ok(ApproximateSize::default());
        };
        let mut extent = ApproximateSize::default();
        for (key, value) in view.family(family).range::<_, [u8]>(bounds) {
            extent.bytes += (key.len() + value.len()) as u64;
            extent.keys += 1;
        }
        Ok(extent)
    }

    fn snapshot(&self) -> Box<dyn Snapshot + '_> {
        Box::new(View::of(&self.disk.lock()))
    }

    fn owned_snapshot(self: Arc<Self>) -> Box<dyn Snapshot + Send> {
        Box::new(View::of(&self.disk.lock()))
    }

    fn corrupt_files(&self) -> Result<Vec<CorruptFile>> {
        let disk = self.disk.lock();
        let detected = disk.corruptions.iter();
        let detected = detected.filter(|one| one.detected.load(Ordering::Relaxed));
        Ok(detected.map(|one| one.file.clone()).collect())
    }

    fn discard_corrupt_file(&self, file: &CorruptFile) -> Result<bool> {
        let mut batch = WriteBatch::new();
        batch.delete_range(file.family, file.first.clone(), successor(&file.last));
        let mut disk = self.disk.lock();
        disk.check_poison()?;
        let grown = apply(&mut disk.visible, &batch);
        disk.bytes = disk.bytes.saturating_add_signed(grown);
        // Deleting an SST file is durable immediately, but does not sync earlier writes.
        apply(&mut disk.durable, &batch);
        let within = |one: &CorruptFile| {
            one.family == file.family && file.first <= one.first && one.last <= file.last
        };
        disk.corruptions.retain(|one| !within(&one.file));
        Ok(true)
    }
}

impl Ingest for Memory {
    fn stage(&self, name: &str) -> Result<Box<dyn IngestWriter + '_>> {
        self.discard(name)?;
        Ok(Box::new(MemoryIngestWriter {
            disk: self,
            name: name.to_owned(),
            order: OrderCheck::default(),
            pairs: Vec::new(),
        }))
    }

    fn ingest(&self, name: &str) -> Result<()> {
        let mut disk = self.disk.lock();
        disk.check_poison()?;
        let Some(pairs) = disk.staged.get(name).cloned() else {
            return Err(Error::Corrupt {
                place: name.to_owned(),
                reason: "the staged set is missing".to_owned(),
            });
        };
        let mut batch = WriteBatch::new();
        for (family, key, value) in pairs {
            batch.put(family, key, value);
        }
        // Ingestion is durable immediately, even if earlier writes are not.
        apply(&mut disk.durable, &batch);
        let grown = apply(&mut disk.visible, &batch);
        disk.bytes = disk.bytes.saturating_add_signed(grown);
        Ok(())
    }

    fn discard(&self, name: &str) -> Result<()> {
        self.disk.lock().staged.remove(name);
        Ok(())
    }

    fn staged(&self) -> Result<Vec<String>> {
        Ok(self.disk.lock().staged.keys().cloned().collect())
    }
}

/// An unfinished ingestion set, which a crash discards.
struct MemoryIngestWriter<'a> {
    disk: &'a Memory,
    name: String,
    order: OrderCheck,
    pairs: Vec<(ColumnFamily, Bytes, Bytes)>,
}

impl IngestWriter for MemoryIngestWriter<'_> {
    fn put(&mut self, family: ColumnFamily, key: &[u8], value: &[u8]) -> Result<()> {
        self.order.check_next(family, key)?;
        let key = Bytes::copy_from_slice(key);
        let value = Bytes::copy_from_slice(value);
        self.pairs.push((family, key, value));
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<()> {
        self.disk.disk.lock().staged.insert(self.name, self.pairs);
        Ok(())
    }
}

impl Disk {
    fn family(&self, family: ColumnFamily) -> &Map {
        self.visible
            .get(usize::from(family.0))
            .expect("the engine was opened with this column family")
    }

    fn check_poison(&self) -> Result<()> {
        match &self.poisoned {
            Some(reason) => Err(Error::Poisoned(reason.clone())),
            None => Ok(()),
        }
    }

    fn poison(&mut self, reason: &str) -> Error {
        self.poisoned = Some(reason.to_owned());
        Error::Poisoned(reason.to_owned())
    }

    fn clear_faults(&mut self) {
        self.poisoned = None;
        self.fault = None;
    }

    /// Counts one operation, and returns the pending fault if it is due.
    fn next_fault(&mut self) -> Option<Fault> {
        match &mut self.fault {
            Some((fault, 0)) => Some(*fault),
            Some((_, left)) => {
                *left -= 1;
                None
            }
            None => None,
        }
    }

    fn push_unsynced(&mut self, batch: WriteBatch) {
        self.unsynced.push_back(batch);
        if self.unsynced.len() > UNSYNCED_BATCHES_MAX {
            self.persist_oldest();
        }
    }

    /// Makes the oldest unsynced batch durable, and returns whether there was one.
    fn persist_oldest(&mut self) -> bool {
        let Some(oldest) = self.unsynced.pop_front() else {
            return false;
        };
        self.settled += 1;
        apply(&mut self.durable, &oldest);
        true
    }

    /// Fails a sync if the engine is poisoned or a fault is due.
    fn check_sync(&mut self) -> Result<()> {
        self.check_poison()?;
        match self.next_fault() {
            Some(_) => Err(self.poison("injected sync failure")),
            None => Ok(()),
        }
    }

    fn make_durable(&mut self) {
        self.durable = self.visible.clone();
        self.settled += self.unsynced.len() as u64;
        self.unsynced.clear();
    }
}

/// Applies a batch and returns the change in size, in bytes.
fn apply(families: &mut [Map], batch: &WriteBatch) -> i64 {
    let mut grown = 0;
    for operation in batch.operations() {
        let (Operation::Put(family, ..)
        | Operation::Delete(family, ..)
        | Operation::DeleteRange(family, ..)) = operation;
        let map = families
            .get_mut(usize::from(family.0))
            .expect("the engine was opened with this column family");
        match operation {
            Operation::Put(_, key, value) => {
                let value = value.joined();
                grown += pair_bytes(key, &value);
                let old = map.insert(key.clone(), value);
                grown -= old.map_or(0, |old| pair_bytes(key, &old));
            }
            Operation::Delete(_, key) => {
                let old = map.remove(key);
                grown -= old.map_or(0, |old| pair_bytes(key, &old));
            }
            Operation::DeleteRange(_, start, end) => grown -= delete_range(map, start, end),
        }
    }
    grown
}

/// Removes `[start, end)` and returns the number of bytes removed.
fn delete_range(map: &mut Map, start: &[u8], end: &[u8]) -> i64 {
    let Some(bounds) = bounds(start, end) else {
        return 0;
    };
    let to_delete: Vec<Bytes> = map
        .range::<_, [u8]>(bounds)
        .map(|(key, _)| key.clone())
        .collect();
    let mut removed = 0;
    for key in to_delete {
        let old = map.remove(&key);
        removed += old.map_or(0, |old| pair_bytes(&key, &old));
    }
    removed
}

fn pair_bytes(key: &[u8], value: &[u8]) -> i64 {
    (key.len() + value.len()) as i64
}

fn map_bytes(map: &Map) -> u64 {
    map.iter()
        .map(|(key, value)| (key.len() + value.len()) as u64)
        .sum()
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Returns the bounds of `[start, end)`, or `None` if the range is empty. An empty end is
/// unbounded.
fn bounds<'a>(start: &'a [u8], end: &'a [u8]) -> Option<Bounds<'a>> {
    if end.is_empty() {
        return Some((Bound::Included(start), Bound::Unbounded));
    }
    (start < end).then_some((Bound::Included(start), Bound::Excluded(end)))
}

/// Returns the smallest key greater than `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
