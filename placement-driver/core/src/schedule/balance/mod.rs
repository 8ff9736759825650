//! Balances leaders, data and load across stores.
//!
//! [`moves`] scores a move, and [`rejection`] says whether it is allowed. The balancers only search: they start at the
//! fullest store, with nearly full disks first, and return its best move. The scheduler adds that to the projected load
//! and asks again. A search skips a move only by a bound on its gain, or by a condition that would also reject it.
//! [`super::explain`] can therefore show no worthwhile, allowed move that is not made, which the simulation checks.
//!
//! A replica keeps its role and obeys its rule. A move never reduces isolation, and a region of unknown size is never
//! moved.

pub mod change;
pub mod hot_leader;
pub mod hot_split;
pub mod moves;
pub mod rejection;
mod search;

use super::layout::Layout;
use super::operator::rates::PeerChange;
use super::{StoreView, View};
use change::Purpose;
use moves::Move;
use rejection::Rejection;
use search::{Best, Search};
use yadkv_proto::id::{RegionId, StoreId};

/// The limit on regions per pass and balancer. A higher one delays requests; a lower one slows the balancing of large
/// clusters.
const REGIONS_PER_PASS: usize = 10_000;

/// The limit on moves that [`blocked_move`] examines, and on their sources and targets.
const SAMPLED_MOVES: usize = 1024;
const SAMPLED_SOURCES: usize = 32;
const SAMPLED_TARGETS: usize = 8;

/// The searches of all balancers.
#[derive(Debug, Default)]
pub struct Balancers {
    leaders: Search,
    data: Search,
    load: Search,
}

impl Balancers {
    /// Starts a pass.
    pub fn begin(&mut self) {
        self.leaders.begin(REGIONS_PER_PASS);
        self.data.begin(REGIONS_PER_PASS);
        self.load.begin(hot_leader::REGIONS_PER_PASS);
    }

    /// Returns the next move. Transfers come first, because they take no time.
    pub fn next(&mut self, view: &View<'_>) -> Option<Move> {
        let is_running = |purpose: Purpose| view.is_running(purpose.scheduler());
        if is_running(Purpose::Leaders)
            && let Some(found) = leaders(view, &mut self.leaders)
        {
            return Some(found);
        }
        if is_running(Purpose::Data)
            && let Some(found) = data(view, &mut self.data)
        {
            return Some(found);
        }
        is_running(Purpose::Load).then(|| hot_leader::load(view, &mut self.load))?
    }
}

fn leaders(view: &View<'_>, search: &mut Search) -> Option<Move> {
    let projected = view.inputs.projected;
    let is_free = |store: StoreId| {
        projected.store(store).knows_leaders()
            && view.in_flight.allows_transfer(store, view.inputs.config)
    };
    let accepts = |store: StoreId| view.store(store).is_some_and(StoreView::accepts_leaders);
    let mut targets = view.leaders.targets(1.0).into_iter();
    let emptiest = targets.find(|store| accepts(*store) && is_free(*store))?;
    let mut sources = view.leaders.by_fullness().into_iter().rev();
    sources.find_map(|(_, from)| {
        let most = view.leaders.score(from, emptiest, 1.0, 1.0)?;
        if !most.is_worthwhile() || !search.is_open(from) || !is_free(from) {
            return None;
        }
        search.best(from, &projected.store(from).leaders, |id, best| {
            if !best.may_lose_to(most.gain, most.cost) {
                return;
            }
            for to in projected
                .region(id)
                .iter()
                .flat_map(|region| &region.stores)
            {
                let own = view.leaders.score(from, *to, 1.0, 1.0);
                if own.is_some_and(|own| best.may_lose_to(own.gain, own.cost)) && accepts(*to) {
                    best.offer(view, Move::transfer(view, id, from, *to));
                }
            }
        })
    })
}

