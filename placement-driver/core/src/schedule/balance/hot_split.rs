//! Selects hot regions for a load-based split.
//!
//! This runs after balancing has no moves left. A region qualifies if it is the hottest that its store
//! leads, that store's load exceeds by a quarter that of the average store which may lead it, and moving
//! it would only overload another of those. There is no threshold to tune, and no region is split when a move would
//! do. The region's leader chooses the split keys, and balancing then spreads the new regions.

use crate::schedule::{StoreView, View};
use yadkv_proto::id::{RegionId, StoreId};

/// The load, relative to its share, above which a store is overloaded.
const OVERLOADED: f64 = 1.25;

/// Returns the region to split, among those that `may` accepts.
pub fn region(view: &View<'_>, may: impl Fn(RegionId) -> bool) -> Option<RegionId> {
    if view.inputs.stores.is_load_changing {
        return None;
    }
    let stores = view.load.by_fullness();
    let full = stores
        .iter()
        .rev()
        .take_while(|(fullness, _)| *fullness > OVERLOADED);
    full.copied().find_map(|(fullness, store)| {
        let projected = view.inputs.projected;
        let (_, busiest) = *projected.store(store).hot_regions.last()?;
        // An idle store that gets no leaders would make all others look overloaded, however often they split. A rule
        // may exclude it, or it may have just restarted.
        let rule = view.rule(view.inputs.map.by_id(busiest)?);
        let accepts = |id: &StoreId| view.store(*id).is_some_and(StoreView::accepts_leaders);
        let is_allowed = |(_, id): &&(f64, StoreId)| {
            (*id == store || accepts(id)) && rule.is_none_or(|rule| rule.prefers_leader(*id))
        };
        let allowed = Vec::from_iter(stores.iter().filter(is_allowed).copied());
        let mean = allowed.iter().map(|(fullness, _)| fullness).sum::<f64>() / allowed.len() as f64;
        let idlest = allowed.iter().map(|(_, id)| *id).find(accepts)?;
        if fullness <= OVERLOADED * mean {
            return None;
        }
        let work = projected.region(busiest)?.transferable_load();
        let is_free = !view.in_flight.has_operator(busiest) && may(busiest);
        let is_counted = view.inputs.reports.region(busiest)?.load.has_sample();
        let remains = !view.score_load(store, idlest, work).is_worthwhile();
        (is_free && is_counted && remains && store != idlest).then_some(busiest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::test_cluster::TestCluster;
    use yadkv_proto::placementpb::tune::Change;

    fn found(loads: &[(u64, u64)]) -> Option<u64> {
        found_in(TestCluster::new(3), loads)
    }

    fn found_in(mut cluster: TestCluster, loads: &[(u64, u64)]) -> Option<u64> {
        for (leader, gets) in loads {
            let others = (1..=3).filter(|store| store != leader);
            let stores: Vec<_> = [*leader].into_iter().chain(others).collect();
            cluster.add_region(&stores, Some(1));
            cluster.loads.insert(cluster.regions.len() as u64, *gets);
        }
        region(&cluster.view(), |_| true).map(|id| id.0)
    }

    #[test]
    fn a_hot_region_splits_only_if_no_move_helps() {
        assert_eq!(found(&[(1, 9000), (2, 10), (3, 10)]), Some(1));
        // Moving one of the two regions is enough.
        assert_eq!(found(&[(1, 4500), (1, 4500), (3, 10)]), None);
        // The load is balanced, or too light to matter.
        assert_eq!(found(&[(1, 9000), (2, 9000), (3, 9000)]), None);
        assert_eq!(found(&[(1, 900), (2, 0), (3, 0)]), None);
    }

    #[test]
    fn a_store_that_takes_no_leaders_for_now_is_no_relief() {
        let found = |loads| {
            let mut cluster = TestCluster::new(3);
            cluster.tune(&[3], Change::EvictLeaders(true));
            found_in(cluster, loads)
        };
        assert_eq!(found(&[(1, 9000), (2, 8000)]), None);
        assert_eq!(found(&[(1, 9000), (2, 10)]), Some(1));
    }

    #[test]
    fn a_store_that_may_not_lead_is_no_relief() {
        let found = |loads| found_in(TestCluster::with_remote_learner(4), loads);
        assert_eq!(found(&[(1, 9000), (2, 9000), (3, 9000)]), None);
        let uneven = [(1, 7000), (1, 6000), (2, 7000), (3, 7000)];
        assert_eq!(found(&uneven), Some(1));
    }
}
