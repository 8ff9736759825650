//! The store-wide map from region id to [`RegionView`]. Workers publish views, and any thread reads
//! them without locking.

use super::catch_up::CatchUp;
use super::changes::ChangeQueue;
use super::clearance::Clearance;
use super::contended::ContendedRegions;
use super::differences::Differences;
use super::log_sequence::LogSequences;
use super::store_liveness::StoreLiveness;
use super::view::RegionView;
use crate::closed_ts::demand::Demand;
use crate::closed_ts::stamp_clock::StampClock;
use arc_swap::ArcSwap;
use imbl::GenericHashMap;
use imbl::shared_ptr::DefaultSharedPtr;
use rustc_hash::FxBuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use yadkv_proto::extensionpb::LogSequence;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::ts_delta;

/// The limits of the cache of [`RegionRegistry::safe_ts`].
const SAFE_TS_RANGES: usize = 256;
const SAFE_TS_KEY_BYTES: usize = 64;
const SAFE_TS_LIFETIME: Duration = Duration::from_millis(500);

/// The views of all replicas on a store, and the store-wide state that they share.
#[derive(Debug, Default)]
pub struct RegionRegistry {
    /// A hash map, because a tree search among hundreds of ids would miss the CPU cache on most
    /// steps.
    views: ArcSwap<GenericHashMap<RegionId, Arc<RegionView>, FxBuildHasher, DefaultSharedPtr>>,
    liveness: Arc<StoreLiveness>,
    clearance: Clearance,
    sequences: LogSequences,
    catch_up: CatchUp,
    differences: Differences,
    contended: Arc<ContendedRegions>,
    stamps: Arc<StampClock>,
    changes: Arc<ChangeQueue>,
    demand: Demand,
    lock_floor: AtomicU64,
    /// Recent results of [`Self::safe_ts`], and the floor at which they expire.
    safe_ts: Mutex<(Vec<(KeyRange, u64)>, u64)>,
    /// The regions that still count on a peer which a recovery has retired here.
    retired: ArcSwap<imbl::OrdSet<RegionId>>,
}

impl RegionRegistry {
    pub fn get(&self, region: RegionId) -> Option<Arc<RegionView>> {
        self.views.load().get(&region).cloned()
    }

    pub(crate) fn contains(&self, region: RegionId) -> bool {
        self.views.load().contains_key(&region)
    }

    pub fn liveness(&self) -> &Arc<StoreLiveness> {
        &self.liveness
    }

    pub fn clearance(&self) -> &Clearance {
        &self.clearance
    }

    pub fn sequences(&self) -> &LogSequences {
        &self.sequences
    }

    pub fn catch_up(&self) -> &CatchUp {
        &self.catch_up
    }

    pub fn differences(&self) -> &Differences {
        &self.differences
    }

    /// Ends the store's clearance if another server has seen a state that its directory lacks.
    pub fn check_own_sequence(&self, seen: Option<LogSequence>) {
        if let Some(seen) = seen.filter(|seen| self.sequences.is_outdated_by(seen)) {
            self.sequences.note_evidence(seen.current);
            self.clearance.set_outdated();
        }
    }

    pub fn stamps(&self) -> &Arc<StampClock> {
        &self.stamps
    }

    pub fn changes(&self) -> &Arc<ChangeQueue> {
        &self.changes
    }

    pub fn demand(&self) -> &Demand {
        &self.demand
    }

    /// Returns the timestamp up to which transactions are too old to take locks. A client could otherwise keep
    /// adding locks just above the GC safe point, and so hold it back for ever.
    pub fn lock_floor(&self) -> u64 {
        self.lock_floor.load(Ordering::Relaxed)
    }

    /// Sets the floor that PD has reported. It falls when a client sets a GC barrier below it.
    pub fn set_lock_floor(&self, ts: u64) {
        self.lock_floor.store(ts, Ordering::Relaxed);
    }

    pub fn contended_set(&self) -> &Arc<ContendedRegions> {
        &self.contended
    }

    /// Returns the views that have lock waiters or locks queued for the resolver.
    pub fn contended(&self) -> Vec<Arc<RegionView>> {
        // The view is loaded under the set's lock. One loaded earlier could predate a split, and
        // the region would then leave the set although a command has just begun to wait in its new
        // view.
        let if_contended = |region| {
            let view = self.get(region)?;
            (view.resolver_queue().has_locks() || view.latches().has_lock_waiters()).then_some(view)
        };
        self.contended.retain_map(if_contended)
    }

    /// Adds or replaces a view.
    pub fn publish(&self, view: Arc<RegionView>) {
        self.views
            .rcu(|views| views.update(view.id(), view.clone()));
    }

    pub fn remove(&self, region: RegionId) {
        self.views.rcu(|views| views.without(&region));
    }

    /// All views, in the order of their ids.
    pub fn all(&self) -> Vec<Arc<RegionView>> {
        let mut views: Vec<_> = self.views.load().values().cloned().collect();
        views.sort_by_cached_key(|view| view.id());
        views
    }

    /// Returns the current views that overlap a range. This visits all views.
    pub fn overlapping(&self, range: &KeyRange) -> Vec<Arc<RegionView>> {
        let views = self.views.load();
        views
            .values()
            .filter(|view| view.range().overlaps(range) && view.is_current())
            .cloned()
            .collect()
    }

    /// Returns the lowest closed timestamp in a range, among the replicas that have had their first round.
    pub fn lowest_closed_ts(&self, range: &KeyRange) -> Option<u64> {
        self.overlapping(range)
            .iter()
            .map(|view| view.closed_ts().get())
            .filter(|ts| *ts != 0)
            .min()
    }

    /// Returns a recent [`Self::lowest_closed_ts`], or 0. Every client-go instance polls this for its keyspace.
    pub fn safe_ts(&self, range: KeyRange) -> u64 {
        let floor = self.stamps.floor();
        let (cached, expiry) = &mut *self.safe_ts.lock().unwrap_or_else(PoisonError::into_inner);
        if *expiry <= floor {
            *cached = Vec::new();
            *expiry = floor.saturating_add(ts_delta(SAFE_TS_LIFETIME));
        }
        if let Some((_, ts)) = cached.iter().find(|(known, _)| *known == range) {
            return *ts;
        }
        let ts = self.lowest_closed_ts(&range).unwrap_or(0);
        if cached.len() < SAFE_TS_RANGES
            && range.start.len().max(range.end.len()) <= SAFE_TS_KEY_BYTES
        {
            cached.push((range, ts));
        }
        ts
    }

    /// Returns the replicas that have stopped applying entries.
    pub fn halted(&self) -> Vec<Arc<RegionView>> {
        let views = self.views.load();
        let halted = views.values().filter(|view| view.is_halted());
        halted.cloned().collect()
    }

    /// Records that a region's leader has addressed a retired peer.
    pub(crate) fn report_retired(&self, region: RegionId) {
        self.retired.rcu(|regions| regions.update(region));
    }

    /// Returns the regions that have been reported since the last call.
    pub(crate) fn take_retired(&self) -> Vec<RegionId> {
        self.retired.swap(Arc::default()).iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::metapb::{Peer, Region};

    #[test]
    fn all_views_come_in_the_order_of_their_ids() {
        let registry = RegionRegistry::default();
        for id in (1..100).rev() {
            let region = Region {
                id,
                ..Region::default()
            };
            let view = RegionView::new(region, Peer::default(), 0, Arc::default());
            registry.publish(Arc::new(view));
        }
        assert!(registry.all().iter().map(|view| view.id().0).eq(1..100));
    }
}
