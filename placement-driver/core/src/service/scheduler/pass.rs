//! The stages of one scheduler pass.

use super::{CHECKS_PER_PASS, ENQUEUES_PER_STEP, Scheduler};
use crate::schedule::Stores;
use crate::schedule::balance::change::Purpose;
use crate::schedule::checker::preempt::blocks_repair;
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::assign_peer_ids;
use crate::schedule::projected_load::ProjectedLoad;
use crate::service::context::Context;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::mem::discriminant;
use yadkv_proto::id::RegionId;
use yadkv_proto::placementpb::Scheduler as Kind;

/// The part of that limit available to the patrol, so that changed regions do not wait behind it.
const PATROL_PER_PASS: usize = CHECKS_PER_PASS / 2;

/// The number of regions checked per step. Requests wait until a step ends.
const CHECKS_PER_STEP: usize = 16;

/// The number of regions projected per step. It exceeds the heartbeats between two steps, so the
/// backlog drains.
const REFRESHES_PER_STEP: usize = 64;

/// With more stores than this, every stage takes its own step.
const LARGE_CLUSTER_STORES: usize = 128;

/// The limit on repairs started per step.
const REPAIRS_PER_STEP: usize = 64;

/// The number of passes in which the patrol visits every region.
const PATROL_PASSES: usize = 60;

/// The number of ids to request when none is left for a new peer.
const ID_RESERVATION: u64 = 64;

/// The next stage of a pass.
#[derive(Debug)]
pub(super) enum Stage {
    /// Detects store changes.
    WatchStores,
    /// Queues up to this many regions of changed stores.
    Changed(usize),
    /// Queues this many regions in rotation.
    Patrol(usize),
    /// Selects the regions for the replica checker.
    Select,
    /// Repairs these regions, most endangered first.
    Repair(VecDeque<RegionId>),
    Merge(VecDeque<RegionId>),
    /// Recomputes the totals, so that moves are scored against the current state.
    Totals,
    /// Balances the stores and splits a hot region.
    Balance,
}

