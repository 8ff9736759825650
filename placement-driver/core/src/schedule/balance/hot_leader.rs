//! The hot-leader scheduler, which moves leaders off overloaded stores.
//!
//! It runs after leader and data balancing, whose scores also include load. The ideal load to move
//! between two stores has a closed form, so only regions with about that load are considered.
//! Leadership moves to another replica or, if all replicas are on busy stores, moves with the
//! leader's replica to a new store.

use super::{copy_bar, copy_of_data, is_well, may_take, reason, transfer, transfer_bar};
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::learner;
use crate::schedule::operator::step::{Step, replacement};
use crate::schedule::projected_load::Account;
use crate::schedule::score::Worth;
use crate::schedule::{LOAD_COST, RegionView, StoreView, View};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};

/// The number of candidate regions per store, half of them below the ideal load.
const LOOKS: usize = 16;
/// The number of candidate targets for a replica move.
const TAKERS: usize = 8;

/// Returns the next worthwhile move off an overloaded store. A replica move requires `new_id`.
pub fn load(view: &View<'_>, new_id: Option<u64>) -> Option<Operator> {
    let stores = view.load.emptiest();
    let leads = |store: &StoreId| view.store(*store).is_some_and(StoreView::takes_leaders);
    let takers: Vec<_> = stores
        .iter()
        .map(|(_, store)| *store)
        .filter(leads)
        .collect();
    let idlest = *takers.first()?;
    for (_, from) in stores.iter().rev() {
        let (work, most) = view.load.best(*from, idlest, LOAD_COST);
        // The remaining stores have less load and would gain less.
        if most <= view.leaders.price(1.0) {
            return None;
        }
        let account = view.known.ledger.account(*from);
        let has_time = view.traffic.takes_transfer(*from, view.known.config);
        if !account.knows_leaders() || !has_time {
            continue;
        }
        let regions = about(account, work as u64);
        let free = regions.into_iter().filter(|id| !view.traffic.is_busy(*id));
        let regions: Vec<_> = free
            .filter_map(|id| view.region(id))
            .filter(|region| region.leader == *from)
            .collect();
        let found = hand_over(view, &regions, *from).or_else(|| {
            // Disabling data balancing also disables replica moves for load.
            view.known.config.balance_data.then_some(())?;
            let takers = takers.iter().filter(|store| may_take(view, **store, false));
            let takers: Vec<_> = takers.take(TAKERS).copied().collect();
            take_along(view, &regions, *from, &takers, new_id?)
        });
        if found.is_some() {
            return found;
        }
    }
    None
}

/// Returns the regions led by a store whose load is closest to `work`.
fn about(account: &Account, work: u64) -> Vec<RegionId> {
    let middle = (work, RegionId(u64::MAX));
    let below = account.busy.range(..=middle).rev().take(LOOKS / 2);
    let above = account.busy.range(middle..).take(LOOKS / 2);
    below.chain(above).map(|(_, id)| *id).collect()
}

/// Returns the best leader transfer to an existing replica.
fn hand_over(view: &View<'_>, regions: &[RegionView], from: StoreId) -> Option<Operator> {
    let moves = regions.iter().flat_map(|region| {
        let others = region.stores().into_iter().filter(|store| *store != from);
        others.map(move |to| (region, to))
    });
    let worth = |(region, to): (&'_ RegionView, StoreId)| {
        let id = RegionId(region.region.id);
        let worth = transfer(view, id, from, to).filter(|worth| worth.pays())?;
        transfer_bar(view, region, to).is_none().then_some(())?;
        Some((worth.ratio(), id, region.heir(to)?))
    };
    let best = moves.filter_map(worth);
    let (_, id, to) = best.max_by(|one, other| one.0.total_cmp(&other.0))?;
    let region = view.known.map.by_id(id)?;
    let reason = reason("load", &view.load, from, StoreId(to.store_id));
    let steps = vec![Step::TransferLeader { from, to }];
    Some(Operator::new(id, region, steps, reason))
}

/// Returns the best move of a leader's replica together with its leadership.
fn take_along(
    view: &View<'_>,
    regions: &[RegionView],
    from: StoreId,
    takers: &[StoreId],
    new_id: u64,
) -> Option<Operator> {
    let well = regions.iter().filter(|region| is_well(view, region));
    let moves = well.flat_map(|region| takers.iter().map(move |to| (region, *to)));
    let ratio = |region: &RegionView, to: StoreId| {
        let id = RegionId(region.region.id);
        let work = view.known.ledger.region(id)?.leads as f64;
        let worth = copy_of_data(view, id, from, to)? + view.leaders.worth(from, to, 1.0, 1.0)?;
        let worth =
            Some(worth + view.relief(from, to, work)).filter(|worth| Worth::pays(*worth))?;
        let ruled = view
            .rule(&region.region)
            .is_some_and(|rule| !rule.prefers(to));
        (!ruled && copy_bar(view, region, from, to).is_none()).then_some(())?;
        Some(worth.ratio())
    };
    let best = moves.filter_map(|(region, to)| Some((ratio(region, to)?, region, to)));
    let (_, region, to) = best.max_by(|one, other| one.0.total_cmp(&other.0))?;
    let remove = region.peer_on(from).ok()?;
    let add = learner(new_id, to);
    // Another voter leads during the move. A sole replica transfers directly to the new one.
    let others = region.stores().into_iter().filter(|store| *store != from);
    let fit = others.filter_map(|store| region.heir(store));
    let heir = fit.min_by(|one, other| {
        let fullness = |peer: &Peer| {
            view.load
                .fullness(StoreId(peer.store_id))
                .unwrap_or(f64::MAX)
        };
        fullness(one).total_cmp(&fullness(other))
    });
    if heir.is_none() && region.region.peers.len() > 1 {
        return None;
    }
    let mut steps = replacement(&region.region, remove, add, heir.map(|heir| (from, heir)));
    steps.extend(heir.map(|heir| {
        let mut to = add;
        to.set_role(PeerRole::Voter);
        let from = StoreId(heir.store_id);
        Step::TransferLeader { from, to }
    }));
    let id = RegionId(region.region.id);
    let reason = reason("load", &view.load, from, to);
    let mut operator = Operator::new(id, &region.region, steps, reason);
    operator.bytes = view.known.ledger.region(id)?.bytes?;
    Some(operator)
}
