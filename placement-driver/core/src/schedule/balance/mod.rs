//! Balances leaders and data across stores, using only moves whose gain exceeds their cost.
//! [`hot_leader`] balances load.
//!
//! The search starts at the fullest store, with nearly full disks first. For each of its healthy
//! regions it finds the emptiest eligible target, and the move with the best ratio of gain to cost
//! becomes an operator. The scheduler adds that operator to the projected load and repeats until no
//! move is worthwhile. [`super::explain`] calls the same functions, so explanations match decisions.
//!
//! A move never reduces the isolation of replicas, and a region of unknown size is never moved. A
//! pass examines at most [`LOOKS_MAX`] regions, and the next resumes where it stopped.

use super::operator::Operator;
use super::operator::step::learner;
use super::operator::step::{Step, replacement};
use super::projected_load::around;
use super::score::{Spread, Worth};
use super::{LOAD_COST, RegionView, StoreView, View};
use crate::cluster::reports::Condition;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};

/// The limit on regions per pass. A higher one delays requests; a lower one slows the balancing of
/// large clusters.
const LOOKS_MAX: usize = 20_000;

/// The reason why a store cannot receive a leader or a replica.
#[derive(Clone, Debug, PartialEq)]
pub enum Bar {
    /// The store is not Up.
    State(Condition),
    /// The store rejects writes or has an apply backlog.
    Busy,
    Slow,
    /// The store has recently reconnected or restarted.
    Settles,
    /// Its replica is lagging, down, corrupt or not a voter.
    Unfit,
    Has,
    Full,
    /// Too many regions have not reported yet.
    Unknown,
    /// The move would put replicas into the same failure domain.
    Near(String),
    /// This placement rule forbids the move.
    Rule(String),
    /// This store, the sender or the target, has reached its store limit.
    Budget(StoreId),
}

impl fmt::Display for Bar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State(condition) => write!(f, "it is {}", condition.name()),
            Self::Busy => write!(f, "it is busy"),
            Self::Slow => write!(f, "its disk is much slower than the others"),
            Self::Settles => write!(f, "it reconnected or restarted less than 30 s ago"),
            Self::Unfit => write!(f, "its replica is lagging, down or not a voter"),
            Self::Has => write!(f, "it already has a replica"),
            Self::Full => write!(f, "its disk has too little free space"),
            Self::Unknown => write!(
                f,
                "not all of its regions have reported their size and leader yet"
            ),
            Self::Near(shared) => write!(f, "{shared}"),
            Self::Rule(name) => write!(f, "rule {name} does not allow it"),
            Self::Budget(store) => write!(
                f,
                "store {} has reached its limit of concurrent operators",
                store.0
            ),
        }
    }
}

/// The progress of the search within a pass.
#[derive(Debug, Default)]
pub struct Search {
    left: usize,
    /// The stores that have no worthwhile leader transfer, and those that have no worthwhile
    /// replica move.
    done: [BTreeSet<StoreId>; 2],
    /// The cursors of stores with more regions than one pass examines.
    next: BTreeMap<StoreId, RegionId>,
}

const LEADERS: usize = 0;
const DATA: usize = 1;

impl Search {
    /// Starts a pass.
    pub fn begin(&mut self) {
        self.left = LOOKS_MAX;
        self.done = Default::default();
    }

    /// Returns a store's regions from its cursor on, up to the remaining budget of the pass.
    fn regions<'a>(
        &mut self,
        store: StoreId,
        regions: &'a BTreeSet<RegionId>,
    ) -> impl Iterator<Item = RegionId> + 'a {
        let from = self.next.remove(&store).unwrap_or_default();
        let count = regions.len().min(self.left);
        self.left -= count;
        let chosen = around(regions, from).take(count);
        if count < regions.len()
            && let Some(last) = chosen.clone().last()
        {
            self.next.insert(store, last);
        }
        chosen
    }
}

