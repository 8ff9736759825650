//! Explains a region's placement for the `region/id/ID/why` endpoint.
//!
//! The moves, their scores and their rejections are those of the balancers, and the repair and the merge are those of the
//! checkers. It examines every store and reports the best [`MOVES_MAX`] moves.

use super::View;
use super::balance::change::{Change, Purpose};
use super::balance::hot_leader;
use super::balance::moves::Move;
use super::balance::rejection::Rejection;
use super::checker::merge::Obstacle;
use super::checker::replica::{CheckResult, check};
use super::layout::Layout;
use super::score::Score;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_proto::id::RegionId;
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
    /// The neighbour into which a small region is about to merge, or the reason why it does not.
    pub merge: Option<Result<RegionId, Obstacle>>,
    /// Leader transfers and replica moves, best first.
    pub moves: Vec<ExplainedMove>,
}

#[derive(Clone, Debug)]
pub struct ExplainedMove {
    pub candidate: Move,
    /// The reason why the move is not allowed now.
    pub rejection: Option<Rejection>,
    /// The leaders or bytes that its target would have to lose for the move to be worthwhile.
    pub shortfall: Option<f64>,
}

/// Explains one region. Returns `None` if its leader has not reported.
pub fn explain(view: &View<'_>, id: RegionId, now: Moment) -> Option<Explanation> {
    let region = view.region(id)?;
    let inputs = view.inputs;
    let stuck = match check(view, id, Some(0)) {
        CheckResult::Healthy => None,
        _ if !inputs.config.check_replicas => Some("schedule.check_replicas is off".into()),
        CheckResult::Stuck(reason) => Some(reason),
        CheckResult::Throttled => Some("waiting for other operators to finish".into()),
        CheckResult::Repair(_) => None,
    };
    let stores = region.stores();
    let mut candidates = hot_leader::moves(view, id, region.leader);
    for to in Layout::of(&region.region).voters {
        if to != region.leader {
            candidates.push(Move::transfer(view, id, region.leader, to));
        }
    }
    for (to, store) in &inputs.stores.by_id {
        if !store.is_lost() && !stores.contains(to) {
            candidates.extend(
                stores
                    .iter()
                    .map(|from| Move::replica(view, &region, *from, *to)),
            );
        }
    }
    let mut moves = Vec::from_iter(candidates.into_iter().map(|one| describe(view, one)));
    moves.sort_by(better);
    let mut targets = BTreeSet::new();
    moves.retain(|one| targets.insert(one.candidate.change.to));
    moves.truncate(MOVES_MAX);
    let placed = inputs.operators.last_placement(id);
    let projection = inputs.projected.region(id);
    Some(Explanation {
        running: inputs
            .operators
            .of(id)
            .map(|operator| operator.reason.clone()),
        placed: placed.map(|placed| (placed.reason.clone(), now.since(placed.at))),
        rule: view.rule(&region.region).map(|rule| rule.name.clone()),
        stuck,
        bytes: projection.and_then(|projection| projection.bytes),
        load: projection.map_or(0, |projection| projection.leader_load),
        unsplittable_for: None,
        merge: None,
        moves,
    })
}

fn describe(view: &View<'_>, candidate: Move) -> ExplainedMove {
    let Change { region, to, .. } = candidate.change;
    let shortfall = candidate.score.and_then(|score| match candidate.purpose {
        Purpose::Data => view
            .data
            .shortfall(to, view.inputs.projected.weight_of(region), score),
        Purpose::Leaders => view.leaders.shortfall(to, 1.0, score),
        Purpose::Load => None,
    });
    ExplainedMove {
        candidate,
        rejection: candidate.rejection(view),
        shortfall: shortfall.filter(|shortfall| *shortfall > 0.0),
    }
}

/// Orders the moves that will be made first, then those that wait, then the other allowed ones, and each kind by gain
/// per cost.
fn better(one: &ExplainedMove, other: &ExplainedMove) -> Ordering {
    let kind = |one: &ExplainedMove| {
        let is_wrong = one.rejection.as_ref().is_some_and(Rejection::is_final);
        (
            is_wrong,
            !one.candidate.is_worthwhile(),
            one.rejection.is_some(),
        )
    };
    let ratio = |one: &ExplainedMove| one.candidate.score.map_or(f64::MIN, Score::ratio);
    kind(one)
        .cmp(&kind(other))
        .then_with(|| ratio(other).total_cmp(&ratio(one)))
}
