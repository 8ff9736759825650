//! The store-wide map from region id to [`RegionView`]. Workers publish views, and any thread reads
//! them without locking.

use super::contended::ContendedRegions;
use super::view::RegionView;
use arc_swap::ArcSwap;
use imbl::GenericHashMap;
use imbl::shared_ptr::DefaultSharedPtr;
use rustc_hash::FxBuildHasher;
use std::sync::Arc;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The views of all replicas on a store.
#[derive(Debug, Default)]
pub struct RegionRegistry {
    /// A hash map, because a tree search among hundreds of ids would miss the CPU cache on most
    /// steps.
    views: ArcSwap<GenericHashMap<RegionId, Arc<RegionView>, FxBuildHasher, DefaultSharedPtr>>,
    contended: Arc<ContendedRegions>,
}

impl RegionRegistry {
    pub fn get(&self, region: RegionId) -> Option<Arc<RegionView>> {
        self.views.load().get(&region).cloned()
    }

    pub(crate) fn contains(&self, region: RegionId) -> bool {
        self.views.load().contains_key(&region)
    }

    pub fn count(&self) -> usize {
        self.views.load().len()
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
    pub fn lowest_closed_ts(&self, range: &KeyRange) -> Option<Ts> {
        self.overlapping(range)
            .iter()
            .map(|view| view.closed_ts().get())
            .filter(|ts| *ts != Ts::ZERO)
            .min()
    }

    /// Returns the replicas that have stopped applying entries.
    pub fn halted(&self) -> Vec<Arc<RegionView>> {
        let views = self.views.load();
        let halted = views.values().filter(|view| view.lifecycle().is_halted());
        halted.cloned().collect()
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
