//! The stages of one scheduler pass.

use super::{LOOKS_MAX, NOTES_MAX, Scheduler, current_stores};
use crate::schedule::Stores;
use crate::schedule::balance::{self, hot_leader};
use crate::schedule::checker::preempt::hinders;
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::assign_peer_ids;
use crate::schedule::projected_load::Ledger;
use crate::service::context::Context;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::mem::discriminant;
use yadkv_proto::id::RegionId;

/// The part of that limit available to the patrol, so that changed regions do not wait behind it.
const TURN_MAX: usize = LOOKS_MAX / 2;

/// The number of regions checked per step. Requests wait until a step ends.
const STEP: usize = 16;

/// The number of regions projected per step. It exceeds the heartbeats between two steps, so the
/// backlog drains.
const COUNTS_MAX: usize = 64;

/// With more stores than this, every stage takes its own step.
const STORES_AT_ONCE: usize = 128;

/// The limit on repairs started per step.
const WISHES_MAX: usize = 64;

/// The number of passes in which the patrol visits every region.
const ROUNDS: usize = 60;

/// The number of ids to request when none is left for a new peer.
const IDS: u64 = 64;

/// The next stage of a pass.
#[derive(Debug)]
pub(super) enum Stage {
    /// Detects store changes.
    Watch,
    /// Queues up to this many regions of changed stores.
    Changed(usize),
    /// Queues this many regions in rotation.
    Turn(usize),
    /// Selects the regions for the replica checker.
    Choose,
    /// Repairs these regions, most endangered first.
    Mend(VecDeque<RegionId>),
    Merge(VecDeque<RegionId>),
    /// Recomputes the totals, so that moves are scored against the current state.
    Sum,
    /// Balances the stores and splits a hot region.
    EvenOut,
}

