//! The locks that hold back a span's **resolved timestamp**, up to which all commits are known.
//!
//! The store reads a region's locks once into a table, and then follows their changes. Scanning them for
//! each checkpoint would have to skip the tombstones of all recent transactions.
//!
//! With 100 closed, a lock with `start_ts` 80 can still commit at 81, so the span resolves only 80. If a
//! reader pushes the lock's `min_commit_ts` to 95, it resolves 94. Once the lock is gone, it resolves 100.

mod tables;

pub(super) use tables::{Access, LoadOrder, Loaded, LockTables, Reading, TableRef};

use crate::mvcc::format;
use crate::mvcc::key_reader::corrupt;
use crate::mvcc::keys::accessible_ranges;
use crate::planted::{self, Planted};
use crate::region::layout::LOCK;
use crate::region::view::RegionView;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::{Direction, Result, Snapshot};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::LockKind;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::DataKind;

/// A lock that holds a span back by this much goes to the store's lock resolver.
const OVERDUE: Duration = Duration::from_secs(1);
/// The number of overdue transactions that one check reports. Later checks report the others.
const OVERDUE_MAX: usize = 1024;

#[derive(Clone, Copy)]
pub(super) struct Lock {
    start_ts: Ts,
    /// The transaction commits above this timestamp.
    bound: Ts,
}

impl Lock {
    /// Returns `None` for a lock whose commit would not change the key.
    fn decode(key: &[u8], stored: Bytes) -> Result<Option<Self>> {
        let lock = format::decode_lock(stored).map_err(|error| corrupt(key, &error))?;
        // A pessimistic lock holds nothing back. It must be prewritten before it can change the key, and a prewrite
        // that follows a closed timestamp commits above it.
        let writes = matches!(lock.kind(), LockKind::Put | LockKind::Delete);
        if !writes || planted::is(Planted::LocksIgnoredByResolved) {
            return Ok(None);
        }
        Ok(Some(Self {
            start_ts: Ts(lock.start_ts),
            bound: Ts(lock.start_ts).max(Ts(lock.min_commit_ts).prev()),
        }))
    }
}

/// Visits the locks of a range in an engine snapshot.
fn scan(
    snapshot: &dyn Snapshot,
    kind: DataKind,
    range: &KeyRange,
    mut visit: impl FnMut(&[u8], Lock) -> ControlFlow<()>,
) -> Result<()> {
    for part in accessible_ranges(kind == DataKind::TxnV2Data, range) {
        let mut result = Ok(());
        let mut on_row =
            |key: &[u8], stored: &[u8]| match Lock::decode(key, Bytes::copy_from_slice(stored)) {
                Ok(Some(lock)) => visit(key, lock),
                Ok(None) => ControlFlow::Continue(()),
                Err(error) => {
                    result = Err(error);
                    ControlFlow::Break(())
                }
            };
        snapshot.scan(
            LOCK,
            &part.start,
            &part.end,
            Direction::Forward,
            &mut on_row,
        )?;
        result?;
    }
    Ok(())
}

/// What the locks of a range mean for a closed timestamp that is no newer than they are.
#[derive(Clone)]
pub(super) struct Holdback {
    closed: Ts,
    pub(super) resolved: Ts,
    /// One key of each overdue transaction, by its start timestamp.
    overdue: BTreeMap<Ts, Bytes>,
}

impl Holdback {
    pub(super) fn without_locks(closed: Ts) -> Self {
        Self {
            closed,
            resolved: closed,
            overdue: BTreeMap::new(),
        }
    }

    pub(super) fn read(
        snapshot: &dyn Snapshot,
        kind: DataKind,
        range: &KeyRange,
        closed: Ts,
    ) -> Result<Self> {
        let mut holdback = Self::without_locks(closed);
        scan(snapshot, kind, range, |key, lock| {
            holdback.add(key, lock);
            ControlFlow::Continue(())
        })?;
        Ok(holdback)
    }

    fn add(&mut self, key: &[u8], lock: Lock) {
        self.resolved = self.resolved.min(lock.bound);
        if self.closed.since(lock.bound) >= OVERDUE && self.overdue.len() < OVERDUE_MAX {
            let entry = self.overdue.entry(lock.start_ts);
            entry.or_insert_with(|| Bytes::copy_from_slice(key));
        }
    }

    /// Queues the overdue locks for the resolver, because their clients may be dead. Returns the start
    /// timestamp of the oldest.
    pub(super) fn report_overdue(&self, views: &[Arc<RegionView>]) -> Option<Ts> {
        for (start_ts, key) in &self.overdue {
            if let Some(view) = views.iter().find(|view| view.range().contains(key)) {
                view.resolver_queue().push_reported(key.clone(), *start_ts);
                view.mark_contended();
            }
        }
        self.overdue.keys().next().copied()
    }
}