/// Returns the next worthwhile leader transfer.
pub fn leaders(view: &View<'_>, search: &mut Search) -> Option<Operator> {
    let (ledger, all) = (view.known.ledger, view.leaders.emptiest());
    let has_time = |store: StoreId| {
        let knows = ledger.account(store).knows_leaders();
        knows && view.traffic.takes_transfer(store, view.known.config)
    };
    let takes = |store: StoreId| view.store(store).is_some_and(StoreView::takes_leaders);
    let mut takers = all.iter().map(|(_, store)| *store);
    let emptiest = takers.find(|store| takes(*store) && has_time(*store))?;
    for (_, from) in all.iter().rev() {
        let count = view.leaders.worth(*from, emptiest, 1.0, 1.0);
        let pays = count.is_some_and(Worth::pays);
        if !pays || search.done[LEADERS].contains(from) || !has_time(*from) {
            continue;
        }
        let (mut best, mut ratio) = (None, 0.0);
        for id in search.regions(*from, &ledger.account(*from).led) {
            let Some(footprint) = ledger.region(id).filter(|_| !view.traffic.is_busy(id)) else {
                continue;
            };
            for to in &footprint.stores {
                let worth = transfer(view, id, *from, *to).filter(|worth| worth.beats(ratio));
                let Some(worth) = worth.filter(|_| takes(*to)) else {
                    continue;
                };
                let region = view.region(id).filter(|region| region.leader == *from);
                let fits = |region: &RegionView| transfer_bar(view, region, *to).is_none();
                if let Some(region) = region.filter(fits) {
                    (best, ratio) = (Some((region, *to)), worth.ratio());
                }
            }
            // No other region can have an emptier target.
            if best.as_ref().is_some_and(|(_, to)| *to == emptiest) {
                break;
            }
        }
        let found = best.and_then(|(region, to)| Some((region.heir(to)?, region)));
        let Some((to, region)) = found else {
            search.done[LEADERS].insert(*from);
            continue;
        };
        let reason = reason("leaders", &view.leaders, *from, StoreId(to.store_id));
        let steps = vec![Step::TransferLeader { from: *from, to }];
        let id = RegionId(region.region.id);
        return Some(Operator::new(id, &region.region, steps, reason));
    }
    None
}

/// Returns the next worthwhile replica move, provided that `new_id` has an id for the new peer.
pub fn data(view: &View<'_>, search: &mut Search, new_id: Option<u64>) -> Option<Operator> {
    let ledger = view.known.ledger;
    let all = view.data.emptiest();
    // Filter the stores once for all regions, so that a busy or balanced cluster is cheap to check.
    let cramped = |store: &StoreId| view.store(*store).is_some_and(|store| store.is_cramped);
    let urgent = all.iter().any(|(_, store)| cramped(store));
    let takes = |(_, store): &&(f64, StoreId)| may_take(view, *store, urgent);
    let takers: Vec<StoreId> = all.iter().filter(takes).map(|(_, store)| *store).collect();
    let emptiest = *takers.first()?;
    let (first, then): (Vec<&(f64, StoreId)>, Vec<_>) =
        all.iter().rev().partition(|one| cramped(&one.1));
    for (_, from) in first.into_iter().chain(then) {
        let account = ledger.account(*from);
        let may_pay = view.data.may_pay(*from, emptiest, ledger.mean_mass());
        if !may_pay || search.done[DATA].contains(from) || !account.knows_data() {
            continue;
        }
        let (mut best, mut ratio) = (None, 0.0);
        for id in search.regions(*from, &account.regions) {
            let found = best_taker(view, id, *from, &takers, ratio);
            if let Some((worth, found)) = found {
                (best, ratio) = (Some(found), worth.ratio());
            }
        }
        let Some(Copy { region, to, heir }) = best else {
            search.done[DATA].insert(*from);
            continue;
        };
        let (id, region) = (RegionId(region.region.id), region.region);
        let remove = region.peers.iter().find(|peer| peer.store_id == from.0)?;
        let heir = heir.map(|heir| (*from, heir));
        let steps = replacement(&region, *remove, learner(new_id?, to), heir);
        let reason = reason("data", &view.data, *from, to);
        let mut operator = Operator::new(id, &region, steps, reason);
        operator.bytes = ledger.region(id)?.bytes?;
        return Some(operator);
    }
    None
}

struct Copy {
    region: RegionView,
    to: StoreId,
    /// The next leader, if the leader's replica is the one that moves.
    heir: Option<Peer>,
}

/// Returns whether a store can currently receive any replica.
pub(super) fn may_take(view: &View<'_>, to: StoreId, urgent: bool) -> bool {
    let store = view.store(to);
    let takes = store.is_some_and(|store| store.takes_replicas() && !store.is_busy);
    let has_time = view.traffic.takes_copy(to, 0, urgent, view.known.config);
    takes && has_time && view.known.ledger.account(to).knows_data()
}

