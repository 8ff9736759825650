//! The engine snapshots that backups of a region keep between their pages.
//!
//! A snapshot pins the disk space of overwritten data, so one that a dead client has left behind must
//! not stay. It is dropped after its last page, when the region splits or merges, or by
//! [`ExportSnapshots::expire`].

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use yadkv_engine::Snapshot;

/// The maximum number of snapshots per region, for each tenant and for all other callers together. A further
/// one replaces the same owner's least recently used.
const SNAPSHOTS_MAX: usize = 4;

/// An engine snapshot, with the region clock that was read before it.
pub struct ExportSnapshot {
    pub engine: Box<dyn Snapshot + Send>,
    pub clock_ms: u64,
}

/// Identifies a snapshot. The client chooses the number, so it is unique only for its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotId {
    pub tenant: Option<Arc<str>>,
    pub number: u64,
}

struct Entry {
    id: SnapshotId,
    snapshot: ExportSnapshot,
    /// True if no page has been read since the last call of `expire`.
    is_idle: bool,
}

#[derive(Default)]
pub struct ExportSnapshots(Mutex<VecDeque<Entry>>);

impl ExportSnapshots {
    fn entries(&self) -> MutexGuard<'_, VecDeque<Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes a snapshot for the duration of one page.
    pub fn take(&self, id: &SnapshotId) -> Option<ExportSnapshot> {
        let mut entries = self.entries();
        let position = entries.iter().position(|entry| entry.id == *id)?;
        entries.remove(position).map(|entry| entry.snapshot)
    }

    /// Keeps a snapshot for the next page, replacing one with the same id.
    pub fn keep(&self, id: SnapshotId, snapshot: ExportSnapshot) {
        let mut entries = self.entries();
        entries.retain(|entry| entry.id != id);
        let is_own = |entry: &Entry| entry.id.tenant == id.tenant;
        if entries.iter().filter(|entry| is_own(entry)).count() >= SNAPSHOTS_MAX
            && let Some(oldest) = entries.iter().position(is_own)
        {
            entries.remove(oldest);
        }
        entries.push_back(Entry {
            id,
            snapshot,
            is_idle: false,
        });
    }

    /// Drops the snapshots that have not been read since the previous call.
    pub fn expire(&self) {
        let mut entries = self.entries();
        entries.retain_mut(|entry| !std::mem::replace(&mut entry.is_idle, true));
    }
}

impl fmt::Debug for ExportSnapshots {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ExportSnapshots({})", self.entries().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_engine::Engine;
    use yadkv_engine::memory::Memory;

    fn snapshot() -> ExportSnapshot {
        ExportSnapshot {
            engine: Arc::new(Memory::new(1)).owned_snapshot(),
            clock_ms: 0,
        }
    }

    fn id(tenant: Option<&str>, number: u64) -> SnapshotId {
        let tenant = tenant.map(Arc::from);
        SnapshotId { tenant, number }
    }

    #[test]
    fn idle_and_surplus_snapshots_are_dropped() {
        let snapshots = ExportSnapshots::default();
        let take = |number| snapshots.take(&id(None, number));
        (1..=5).for_each(|number| snapshots.keep(id(None, number), snapshot()));
        assert!(take(1).is_none(), "the fifth replaced it");
        snapshots.expire();
        snapshots.keep(id(None, 2), take(2).expect("one call keeps it"));
        snapshots.expire();
        assert!(take(2).is_some() && take(3).is_none());
    }

    #[test]
    fn a_tenant_can_neither_take_nor_replace_the_snapshot_of_a_backup() {
        let snapshots = ExportSnapshots::default();
        snapshots.keep(id(None, 1), snapshot());
        assert!(snapshots.take(&id(Some("shop"), 1)).is_none());
        (1..=20).for_each(|number| snapshots.keep(id(Some("shop"), number), snapshot()));
        assert!(snapshots.take(&id(None, 1)).is_some());
    }
}
