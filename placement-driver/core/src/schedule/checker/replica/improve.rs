//! Lowers the [`Misfit`] of a region that has the right number of voters, none of them lost.
//!
//! It rates every [`Change`] that copies at most one replica, and makes the best. No replica is created on a store that
//! the rule does not allow for its role.

use super::{CheckResult, Checker, Plan};
use crate::planted::{self, Planted};
use crate::schedule::layout::{Layout, Misfit};
use crate::schedule::operator::rates::PeerChange;
use crate::schedule::operator::step::{Step, learner, replacement, swap};
use crate::schedule::rules::ResolvedRule;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::{Peer, PeerRole};

#[derive(Clone, Copy)]
enum Change {
    /// A learner and a voter swap their roles.
    Swap {
        learner: Peer,
        voter: Peer,
    },
    MoveVoter {
        voter: Peer,
        to: StoreId,
    },
    AddLearner {
        to: StoreId,
    },
    /// A new replica votes, and a voter becomes the missing learner.
    Demote {
        voter: Peer,
        to: StoreId,
    },
}

impl Change {
    fn receiver(self) -> Option<StoreId> {
        match self {
            Self::Swap { .. } => None,
            Self::MoveVoter { to, .. } | Self::AddLearner { to } | Self::Demote { to, .. } => {
                Some(to)
            }
        }
    }

    /// Returns the peer that stops voting.
    fn outgoing(self) -> Option<Peer> {
        match self {
            Self::Swap { voter, .. }
            | Self::MoveVoter { voter, .. }
            | Self::Demote { voter, .. } => Some(voter),
            Self::AddLearner { .. } => None,
        }
    }

    /// A new learner replaces `misplaced`, if there is one.
    fn apply(self, layout: Layout, misplaced: Option<Peer>) -> Layout {
        use PeerRole::{Learner, Voter};
        let on = |peer: Peer| StoreId(peer.store_id);
        let layout = match self {
            Self::Swap { learner, voter } => {
                return layout.with(on(learner), Voter).with(on(voter), Learner);
            }
            Self::MoveVoter { voter, to } => return layout.without(on(voter)).with(to, Voter),
            Self::AddLearner { to } => layout.with(to, Learner),
            Self::Demote { voter, to } => layout.with(to, Voter).with(on(voter), Learner),
        };
        misplaced.into_iter().map(on).fold(layout, Layout::without)
    }
}

