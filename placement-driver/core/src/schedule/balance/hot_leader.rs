//! The hot-leader scheduler, which moves leaders off overloaded stores.
//!
//! It runs after leader and data balancing, whose scores also include load. The ideal load to move
//! between two stores has a closed form, so only regions with about that load are considered.
//! Leadership moves to another replica or, if all replicas are on busy stores, moves with the
//! leader's replica to a new store.

use super::{can_receive, filter_move, filter_transfer, reason, score_data, score_transfer};
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::learner;
use crate::schedule::operator::step::{Step, replacement};
use crate::schedule::projected_load::ProjectedStore;
use crate::schedule::score::Score;
use crate::schedule::{LOAD_COST, RegionView, StoreView, View};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};

/// The number of candidate regions per store, half of them below the ideal load.
const CANDIDATES: usize = 16;
/// The number of candidate targets for a replica move.
const TARGETS: usize = 8;

/// Returns the next worthwhile move off an overloaded store. A replica move requires `new_id`.
pub fn load(view: &View<'_>, new_id: Option<u64>) -> Option<Operator> {
    let stores = view.load.by_fullness();
    let leads = |store: &StoreId| view.store(*store).is_some_and(StoreView::accepts_leaders);
    let targets: Vec<_> = stores
        .iter()
        .map(|(_, store)| *store)
        .filter(leads)
        .collect();
    let idlest = *targets.first()?;
    for (_, from) in stores.iter().rev() {
        let (work, most) = view.load.ideal_move(*from, idlest, LOAD_COST);
        // The remaining stores have less load and would gain less.
        if most <= view.leaders.cost(1.0) {
            return None;
        }
        let totals = view.inputs.projected.store(*from);
        let within_limit = view.in_flight.allows_transfer(*from, view.inputs.config);
        if !totals.knows_leaders() || !within_limit {
            continue;
        }
        let regions = regions_near_load(totals, work as u64);
        let free = regions
            .into_iter()
            .filter(|id| !view.in_flight.has_operator(*id));
        let regions: Vec<_> = free
            .filter_map(|id| view.region(id))
            .filter(|region| region.leader == *from)
            .collect();
        let found = best_transfer(view, &regions, *from).or_else(|| {
            // Disabling data balancing also disables replica moves for load.
            view.inputs.config.balance_data.then_some(())?;
            let targets = targets
                .iter()
                .filter(|store| can_receive(view, **store, false));
            let targets: Vec<_> = targets.take(TARGETS).copied().collect();
            best_leader_move(view, &regions, *from, &targets, new_id?)
        });
        if found.is_some() {
            return found;
        }
    }
    None
}

/// Returns the regions led by a store whose load is closest to `work`.
fn regions_near_load(totals: &ProjectedStore, work: u64) -> Vec<RegionId> {
    let middle = (work, RegionId(u64::MAX));
    let below = totals
        .hot_regions
        .range(..=middle)
        .rev()
        .take(CANDIDATES / 2);
    let above = totals.hot_regions.range(middle..).take(CANDIDATES / 2);
    below.chain(above).map(|(_, id)| *id).collect()
}

/// Returns the best leader transfer to an existing replica.
fn best_transfer(view: &View<'_>, regions: &[RegionView], from: StoreId) -> Option<Operator> {
    let moves = regions.iter().flat_map(|region| {
        let others = region.stores().into_iter().filter(|store| *store != from);
        others.map(move |to| (region, to))
    });
    let score = |(region, to): (&'_ RegionView, StoreId)| {
        let id = RegionId(region.region.id);
        let score = score_transfer(view, id, from, to).filter(|score| score.is_worthwhile())?;
        filter_transfer(view, region, to).is_none().then_some(())?;
        Some((score.ratio(), id, region.transferee(to)?))
    };
    let best = moves.filter_map(score);
    let (_, id, to) = best.max_by(|one, other| one.0.total_cmp(&other.0))?;
    let region = view.inputs.map.by_id(id)?;
    let reason = reason("load", &view.load, from, StoreId(to.store_id));
    let steps = vec![Step::TransferLeader { from, to }];
    Some(Operator::new(id, region, steps, reason))
}

/// Returns the best move of a leader's replica together with its leadership.
fn best_leader_move(
    view: &View<'_>,
    regions: &[RegionView],
    from: StoreId,
    targets: &[StoreId],
    new_id: u64,
) -> Option<Operator> {
    let moves = regions
        .iter()
        .flat_map(|region| targets.iter().map(move |to| (region, *to)));
    let ratio = |region: &RegionView, to: StoreId| {
        let id = RegionId(region.region.id);
        let work = view.inputs.projected.region(id)?.leader_load as f64;
        let score = score_data(view, id, from, to)? + view.leaders.score(from, to, 1.0, 1.0)?;
        let score = Some(score + view.score_load(from, to, work))
            .filter(|score| Score::is_worthwhile(*score))?;
        let resolved = view
            .rule(&region.region)
            .is_some_and(|rule| !rule.prefers_leader(to));
        (!resolved && filter_move(view, region, from, to).is_none()).then_some(())?;
        Some(score.ratio())
    };
    let best = moves.filter_map(|(region, to)| Some((ratio(region, to)?, region, to)));
    let (_, region, to) = best.max_by(|one, other| one.0.total_cmp(&other.0))?;
    let remove = region.peer_on(from).ok()?;
    let add = learner(new_id, to);
    // Another voter leads during the move. A sole replica transfers directly to the new one.
    let others = region.stores().into_iter().filter(|store| *store != from);
    let fit = others.filter_map(|store| region.transferee(store));
    let transferee = fit.min_by(|one, other| {
        let fullness = |peer: &Peer| {
            view.load
                .fullness(StoreId(peer.store_id))
                .unwrap_or(f64::MAX)
        };
        fullness(one).total_cmp(&fullness(other))
    });
    if transferee.is_none() && region.stores_with(PeerRole::Voter).len() > 1 {
        return None;
    }
    let mut steps = replacement(&region.region, remove, add, transferee);
    steps.extend(transferee.map(|transferee| {
        let mut to = add;
        to.set_role(PeerRole::Voter);
        let from = StoreId(transferee.store_id);
        Step::TransferLeader { from, to }
    }));
    let id = RegionId(region.region.id);
    let reason = reason("load", &view.load, from, to);
    let mut operator = Operator::new(id, &region.region, steps, reason);
    operator.bytes = view.inputs.projected.region(id)?.bytes?;
    Some(operator)
}
