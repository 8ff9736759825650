//! The keys and ranges that a transaction has read from its snapshot.
//!
//! A serializable commit validates them. At every isolation level, a pessimistic lock conflicts if the transaction has
//! read an older value of its key.
//!
//! The set records what the stores returned, without the transaction's own values. Like the write buffer, it is limited
//! only by the client's memory. A scan takes one entry however many keys it has found.

use crate::planted::{self, Planted};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::KvPair;

/// Reads, by wire key.
#[derive(Default)]
pub(super) struct ReadSet {
    /// Says for each key whether it had a value.
    pub(super) keys: BTreeMap<Bytes, bool>,
    pub(super) ranges: Vec<ScannedRange>,
    /// The first expiry of a value that the transaction has relied on, and whose key it writes or locks.
    pub(super) first_expiry: Option<KeyExpiry>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyExpiry {
    pub(super) expires_ms: u64,
    pub(super) key: Bytes,
}

/// A range of which every key was read.
pub(super) struct ScannedRange {
    pub(super) range: KeyRange,
    /// The keys for which the transaction had its own values, so that the stored ones did not matter.
    pub(super) skipped: Arc<BTreeSet<Bytes>>,
    /// The number of other keys that had a value.
    pub(super) found: usize,
}

impl ReadSet {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty() && self.first_expiry.is_none()
    }
}

/// How far the caller has consumed a scan.
enum Consumed {
    Nothing,
    /// Up to and including this key.
    Through(Bytes),
    /// The scan has run out of keys, which shows that the rest of its range is empty.
    All,
}

struct ScanProgress {
    range: KeyRange,
    is_reverse: bool,
    skipped: Arc<BTreeSet<Bytes>>,
    consumed: Consumed,
    found: usize,
}

impl ScanProgress {
    fn read(&self) -> Option<ScannedRange> {
        let KeyRange { start, end } = self.range.clone();
        let range = match &self.consumed {
            Consumed::Nothing => return None,
            Consumed::Through(last) if self.is_reverse => KeyRange::new(last.clone(), end),
            Consumed::Through(last) => KeyRange::new(start, [&last[..], &[0]].concat()),
            Consumed::All => KeyRange::new(start, end),
        };
        let is_kept =
            !range.is_empty() && (self.found > 0 || !planted::is(Planted::ValidatesFoundKeysOnly));
        is_kept.then(|| ScannedRange {
            range,
            skipped: self.skipped.clone(),
            found: self.found,
        })
    }
}

/// Records what the caller of one scan consumes.
pub(super) struct ScanRecorder(Arc<Mutex<ScanProgress>>);

impl ScanRecorder {
    /// Records a key of the snapshot immediately before the caller gets it.
    pub(super) fn on_stored_key(&self, key: &Bytes) {
        let mut progress = self.0.lock();
        progress.found += 1;
        progress.consumed = Consumed::Through(key.clone());
    }

    /// Records a key for which the transaction has its own value. The caller gets it unless that value hides it.
    pub(super) fn on_own_key(&self, key: &[u8], is_returned: bool) {
        // The key may be a slice, which would keep its whole response in memory.
        let key = Bytes::copy_from_slice(key);
        let mut progress = self.0.lock();
        Arc::make_mut(&mut progress.skipped).insert(key.clone());
        if is_returned {
            progress.consumed = Consumed::Through(key);
        }
    }

    /// Records that the snapshot lacks a key, which the caller may get as a new counter.
    pub(super) fn on_missing_key(&self, key: &Bytes) {
        self.0.lock().consumed = Consumed::Through(key.clone());
    }

    pub(super) fn on_exhausted(&self) {
        self.0.lock().consumed = Consumed::All;
    }
}

impl Drop for ScanRecorder {
    fn drop(&mut self) {
        let mut progress = self.0.lock();
        // The key is a slice, which would keep its whole response in memory.
        if let Consumed::Through(last) = &mut progress.consumed {
            *last = Bytes::copy_from_slice(last);
        }
    }
}

/// Collects the reads of a transaction and its scans.
#[derive(Default)]
pub(super) struct ReadRecorder {
    keys: BTreeMap<Bytes, bool>,
    /// Those of the keys that every isolation level validates. They all had a value.
    fences: Vec<Bytes>,
    /// The expiry of each of the keys that has one.
    pub(super) expiries: BTreeMap<Bytes, u64>,
    scans: Vec<Arc<Mutex<ScanProgress>>>,
}

impl ReadRecorder {
    pub(super) fn record_key(&mut self, key: &Bytes, is_found: bool) {
        if is_found || !planted::is(Planted::ValidatesFoundKeysOnly) {
            self.keys.insert(key.clone(), is_found);
        }
    }

    pub(super) fn record_read(&mut self, key: &Bytes, found: Option<&KvPair>) {
        self.record_key(key, found.is_some());
        if let Some(found) = found.filter(|found| found.expires_ms != 0) {
            self.expiries.insert(key.clone(), found.expires_ms);
        }
    }

    /// Records the read of a lease's token.
    pub(super) fn record_fence(&mut self, key: &Bytes) {
        if !planted::is(Planted::FenceNotValidated) {
            self.record_key(key, true);
            self.fences.push(key.clone());
        }
    }

    /// Returns what a transaction with snapshot isolation validates.
    pub(super) fn into_fences(self) -> ReadSet {
        ReadSet {
            keys: self.fences.into_iter().map(|key| (key, true)).collect(),
            ..ReadSet::default()
        }
    }

    pub(super) fn begin_scan(&mut self, range: KeyRange, is_reverse: bool) -> ScanRecorder {
        let progress = Arc::new(Mutex::new(ScanProgress {
            range,
            is_reverse,
            skipped: Arc::default(),
            consumed: Consumed::Nothing,
            found: 0,
        }));
        self.scans.push(progress.clone());
        ScanRecorder(progress)
    }

    fn ranges(&self) -> impl Iterator<Item = ScannedRange> {
        self.scans.iter().filter_map(|scan| scan.lock().read())
    }

    /// Returns whether the application has seen the snapshot's state of a key.
    pub(super) fn has_read(&self, key: &Bytes) -> bool {
        let has_key = |read: ScannedRange| read.range.contains(key) && !read.skipped.contains(key);
        self.keys.contains_key(key) || self.ranges().any(has_key)
    }

    /// Returns the keys that were read one by one, unless there are more than `count_max`.
    pub(super) fn keys_up_to(&self, count_max: usize) -> Vec<Bytes> {
        if self.keys.len() > count_max {
            return Vec::new();
        }
        self.keys.keys().cloned().collect()
    }

    pub(super) fn finish(self) -> ReadSet {
        ReadSet {
            ranges: self.ranges().collect(),
            keys: self.keys,
            first_expiry: None,
        }
    }
}
