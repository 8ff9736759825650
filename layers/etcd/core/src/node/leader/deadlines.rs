//! The times at which leases expire. Only the leader has them, on its monotonic clock.
//!
//! A new leader gives every lease its full TTL, so a lease may end late, but never early.

use crate::ids::LeaseId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use yadkv_proto::time::Moment;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Deadline {
    at: Moment,
    lease: LeaseId,
}

#[derive(Default)]
pub(super) struct Deadlines {
    by_lease: BTreeMap<LeaseId, Moment>,
    by_time: BTreeSet<Deadline>,
    /// The TTLs of the leases that the batch in flight grants or renews.
    unsettled: BTreeMap<LeaseId, i64>,
}

impl Deadlines {
    pub(super) fn set(&mut self, lease: LeaseId, ttl: i64, now: Moment) {
        let at = now.after(Duration::from_secs(ttl.unsigned_abs()));
        if let Some(at) = self.by_lease.insert(lease, at) {
            self.by_time.remove(&Deadline { at, lease });
        }
        self.by_time.insert(Deadline { at, lease });
    }

    /// Sets a lease's deadline, so that this batch does not expire it. [`Self::on_settled`] sets it again.
    pub(super) fn promise(&mut self, lease: LeaseId, ttl: i64, now: Moment) {
        self.set(lease, ttl, now);
        self.unsettled.insert(lease, ttl);
    }

    /// Restarts the TTLs that the batch has promised, just before its responses are sent.
    pub(super) fn on_settled(&mut self, now: Moment) {
        for (lease, ttl) in std::mem::take(&mut self.unsettled) {
            self.set(lease, ttl, now);
        }
    }

    pub(super) fn remove(&mut self, lease: LeaseId) {
        // A lease may be renewed and revoked in one batch, and `on_settled` must not give it a deadline again.
        self.unsettled.remove(&lease);
        if let Some(at) = self.by_lease.remove(&lease) {
            self.by_time.remove(&Deadline { at, lease });
        }
    }

    pub(super) fn earliest(&self) -> Option<Moment> {
        self.by_time.first().map(|deadline| deadline.at)
    }

    pub(super) fn first_expired(&self, now: Moment) -> Option<LeaseId> {
        let first = self.by_time.first().filter(|first| first.at <= now)?;
        Some(first.lease)
    }

    pub(super) fn remaining(&self, lease: LeaseId, now: Moment) -> Duration {
        let at = self.by_lease.get(&lease);
        at.map_or(Duration::ZERO, |at| at.since(now))
    }

    /// Returns the leases in the order in which they expire.
    pub(super) fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.by_time.iter().map(|deadline| deadline.lease)
    }
}
