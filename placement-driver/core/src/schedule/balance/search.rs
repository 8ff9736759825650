//! The position of a balancer in its search of all stores.
//!
//! A pass examines a limited number of regions. If that does not cover all stores, the next pass continues with the
//! others, so that stores without a possible move cannot hide those that have one.

use super::moves::Move;
use crate::schedule::View;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use yadkv_proto::id::{RegionId, StoreId};

#[derive(Debug, Default)]
pub(super) struct Search {
    /// The number of regions that this pass may still examine.
    budget: usize,
    /// The stores that have been found to have no move.
    exhausted: BTreeSet<StoreId>,
    /// The last examined region of each store at which a budget has ended.
    cursors: BTreeMap<StoreId, RegionId>,
}

impl Search {
    /// Starts a pass.
    pub(super) fn begin(&mut self, budget: usize) {
        if self.budget > 0 {
            self.exhausted.clear();
        }
        self.budget = budget;
    }

    pub(super) fn is_open(&self, store: StoreId) -> bool {
        self.budget > 0 && !self.exhausted.contains(&store)
    }

    /// Lets `examine` offer the moves of a store's regions, and returns the best.
    pub(super) fn best(
        &mut self,
        store: StoreId,
        regions: &BTreeSet<RegionId>,
        mut examine: impl FnMut(RegionId, &mut Best),
    ) -> Option<Move> {
        let cursor = self.cursors.remove(&store).unwrap_or_default();
        let mut best = Best(None);
        for id in regions.range((Excluded(cursor), Unbounded)) {
            examine(*id, &mut best);
            self.budget = self.budget.saturating_sub(1);
            if self.budget == 0 {
                self.cursors.insert(store, *id);
                return best.0;
            }
        }
        if best.0.is_none() {
            self.exhausted.insert(store);
        }
        best.0
    }
}

/// The best move so far that is worthwhile and allowed.
pub(super) struct Best(Option<Move>);

impl Best {
    /// Returns whether a move with at most this gain and at least this cost could replace it.
    pub(super) fn may_lose_to(&self, gain: f64, cost: f64) -> bool {
        // Without the margin, rounding would have every equal move scored in full.
        gain > cost && self.0.is_none_or(|best| gain / cost > best.rank * 1.001)
    }

    pub(super) fn offer(&mut self, view: &View<'_>, other: Move) {
        let is_better = self.0.is_none_or(|best| other.rank > best.rank);
        if is_better && other.is_worthwhile() && other.rejection(view).is_none() {
            self.0 = Some(other);
        }
    }
}
