//! The hot-leader scheduler, which moves the leaders of hot regions off overloaded stores.
//!
//! Leadership goes to another voter, or with the leader's replica to an idle store. If that would make leaders or data
//! uneven, a cold region of the target makes the opposite change at the same time.

use super::can_receive;
use super::change::{Change, Purpose};
use super::moves::Move;
use super::search::Search;
use crate::schedule::projected_load::ProjectedRegion;
use crate::schedule::{LOAD_COST, StoreView, View};
use std::collections::BTreeSet;
use yadkv_proto::id::{RegionId, StoreId};

/// The limit on regions per pass. Each costs far more than one of the other balancers.
pub(super) const REGIONS_PER_PASS: usize = 512;
/// The number of a store's hottest regions that move for its load.
const HOTTEST: usize = 32;
/// The number of the idlest stores to which a replica may move.
const TARGETS: usize = 8;
/// The number of a target's regions among which one is sought for an exchange, and the number of those that are scored.
const COLD_SOUGHT: usize = 256;
const COLD_SCORED: usize = 8;

/// The difference between two stores, in fair shares of the load, below which no leader moves, and that below which no
/// replica does. Smaller ones come and go by chance.
const TRANSFER_GAP_MIN: f64 = 0.25;
const COPY_GAP_MIN: f64 = 0.5;

/// Returns the next move off an overloaded store.
pub(super) fn load(view: &View<'_>, search: &mut Search) -> Option<Move> {
    if view.inputs.stores.is_load_changing {
        return None;
    }
    let stores = view.load.by_fullness();
    let leads = |store: &StoreId| view.store(*store).is_some_and(StoreView::accepts_leaders);
    let idlest = stores.iter().map(|(_, store)| *store).find(leads)?;
    // The stores after the first that fails have less load, and would gain less.
    let may_gain =
        |from: &StoreId| view.load.ideal_move(*from, idlest, LOAD_COST).1 > view.leaders.cost(1.0);
    let mut sources = stores
        .iter()
        .rev()
        .map(|(_, store)| *store)
        .take_while(may_gain);
    sources.find_map(|from| {
        if !search.is_open(from) {
            return None;
        }
        search.best(from, &hottest(view, from), |id, best| {
            for one in moves_from(view, id, from, &stores) {
                best.offer(view, one);
            }
        })
    })
}

/// Returns a region's moves that would even out the load, whatever they do to leaders and data.
pub fn moves(view: &View<'_>, id: RegionId, leader: StoreId) -> Vec<Move> {
    if !hottest(view, leader).contains(&id) {
        return Vec::new();
    }
    moves_from(view, id, leader, &view.load.by_fullness())
}

fn hottest(view: &View<'_>, store: StoreId) -> BTreeSet<RegionId> {
    let regions = view.inputs.projected.store(store).hot_regions.iter();
    regions.rev().take(HOTTEST).map(|(_, id)| *id).collect()
}

/// `stores` are all stores, idlest first.
fn moves_from(
    view: &View<'_>,
    id: RegionId,
    from: StoreId,
    stores: &[(f64, StoreId)],
) -> Vec<Move> {
    let Some(hot) = view.inputs.projected.region(id) else {
        return Vec::new();
    };
    let helps = |to: StoreId, work: f64, gap_min: f64| {
        let score = view.score_load(from, to, work);
        let fullness = view.load.fullness(from).zip(view.load.fullness(to));
        fullness.is_some_and(|(from, to)| from - to >= gap_min)
            && score.gain > score.cost + view.leaders.cost(1.0)
    };
    let others = hot.stores.iter().copied();
    let transfers = others.filter(|to| helps(*to, hot.transferable_load(), TRANSFER_GAP_MIN));
    let stores = stores.iter().map(|(_, store)| *store);
    let copies = stores
        .take_while(|to| *to != from && helps(*to, hot.leader_load as f64, COPY_GAP_MIN))
        .filter(|to| {
            let leads = view.store(*to).is_some_and(StoreView::accepts_leaders);
            leads
                && !hot.stores.contains(to)
                && may_lead(view, id, *to)
                && can_receive(view, *to, false)
        })
        .take(TARGETS);
    let transfers = transfers.map(|to| Change::of_leader(id, from, to, false));
    let changes = transfers.chain(copies.map(|to| Change::of_leader(id, from, to, true)));
    changes
        .map(|change| alone_or_exchanged(view, hot, change))
        .collect()
}

/// Returns whether the replica checker would leave a region's leader on a store.
fn may_lead(view: &View<'_>, id: RegionId, store: StoreId) -> bool {
    let rule = view
        .inputs
        .map
        .by_id(id)
        .and_then(|region| view.rule(region));
    rule.is_none_or(|rule| rule.prefers_leader(store))
}

/// Returns the change alone if that is worthwhile, and otherwise its best exchange, if there is any.
fn alone_or_exchanged(view: &View<'_>, hot: &ProjectedRegion, change: Change) -> Move {
    let alone = Move::new(view, Purpose::Load, change, None);
    if alone.is_worthwhile() || alone.rejection(view).is_some() {
        return alone;
    }
    let projected = view.inputs.projected;
    let Change {
        from, to, is_copy, ..
    } = change;
    let led = projected.store(to).leaders.iter().take(COLD_SOUGHT);
    let mut cold = Vec::from_iter(led.filter_map(|id| {
        let region = projected.region(*id)?;
        let fits =
            region.stores.contains(&from) != is_copy && region.leader_load <= hot.leader_load / 2;
        // The best replica is one of the same size, and the best leader one without load.
        let distance = if is_copy {
            region.bytes?.abs_diff(hot.bytes?)
        } else {
            region.leader_load
        };
        (fits && may_lead(view, *id, from)).then_some((distance, *id))
    }));
    cold.sort_unstable();
    let exchanges = cold.into_iter().take(COLD_SCORED).map(|(_, id)| {
        let exchange = Change::of_leader(id, to, from, is_copy);
        Move::new(view, Purpose::Load, change, Some(exchange))
    });
    let allowed = exchanges.filter(|one| one.is_worthwhile() && one.rejection(view).is_none());
    allowed
        .max_by(|one, other| one.rank.total_cmp(&other.rank))
        .unwrap_or(alone)
}
