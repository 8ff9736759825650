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

use super::leadership::Office;
use super::order::name;
use super::part::Parted;
use super::{Leadership, Member};
use crate::cluster::Cluster;
use crate::cluster::reports::Condition;
use crate::config::ScheduleConfig;
use crate::planted::{self, Planted};
use crate::schedule::balance::hot_leader;
use crate::schedule::balance::{self, Search};
use crate::schedule::checker::merge::{self, Amount, Apart};
use crate::schedule::checker::preempt::hinders;
use crate::schedule::checker::replica::{Finding, check, lost_replicas};
use crate::schedule::operator::Operator;
use crate::schedule::projected_load::{Footprint, Ledger, around};
use crate::schedule::{Known, StoreView, Stores, Sums, View};
use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::discriminant;
use std::sync::Arc;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::time::{Moment, Now};

/// The limit on replica checks per pass, and separately on merge checks.
const LOOKS_MAX: usize = 4096;
/// The part of that limit available to the patrol, so that changed regions do not wait behind it.
const TURN_MAX: usize = LOOKS_MAX / 2;
/// The number of regions checked per step. Requests wait until a step ends.
const STEP: usize = 16;
/// The number of regions projected per step. It exceeds the heartbeats between two steps, so the
/// backlog drains.
const COUNTS_MAX: usize = 64;
/// The number of regions queued per step.
const NOTES_MAX: usize = 128;
/// With more stores than this, every stage takes its own step.
const STORES_AT_ONCE: usize = 128;
/// The limit on repairs started per step.
const WISHES_MAX: usize = 64;
/// The number of passes in which the patrol visits every region.
const ROUNDS: usize = 60;
/// The number of ids to request when none is left for a new peer.
const IDS: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct Scheduling {
    pub(super) ledger: Ledger,
    pub(super) stuck: BTreeMap<RegionId, String>,
    pub(super) leaving: BTreeMap<StoreId, (Moment, f64)>,
    search: Search,
    to_check: BTreeSet<RegionId>,
    looked: RegionId,
    to_merge: BTreeSet<RegionId>,
    merged: RegionId,
    pub(super) limits: BTreeMap<StoreId, Amount>,
    cut: BTreeMap<RegionId, Moment>,
    forgotten: Moment,
    pub(super) parted: Parted,
    under_way: Option<(Stage, Stores)>,
    goes_on: bool,
    since: Moment,
    seen: BTreeMap<StoreId, (Condition, bool)>,
    changed: BTreeMap<StoreId, RegionId>,
    damaged: BTreeMap<StoreId, Vec<RegionId>>,
    sums: OnceCell<Arc<Sums>>,
    turn: RegionId,
    next: Moment,
}

/// The next stage of a pass.
#[derive(Debug)]
enum Stage {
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

impl Scheduling {
    pub(super) fn new(cluster: &Cluster, next: Moment) -> Self {
        let mut scheduling = Self {
            next,
            since: next,
            ..Self::default()
        };
        scheduling.ledger.touch_all(cluster.regions().ids());
        scheduling
    }

    /// Records the time of a map change that is a split.
    pub(super) fn replaced(&mut self, cluster: &Cluster, regions: &[RegionId], now: Moment) {
        let all_exist = regions
            .iter()
            .all(|id| cluster.regions().by_id(*id).is_some());
        if regions.len() > 1 && all_exist {
            self.cut.extend(regions.iter().map(|id| (*id, now)));
        }
    }

