//! How long a commit waits for another transaction's live lock.
//!
//! The deadlock detector does not see a client that backs off. A transaction that holds locks therefore limits its
//! own waits, both in its prewrite and in its validation.

use std::time::Duration;
use yadkv_proto::kvrpcpb::{LockInfo, Op};

/// The longest wait that may be part of a deadlock with pessimistic locks.
const WAIT_WITH_LOCKS_MAX: Duration = Duration::from_secs(1);

/// A committing transaction that has met a lock.
#[derive(Clone, Copy)]
pub(super) struct LockWaiter {
    pub(super) start: u64,
    pub(super) has_pessimistic_locks: bool,
    pub(super) is_one_phase: bool,
}

impl LockWaiter {
    /// Returns how long the transaction may wait for a live lock before it reports a conflict.
    ///
    /// Only two waits are unlimited, and neither can form a cycle: that of an optimistic 1PC, which holds no lock, and that
    /// for an older transaction's prewrite. client-go also reports a conflict for a younger transaction's lock.
    pub(super) fn limit(self, lock: &LockInfo) -> Duration {
        if self.has_pessimistic_locks {
            WAIT_WITH_LOCKS_MAX
        } else if self.is_one_phase {
            Duration::MAX
        } else if lock.lock_type() == Op::PessimisticLock {
            WAIT_WITH_LOCKS_MAX
        } else if lock.lock_version > self.start {
            Duration::ZERO
        } else {
            Duration::MAX
        }
    }
}