impl Scheduler {
    /// Runs one step of a pass, if one is due. In a small cluster that is the whole pass.
    ///
    /// `before_pass` runs at the start of each pass, when the projection is up to date.
    pub(crate) fn step(
        &mut self,
        ctx: &mut Context<'_>,
        before_pass: impl FnOnce(&mut Context<'_>, &Ledger),
    ) {
        self.refresh_some(ctx, COUNTS_MAX);
        self.has_work = !self.ledger().is_fresh();
        if self.has_work {
            return;
        }
        let running = self.pass.take();
        let is_new = running.is_none();
        let Some((mut stage, stores)) = running.or_else(|| self.begin_pass(ctx, before_pass))
        else {
            return;
        };
        let is_large = stores.by_id.len() > STORES_AT_ONCE;
        let mut yields = is_new && is_large;
        while !yields {
            let before = discriminant(&stage);
            let Some(next) = self.run_stage(ctx, &stores, stage) else {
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
        before_pass: impl FnOnce(&mut Context<'_>, &Ledger),
    ) -> Option<(Stage, Stores)> {
        let is_due = ctx.now.moment >= self.next_pass;
        if !self.controller.take_room() && !is_due {
            return None;
        }
        before_pass(ctx, self.ledger());
        self.controller.tick(ctx);
        self.refresh(ctx);
        self.projection.invalidate_totals();
        let stores = current_stores(ctx);
        if !is_due {
            return Some((Stage::Choose, stores));
        }
        self.next_pass = ctx.now.moment.after(ctx.config.schedule.interval);
        Some((Stage::Watch, stores))
    }

    /// Runs as much of a stage as fits into a step, and returns the next stage.
    fn run_stage(&mut self, ctx: &mut Context<'_>, stores: &Stores, stage: Stage) -> Option<Stage> {
        Some(match stage {
            Stage::Watch => {
                self.patrol
                    .watch_stores(ctx, self.projection.ledger(), stores);
                self.split_at_rules(ctx, stores);
                Stage::Changed(LOOKS_MAX)
            }
            Stage::Changed(left) => {
                self.patrol.enqueue_changed(self.projection.ledger());
                if left > NOTES_MAX && self.patrol.has_changed_stores() {
                    return Some(Stage::Changed(left - NOTES_MAX));
                }
                Stage::Turn(self.ledger().len().div_ceil(ROUNDS).min(TURN_MAX))
            }
            Stage::Turn(left) => {
                let count = left.min(NOTES_MAX);
                let regions = self.patrol.rotate(self.projection.ledger(), count);
                self.merges.enqueue(&regions);
                match left.saturating_sub(NOTES_MAX) {
                    0 => Stage::Choose,
                    left => Stage::Turn(left),
                }
            }
            Stage::Choose if ctx.config.schedule.check_replicas => {
                self.preempt(ctx, stores);
                let view = self
                    .projection
                    .view(ctx, self.controller.operators(), stores);
                Stage::Mend(self.patrol.select(&view))
            }
            Stage::Choose => Stage::Mend(VecDeque::new()),
            Stage::Mend(mut queue) => {
                self.repair(ctx, stores, &mut queue);
                match queue.is_empty() {
                    true => Stage::Merge(self.merges.select()),
                    false => Stage::Mend(queue),
                }
            }
            Stage::Merge(mut queue) => {
                self.merge(ctx, stores, &mut queue);
                match queue.is_empty() {
                    true => Stage::Sum,
                    false => Stage::Merge(queue),
                }
            }
            Stage::Sum => {
                let operators = self.controller.operators();
                self.projection.recompute_totals(ctx, operators, stores);
                Stage::EvenOut
            }
            Stage::EvenOut => {
                self.balance(ctx, stores);
                self.split_hot_region(ctx, stores);
                return None;
            }
        })
    }

    /// Requests splits at the boundaries of placement rules.
    fn split_at_rules(&mut self, ctx: &Context<'_>, stores: &Stores) {
        let map = ctx.cluster.regions();
        let mut missing: BTreeMap<RegionId, Vec<Bytes>> = BTreeMap::new();
        for border in stores.rules.borders() {
            let region = map
                .by_key(border)
                .filter(|region| region.start_key != *border);
            if let Some(region) = region {
                let keys = missing.entry(RegionId(region.id)).or_default();
                keys.push(border.clone());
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
        let hinder = running.filter(|operator| hinders(&view, operator));
        let hinder: Vec<_> = hinder.map(|operator| operator.region).collect();
        if !hinder.is_empty() {
            self.projection.invalidate_totals();
        }
        for region in hinder {
            self.controller.cancel(region);
        }
    }

    /// Starts repairs for the next regions in the queue.
    fn repair(&mut self, ctx: &mut Context<'_>, stores: &Stores, queue: &mut VecDeque<RegionId>) {
        let next = queue.drain(..queue.len().min(STEP));
        let mut next = next.collect::<Vec<_>>().into_iter();
        for _ in 0..WISHES_MAX {
            let new_id = self.next_id(ctx);
            let view = self
                .projection
                .view(ctx, self.controller.operators(), stores);
            let Some(wish) = next.find_map(|id| self.patrol.check(&view, id, new_id)) else {
                break;
            };
            self.start(ctx, wish);
        }
    }

    /// Starts merges for the next regions in the queue.
    fn merge(&mut self, ctx: &mut Context<'_>, stores: &Stores, queue: &mut VecDeque<RegionId>) {
        let mut next = queue.drain(..queue.len().min(STEP));
        let Some(split_size) = self.merges.prepare(ctx, stores) else {
            return;
        };
        loop {
            let view = self
                .projection
                .view(ctx, self.controller.operators(), stores);
            let Some(mut wish) = self.merges.next_merge(ctx, &view, &mut next, split_size) else {
                return;
            };
            let new = wish.steps.iter().filter(|step| step.is_first_of_new());
            let new = new.count() as u64;
            match ctx.ids.take(new) {
                Some(ids) => assign_peer_ids(&mut wish.steps, ids),
                None => return ctx.raise_ids(new),
            }
            self.start(ctx, wish);
        }
    }

    /// Starts balancing operators until no move is worthwhile.
    fn balance(&mut self, ctx: &mut Context<'_>, stores: &Stores) {
        let mut search = std::mem::take(&mut self.search);
        search.begin();
        loop {
            let new_id = self.next_id(ctx);
            let view = self
                .projection
                .view(ctx, self.controller.operators(), stores);
            let leaders = ctx
                .config
                .schedule
                .balance_leaders
                .then(|| balance::leaders(&view, &mut search));
            let wish = leaders.flatten().or_else(|| {
                let data = ctx.config.schedule.balance_data;
                data.then(|| balance::data(&view, &mut search, new_id))
                    .flatten()
            });
            let wish = wish.or_else(|| {
                let load = ctx.config.schedule.balance_load;
                load.then(|| hot_leader::load(&view, new_id)).flatten()
            });
            if !wish.is_some_and(|wish| self.start(ctx, wish)) {
                break;
            }
        }
        self.search = search;
    }

    fn split_hot_region(&mut self, ctx: &Context<'_>, stores: &Stores) {
        self.hot_splits.prune(ctx.cluster.regions(), ctx.now.moment);
        if !ctx.config.schedule.balance_load {
            return;
        }
        let view = self
            .projection
            .view(ctx, self.controller.operators(), stores);
        if let Some(region) = self.hot_splits.select(&view, ctx.now.moment) {
            self.controller.request_split(ctx, &region, Vec::new());
        }
    }

    /// Returns the id for the next new peer, or `None` while more ids are being reserved.
    fn next_id(&self, ctx: &mut Context<'_>) -> Option<u64> {
        let next = ctx.ids.next();
        if next.is_none() && !self.ledger().is_empty() {
            ctx.raise_ids(IDS);
        }
        next
    }

    /// Starts an operator and adds it to the projected load.
    fn start(&mut self, ctx: &mut Context<'_>, wish: Operator) -> bool {
        if ctx.cluster.regions().by_id(wish.region).is_none() {
            return false;
        }
        // A merge has already allocated its ids.
        let uses_id = wish.makes().is_some() && wish.target().is_none();
        let started = match uses_id {
            true => self.controller.start_with_next_id(ctx, wish),
            false => self.controller.start(ctx, wish),
        };
        if started {
            self.refresh(ctx);
        }
        started
    }
}