    /// Queues the regions of changed stores, [`NOTES_MAX`] at a time, because a new leader may see
    /// all stores change.
    fn look_at_changed(&mut self) {
        let mut left = NOTES_MAX;
        while let Some((store, last)) = self.changed.pop_first() {
            let regions = &self.ledger.account(store).regions;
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

    fn take_turns(&mut self, count: usize) {
        let turn: Vec<_> = self.ledger.after(self.turn).take(count).collect();
        self.turn = turn.last().copied().unwrap_or_default();
        self.to_merge.extend(&turn);
        self.to_check.extend(turn);
    }

    /// Takes the merge candidates for one pass. The patrol queues again those that cannot merge
    /// now.
    fn choose_merges(&mut self) -> VecDeque<RegionId> {
        let looks = around(&self.to_merge, self.merged).take(LOOKS_MAX);
        let looks: BTreeSet<_> = looks.collect();
        self.merged = looks.last().copied().unwrap_or_default();
        for id in &looks {
            self.to_merge.remove(id);
        }
        looks.into_iter().collect()
    }

    /// Returns the smallest split size among the live stores, or `None` until all have reported
    /// one.
    fn limits(&self, stores: &Stores) -> Option<Amount> {
        let living = stores.by_id.iter().filter(|(_, store)| !store.is_lost());
        let limits = living.map(|(id, _)| self.limits.get(id).copied());
        limits.reduce(|one, other| Some(one?.min(other?))).flatten()
    }
}

impl Member {
    pub(super) fn schedule_soon(&mut self, now: Now) {
        if let Leadership::Leader(office) = &mut self.leadership {
            office.scheduling.next = now.moment;
        }
    }

    pub fn goes_on(&self) -> bool {
        let Leadership::Leader(office) = &self.leadership else {
            return false;
        };
        office.scheduling.goes_on
    }

    pub(super) fn schedule(&mut self, now: Now) {
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        office.count_some(&self.cluster, COUNTS_MAX);
        office.scheduling.goes_on = !office.scheduling.ledger.is_fresh();
        if office.scheduling.goes_on {
            return;
        }
        let under_way = office.scheduling.under_way.take();
        let begins = under_way.is_none();
        let Some((mut stage, stores)) = under_way.or_else(|| self.begin_round(now)) else {
            return;
        };
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        let round = Round::new(&self.cluster, &stores, &self.config.schedule, now);
        let is_large = stores.by_id.len() > STORES_AT_ONCE;
        let mut pauses = begins && is_large;
        while !pauses {
            let before = discriminant(&stage);
            let Some(next) = office.go_on(stage, &round) else {
                return;
            };
            pauses = is_large || discriminant(&next) == before;
            stage = next;
        }
        office.scheduling.goes_on = true;
        office.scheduling.under_way = Some((stage, stores));
    }

    fn begin_round(&mut self, now: Now) -> Option<(Stage, Stores)> {
        let office = self.office()?;
        let is_turn = now.moment >= office.scheduling.next;
        if !office.operators.take_room() && !is_turn {
            return None;
        }
        self.bury_empty_store();
        let Leadership::Leader(office) = &mut self.leadership else {
            return None;
        };
        let config = &self.config.schedule;
        office.operators.expire(config, now.moment);
        for region in office.operators.to_ask_again(now.moment) {
            if let Some(region) = self.cluster.regions().by_id(region) {
                office.push(region, &self.cluster, now.moment);
            }
        }
        office.count(&self.cluster);
        office.scheduling.sums.take();
        let stores = office.stores(&self.cluster, config, now.moment);
        if !is_turn {
            return Some((Stage::Choose, stores));
        }
        office.scheduling.next = now.moment.after(config.interval);
        Some((Stage::Watch, stores))
    }

    pub fn miscounted(&self) -> Option<String> {
        let Leadership::Leader(office) = &self.leadership else {
            return None;
        };
        let mut present = office.scheduling.ledger.clone();
        for id in office.operators.changed() {
            present.touch(*id);
        }
        let mut fresh = Scheduling::new(&self.cluster, Moment(0)).ledger;
        for ledger in [&mut present, &mut fresh] {
            ledger.refresh(usize::MAX, |id| office.footprint(id, &self.cluster));
        }
        present.difference(&fresh)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) stores: &'a Stores,
    pub(super) config: &'a ScheduleConfig,
    pub(super) now: Moment,
    wall_ms: u64,
}

impl<'a> Round<'a> {
    fn new(cluster: &'a Cluster, stores: &'a Stores, config: &'a ScheduleConfig, now: Now) -> Self {
        Self {
            cluster,
            stores,
            config,
            now: now.moment,
            wall_ms: now.wall_ms,
        }
    }
}

impl Office {
    /// Runs as much of a stage as fits into a step, and returns the next stage.
    fn go_on(&mut self, stage: Stage, round: &Round<'_>) -> Option<Stage> {
        Some(match stage {
            Stage::Watch => {
                self.watch(round.stores, round.now);
                self.cut_at_rules(round);
                Stage::Changed(LOOKS_MAX)
            }
            Stage::Changed(left) => {
                self.scheduling.look_at_changed();
                if left > NOTES_MAX && !self.scheduling.changed.is_empty() {
                    return Some(Stage::Changed(left - NOTES_MAX));
                }
                Stage::Turn(self.scheduling.ledger.len().div_ceil(ROUNDS).min(TURN_MAX))
            }
            Stage::Turn(left) => {
                self.scheduling.take_turns(left.min(NOTES_MAX));
                match left.saturating_sub(NOTES_MAX) {
                    0 => Stage::Choose,
                    left => Stage::Turn(left),
                }
            }
            Stage::Choose if round.config.check_replicas => {
                self.give_way(round);
                Stage::Mend(self.choose_repairs(round))
            }
            Stage::Choose => Stage::Mend(VecDeque::new()),
            Stage::Mend(mut queue) => {
                self.mend(&mut queue, round);
                match queue.is_empty() {
                    true => Stage::Merge(self.scheduling.choose_merges()),
                    false => Stage::Mend(queue),
                }
            }
            Stage::Merge(mut queue) => {
                self.merge(&mut queue, round);
                match queue.is_empty() {
                    true => Stage::Sum,
                    false => Stage::Merge(queue),
                }
            }
            Stage::Sum => {
                let known = self.known(round.cluster, round.stores, round.config);
                self.scheduling.sums = Arc::new(Sums::of(&known)).into();
                Stage::EvenOut
            }
            Stage::EvenOut => {
                self.even_out(round);
                self.part(round);
                return None;
            }
        })
    }

    fn footprint(&self, id: RegionId, cluster: &Cluster) -> Option<Footprint> {
        let noted = cluster.leader_hint(id).and_then(|hint| hint.peer);
        let noted = noted.map(|peer| StoreId(peer.store_id));
        let (lead, operator) = (self.reports.lead(id), self.operators.of(id));
        let region = cluster.regions().by_id(id)?;
        Some(Footprint::of(region, lead, noted, operator))
    }

    /// Updates the projection of all changed regions.
    pub(super) fn count(&mut self, cluster: &Cluster) {
        self.count_some(cluster, usize::MAX);
    }

    fn count_some(&mut self, cluster: &Cluster, most: usize) {
        let mut ledger = std::mem::take(&mut self.scheduling.ledger);
        let changed = self.operators.take_changed();
        if !changed.is_empty() {
            self.scheduling.sums.take();
        }
        for id in changed {
            if !planted::is(Planted::MovesUncounted) {
                ledger.touch(id);
            }
        }
        let counted = ledger.refresh(most, |id| self.footprint(id, cluster));
        self.scheduling.ledger = ledger;
        self.scheduling.to_merge.extend(&counted);
        self.scheduling.to_check.extend(counted);
    }

    pub(super) fn stores(&self, cluster: &Cluster, config: &ScheduleConfig, now: Moment) -> Stores {
        let rules = cluster.rules().values();
        Stores::of(cluster.stores(), rules, &self.reports, config, now)
    }

    pub(super) fn known<'a>(
        &'a self,
        cluster: &'a Cluster,
        stores: &'a Stores,
        config: &'a ScheduleConfig,
    ) -> Known<'a> {
        Known {
            map: cluster.regions(),
            reports: &self.reports,
            ledger: &self.scheduling.ledger,
            operators: &self.operators,
            stores,
            config,
        }
    }

