//! The scheduler loop, which repairs regions and then balances the cluster.
//!
//! A *pass* runs every `schedule.interval`, and whenever an operator has finished:
//!
//! 1. Update the projected load, and queue the regions to check ([`patrol`]).
//! 2. Start repairs, most endangered regions first.
//! 3. Merge small adjacent regions.
//! 4. Move leaders and replicas, one operator at a time, while a move is worthwhile.
//! 5. Request the split of a region that is too hot for one store.
//!
//! A pass is divided into short steps, between which the member serves requests.

mod controller;
mod dry_run;
mod hot_splits;
mod load_trend;
mod merge_queue;
mod pass;
mod patrol;
mod progress;
mod projection;

use super::context::Context;
use super::query::overview::Rebalance;
use crate::cluster::Cluster;
use crate::cluster::reports::Reports;
use crate::schedule::balance::Balancers;
use crate::schedule::checker::merge::RegionSize;
use crate::schedule::explain::{Explanation, explain};
use crate::schedule::operator::Operators;
use crate::schedule::projected_load::ProjectedLoad;
use crate::schedule::{Stores, View};
use controller::OperatorController;
use hot_splits::HotSplits;
use load_trend::LoadTrend;
use merge_queue::MergeQueue;
use pass::Stage;
use patrol::Patrol;
use progress::Progress;
use projection::Projection;
use std::collections::BTreeMap;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::pdpb::RegionHeartbeatResponse;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::ReportResolvedRequest;

/// The limit on replica checks per pass, and separately on merge checks.
const CHECKS_PER_PASS: usize = 4096;

/// The number of regions queued per step.
const ENQUEUES_PER_STEP: usize = 128;

pub(crate) struct Scheduler {
    controller: OperatorController,
    projection: Projection,
    patrol: Patrol,
    merges: MergeQueue,
    hot_splits: HotSplits,
    balancers: Balancers,
    load_trend: LoadTrend,
    progress: Progress,
    /// The next stage of the running pass, and the stores as of its start.
    pass: Option<(Stage, Stores)>,
    /// True if the next step should run as soon as no request is waiting.
    has_work: bool,
    next_pass: Moment,
}

impl Scheduler {
    pub(crate) fn new(cluster: &Cluster, first_pass: Moment) -> Self {
        Self {
            controller: OperatorController::default(),
            projection: Projection::new(cluster),
            patrol: Patrol::default(),
            merges: MergeQueue::new(first_pass),
            hot_splits: HotSplits::default(),
            balancers: Balancers::default(),
            load_trend: LoadTrend::default(),
            progress: Progress::default(),
            pass: None,
            has_work: false,
            next_pass: first_pass,
        }
    }

    /// Starts a pass at the next tick, regardless of the interval.
    pub(crate) fn run_soon(&mut self, now: Moment) {
        self.next_pass = now;
    }

    /// Handles a recorded region heartbeat. Returns the next instruction for the region's leader.
    pub(crate) fn on_heartbeat(
        &mut self,
        ctx: &mut Context<'_>,
        region: &Region,
        leader: Peer,
    ) -> Option<RegionHeartbeatResponse> {
        self.projection.mark_dirty(RegionId(region.id));
        self.controller.observe(ctx, region, leader)
    }

    /// Handles a map change that added, updated or removed `regions`.
    pub(crate) fn on_map_changed(&mut self, ctx: &Context<'_>, regions: &[RegionId]) {
        self.merges.on_map_changed(ctx, regions);
        for id in regions {
            self.projection.mark_dirty(*id);
            if ctx.cluster.regions().by_id(*id).is_none() {
                self.controller.on_region_removed(*id);
            }
        }
    }

    /// Queues every region for checking, after bootstrap or a change of the rules or the tuning.
    pub(crate) fn recheck_all(&mut self, cluster: &Cluster) {
        for id in cluster.regions().ids() {
            self.projection.mark_dirty(id);
        }
    }

    /// Records the split size that a store sends along with its GC progress.
    pub(crate) fn record_split_size(&mut self, request: &ReportResolvedRequest) {
        if request.split_bytes > 0 {
            let store = StoreId(request.header.as_ref().map_or(0, |header| header.sender_id));
            let bytes = request.split_bytes;
            let keys = request.split_keys;
            self.merges
                .set_split_size(store, RegionSize { bytes, keys });
        }
    }

    /// Returns the smallest split size that a store has reported.
    pub(crate) fn smallest_split_size(&self) -> Option<RegionSize> {
        self.merges.smallest_split_size()
    }

    /// Brings the projection up to date, and queues the changed regions for checking.
    pub(crate) fn refresh(&mut self, ctx: &Context<'_>) {
        self.refresh_some(ctx, usize::MAX);
    }

    fn refresh_some(&mut self, ctx: &Context<'_>, limit: usize) {
        let changed = self.projection.refresh(ctx, &mut self.controller, limit);
        self.merges.enqueue(&changed);
        self.patrol.enqueue(changed);
    }

    /// Calls `inspect` with a fresh view, independent of the running pass.
    pub(crate) fn with_view<T>(
        &self,
        ctx: &Context<'_>,
        inspect: impl FnOnce(&View<'_>) -> T,
    ) -> T {
        let stores = self.stores(ctx);
        let inputs = self.projection.inputs(ctx, self.operators(), &stores);
        inspect(&View::new(inputs))
    }

    pub(crate) fn explain(&self, ctx: &Context<'_>, id: RegionId) -> Option<Explanation> {
        let map = ctx.cluster.regions();
        let now = ctx.now.moment;
        self.with_view(ctx, |view| {
            Some(Explanation {
                unsplittable_for: self.hot_splits.unsplittable_for(map, id, now),
                merge: self.merges.explain(ctx, view, id),
                ..explain(view, id, now)?
            })
        })
    }

    pub(crate) fn rebalance(&self) -> Option<Rebalance> {
        self.progress.rebalance()
    }

    pub(crate) fn controller(&mut self) -> &mut OperatorController {
        &mut self.controller
    }

    pub(crate) fn operators(&self) -> &Operators {
        self.controller.operators()
    }

    pub(crate) fn projected(&self) -> &ProjectedLoad {
        self.projection.load()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_work
    }

    /// Returns the regions that cannot be repaired, with the reason.
    pub(crate) fn stuck(&self) -> &BTreeMap<RegionId, String> {
        self.patrol.stuck()
    }

    /// Returns when a store began to be emptied, and its data size at that time.
    pub(crate) fn drain_start(&self, store: StoreId) -> Option<(Moment, f64)> {
        self.patrol.drain_start(store)
    }

    pub(crate) fn projection_mismatch(
        &self,
        cluster: &Cluster,
        reports: &Reports,
    ) -> Option<String> {
        self.projection.mismatch(cluster, reports, self.operators())
    }

    /// Returns whether balancing must yield to repairs. It does not wait for those that are switched off.
    fn has_waiting_repairs(&self, ctx: &Context<'_>) -> bool {
        ctx.config.schedule.check_replicas && self.patrol.throttled_count() > 0
    }

    /// Returns the stores as they are now.
    fn stores(&self, ctx: &Context<'_>) -> Stores {
        let mut stores = Stores::of(
            ctx.cluster.stores(),
            ctx.cluster.rules().values(),
            ctx.reports,
            &ctx.config.schedule,
            ctx.config.timing,
            ctx.now.moment,
        );
        stores.is_load_changing = self.load_trend.is_changing(ctx.now.moment);
        stores.has_waiting_repairs = self.has_waiting_repairs(ctx);
        stores.tuned(ctx.cluster.tuning(), ctx.now.wall_ms)
    }
}
