//! Explains a region's placement for the `region/id/ID/why` endpoint.
//!
//! It calls the same functions as the balancers and the replica checker, so the explanation matches
//! their decisions. It examines every store and reports the best [`MOVES_MAX`] moves.

use super::balance::{
    Rejection, choose_transferee, filter_move, filter_transfer, score_move, score_transfer,
};
use super::checker::replica::{CheckResult, check};
use super::score::Score;
use super::{RegionView, View};
use std::cmp::Ordering;
use std::time::Duration;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::time::Moment;

const MOVES_MAX: usize = 16;

/// A region's possible moves, and the reasons why they are not made.
#[derive(Clone, Debug)]
pub struct Explanation {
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
    pub unsplittable_for: Option<Duration>,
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
    pub score: Option<Score>,
    /// The reason why the move is not allowed now.
    pub rejection: Option<Rejection>,
    /// The leaders or bytes that `to` would have to lose for the move to be worthwhile.
    pub shortfall: Option<f64>,
}

/// Explains one region. Returns `None` if its leader has not reported.
pub fn explain(view: &View<'_>, id: RegionId, now: Moment) -> Option<Explanation> {
    let region = view.region(id)?;
    let inputs = view.inputs;
    let stuck = match check(view, id, Some(0)) {
        CheckResult::Stuck(reason) => Some(reason),
        CheckResult::Throttled => Some("waiting for other operators to finish".into()),
        CheckResult::Healthy | CheckResult::Repair(_) => None,
    };
    let stores = region.stores();
    let others = stores.iter().filter(|store| **store != region.leader);
    let transfers = others.map(|to| {
        let score = score_transfer(view, id, region.leader, *to);
        let rejection = filter_transfer(view, &region, *to);
        let shortfall = score.and_then(|score| view.leaders.shortfall(*to, 1.0, score));
        describe_move(true, region.leader, *to, score, rejection, shortfall)
    });
    let live = inputs
        .stores
        .by_id
        .iter()
        .filter(|(_, store)| !store.is_lost());
    let copies = live
        .filter(|(id, _)| !stores.contains(id))
        .filter_map(|(to, _)| {
            let all = stores
                .iter()
                .map(|from| describe_replica_move(view, &region, *from, *to));
            all.min_by(better)
        });
    let mut moves: Vec<_> = transfers.chain(copies).collect();
    moves.sort_by(better);
    moves.truncate(MOVES_MAX);
    let placed = inputs.operators.last_placement(id);
    Some(Explanation {
        running: inputs
            .operators
            .of(id)
            .map(|operator| operator.reason.clone()),
        placed: placed.map(|placed| (placed.reason.clone(), now.since(placed.at))),
        rule: view.rule(&region.region).map(|rule| rule.name.clone()),
        stuck,
        bytes: inputs
            .projected
            .region(id)
            .and_then(|projection| projection.bytes),
        load: inputs
            .projected
            .region(id)
            .map_or(0, |projection| projection.leader_load),
        unsplittable_for: None,
        moves,
    })
}

fn describe_replica_move(view: &View<'_>, region: &RegionView, from: StoreId, to: StoreId) -> Move {
    let id = RegionId(region.region.id);
    let projected = view.inputs.projected;
    let score = score_move(view, id, from, to, choose_transferee(view, region, from));
    let size = projected
        .region(id)
        .map(|projection| projected.weight(projection));
    let shortfall = score
        .zip(size)
        .and_then(|(score, size)| view.data.shortfall(to, size, score));
    describe_move(
        false,
        from,
        to,
        score,
        filter_move(view, region, from, to),
        shortfall,
    )
}

fn describe_move(
    transfer: bool,
    from: StoreId,
    to: StoreId,
    score: Option<Score>,
    rejection: Option<Rejection>,
    shortfall: Option<f64>,
) -> Move {
    Move {
        transfer,
        from,
        to,
        score,
        rejection,
        shortfall: shortfall.filter(|shortfall| *shortfall > 0.0),
    }
}

/// Orders allowed moves first, then by gain per cost.
fn better(one: &Move, other: &Move) -> Ordering {
    let ratio = |one: &Move| one.score.map_or(f64::MIN, Score::ratio);
    let barred = one.rejection.is_some().cmp(&other.rejection.is_some());
    barred.then_with(|| ratio(other).total_cmp(&ratio(one)))
}