    /// Returns the view for the current pass, with cached totals.
    pub(super) fn view<'a>(&'a self, round: &Round<'a>) -> View<'a> {
        let known = self.known(round.cluster, round.stores, round.config);
        let sums = &self.scheduling.sums;
        let sums = sums.get_or_init(|| Arc::new(Sums::of(&known)));
        View::with(known, sums.clone())
    }

    /// Detects store changes and queues the affected regions.
    fn watch(&mut self, stores: &Stores, now: Moment) {
        let scheduling = &mut self.scheduling;
        for (id, store) in &stores.by_id {
            let damaged = self.reports.damaged_on(*id);
            if scheduling.damaged.get(id) != Some(&damaged) {
                scheduling.to_check.extend(&damaged);
                scheduling.damaged.insert(*id, damaged);
            }
            let seen = (store.condition, store.room > 0);
            let before = scheduling.seen.insert(*id, seen);
            // A new leader checks all regions anyway.
            if before.is_some_and(|(condition, _)| condition != store.condition) {
                scheduling.changed.insert(*id, RegionId(0));
            }
            if before != Some(seen) {
                // This store may be the target that stuck regions need.
                scheduling.to_check.extend(scheduling.stuck.keys());
            }
            let leaves = store.condition.leaves();
            match scheduling.leaving.contains_key(id) {
                false if leaves => {
                    let data = scheduling.ledger.data(*id);
                    scheduling.leaving.insert(*id, (now, data));
                }
                true if !leaves => drop(scheduling.leaving.remove(id)),
                _ => {}
            }
        }
    }

