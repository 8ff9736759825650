//! The bounds of a store's feed, and the state that all its sessions share.

use super::locks::LockTables;
use super::pacer::Pacer;
use super::queue::Meter;
use crate::region::store_state::StoreState;
use std::sync::Arc;
use std::time::Duration;

/// Sorting a larger index would keep a scan thread from other sessions for seconds.
const INDEX_BYTES_MAX: usize = 256 << 20;

/// The bounds of a store's feed.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A further session replaces one of the tenant with the most, or else is refused.
    pub sessions: usize,
    /// The size of a response, and of one step of a scan.
    pub page_bytes: usize,
    /// A session with this many undelivered bytes ends each span that gets another change.
    pub queue_bytes: usize,
    /// While the feed holds more, the owner that has the most to deliver loses its largest session. Half of
    /// this is the bound of the lock tables.
    pub total_bytes: usize,
    /// A session that is not polled for this long is dropped, with its queue and engine snapshots.
    pub idle_timeout: Duration,
    /// After this time a snapshot's span ends, and the client subscribes to its two parts. The keys that
    /// it has got then follow their changes, which GC would otherwise delete during a slow snapshot.
    pub snapshot_time: Duration,
    /// The time between two responses of the store, while many watchers are busy.
    pub response_spacing: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            sessions: 10_000,
            page_bytes: 256 << 10,
            queue_bytes: 16 << 20,
            total_bytes: 64 << 20,
            idle_timeout: Duration::from_secs(30),
            snapshot_time: Duration::from_secs(10),
            response_spacing: Duration::from_micros(500),
        }
    }
}

/// Counts since the driver last took them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// The changes and snapshot rows in responses.
    pub events: u64,
    /// The spans and sessions that a memory limit has ended.
    pub overflows: u64,
    pub too_old: u64,
}

pub(super) struct Context {
    pub(super) store_state: Arc<StoreState>,
    pub(super) limits: Limits,
    pub(super) counts: Counts,
    pub(super) items: Meter,
    pub(super) locks: LockTables,
    pub(super) pacer: Pacer,
    /// The memory that sessions do not share.
    pub(super) session_bytes: usize,
}

impl Context {
    pub(super) fn new(store_state: Arc<StoreState>, limits: Limits) -> Self {
        Self {
            store_state,
            limits,
            counts: Counts::default(),
            items: Meter::default(),
            locks: LockTables::new(limits.total_bytes / 2),
            pacer: Pacer::new(limits.response_spacing),
            session_bytes: 0,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.items.bytes() + self.locks.bytes() + self.session_bytes
    }

    /// Returns the size to which a catch-up's index may grow from `current`. Each takes only a part of
    /// the free memory, so that many at once slow down instead of evicting each other.
    pub(super) fn index_allowance(&self, current: usize) -> usize {
        let free = (self.limits.total_bytes + current).saturating_sub(self.bytes());
        (free / 2).min(INDEX_BYTES_MAX).max(self.limits.page_bytes)
    }
}
