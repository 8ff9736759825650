//! The loop of the schedulers: mends regions, then evens the cluster out.
//!
//! *Place*: [`super::leadership`] calls it at every tick; [`super::heartbeat`], [`super::apply`] and the operators say which
//! regions changed.
//!
//! *Life of a round* (every `schedule.interval`, and when an operator has ended):
//! 1. Regions that changed are counted anew, and are to be looked at; so are those of a store that changed, and a part of
//!    all ([`TURN_MAX`] at most), so that each has its turn within a minute, or in a large cluster within several.
//! 2. What can be mended is, the most endangered first.
//! 3. Small neighbours become one.
//! 4. Leaders and data move, one wish after the other, as long as a move pays.
//! 5. A region that has too much to do for one store is to be cut by its leader.
//!
//! *Limits*: [`LOOKS_MAX`] looks of each kind a round, which goes in steps ([`Member::goes_on`]): callers are answered between them.
//!
//! *Next stop*: [`crate::schedule`].

use super::leadership::Office;
use super::order::name;
use super::part::Parted;
use super::{Leadership, Member};
use crate::cluster::Cluster;
use crate::config::ScheduleConfig;
use crate::planted::{self, Planted};
use crate::reports::Condition;
use crate::schedule::balance::{self, Search};
use crate::schedule::hinder::hinders;
use crate::schedule::ledger::{Footprint, Ledger, around};
use crate::schedule::merge::{self, Amount, Apart};
use crate::schedule::operator::Operator;
use crate::schedule::relieve;
use crate::schedule::replica_checker::{Finding, check, lost_replicas};
use crate::schedule::{Known, StoreView, Stores, Sums, View};
use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::discriminant;
use std::sync::Arc;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::time::{Moment, Now};

/// Regions that are looked at in one round to see whether they need mending, and likewise whether they are to be merged.
const LOOKS_MAX: usize = 4096;
/// Of these, those whose turn it is: so few that what has changed does not have to wait for them.
const TURN_MAX: usize = LOOKS_MAX / 2;
/// How many of them in one step: who asks something waits until it ends.
const STEP: usize = 16;
/// Regions that are counted in one step: more than can be heard of between two, so that it ends.
const COUNTS_MAX: usize = 64;
/// Regions that are noted in one step to be looked at.
const NOTES_MAX: usize = 128;
/// With more stores than these, each stage of a round takes a step of its own.
const STORES_AT_ONCE: usize = 128;
/// Repairs that begin in one step.
const WISHES_MAX: usize = 64;
/// Rounds within which every region has its turn.
const ROUNDS: usize = 60;
/// Ids that are asked for when there are none left for new peers.
const IDS: u64 = 64;

/// What the schedulers remember from round to round.
#[derive(Debug, Default)]
pub(super) struct Scheduling {
    pub(super) ledger: Ledger,
    /// Regions that cannot be mended, and why.
    pub(super) stuck: BTreeMap<RegionId, String>,
    /// Stores that leave: since when, and what data they had then.
    pub(super) leaving: BTreeMap<StoreId, (Moment, f64)>,
    search: Search,
    /// Regions that may need mending.
    to_check: BTreeSet<RegionId>,
    /// The last of them that was looked at.
    looked: RegionId,
    /// Regions that may be small enough to be merged.
    to_merge: BTreeSet<RegionId>,
    /// The last of them that was looked at.
    merged: RegionId,
    /// Where stores cut regions.
    pub(super) limits: BTreeMap<StoreId, Amount>,
    /// Regions that were cut, and when.
    cut: BTreeMap<RegionId, Moment>,
    /// When those were forgotten last that were cut long ago.
    forgotten: Moment,
    /// Regions that were to be cut because they have too much to do.
    pub(super) parted: Parted,
    /// The round that is under way, and the stores as they were when it began.
    under_way: Option<(Stage, Stores)>,
    /// Whether the next step comes as soon as nobody waits.
    goes_on: bool,
    /// Since when cuts are noted.
    since: Moment,
    /// How stores were in the last round, and whether they had room.
    seen: BTreeMap<StoreId, (Condition, bool)>,
    /// Stores that changed, and the last of their regions that is to be looked at for it.
    changed: BTreeMap<StoreId, RegionId>,
    /// Regions whose data on a store was damaged in the last round.
    damaged: BTreeMap<StoreId, Vec<RegionId>>,
    /// What was summed up for this round, since an operator began or ended.
    sums: OnceCell<Arc<Sums>>,
    /// The last region that had its turn.
    turn: RegionId,
    next: Moment,
}

/// What a round does next.
#[derive(Debug)]
enum Stage {
    /// Sees which stores have changed.
    Watch,
    /// Notes so many more of their regions.
    Changed(usize),
    /// Gives so many more regions their turn.
    Turn(usize),
    /// Chooses what may need mending.
    Choose,
    /// Mends these, the most endangered first.
    Mend(VecDeque<RegionId>),
    /// Merges these.
    Merge(VecDeque<RegionId>),
    /// Sums the stores up anew: moves are weighed by how things are, not by how they were when the round began.
    Sum,
    /// Moves and cuts.
    EvenOut,
}