    /// Cancels the operators that block a repair.
    fn give_way(&mut self, round: &Round<'_>) {
        let view = self.view(round);
        let running = self.operators.running();
        let hinder = running.filter(|operator| hinders(&view, operator));
        let hinder: Vec<_> = hinder.map(|operator| operator.region).collect();
        if !hinder.is_empty() {
            self.scheduling.sums.take();
        }
        for region in hinder {
            self.operators.cancel(region);
        }
    }

    fn choose_repairs(&mut self, round: &Round<'_>) -> VecDeque<RegionId> {
        let view = self.view(round);
        let some_are_lost = round.stores.by_id.values().any(StoreView::is_lost);
        let lost = |id| match some_are_lost {
            true => lost_replicas(&view, id),
            false => 0,
        };
        let queue = around(&self.scheduling.to_check, self.scheduling.looked).take(LOOKS_MAX);
        let mut queue: Vec<_> = queue.map(|id| (Reverse(lost(id)), id)).collect();
        self.scheduling.looked = queue.last().map_or(RegionId(0), |(_, id)| *id);
        queue.sort_unstable();
        queue.into_iter().map(|(_, id)| id).collect()
    }

    /// Starts repairs for the next regions in the queue.
    fn mend(&mut self, queue: &mut VecDeque<RegionId>, round: &Round<'_>) {
        let next = queue.drain(..queue.len().min(STEP));
        let mut next = next.collect::<Vec<_>>().into_iter();
        for _ in 0..WISHES_MAX {
            let Some(wish) = self.next_repair(&mut next, round) else {
                break;
            };
            self.begin(wish, round);
        }
    }

    /// Checks queued regions until one yields an operator.
    fn next_repair(
        &mut self,
        queue: &mut impl Iterator<Item = RegionId>,
        round: &Round<'_>,
    ) -> Option<Operator> {
        let new_id = self.next_id();
        let view = self.view(round);
        let mut looked = Vec::new();
        for id in queue {
            let finding = check(&view, id, new_id);
            let ends = matches!(finding, Finding::Wish(_));
            looked.push((id, finding));
            if ends {
                break;
            }
        }
        let (mut wish, scheduling) = (None, &mut self.scheduling);
        for (id, finding) in looked {
            if finding != Finding::Waits {
                scheduling.to_check.remove(&id);
                scheduling.stuck.remove(&id);
            }
            match finding {
                Finding::Fine | Finding::Waits => {}
                Finding::Stuck(reason) => drop(scheduling.stuck.insert(id, reason)),
                Finding::Wish(found) => wish = Some(found),
            }
        }
        wish
    }