impl Scheduler {
    /// Runs one step of a pass, if one is due. In a small cluster that is the whole pass.
    ///
    /// `before_pass` runs at the start of each pass, when the projection is up to date.
    pub(crate) fn step(
        &mut self,
        ctx: &mut Context<'_>,
        before_pass: impl FnOnce(&mut Context<'_>, &ProjectedLoad),
    ) {
        self.refresh_some(ctx, REFRESHES_PER_STEP);
        self.has_work = !self.projected().is_fresh();
        if self.has_work {
            return;
        }
        let running = self.pass.take();
        let is_new = running.is_none();
        let Some((mut stage, mut stores)) = running.or_else(|| self.begin_pass(ctx, before_pass))
        else {
            return;
        };
        let is_large = stores.by_id.len() > LARGE_CLUSTER_STORES;
        let mut yields = is_new && is_large;
        while !yields {
            let before = discriminant(&stage);
            let Some(next) = self.run_stage(ctx, &mut stores, stage) else {
                return;
            };
            yields = is_large || discriminant(&next) == before;
            stage = next;
        }
        self.has_work = true;
        self.pass = Some((stage, stores));
    }

    fn begin_pass(
        &mut self,
        ctx: &mut Context<'_>,
        before_pass: impl FnOnce(&mut Context<'_>, &ProjectedLoad),
    ) -> Option<(Stage, Stores)> {
        let is_due = ctx.now.moment >= self.next_pass;
        if !self.controller.take_any_finished() && !is_due {
            return None;
        }
        before_pass(ctx, self.projected());
        self.controller.tick(ctx);
        self.refresh(ctx);
        self.projection.invalidate_totals();
        let stores = self.stores(ctx);
        if !is_due {
            return Some((Stage::Select, stores));
        }
        self.next_pass = ctx.now.moment.after(ctx.config.schedule.interval);
        Some((Stage::WatchStores, stores))
    }

    /// Runs as much of a stage as fits into a step, and returns the next stage.
    fn run_stage(
        &mut self,
        ctx: &mut Context<'_>,
        stores: &mut Stores,
        stage: Stage,
    ) -> Option<Stage> {
        Some(match stage {
            Stage::WatchStores => {
                self.patrol
                    .watch_stores(ctx, self.projection.load(), stores);
                self.split_at_rules(ctx, stores);
                Stage::Changed(CHECKS_PER_PASS)
            }
            Stage::Changed(left) => {
                self.patrol.enqueue_changed(self.projection.load());
                if left > ENQUEUES_PER_STEP && self.patrol.has_changed_stores() {
                    return Some(Stage::Changed(left - ENQUEUES_PER_STEP));
                }
                Stage::Patrol(
                    self.projected()
                        .len()
                        .div_ceil(PATROL_PASSES)
                        .min(PATROL_PER_PASS),
                )
            }
            Stage::Patrol(left) => {
                let count = left.min(ENQUEUES_PER_STEP);
                let regions = self.patrol.rotate(self.projection.load(), count);
                self.merges.enqueue(&regions);
                match left.saturating_sub(ENQUEUES_PER_STEP) {
                    0 => Stage::Select,
                    left => Stage::Patrol(left),
                }
            }
            Stage::Select => {
                if ctx.config.schedule.check_replicas {
                    self.preempt(ctx, stores);
                }
                let view = self
                    .projection
                    .view(ctx, self.controller.operators(), stores);
                Stage::Repair(self.patrol.select(&view))
            }
            Stage::Repair(mut queue) => {
                self.repair(ctx, stores, &mut queue);
                if queue.is_empty() {
                    Stage::Merge(self.merges.select())
                } else {
                    Stage::Repair(queue)
                }
            }
            Stage::Merge(mut queue) => {
                self.merge(ctx, stores, &mut queue);
                if queue.is_empty() {
                    Stage::Totals
                } else {
                    Stage::Merge(queue)
                }
            }
            Stage::Totals => {
                stores.has_waiting_repairs = self.has_waiting_repairs(ctx);
                let operators = self.controller.operators();
                self.projection.recompute_totals(ctx, operators, stores);
                let view = self.projection.view(ctx, operators, stores);
                self.load_trend.observe(&view.load, ctx.now.moment);
                stores.is_load_changing = self.load_trend.is_changing(ctx.now.moment);
                Stage::Balance
            }
            Stage::Balance => {
                self.balance(ctx, stores);
                self.split_hot_region(ctx, stores);
                let view = self
                    .projection
                    .view(ctx, self.controller.operators(), stores);
                let waiting = self.patrol.throttled_count();
                self.progress
                    .update(&view, waiting, ctx.config.timing, ctx.now.moment);
                return None;
            }
        })
    }

    /// Requests splits at the boundaries of placement rules.
    fn split_at_rules(&mut self, ctx: &Context<'_>, stores: &Stores) {
        let map = ctx.cluster.regions();
        let mut missing: BTreeMap<RegionId, Vec<Bytes>> = BTreeMap::new();
        for boundary in stores.rules.boundaries() {
            let region = map
                .by_key(boundary)
                .filter(|region| region.start_key != *boundary);
            if let Some(region) = region {
                let keys = missing.entry(RegionId(region.id)).or_default();
                keys.push(boundary.clone());
            }
        }
        for (id, mut keys) in missing {
            keys.sort();
            keys.dedup();
            if let Some(region) = map.by_id(id) {
                self.controller.request_split(ctx, region, keys);
            }
        }
    }

    /// Cancels the operators that block a repair.
    fn preempt(&mut self, ctx: &Context<'_>, stores: &Stores) {
        let view = self
            .projection
            .view(ctx, self.controller.operators(), stores);
        let running = self.operators().running();
        let blocking = running.filter(|operator| blocks_repair(&view, operator));
        let blocking: Vec<_> = blocking.map(|operator| operator.region).collect();
        if !blocking.is_empty() {
            self.projection.invalidate_totals();
        }
        for region in blocking {
            self.controller.cancel(region);
        }
    }

    /// Starts repairs for the next regions in the queue.
    fn repair(&mut self, ctx: &mut Context<'_>, stores: &Stores, queue: &mut VecDeque<RegionId>) {
        let next = queue.drain(..queue.len().min(CHECKS_PER_STEP));
        let mut next = next.collect::<Vec<_>>().into_iter();
        for _ in 0..REPAIRS_PER_STEP {
            let new_id = self.next_id(ctx);
            let view = self
                .projection
                .view(ctx, self.controller.operators(), stores);
            let Some(operator) = next.find_map(|id| self.patrol.check(&view, id, new_id)) else {
                break;
            };
            // The checker has used the next id without allocating it.
            if operator.new_replica_store().is_some() {
                ctx.ids.allocate(1);
            }
            self.start(ctx, operator);
        }
    }

    /// Starts merges for the next regions in the queue.
    fn merge(&mut self, ctx: &mut Context<'_>, stores: &Stores, queue: &mut VecDeque<RegionId>) {
        let next = queue.drain(..queue.len().min(CHECKS_PER_STEP));
        self.merges.prune(ctx);
        let Ok(split_size) = self.merges.permit(ctx, stores) else {
            return;
        };
        for id in next {
            let view = self
                .projection
                .view(ctx, self.controller.operators(), stores);
            // The patrol queues again a region that cannot merge now.
            if let Some(Ok(operator)) = self.merges.propose(ctx, &view, id, split_size) {
                self.start_with_new_ids(ctx, vec![operator]);
            }
        }
    }

    /// Starts balancing operators until no move is worthwhile.
    fn balance(&mut self, ctx: &mut Context<'_>, stores: &Stores) {
        self.balancers.begin();
        loop {
            let view = self
                .projection
                .view(ctx, self.controller.operators(), stores);
            let Some(next) = self.balancers.next(&view) else {
                return;
            };
            let operators = next.operators(&view);
            if !self.start_with_new_ids(ctx, operators) {
                return;
            }
            if next.purpose == Purpose::Data {
                self.progress.connect(next.change.from, next.change.to);
            }
        }
    }

    fn split_hot_region(&mut self, ctx: &Context<'_>, stores: &Stores) {
        self.hot_splits
            .prune(self.projection.load(), ctx.config.timing, ctx.now.moment);
        let view = self
            .projection
            .view(ctx, self.controller.operators(), stores);
        if !view.is_running(Kind::BalanceLoad) {
            return;
        }
        if let Some(region) = self.hot_splits.select(&view, ctx.now.moment) {
            self.controller.request_split(ctx, &region, Vec::new());
        }
    }

    /// Returns the id for the next new peer, or `None` while more ids are being reserved.
    fn next_id(&self, ctx: &mut Context<'_>) -> Option<u64> {
        let next = ctx.ids.peek();
        if next.is_none() && !self.projected().is_empty() {
            ctx.reserve_ids(ID_RESERVATION);
        }
        next
    }

    /// Gives ids to the new peers of some operators, and starts them. Returns false if not all have started, for example
    /// because more ids must be reserved first.
    fn start_with_new_ids(&mut self, ctx: &mut Context<'_>, mut operators: Vec<Operator>) -> bool {
        for operator in &mut operators {
            let new = operator.steps.iter().filter(|step| step.needs_peer_id());
            let Some(ids) = ctx.ids.allocate(new.count() as u64) else {
                ctx.reserve_ids(ID_RESERVATION);
                return false;
            };
            assign_peer_ids(&mut operator.steps, ids);
        }
        !operators.is_empty()
            && operators
                .into_iter()
                .all(|operator| self.start(ctx, operator))
    }

    /// Starts an operator and adds it to the projected load.
    fn start(&mut self, ctx: &mut Context<'_>, operator: Operator) -> bool {
        if ctx.cluster.regions().by_id(operator.region).is_none() {
            return false;
        }
        let started = self.controller.start(ctx, operator);
        if started {
            self.refresh(ctx);
        }
        started
    }
}
