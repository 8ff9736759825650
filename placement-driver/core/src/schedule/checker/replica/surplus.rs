//! Chooses the replica that a region gives up when it has too many, none of them lost.
//!
//! Usually a surplus follower or learner is removed. A healthy region does something else if that saves a later copy:
//! it keeps a voter as the learner that its rule needs, or gives up the replica that the balancer would move next.

use super::{Checker, Plan};
use crate::schedule::StoreView;
use crate::schedule::layout::{Layout, Misfit};
use crate::schedule::operator::step::{Step, swap};
use std::cmp::Ordering;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::Peer;

/// One way to lose a voter or a learner.
struct Choice {
    steps: Vec<Step>,
    misfit: Misfit,
    /// The store that loses its replica, if any.
    freed: Option<StoreId>,
    fullness: f64,
}

impl Choice {
    fn new(checker: &Checker<'_, '_>, steps: Vec<Step>) -> Self {
        let view = checker.view;
        let mut region = (*checker.region.region).clone();
        for step in &steps {
            step.apply(&mut region.peers);
        }
        let freed = match steps.last() {
            Some(Step::Remove(peer)) => Some(StoreId(peer.store_id)),
            _ => None,
        };
        Self {
            steps,
            misfit: view.misfit(&region, &Layout::of(&region)),
            freed,
            fullness: freed
                .and_then(|store| view.data.fullness(store))
                .unwrap_or(f64::MAX),
        }
    }

    /// Puts the lowest misfit first, and then the fullest store.
    fn compare(&self, other: &Self) -> Ordering {
        self.misfit
            .cmp(&other.misfit)
            .then(other.fullness.total_cmp(&self.fullness))
    }
}

pub(super) fn of_voters(
    checker: &Checker<'_, '_>,
    voters: &[Peer],
    learners: &[Peer],
) -> Option<Plan> {
    let view = checker.view;
    let region = checker.region;
    let mut followers = voters.to_vec();
    let leader = followers
        .extract_if(.., |peer| peer.store_id == region.leader.0)
        .next();
    // Removing a healthy voter while another is down could cost the quorum.
    let is_down = |peer: &Peer| region.transferee(StoreId(peer.store_id)).is_none();
    if followers.iter().any(is_down) {
        followers.retain(is_down);
    }
    followers.sort_by_key(|peer| std::cmp::Reverse(peer.id));
    let removals = followers
        .iter()
        .map(|peer| Choice::new(checker, vec![Step::Remove(*peer)]));
    let usual = removals.min_by(Choice::compare)?;

    let mut others = Vec::from_iter(leader.map(|leader| vec![Step::Remove(leader)]));
    let rule = view.rule(&region.region);
    for voter in voters {
        if rule.is_some_and(|rule| rule.allows_learner(StoreId(voter.store_id))) {
            let demote = [Step::Demote(*voter), Step::LeaveJoint];
            if learners.len() < view.learners(&region.region) {
                others.push(demote.to_vec());
            }
            others.extend(
                learners
                    .iter()
                    .map(|learner| [&demote[..], &[Step::Remove(*learner)]].concat()),
            );
        }
    }
    let reason = format!("more than {} replicas", view.replicas(&region.region));
    Some(Plan::new(choose(checker, usual, others), reason))
}

pub(super) fn of_learners(checker: &Checker<'_, '_>, voters: &[Peer], learner: Peer) -> Plan {
    let usual = Choice::new(checker, vec![Step::Remove(learner)]);
    let replace = |voter: &Peer| {
        [
            swap(&checker.region.region, learner, *voter),
            vec![Step::Remove(*voter)],
        ]
        .concat()
    };
    let others = Vec::from_iter(voters.iter().map(replace));
    Plan::new(
        choose(checker, usual, others),
        format!("learner {} is not needed", learner.id),
    )
}

/// Returns the usual choice, unless the checker or the balancer would correct it to one of the others.
fn choose(checker: &Checker<'_, '_>, usual: Choice, others: Vec<Vec<Step>>) -> Vec<Step> {
    let view = checker.view;
    let is_balanced_to = |other: &Choice| {
        other.freed.zip(usual.freed).is_some_and(|(from, to)| {
            view.store(to).is_some_and(StoreView::accepts_replicas)
                && checker.is_worth_moving(from, to)
        })
    };
    let is_better = |other: &Choice| {
        other.misfit < usual.misfit || (other.misfit == usual.misfit && is_balanced_to(other))
    };
    let is_up = |store: &StoreId| view.store(*store).is_some_and(|store| store.is_responsive);
    if !checker.region.unhealthy.is_empty() || !checker.region.stores().iter().all(is_up) {
        return usual.steps;
    }
    let others = others.into_iter().map(|steps| Choice::new(checker, steps));
    let best = others.filter(is_better).min_by(Choice::compare);
    best.unwrap_or(usual).steps
}