    fn merge(&mut self, queue: &mut VecDeque<RegionId>, round: &Round<'_>) {
        let (pause, scheduling) = (round.config.merge_pause, &mut self.scheduling);
        if round.now.since(scheduling.forgotten) >= pause / 8 {
            scheduling.forgotten = round.now;
            scheduling.cut.retain(|_, at| round.now.since(*at) < pause);
        }
        let looks = queue.drain(..queue.len().min(STEP));
        let looks: Vec<_> = looks.collect();
        let Some(limits) = scheduling.limits(round.stores) else {
            return;
        };
        if !round.config.merge_regions || round.now.since(scheduling.since) < pause {
            return;
        }
        let mut looks = looks.into_iter();
        while let Some(mut wish) = self.next_merge(&mut looks, limits, round) {
            let new = wish.steps.iter().filter(|step| step.is_first_of_new());
            let new = new.count() as u64;
            match self.ids.take(new) {
                Some(ids) => name(&mut wish.steps, ids),
                None => return self.raise_ids(new),
            }
            self.begin(wish, round);
        }
    }

    fn next_merge(
        &self,
        looks: &mut impl Iterator<Item = RegionId>,
        limits: Amount,
        round: &Round<'_>,
    ) -> Option<Operator> {
        let cut = &self.scheduling.cut;
        let apart = Apart {
            limits,
            stays: &|id| {
                let at = cut.get(&id);
                at.is_some_and(|at| round.now.since(*at) < round.config.merge_pause)
            },
            begins: &|id| round.cluster.kept_until_ms(id) > round.wall_ms,
        };
        let view = self.view(round);
        looks.find_map(|id| merge::wish(&view, id, apart))
    }

    /// Starts balancing operators until no move is worthwhile.
    fn even_out(&mut self, round: &Round<'_>) {
        let mut search = std::mem::take(&mut self.scheduling.search);
        search.begin();
        loop {
            let new_id = self.next_id();
            let view = self.view(round);
            let leaders = round
                .config
                .balance_leaders
                .then(|| balance::leaders(&view, &mut search));
            let wish = leaders.flatten().or_else(|| {
                let data = round.config.balance_data;
                data.then(|| balance::data(&view, &mut search, new_id))
                    .flatten()
            });
            let wish = wish.or_else(|| {
                let load = round.config.balance_load;
                load.then(|| hot_leader::load(&view, new_id)).flatten()
            });
            if !wish.is_some_and(|wish| self.begin(wish, round)) {
                break;
            }
        }
        self.scheduling.search = search;
    }

    /// Returns the id for the next new peer, or `None` while more ids are being reserved.
    fn next_id(&mut self) -> Option<u64> {
        let next = self.ids.next();
        if next.is_none() && !self.scheduling.ledger.is_empty() {
            self.raise_ids(IDS);
        }
        next
    }

    /// Starts an operator and adds it to the projected load.
    fn begin(&mut self, wish: Operator, round: &Round<'_>) -> bool {
        let region = round.cluster.regions().by_id(wish.region);
        let Some(region) = region else {
            return false;
        };
        // A merge has already allocated its ids.
        let uses_id = wish.makes().is_some() && wish.target().is_none();
        let begins = self.operators.add(wish, round.now);
        if begins {
            if uses_id {
                self.ids.take(1);
            }
            self.push(region, round.cluster, round.now);
            self.count(round.cluster);
        }
        begins
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_regions_of_stores_that_changed_have_their_turn() {
        const REGIONS: usize = 3 * NOTES_MAX;
        let mut scheduling = Scheduling::default();
        let ids = (1..=REGIONS as u64).map(RegionId);
        scheduling.ledger.touch_all(ids.clone());
        scheduling.ledger.refresh(REGIONS, |id| {
            let peer = yadkv_proto::metapb::Peer {
                store_id: 1 + id.0 % 2,
                ..Default::default()
            };
            let region = yadkv_proto::metapb::Region {
                peers: vec![peer],
                ..Default::default()
            };
            Some(Footprint::of(&region, None, None, None))
        });
        scheduling.changed = [1, 2].map(|store| (StoreId(store), RegionId(0))).into();
        for step in 1..=3 {
            scheduling.look_at_changed();
            assert_eq!(scheduling.to_check.len(), step * NOTES_MAX);
        }
        scheduling.look_at_changed();
        assert!(scheduling.to_check.iter().copied().eq(ids));
        assert!(scheduling.changed.is_empty());
    }
}
