//! Selects the regions for the merge checker, and tracks the constraints on merging them.

use super::CHECKS_PER_PASS;
use crate::schedule::checker::merge::{self, MergeConstraints, Obstacle, RegionSize};
use crate::schedule::operator::Operator;
use crate::schedule::projected_load::rotate_after;
use crate::schedule::{Stores, View};
use crate::service::context::Context;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::time::Moment;

#[derive(Default)]
pub(super) struct MergeQueue {
    candidates: BTreeSet<RegionId>,
    /// The last candidate that a pass selected.
    cursor: RegionId,
    /// The size at which each store splits regions.
    split_sizes: BTreeMap<StoreId, RegionSize>,
    recent_splits: BTreeMap<RegionId, Moment>,
    last_pruned: Moment,
    /// Splits before this time are unknown to this leader.
    tracked_since: Moment,
}

impl MergeQueue {
    pub(super) fn new(tracked_since: Moment) -> Self {
        Self {
            tracked_since,
            ..Self::default()
        }
    }

    pub(super) fn enqueue<'a>(&mut self, regions: impl IntoIterator<Item = &'a RegionId>) {
        self.candidates.extend(regions);
    }

    pub(super) fn set_split_size(&mut self, store: StoreId, size: RegionSize) {
        self.split_sizes.insert(store, size);
    }

    pub(super) fn smallest_split_size(&self) -> Option<RegionSize> {
        self.split_sizes.values().copied().reduce(RegionSize::min)
    }

    /// Records the time of a map change that is a split.
    pub(super) fn on_map_changed(&mut self, ctx: &Context<'_>, regions: &[RegionId]) {
        let all_exist = regions
            .iter()
            .all(|id| ctx.cluster.regions().by_id(*id).is_some());
        if regions.len() > 1 && all_exist {
            self.recent_splits
                .extend(regions.iter().map(|id| (*id, ctx.now.moment)));
        }
    }

    /// Takes the merge candidates for one pass. The patrol queues again those that cannot merge
    /// now.
    pub(super) fn select(&mut self) -> VecDeque<RegionId> {
        let regions = rotate_after(&self.candidates, self.cursor).take(CHECKS_PER_PASS);
        let regions: BTreeSet<_> = regions.collect();
        self.cursor = regions.last().copied().unwrap_or_default();
        for id in &regions {
            self.candidates.remove(id);
        }
        regions.into_iter().collect()
    }

    /// Returns the smallest split size among the live stores, or `None` until all have reported
    /// one.
    fn split_size(&self, stores: &Stores) -> Option<RegionSize> {
        let living = stores.by_id.iter().filter(|(_, store)| !store.is_lost());
        let limits = living.map(|(id, _)| self.split_sizes.get(id).copied());
        limits.reduce(|one, other| Some(one?.min(other?))).flatten()
    }

    /// Forgets old splits.
    pub(super) fn prune(&mut self, ctx: &Context<'_>) {
        let pause = ctx.config.schedule.merge_pause;
        let now = ctx.now.moment;
        if now.since(self.last_pruned) >= pause / 8 {
            self.last_pruned = now;
            self.recent_splits.retain(|_, at| now.since(*at) < pause);
        }
    }

    /// Returns the split size if merges are allowed now.
    pub(super) fn permit(
        &self,
        ctx: &Context<'_>,
        stores: &Stores,
    ) -> Result<RegionSize, Obstacle> {
        let config = &ctx.config.schedule;
        if !config.merge_regions {
            return Err(Obstacle::Disabled);
        }
        let knows_splits = ctx.now.moment.since(self.tracked_since) >= config.merge_pause;
        self.split_size(stores)
            .filter(|_| knows_splits)
            .ok_or(Obstacle::TooEarly)
    }

    /// Returns the target of a small region's merge, or the reason why there is none.
    pub(super) fn explain(
        &self,
        ctx: &Context<'_>,
        view: &View<'_>,
        id: RegionId,
    ) -> Option<Result<RegionId, Obstacle>> {
        let permit = self.permit(ctx, view.inputs.stores);
        let limits = permit.clone().ok().or(self.smallest_split_size())?;
        let proposed = self.propose(ctx, view, id, limits)?;
        permit
            .and(proposed)
            .map(|operator| operator.target())
            .transpose()
    }

    /// See [`merge::propose`].
    pub(super) fn propose(
        &self,
        ctx: &Context<'_>,
        view: &View<'_>,
        id: RegionId,
        limits: RegionSize,
    ) -> Option<Result<Operator, Obstacle>> {
        let constraints = MergeConstraints {
            split_size: limits,
            is_recently_split: &|id| {
                let at = self.recent_splits.get(&id);
                at.is_some_and(|at| ctx.now.moment.since(*at) < ctx.config.schedule.merge_pause)
            },
            is_start_protected: &|id| {
                let Some(region) = ctx.cluster.regions().by_id(id) else {
                    return true;
                };
                let start = &region.start_key;
                // The splits of a new keyspace count as manual ones.
                let is_kept =
                    merge::is_fixed(start) || ctx.cluster.protected_until_ms(id) > ctx.now.wall_ms;
                (is_kept && !ctx.cluster.is_between_deleted_keyspaces(start))
                    || ctx.cluster.jobs().is_fenced_boundary(start)
            },
        };
        merge::propose(view, id, constraints)
    }
}