fn data(view: &View<'_>, search: &mut Search) -> Option<Move> {
    let projected = view.inputs.projected;
    let mean = projected.mean_weight();
    let mut stores = view.data.by_fullness();
    let (fullest, _) = *stores.last()?;
    // Filter the stores once for all regions, so that a busy or balanced cluster is cheap to check.
    let is_nearly_full =
        |store: StoreId| view.store(store).is_some_and(|store| store.is_nearly_full);
    let is_urgent = stores.iter().any(|(_, store)| is_nearly_full(*store));
    if view.inputs.stores.has_waiting_repairs && !is_urgent {
        return None;
    }
    let mut targets = stores.clone();
    targets.retain(|(fullness, store)| {
        view.data
            .may_be_worthwhile(*store, fullest - fullness, mean)
            && can_receive(view, *store, is_urgent)
    });
    let (emptiest, _) = *targets.first()?;
    stores.sort_by_key(|(_, store)| is_nearly_full(*store));
    stores.into_iter().rev().find_map(|(fullness, from)| {
        let totals = projected.store(from);
        let may_give = totals.knows_data() && view.is_within_rate(from, PeerChange::Remove);
        if !view.data.may_be_worthwhile(from, fullness - emptiest, mean)
            || !search.is_open(from)
            || !may_give
        {
            return None;
        }
        search.best(from, &totals.regions, |id, best| {
            offer_replica(view, id, from, &targets, best);
        })
    })
}

/// Returns whether a store can currently receive any replica.
fn can_receive(view: &View<'_>, to: StoreId, is_urgent: bool) -> bool {
    view.store(to)
        .is_some_and(|store| store.accepts_replicas() && !store.is_busy)
        && view
            .in_flight
            .allows_move(to, 0, is_urgent, view.inputs.config)
        && view.is_within_rate(to, PeerChange::Add)
        && view.inputs.projected.store(to).knows_data()
}

/// Offers the moves of a replica to the targets, which are emptiest first. This runs for every region of a store, so
/// cheap checks come first.
fn offer_replica(
    view: &View<'_>,
    id: RegionId,
    from: StoreId,
    targets: &[(f64, StoreId)],
    best: &mut Best,
) -> Option<()> {
    let inputs = view.inputs;
    let topology = &inputs.stores.topology;
    let projection = inputs.projected.region(id)?;
    let is_urgent = view.store(from)?.is_nearly_full;
    let can_send = view.in_flight.allows_move(
        projection.leader?,
        projection.bytes?,
        is_urgent,
        inputs.config,
    );
    if view.in_flight.has_operator(id) || !can_send {
        return None;
    }
    let size = inputs.projected.weight(projection);
    let cost = view.data.cost(size + inputs.projected.mean_weight());
    let mut found = None;
    for (_, to) in targets {
        if !best.may_lose_to(view.data.gain_max(from, *to, size)?, cost) {
            break;
        }
        if projection.stores.contains(to) {
            continue;
        }
        let (region, voters) = match &found {
            Some(found) => found,
            None => {
                let region = view.region(id)?;
                let voters = Layout::of(&region.region).voters;
                found.insert((region, voters))
            }
        };
        // Zones of different sizes stay unequally full, so most targets fail here.
        let after = Vec::from_iter(
            voters
                .iter()
                .map(|store| if *store == from { *to } else { *store }),
        );
        if topology.colocation(&after) <= topology.colocation(voters) {
            best.offer(view, Move::replica(view, region, from, *to));
        }
    }
    Some(())
}

/// Returns a worthwhile move of data that has to wait, from a sample of the fullest and the emptiest stores.
pub fn blocked_move(view: &View<'_>) -> Option<(Move, Rejection)> {
    let projected = view.inputs.projected;
    let stores = view.data.by_fullness();
    let mut pairs = Vec::new();
    for (empty, to) in stores.iter().take(SAMPLED_TARGETS) {
        for (full, from) in stores.iter().rev().take(SAMPLED_SOURCES) {
            if view
                .data
                .may_be_worthwhile(*to, full - empty, projected.mean_weight())
            {
                pairs.push((*from, *to));
            }
        }
    }
    pairs.iter().find_map(|(from, to)| {
        let regions = projected.store(*from).regions.iter();
        regions.take(SAMPLED_MOVES / pairs.len()).find_map(|id| {
            let one = Move::replica(view, &view.region(*id)?, *from, *to);
            let rejection = one.is_worthwhile().then(|| one.rejection(view))??;
            (!rejection.is_final()).then_some((one, rejection))
        })
    })
}

#[cfg(test)]
mod tests;
