//! The locks that hold back a span's **resolved timestamp**, up to which all commits are known.
//!
//! A span reads its locks once and then follows their changes. Scanning them for each checkpoint would
//! have to skip the tombstones of all recent transactions.

use crate::mvcc::format;
use crate::mvcc::key_reader::corrupt;
use crate::planted::{self, Planted};
use crate::region::view::RegionView;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::storagepb::LockKind;
use yadkv_proto::time::ts_elapsed;

/// A span with more locks pauses until they are resolved. It could not advance before that anyway.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a lock apart from its key.
const ENTRY_BYTES: usize = 96;
/// A lock that holds a span back by this much goes to the store's lock resolver.
const OVERDUE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Lock {
    start_ts: u64,
    /// The transaction commits above this timestamp.
    bound: u64,
}

impl Lock {
    /// Returns `None` for a lock whose commit would not change the key.
    pub(super) fn decode(key: &[u8], stored: Bytes) -> yadkv_engine::Result<Option<Self>> {
        let lock = format::decode_lock(stored).map_err(|error| corrupt(key, &error))?;
        let writes = matches!(lock.kind(), LockKind::Put | LockKind::Delete);
        Ok(
            (writes && !planted::is(Planted::LocksIgnoredByResolved)).then(|| Self {
                start_ts: lock.start_ts,
                bound: lock.start_ts.max(lock.min_commit_ts.saturating_sub(1)),
            }),
        )
    }
}

#[derive(Default)]
pub(super) struct LockTable {
    locks: BTreeMap<Bytes, Lock>,
    bytes: usize,
}

impl LockTable {
    pub(super) fn set(&mut self, key: &Bytes, lock: Option<Lock>) {
        let old = match lock {
            Some(lock) => self.locks.insert(key.clone(), lock),
            None => self.locks.remove(key),
        };
        let size = |lock: Option<Lock>| lock.map_or(0, |_| ENTRY_BYTES + key.len());
        self.bytes = self.bytes + size(lock) - size(old);
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    /// Returns the resolved timestamp, given a closed timestamp that is no newer than the table.
    pub(super) fn resolved(&self, closed: u64) -> u64 {
        self.locks
            .values()
            .fold(closed, |ts, lock| ts.min(lock.bound))
    }

    /// Queues the overdue locks for the resolver, because their clients may be dead. Returns the start
    /// timestamp of the oldest.
    pub(super) fn report_overdue(&self, closed: u64, views: &[Arc<RegionView>]) -> Option<u64> {
        let mut overdue = BTreeMap::new();
        for (key, lock) in &self.locks {
            if ts_elapsed(lock.bound, closed) >= OVERDUE {
                overdue.entry(lock.start_ts).or_insert(key);
            }
        }
        for (start_ts, key) in &overdue {
            if let Some(view) = views.iter().find(|view| view.range().contains(key)) {
                view.resolver_queue()
                    .push_reported((*key).clone(), *start_ts);
                view.mark_contended();
            }
        }
        overdue.into_keys().next()
    }
}