/// Returns the move to the emptiest eligible store, if it beats `ratio`. This runs for every region
/// of a store, so cheap checks come first.
fn best_taker(
    view: &View<'_>,
    id: RegionId,
    from: StoreId,
    takers: &[StoreId],
    ratio: f64,
) -> Option<(Worth, Copy)> {
    let (known, places) = (view.known, &view.known.stores.places);
    let footprint = known.ledger.region(id)?;
    let cramped = view.store(from)?.is_cramped;
    let sender_has_time = |leader: &StoreId| {
        let bytes = footprint.bytes.unwrap_or(0);
        view.traffic
            .takes_copy(*leader, bytes, cramped, known.config)
    };
    if view.traffic.is_busy(id) || !footprint.leader.iter().all(sender_has_time) {
        return None;
    }
    let present = places.crowding(&footprint.stores);
    let mut after = footprint.stores.clone();
    let place = after.iter().position(|store| *store == from)?;
    let mut region = None;
    for to in takers {
        // The remaining stores are fuller and score lower.
        copy_of_data(view, id, from, *to).filter(|worth| worth.beats(ratio))?;
        let worth = copy(view, id, from, *to).filter(|worth| worth.beats(ratio));
        after[place] = *to;
        let goes = !footprint.stores.contains(to) && places.crowding(&after) <= present;
        let Some(worth) = worth.filter(|_| goes) else {
            continue;
        };
        let region = match &region {
            Some(region) => region,
            None => region.insert(view.region(id).filter(|one| is_well(view, one))?),
        };
        if copy_bar(view, region, from, *to).is_some() {
            continue;
        }
        let heir = heir(view, region, from);
        let worth = match &heir {
            Some(heir) => copy_led(view, id, (from, StoreId(heir.store_id)), *to)?,
            None => worth,
        };
        let (region, to) = (region.clone(), *to);
        return worth
            .beats(ratio)
            .then_some((worth, Copy { region, to, heir }));
    }
    None
}

/// Chooses the next leader when the replica on `from` moves. Returns `None` if that replica does
/// not lead or no other can; a sole replica waits for the new one.
fn heir(view: &View<'_>, region: &RegionView, from: StoreId) -> Option<Peer> {
    if region.leader != from {
        return None;
    }
    let takes = |store: &StoreId| {
        let takes = view.store(*store).is_some_and(StoreView::takes_leaders);
        takes && view.led_elsewhere(region, *store).is_none()
    };
    let heirs = region
        .stores()
        .into_iter()
        .filter(|store| *store != from && takes(store));
    let id = RegionId(region.region.id);
    let heirs =
        heirs.filter_map(|store| Some((transfer(view, id, from, store)?, region.heir(store)?)));
    let best = heirs.max_by(|(one, _), (other, _)| one.gain.total_cmp(&other.gain));
    best.map(|(_, heir)| heir)
}

/// Returns whether a region needs no repair.
pub(super) fn is_well(view: &View<'_>, region: &RegionView) -> bool {
    let peers = &region.region.peers;
    let votes = |peer: &Peer| peer.role() == PeerRole::Voter;
    let lives = |store: StoreId| {
        view.store(store)
            .is_some_and(|store| store.condition == Condition::Up)
    };
    let is_whole = peers.len() >= view.replicas(&region.region);
    let are_well = region.unfit.is_empty() && peers.iter().all(votes);
    is_whole && are_well && region.stores().into_iter().all(lives)
}

/// Scores a leader transfer.
pub fn transfer(view: &View<'_>, id: RegionId, from: StoreId, to: StoreId) -> Option<Worth> {
    let work = view.known.ledger.region(id)?.handed();
    let count = view.leaders.worth(from, to, 1.0, 1.0)?;
    Some(count + view.relief(from, to, work))
}

/// Scores the move of a follower or a sole replica. Returns `None` if the size is unknown.
pub fn copy(view: &View<'_>, id: RegionId, from: StoreId, to: StoreId) -> Option<Worth> {
    let footprint = view.known.ledger.region(id)?;
    let work = match footprint.stores.len() {
        1 => footprint.leads,
        _ => footprint.follows,
    };
    Some(copy_of_data(view, id, from, to)? + view.relief(from, to, work as f64))
}