pub(super) fn plan(
    checker: &Checker<'_, '_>,
    voters: &[Peer],
    learners: &[Peer],
) -> Result<Option<Plan>, CheckResult> {
    let view = checker.view;
    let region = &checker.region.region;
    let rule = view.rule(region);
    let layout = Layout::of(region);
    let current = view.misfit(region, &layout);
    let is_healthy = checker.region.unhealthy.is_empty();
    let violates_rule = current.forbidden_voters > 0 || current.missing_learners > 0;
    let is_forgotten = current.forbidden_voters > 0 && planted::is(Planted::RulesForgetVoters);
    if current == Misfit::default() || !(is_healthy || violates_rule) || is_forgotten {
        return Ok(None);
    }
    let allows_learner = |store: StoreId| rule.is_some_and(|rule| rule.allows_learner(store));
    let misplaced = learners
        .iter()
        .copied()
        .find(|peer| !allows_learner(StoreId(peer.store_id)));

    // Among changes with the same misfit, the first is made.
    let mut voters = voters.to_vec();
    let fullness = |peer: &Peer| view.data.fullness(StoreId(peer.store_id)).unwrap_or(0.0);
    voters.sort_by(|one, other| fullness(other).total_cmp(&fullness(one)));
    voters.sort_by_key(|peer| peer.store_id == checker.region.leader.0);
    let mut changes = Vec::new();
    for learner in learners.iter().copied().filter(|_| is_healthy) {
        changes.extend(voters.iter().map(|voter| Change::Swap {
            learner,
            voter: *voter,
        }));
    }
    for to in checker.receivers() {
        let needs_learner = current.missing_learners > 0;
        if needs_learner && allows_learner(to) {
            changes.push(Change::AddLearner { to });
        }
        for voter in voters
            .iter()
            .copied()
            .filter(|_| view.forbids(region, to).is_none())
        {
            changes.push(Change::MoveVoter { voter, to });
            if needs_learner && allows_learner(StoreId(voter.store_id)) {
                changes.push(Change::Demote { voter, to });
            }
        }
    }
    let rate = |change: Change| {
        (
            view.misfit(region, &change.apply(layout.clone(), misplaced)),
            change,
        )
    };
    let rated = Vec::from_iter(changes.into_iter().map(rate));
    let lowest = rated.iter().map(|(misfit, _)| misfit).min();
    let Some(lowest) = lowest.filter(|lowest| **lowest < current) else {
        return match rule.filter(|_| violates_rule) {
            Some(rule) => {
                let fault = violation(rule, &layout, current.forbidden_voters > 0);
                Err(CheckResult::Stuck(format!(
                    "{fault}, but no other matching store has space"
                )))
            }
            None => Ok(None),
        };
    };
    let mut best = rated.iter().filter(|(misfit, _)| misfit == lowest);
    // No replica is missing, so the region waits for the emptiest store rather than being copied twice.
    let mut receivers = best.clone().filter_map(|(_, change)| change.receiver());
    let emptiest = receivers.find(|store| view.is_within_rate(*store, PeerChange::Add));
    let is_detour = |change: Change| {
        let stores = change.receiver().zip(emptiest);
        stores.is_some_and(|(to, emptiest)| checker.is_worth_moving(to, emptiest))
    };
    let (_, change) = best
        .find(|(_, change)| is_within_limits(checker, *change) && !is_detour(*change))
        .ok_or(CheckResult::Throttled)?;

    let reason = match rule {
        Some(rule) if lowest.forbidden_voters < current.forbidden_voters => {
            let store = change.outgoing().unwrap_or_default().store_id;
            format!("rule {}: voter not allowed on store {store}", rule.name)
        }
        Some(rule) if lowest.missing_learners < current.missing_learners => {
            violation(rule, &layout, false)
        }
        Some(rule) if current.lacks_leader && !lowest.lacks_leader => {
            format!("rule {}: no voter is on a preferred store", rule.name)
        }
        _ => {
            let shared = layout.shared_domain(&view.inputs.stores.topology);
            let store = match *change {
                Change::Swap { learner, .. } => StoreId(learner.store_id),
                other => other.receiver().unwrap_or_default(),
            };
            format!("{}, store {} does not", shared.unwrap_or_default(), store.0)
        }
    };
    Ok(Some(Plan::new(steps(checker, *change, misplaced)?, reason)))
}

/// Describes the first voter or learner that violates a rule.
fn violation(rule: &ResolvedRule, layout: &Layout, of_voters: bool) -> String {
    let name = &rule.name;
    let voter = layout
        .voters
        .iter()
        .find(|store| of_voters && !rule.allows_voter(**store));
    let learner = layout
        .learners
        .iter()
        .find(|store| !rule.allows_learner(**store));
    match (voter, learner) {
        (Some(store), _) => format!("rule {name}: voter not allowed on store {}", store.0),
        (None, Some(store)) => format!("rule {name}: learner not allowed on store {}", store.0),
        (None, None) => format!("rule {name}: fewer than {} learners", rule.learners),
    }
}

fn is_within_limits(checker: &Checker<'_, '_>, change: Change) -> bool {
    let view = checker.view;
    let allows = |store| {
        view.in_flight
            .allows_move(store, checker.bytes(), false, view.inputs.config)
    };
    change.receiver().is_none_or(|to| {
        allows(to) && allows(checker.region.leader) && view.is_within_rate(to, PeerChange::Add)
    })
}

fn steps(
    checker: &Checker<'_, '_>,
    change: Change,
    misplaced: Option<Peer>,
) -> Result<Vec<Step>, CheckResult> {
    let new_peer = |to| {
        checker
            .new_id
            .map(|id| learner(id, to))
            .ok_or(CheckResult::Throttled)
    };
    let mut steps = match change {
        Change::Swap { learner, voter } => {
            return Ok(swap(&checker.region.region, learner, voter));
        }
        Change::MoveVoter { voter, to } => {
            return Ok(replacement(
                &checker.region.region,
                voter,
                new_peer(to)?,
                None,
            ));
        }
        Change::AddLearner { to } => vec![Step::AddLearner(new_peer(to)?)],
        Change::Demote { voter, to } => {
            let add = new_peer(to)?;
            [
                vec![Step::AddLearner(add)],
                swap(&checker.region.region, add, voter),
            ]
            .concat()
        }
    };
    steps.extend(misplaced.map(Step::Remove));
    Ok(steps)
}
