//! The engine snapshots that backups of a region keep between their pages.
//!
//! A snapshot pins the disk space of overwritten data, so one that a dead client has left behind must
//! not stay. It is dropped after its last page, when the region splits or merges, or by
//! [`ExportSnapshots::expire`].

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use yadkv_engine::Snapshot;

/// The maximum number of snapshots per region. A further one replaces the least recently used.
const SNAPSHOTS_MAX: usize = 4;

/// An engine snapshot, with the region clock that was read before it.
pub struct ExportSnapshot {
    pub engine: Box<dyn Snapshot + Send>,
    pub clock_ms: u64,
}

struct Entry {
    id: u64,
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
    pub fn take(&self, id: u64) -> Option<ExportSnapshot> {
        let mut entries = self.entries();
        let position = entries.iter().position(|entry| entry.id == id)?;
        entries.remove(position).map(|entry| entry.snapshot)
    }

    /// Keeps a snapshot for the next page, replacing one with the same id.
    pub fn keep(&self, id: u64, snapshot: ExportSnapshot) {
        let mut entries = self.entries();
        entries.retain(|entry| entry.id != id);
        if entries.len() >= SNAPSHOTS_MAX {
            entries.pop_front();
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
    use std::sync::Arc;
    use yadkv_engine::Engine;
    use yadkv_engine::memory::Memory;

    fn snapshot() -> ExportSnapshot {
        ExportSnapshot {
            engine: Arc::new(Memory::new(1)).owned_snapshot(),
            clock_ms: 0,
        }
    }

    #[test]
    fn idle_and_surplus_snapshots_are_dropped() {
        let snapshots = ExportSnapshots::default();
        (1..=5).for_each(|id| snapshots.keep(id, snapshot()));
        assert!(snapshots.take(1).is_none(), "the fifth replaced it");
        snapshots.expire();
        snapshots.keep(2, snapshots.take(2).expect("one call keeps it"));
        snapshots.expire();
        assert!(snapshots.take(2).is_some() && snapshots.take(3).is_none());
    }
}