/// Scores the move of the leader's replica, including the leader transfer that precedes it.
fn copy_led(
    view: &View<'_>,
    id: RegionId,
    (from, heir): (StoreId, StoreId),
    to: StoreId,
) -> Option<Worth> {
    let footprint = view.known.ledger.region(id)?;
    let (handed, follows) = (footprint.handed(), footprint.follows as f64);
    let all = handed + follows;
    let load = [(from, -all), (heir, handed), (to, follows)];
    let worth = copy_of_data(view, id, from, to)? + view.leaders.worth(from, heir, 1.0, 1.0)?;
    Some(worth + view.load.shift(&load, LOAD_COST * all))
}

/// Scores a replica move by size alone.
pub(super) fn copy_of_data(
    view: &View<'_>,
    id: RegionId,
    from: StoreId,
    to: StoreId,
) -> Option<Worth> {
    let ledger = view.known.ledger;
    let footprint = ledger
        .region(id)
        .filter(|footprint| footprint.bytes.is_some())?;
    let mass = ledger.mass(footprint);
    view.data.worth(from, to, mass, mass + ledger.mean_mass())
}

/// Returns the reason why `to` cannot lead the region now, if any.
pub fn transfer_bar(view: &View<'_>, region: &RegionView, to: StoreId) -> Option<Bar> {
    let (known, config) = (view.known, view.known.config);
    let store = view.store(to)?;
    let mut busy = [region.leader, to].into_iter();
    let busy = busy.find(|store| !view.traffic.takes_transfer(*store, config));
    Some(match () {
        () if store.condition != Condition::Up => Bar::State(store.condition),
        () if store.is_busy => Bar::Busy,
        () if store.is_slow => Bar::Slow,
        () if !store.is_settled => Bar::Settles,
        () if region.heir(to).is_none() => Bar::Unfit,
        () if let Some(rule) = view.led_elsewhere(region, to) => Bar::Rule(rule.name.clone()),
        () if !known.ledger.account(to).knows_leaders() => Bar::Unknown,
        () => return busy.map(Bar::Budget),
    })
}

/// Returns the reason why the replica on `from` cannot move to `to` now, if any.
pub fn copy_bar(view: &View<'_>, region: &RegionView, from: StoreId, to: StoreId) -> Option<Bar> {
    let (known, config) = (view.known, view.known.config);
    let (store, stores) = (view.store(to)?, region.stores());
    let bytes = known
        .ledger
        .region(RegionId(region.region.id))?
        .bytes
        .unwrap_or(0);
    let places = &known.stores.places;
    let after: Vec<_> = stores
        .iter()
        .filter(|one| **one != from)
        .chain([&to])
        .copied()
        .collect();
    let cramped = view.store(from)?.is_cramped;
    let mut senders = [region.leader, to].into_iter();
    let busy = senders.find(|store| !view.traffic.takes_copy(*store, bytes, cramped, config));
    let learns = |peer: Peer| peer.role() == PeerRole::Learner;
    Some(match () {
        () if region.peer_on(from).is_ok_and(learns) => Bar::Unfit,
        () if stores.contains(&to) => Bar::Has,
        () if store.condition != Condition::Up => Bar::State(store.condition),
        () if store.is_busy => Bar::Busy,
        () if let Some(rule) = view.forbids(&region.region, to) => Bar::Rule(rule.name.clone()),
        () if store.room <= bytes.saturating_add(view.traffic.bytes(to)) => Bar::Full,
        () if !known.ledger.account(to).knows_data() => Bar::Unknown,
        () if places.crowding(&after) > places.crowding(&stores) => {
            let shared = places.closest(&after);
            Bar::Near(shared.map(|shared| shared.to_string()).unwrap_or_default())
        }
        () => return busy.map(Bar::Budget),
    })
}

/// Describes the imbalance that motivates an operator.
pub(super) fn reason(what: &str, spread: &Spread, from: StoreId, to: StoreId) -> String {
    let share = |store| 100.0 * spread.fullness(store).unwrap_or(0.0);
    format!(
        "balance {what}: store {} has {:.0} % of its share, store {} {:.0} %",
        from.0,
        share(from),
        to.0,
        share(to)
    )
}

pub mod hot_leader;
pub mod hot_split;
#[cfg(test)]
mod tests;
