//! The flags that say whether a replica still serves, and whether its data may be deleted.

use crate::planted::{self, Planted};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use yadkv_proto::time::Moment;

/// The time for which a check that a replica is superseded holds. It exceeds the interval between two checks.
const SUPERSEDED_FOR: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub struct Lifecycle {
    /// Set before the replica's data is deleted or replaced.
    stopped: AtomicBool,
    /// Set once the replica has stopped applying entries.
    halted: AtomicBool,
    /// The last time at which PD confirmed the local epoch version, or 0.
    confirmed_at: AtomicU64,
    /// The time until which the replica's data may be deleted, because live quorums have newer data.
    superseded_until: AtomicU64,
    /// Set while a corrupt file overlaps the replica.
    corrupt: AtomicBool,
    /// The time since which PD has reported the region gone and no leader has been heard from,
    /// or 0.
    gone_since: AtomicU64,
}

impl Lifecycle {
    pub(super) fn set_stopped(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }

    /// Returns whether the replica has stopped serving reads. Check it after reading the engine.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Records that apply has stopped until the store restarts, because an entry needs corrupt
    /// data.
    pub fn halt(&self) {
        self.halted.store(true, Ordering::SeqCst);
    }

    pub fn is_halted(&self) -> bool {
        self.halted.load(Ordering::SeqCst)
    }

    pub fn set_corrupt(&self, corrupt: bool) {
        self.corrupt.store(corrupt, Ordering::Relaxed);
    }

    /// Returns whether the replica overlaps a corrupt file, or has halted.
    pub fn is_corrupt(&self) -> bool {
        self.is_halted() || self.corrupt.load(Ordering::Relaxed)
    }

    /// Records that a PD lookup started at `asked` returned the local epoch version.
    pub fn confirm(&self, asked: Moment) {
        self.confirmed_at.fetch_max(asked.0, Ordering::SeqCst);
    }

    pub fn confirmed_at(&self) -> Moment {
        Moment(self.confirmed_at.load(Ordering::SeqCst))
    }

    /// Records that PD reports the region gone and nothing is left to apply. `None` clears this
    /// after a message from a leader.
    pub fn set_gone_since(&self, since: Option<Moment>) {
        let since = since.map_or(0, |since| since.0.max(1));
        self.gone_since.store(since, Ordering::SeqCst);
    }

    pub fn gone_since(&self) -> Option<Moment> {
        let since = self.gone_since.load(Ordering::SeqCst);
        (since != 0).then_some(Moment(since))
    }

    /// Records that all keys of this replica were in newer regions with live quorums at `as_of`.
    pub fn set_superseded(&self, as_of: Moment) {
        let until = as_of.after(SUPERSEDED_FOR);
        self.superseded_until.fetch_max(until.0, Ordering::SeqCst);
    }

    /// Returns whether the data may be deleted although this store has no newer state of it. A stale replica is
    /// the last copy once the regions that have replaced it are lost.
    pub fn is_superseded(&self, now: Moment) -> bool {
        now.0 < self.superseded_until.load(Ordering::SeqCst)
            || planted::is(Planted::LastCopyDestroyed)
    }
}
