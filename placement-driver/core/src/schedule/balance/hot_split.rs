//! Selects hot regions for a load-based split.
//!
//! This runs after balancing has no moves left. A region qualifies if its store's load exceeds its
//! share by a quarter, it is the hottest region that the store leads, and moving it would only
//! overload another store. There is no threshold to tune, and no region is split when a move would
//! do. The region's leader chooses the split keys, and balancing then spreads the new regions.

use crate::schedule::{StoreView, View};
use yadkv_proto::id::{RegionId, StoreId};

/// The load, relative to its share, above which a store is overloaded.
const FULL: f64 = 1.25;

/// Returns the region to split, among those that `may` accepts.
pub fn region(view: &View<'_>, may: impl Fn(RegionId) -> bool) -> Option<RegionId> {
    let stores = view.load.emptiest();
    let takes = |store: &StoreId| view.store(*store).is_some_and(StoreView::takes_leaders);
    let idlest = stores.iter().map(|(_, store)| *store).find(takes)?;
    let full = stores
        .iter()
        .rev()
        .take_while(|(fullness, _)| *fullness > FULL);
    full.map(|(_, store)| *store).find_map(|store| {
        let ledger = view.known.ledger;
        let (_, busiest) = *ledger.account(store).busy.last()?;
        let work = ledger.region(busiest)?.handed();
        let is_free = !view.traffic.is_busy(busiest) && may(busiest);
        let is_counted = view.known.reports.lead(busiest)?.load.is_counted();
        let stays = !view.relief(store, idlest, work).pays();
        (is_free && is_counted && stays && store != idlest).then_some(busiest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::test_cluster::Trial;

    fn found(loads: &[(u64, u64)]) -> Option<u64> {
        let mut trial = Trial::new(3);
        for (leader, gets) in loads {
            let others = (1..=3).filter(|store| store != leader);
            let stores: Vec<_> = [*leader].into_iter().chain(others).collect();
            trial.region(&stores, Some(1));
            trial.busy.insert(trial.regions.len() as u64, *gets);
        }
        region(&trial.see(), |_| true).map(|id| id.0)
    }

    #[test]
    fn what_no_move_evens_out_is_cut() {
        assert_eq!(found(&[(1, 9000), (2, 10), (3, 10)]), Some(1));
        // Moving one of the two regions is enough.
        assert_eq!(found(&[(1, 4500), (1, 4500), (3, 10)]), None);
        // The load is balanced, or too light to matter.
        assert_eq!(found(&[(1, 9000), (2, 9000), (3, 9000)]), None);
        assert_eq!(found(&[(1, 900), (2, 0), (3, 0)]), None);
    }
}
