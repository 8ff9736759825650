//! Selects the regions for the replica checker.
//!
//! A region is queued when it changes, or when one of its stores or any rule does. In addition, the *patrol*
//! queues all regions in rotation, which takes a minute, or several in a large cluster.

use super::{CHECKS_PER_PASS, ENQUEUES_PER_STEP};
use crate::cluster::reports::StoreStatus;
use crate::schedule::checker::replica::{CheckResult, check, lost_replicas};
use crate::schedule::operator::Operator;
use crate::schedule::projected_load::{ProjectedLoad, rotate_after};
use crate::schedule::{StoreView, Stores, View};
use crate::service::context::Context;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::storagepb::Rule;
use yadkv_proto::time::Moment;

#[derive(Default)]
pub(super) struct Patrol {
    /// The regions that may need a repair.
    to_check: BTreeSet<RegionId>,
    /// The last of them that a pass selected.
    check_cursor: RegionId,
    /// The last region that the rotation queued.
    rotation_cursor: RegionId,
    /// The regions that cannot be repaired, with the reason.
    stuck: BTreeMap<RegionId, String>,
    /// The regions whose repair waits for a store limit, or for `schedule.check_replicas`.
    throttled: BTreeSet<RegionId>,
    /// The stores being emptied, with the time and data size at which that began.
    draining: BTreeMap<StoreId, (Moment, f64)>,
    /// Each store's status in the last pass, and whether it had free space.
    seen: BTreeMap<StoreId, (StoreStatus, bool)>,
    /// The stores whose status changed, with the last of their regions queued so far.
    changed: BTreeMap<StoreId, RegionId>,
    /// Each store's corrupt regions in the last pass.
    corrupt: BTreeMap<StoreId, Vec<RegionId>>,
    /// The placement rules in the last pass.
    rules: Vec<Rule>,
}

impl Patrol {
    pub(super) fn enqueue(&mut self, regions: BTreeSet<RegionId>) {
        self.to_check.extend(regions);
    }

    /// Detects changes of stores and rules, and queues the affected regions.
    pub(super) fn watch_stores(
        &mut self,
        ctx: &Context<'_>,
        projected: &ProjectedLoad,
        stores: &Stores,
    ) {
        if ctx.cluster.rules().values().ne(&self.rules) {
            self.rules = ctx.cluster.rules().values().cloned().collect();
            self.changed
                .extend(stores.by_id.keys().map(|id| (*id, RegionId(0))));
        }
        for (id, store) in &stores.by_id {
            let corrupt = ctx.reports.corrupt_regions(*id);
            if self.corrupt.get(id) != Some(&corrupt) {
                self.to_check.extend(&corrupt);
                self.corrupt.insert(*id, corrupt);
            }
            let seen = (store.status, store.free_bytes > 0);
            let before = self.seen.insert(*id, seen);
            // A new leader checks all regions anyway.
            if before.is_some_and(|(status, _)| status != store.status) {
                self.changed.insert(*id, RegionId(0));
            }
            if before != Some(seen) {
                // This store may be the target that stuck regions need.
                self.to_check.extend(self.stuck.keys());
            }
            if store.status.is_draining() {
                self.draining
                    .entry(*id)
                    .or_insert_with(|| (ctx.now.moment, projected.data(*id)));
            } else {
                self.draining.remove(id);
            }
        }
    }

    /// Queues the regions of changed stores, a batch at a time, because a new leader may see
    /// all stores change.
    pub(super) fn enqueue_changed(&mut self, projected: &ProjectedLoad) {
        let mut left = ENQUEUES_PER_STEP;
        while let Some((store, last)) = self.changed.pop_first() {
            let regions = &projected.store(store).regions;
            let next = regions.range(RegionId(last.0 + 1)..).take(left);
            let next: Vec<_> = next.copied().collect();
            left -= next.len();
            self.to_check.extend(&next);
            if left == 0 {
                self.changed.extend(next.last().map(|last| (store, *last)));
                break;
            }
        }
    }

    pub(super) fn has_changed_stores(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Queues the next `count` regions of the rotation, and returns them.
    pub(super) fn rotate(&mut self, projected: &ProjectedLoad, count: usize) -> Vec<RegionId> {
        let next: Vec<_> = projected.after(self.rotation_cursor).take(count).collect();
        self.rotation_cursor = next.last().copied().unwrap_or_default();
        self.to_check.extend(&next);
        next
    }

    /// Selects the regions to check in one pass, most endangered first.
    pub(super) fn select(&mut self, view: &View<'_>) -> VecDeque<RegionId> {
        let some_are_lost = view.inputs.stores.by_id.values().any(StoreView::is_lost);
        let lost = |id| {
            if some_are_lost {
                lost_replicas(view, id)
            } else {
                0
            }
        };
        let queue = rotate_after(&self.to_check, self.check_cursor).take(CHECKS_PER_PASS);
        let mut queue: Vec<_> = queue.map(|id| (Reverse(lost(id)), id)).collect();
        self.check_cursor = queue.last().map_or(RegionId(0), |(_, id)| *id);
        queue.sort_unstable();
        queue.into_iter().map(|(_, id)| id).collect()
    }

    /// Checks one region, which stays queued only if its repair has to wait.
    pub(super) fn check(
        &mut self,
        view: &View<'_>,
        id: RegionId,
        new_id: Option<u64>,
    ) -> Option<Operator> {
        let result = match check(view, id, new_id) {
            // Repairs that are switched off are still counted, so that operators see what waits.
            CheckResult::Repair(_) if !view.inputs.config.check_replicas => CheckResult::Throttled,
            result => result,
        };
        if result == CheckResult::Throttled {
            self.throttled.insert(id);
        } else {
            self.throttled.remove(&id);
            self.to_check.remove(&id);
            self.stuck.remove(&id);
        }
        match result {
            CheckResult::Healthy | CheckResult::Throttled => None,
            CheckResult::Stuck(reason) => {
                self.stuck.insert(id, reason);
                None
            }
            CheckResult::Repair(operator) => Some(operator),
        }
    }

    pub(super) fn throttled_count(&self) -> usize {
        self.throttled.len()
    }

    pub(super) fn stuck(&self) -> &BTreeMap<RegionId, String> {
        &self.stuck
    }

    pub(super) fn drain_start(&self, store: StoreId) -> Option<(Moment, f64)> {
        self.draining.get(&store).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::projected_load::ProjectedRegion;

    #[test]
    fn all_regions_of_changed_stores_are_queued() {
        const REGIONS: usize = 3 * ENQUEUES_PER_STEP;
        let (mut patrol, mut projected) = (Patrol::default(), ProjectedLoad::default());
        let ids = (1..=REGIONS as u64).map(RegionId);
        projected.mark_all_dirty(ids.clone());
        projected.refresh(REGIONS, |id| {
            let peer = yadkv_proto::metapb::Peer {
                store_id: 1 + id.0 % 2,
                ..Default::default()
            };
            let region = yadkv_proto::metapb::Region {
                peers: vec![peer],
                ..Default::default()
            };
            Some(ProjectedRegion::of(&region, None, None, None))
        });
        patrol.changed = [1, 2].map(|store| (StoreId(store), RegionId(0))).into();
        for step in 1..=3 {
            patrol.enqueue_changed(&projected);
            assert_eq!(patrol.to_check.len(), step * ENQUEUES_PER_STEP);
        }
        patrol.enqueue_changed(&projected);
        assert!(patrol.to_check.iter().copied().eq(ids));
        assert!(patrol.changed.is_empty());
    }
}
