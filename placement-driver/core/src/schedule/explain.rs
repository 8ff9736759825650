//! Explains a region's placement for the `region/id/ID/why` endpoint.
//!
//! It calls the same functions as the balancers and the replica checker, so the explanation matches
//! their decisions. It examines every store and reports the best [`MOVES_MAX`] moves.

use super::balance::{Bar, copy, copy_bar, transfer, transfer_bar};
use super::checker::replica::{Finding, check};
use super::score::Worth;
use super::{RegionView, View};
use std::cmp::Ordering;
use std::time::Duration;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::time::Moment;

const MOVES_MAX: usize = 16;

/// A region's possible moves, and the reasons why they are not made.
#[derive(Clone, Debug)]
pub struct Why {
    /// The reason for the running operator.
    pub running: Option<String>,
    /// The reason and age of the last successful operator in this PD leader's term.
    pub placed: Option<(String, Duration)>,
    /// The name of the placement rule.
    pub rule: Option<String>,
    /// The reason why a necessary repair is not running.
    pub stuck: Option<String>,
    /// The size. Replicas of unknown size are not moved.
    pub bytes: Option<u64>,
    /// The leader's load, in get-equivalents per second.
    pub load: u64,
    /// The time since a load-based split was requested, if no split key was found.
    pub whole: Option<Duration>,
    /// Leader transfers and replica moves, best first.
    pub moves: Vec<Move>,
}

#[derive(Clone, Debug)]
pub struct Move {
    /// True for a leader transfer, false for a replica move.
    pub transfer: bool,
    pub from: StoreId,
    pub to: StoreId,
    /// The score, if it can be computed.
    pub worth: Option<Worth>,
    /// The reason why the move is not allowed now.
    pub bar: Option<Bar>,
    /// The leaders or bytes that `to` would have to lose for the move to be worthwhile.
    pub lacks: Option<f64>,
}

/// Explains one region. Returns `None` if its leader has not reported.
pub fn why(view: &View<'_>, id: RegionId, now: Moment) -> Option<Why> {
    let region = view.region(id)?;
    let known = view.known;
    let stuck = match check(view, id, Some(0)) {
        Finding::Stuck(reason) => Some(reason),
        Finding::Waits => Some("waiting for other operators to finish".into()),
        Finding::Fine | Finding::Wish(_) => None,
    };
    let stores = region.stores();
    let others = stores.iter().filter(|store| **store != region.leader);
    let transfers = others.map(|to| {
        let worth = transfer(view, id, region.leader, *to);
        let bar = transfer_bar(view, &region, *to);
        let lacks = worth.and_then(|worth| view.leaders.lacks(*to, 1.0, worth));
        told(true, (region.leader, *to), worth, bar, lacks)
    });
    let living = known
        .stores
        .by_id
        .iter()
        .filter(|(_, store)| !store.is_lost());
    let copies = living
        .filter(|(id, _)| !stores.contains(id))
        .filter_map(|(to, _)| {
            let all = stores
                .iter()
                .map(|from| told_copy(view, &region, *from, *to));
            all.min_by(better)
        });
    let mut moves: Vec<_> = transfers.chain(copies).collect();
    moves.sort_by(better);
    moves.truncate(MOVES_MAX);
    let placed = known.operators.placed(id);
    Some(Why {
        running: known
            .operators
            .of(id)
            .map(|operator| operator.reason.clone()),
        placed: placed.map(|placed| (placed.reason.clone(), now.since(placed.at))),
        rule: view.rule(&region.region).map(|rule| rule.name.clone()),
        stuck,
        bytes: known
            .ledger
            .region(id)
            .and_then(|footprint| footprint.bytes),
        load: known
            .ledger
            .region(id)
            .map_or(0, |footprint| footprint.leads),
        whole: None,
        moves,
    })
}

fn told_copy(view: &View<'_>, region: &RegionView, from: StoreId, to: StoreId) -> Move {
    let (id, ledger) = (RegionId(region.region.id), view.known.ledger);
    let worth = copy(view, id, from, to);
    let mass = ledger.region(id).map(|footprint| ledger.mass(footprint));
    let lacks = worth
        .zip(mass)
        .and_then(|(worth, mass)| view.data.lacks(to, mass, worth));
    told(
        false,
        (from, to),
        worth,
        copy_bar(view, region, from, to),
        lacks,
    )
}

fn told(
    transfer: bool,
    (from, to): (StoreId, StoreId),
    worth: Option<Worth>,
    bar: Option<Bar>,
    lacks: Option<f64>,
) -> Move {
    Move {
        transfer,
        from,
        to,
        worth,
        bar,
        lacks: lacks.filter(|lacks| *lacks > 0.0),
    }
}

/// Orders allowed moves first, then by gain per cost.
fn better(one: &Move, other: &Move) -> Ordering {
    let ratio = |one: &Move| one.worth.map_or(f64::MIN, Worth::ratio);
    let barred = one.bar.is_some().cmp(&other.bar.is_some());
    barred.then_with(|| ratio(other).total_cmp(&ratio(one)))
}