impl Scheduling {
    /// Nothing is counted yet: the first round begins with all regions.
    pub(super) fn new(cluster: &Cluster, next: Moment) -> Self {
        let mut scheduling = Self {
            next,
            since: next,
            ..Self::default()
        };
        scheduling.ledger.touch_all(cluster.regions().ids());
        scheduling
    }

    /// The map has changed at these regions.
    pub(super) fn replaced(&mut self, cluster: &Cluster, regions: &[RegionId], now: Moment) {
        let all_exist = regions
            .iter()
            .all(|id| cluster.regions().by_id(*id).is_some());
        if regions.len() > 1 && all_exist {
            self.cut.extend(regions.iter().map(|id| (*id, now)));
        }
    }

    /// Regions of stores that changed are to be looked at, [`NOTES_MAX`] at once: to a new leader all stores change.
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

    /// So many regions have their turn.
    fn take_turns(&mut self, count: usize) {
        let turn: Vec<_> = self.ledger.after(self.turn).take(count).collect();
        self.turn = turn.last().copied().unwrap_or_default();
        self.to_merge.extend(&turn);
        self.to_check.extend(turn);
    }

    /// Regions that a round looks at, which may be merged. What cannot be merged now has its turn again.
    fn choose_merges(&mut self) -> VecDeque<RegionId> {
        let looks = around(&self.to_merge, self.merged).take(LOOKS_MAX);
        let looks: BTreeSet<_> = looks.collect();
        self.merged = looks.last().copied().unwrap_or_default();
        for id in &looks {
            self.to_merge.remove(id);
        }
        looks.into_iter().collect()
    }

    /// Where the first store cuts a region; none while one of them has not told.
    fn limits(&self, stores: &Stores) -> Option<Amount> {
        let living = stores.by_id.iter().filter(|(_, store)| !store.is_lost());
        let limits = living.map(|(id, _)| self.limits.get(id).copied());
        limits.reduce(|one, other| Some(one?.min(other?))).flatten()
    }
}

impl Member {
    /// Has the schedulers look at the next tick.
    pub(super) fn schedule_soon(&mut self, now: Now) {
        if let Leadership::Leader(office) = &mut self.leadership {
            office.scheduling.next = now.moment;
        }
    }

    /// Whether the schedulers have more to do: [`Input::GoOn`](super::Input::GoOn) as soon as nobody waits; else they go on with
    /// the next tick.
    pub fn goes_on(&self) -> bool {
        let Leadership::Leader(office) = &self.leadership else {
            return false;
        };
        office.scheduling.goes_on
    }

    /// A step of a round, if it is time for one. Where there are few regions, a round has one.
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

    /// A round, if it is time for one.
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

    /// Where the ledger differs from a new count, for the simulation.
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

/// What stays the same during a round.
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
    /// Does a stage, or as much of it as fits into a step; what comes then.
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

    /// Counts the regions anew that changed.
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

    /// The stores as schedulers see them.
    pub(super) fn stores(&self, cluster: &Cluster, config: &ScheduleConfig, now: Moment) -> Stores {
        let rules = cluster.rules().values();
        Stores::of(cluster.stores(), rules, &self.reports, config, now)
    }

    /// All that decisions are made by.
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

    /// What a round goes by.
    pub(super) fn view<'a>(&'a self, round: &Round<'a>) -> View<'a> {
        let known = self.known(round.cluster, round.stores, round.config);
        let sums = &self.scheduling.sums;
        let sums = sums.get_or_init(|| Arc::new(Sums::of(&known)));
        View::with(known, sums.clone())
    }

    /// Regions of stores that changed are to be looked at.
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
            // At first all regions are looked at anyway.
            if before.is_some_and(|(condition, _)| condition != store.condition) {
                scheduling.changed.insert(*id, RegionId(0));
            }
            if before != Some(seen) {
                // It may be the place that they lacked.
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

    /// Regions are mended before anything else is done with them.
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

    /// Regions that a round looks at, which may need mending, the most endangered first.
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

    /// Begins what mends the next regions.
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

    /// The next region of the queue that can be mended.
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

    /// Begins merges of the next regions, if they are wanted.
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

    /// The next region that should become part of a neighbour.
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

    /// Begins what evens the cluster out.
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
                load.then(|| relieve::load(&view, new_id)).flatten()
            });
            if !wish.is_some_and(|wish| self.begin(wish, round)) {
                break;
            }
        }
        self.scheduling.search = search;
    }

    /// The id that the next new peer gets; none while more ids are on their way.
    fn next_id(&mut self) -> Option<u64> {
        let next = self.ids.next();
        if next.is_none() && !self.scheduling.ledger.is_empty() {
            self.raise_ids(IDS);
        }
        next
    }

    /// Gives a region its operator, and counts it.
    fn begin(&mut self, wish: Operator, round: &Round<'_>) -> bool {
        let region = round.cluster.regions().by_id(wish.region);
        let Some(region) = region else {
            return false;
        };
        // Merges have taken theirs.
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
