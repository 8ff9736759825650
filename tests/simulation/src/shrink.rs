//! Minimises a failing seed with delta debugging; see Zeller and Hildebrandt, "Simplifying and
//! Isolating Failure-Inducing Input" (2002).
//!
//! The search removes whole faults first. Then it repeatedly shortens the fault phase and removes
//! single actions and clients, until nothing changes. A candidate counts only if it fails with the
//! same signature. Small plans are also tried with other delays ([`Plan::noise`]).
//!
//! Shrinking is deterministic. After [`RUNS_MAX`] runs it returns a plan that still fails but may
//! not be minimal.

use crate::event_log::LoggedEvent;
use crate::fault::plan::{ActionId, FaultSelector, Plan};
use crate::run::{FinishedRun, run_plan};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of runs per search.
pub const RUNS_MAX: usize = 300;

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The plan that still fails.
    pub plan: Plan,
    pub failure: String,
    /// The number of executed actions before and after shrinking.
    pub actions: (usize, usize),
    pub runs: usize,
}

/// Returns a failure's signature: its first line without numbers, quoted keys and the details after
/// a colon.
pub fn signature(failure: &str) -> String {
    let line = failure.lines().next().unwrap_or_default();
    let unquoted: String = line.split('"').step_by(2).collect();
    let (place, rest) = unquoted.split_once(": ").unwrap_or((&unquoted, ""));
    // A panic is identified by its message.
    let description = if place == "panic" { rest } else { place };
    let mut violation = String::new();
    for letter in description.chars() {
        if !letter.is_ascii_digit() {
            violation.push(letter);
        } else if !violation.ends_with('#') {
            violation.push('#');
        }
    }
    violation
}

/// Returns a subsequence of `items` for which `fails` still holds. If `fails` is deterministic, no
/// single item can be removed from it.
pub fn ddmin<T: Clone>(items: &[T], mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    if items.is_empty() || fails(&[]) {
        return Vec::new();
    }
    let mut kept = items.to_vec();
    let mut parts = 2;
    while kept.len() > 1 {
        let size = kept.len().div_ceil(parts);
        let chunks: Vec<Vec<T>> = kept.chunks(size).map(<[T]>::to_vec).collect();
        let without = |number: usize| -> Vec<T> {
            let others = chunks.iter().enumerate();
            let others = others.filter(|(other, _)| *other != number);
            others.flat_map(|(_, chunk)| chunk.clone()).collect()
        };
        if let Some(chunk) = chunks.iter().find(|chunk| fails(chunk)) {
            kept.clone_from(chunk);
            parts = 2;
        } else if let Some(rest) = (0..chunks.len()).map(without).find(|rest| fails(rest)) {
            kept = rest;
            parts = (parts - 1).max(2);
        } else if size == 1 {
            break;
        } else {
            parts = (parts * 2).min(kept.len());
        }
    }
    kept
}

/// Returns the smallest plan found that fails like the seed, or `None` if the seed passes.
pub fn shrink(seed: u64) -> Option<Shrunk> {
    let plan = Plan::of(seed);
    let ended = run_plan(&plan);
    let failure = ended.failure.clone()?;
    let causes = causes(&ended);
    let mut search = Search {
        signature: signature(&failure),
        runs: 1,
        tried: BTreeMap::new(),
        best: (plan, failure),
        causes,
        failed_at: failed_at(&ended),
    };
    let all = search.causes.len();
    search.end();
    search.strikes();
    loop {
        let before = search.best.0.clone();
        search.end();
        search.actions();
        search.clients();
        if search.best.0 == before || search.runs >= RUNS_MAX {
            break;
        }
    }
    let (plan, failure) = search.best;
    Some(Shrunk {
        plan,
        failure,
        actions: (all, search.causes.len()),
        runs: search.runs,
    })
}

/// Returns the executed actions of a run, with their times in nanoseconds from the start of the
/// fault phase.
pub fn causes(ended: &FinishedRun) -> BTreeMap<ActionId, u64> {
    let scheduler = ended.world.scheduler.lock();
    let happened = scheduler.event_log.iter();
    let ordered = happened.filter_map(|(at, what)| match what {
        LoggedEvent::Action(cause, _) => Some((*cause, at.saturating_sub(ended.world.faults_from))),
        _ => None,
    });
    ordered.collect()
}

fn failed_at(ended: &FinishedRun) -> u64 {
    ended.world.now().saturating_sub(ended.world.faults_from)
}

struct Search {
    signature: String,
    runs: usize,
    /// Plans that were run, and whether they fail.
    tried: BTreeMap<String, bool>,
    /// The smallest failing plan and its failure.
    best: (Plan, String),
    /// That plan's executed actions, in nanoseconds from the start of the fault phase.
    causes: BTreeMap<ActionId, u64>,
    /// The time of its failure, on the same scale.
    failed_at: u64,
}

impl Search {
    /// Returns whether a plan fails, and makes it the best one if so. Smaller plans are tried with
    /// more sets of delays.
    fn fails(&mut self, plan: Plan) -> bool {
        let noises = match plan.only.as_ref().map_or(usize::MAX, BTreeSet::len) {
            0..=2 => 6,
            3..=6 => 3,
            7..=12 => 1,
            _ => 0,
        };
        let own = self.best.0.noise;
        let others = (0..=noises).filter(|noise| *noise != own);
        std::iter::once(own).chain(others).any(|noise| {
            let plan = plan.clone();
            self.fails_exactly(Plan { noise, ..plan })
        })
    }

    /// Returns whether a plan fails with exactly its own delays.
    fn fails_exactly(&mut self, plan: Plan) -> bool {
        if let Some(known) = self.tried.get(&plan.to_string()) {
            return *known && self.best.0 == plan;
        }
        if self.runs >= RUNS_MAX {
            return false;
        }
        self.runs += 1;
        let ended = run_plan(&plan);
        let same = |failure: &String| signature(failure) == self.signature;
        let failure = ended.failure.clone().filter(same);
        self.tried.insert(plan.to_string(), failure.is_some());
        let Some(failure) = failure else {
            return false;
        };
        self.causes = causes(&ended);
        self.failed_at = failed_at(&ended);
        self.best = (plan, failure);
        true
    }

    fn only(&mut self, parts: impl IntoIterator<Item = FaultSelector>) -> bool {
        let only = Some(parts.into_iter().collect());
        let plan = self.best.0.clone();
        self.fails(Plan { only, ..plan })
    }

    fn strikes(&mut self) {
        let strikes = self.causes.keys().map(|cause| cause.fault);
        let strikes: BTreeSet<u64> = strikes.collect();
        let strikes = Vec::from_iter(strikes);
        ddmin(&strikes, |kept| {
            self.only(kept.iter().copied().map(FaultSelector::Fault))
        });
    }

    fn actions(&mut self) {
        let causes: Vec<ActionId> = self.causes.keys().copied().collect();
        ddmin(&causes, |kept| {
            self.only(kept.iter().copied().map(FaultSelector::Action))
        });
    }

    fn clients(&mut self) {
        let clients = self.best.0.clients.clone();
        ddmin(&clients, |kept| {
            let plan = self.best.0.clone();
            let clients = kept.to_vec();
            self.fails(Plan { clients, ..plan })
        });
    }

    /// Ends the fault phase soon after the last action, or at least after the failure.
    fn end(&mut self) {
        let last = self.causes.values().max().copied().unwrap_or_default();
        let mut ends = [500, 1000, 2000, 4000, 8000]
            .map(|more| last / 1_000_000 + more)
            .to_vec();
        ends.push(self.failed_at / 1_000_000 + 100);
        ends.sort_unstable();
        for end in ends {
            let safety = Duration::from_millis(end);
            let plan = self.best.0.clone();
            if safety >= plan.safety || self.fails_exactly(Plan { safety, ..plan }) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn shrinks_to_the_required_items(
            items in 1..40_u64,
            needed in proptest::collection::btree_set(0..40_u64, 0..6),
        ) {
            let all = Vec::from_iter(0..items);
            let needed = needed.into_iter().filter(|item| *item < items).collect::<Vec<_>>();
            let fails = |kept: &[u64]| needed.iter().all(|item| kept.contains(item));
            prop_assert_eq!(ddmin(&all, fails), needed);
        }

        #[test]
        fn keeps_one_of_two_failure_causes(pair in 0..19_u64, single in 20..40_u64) {
            let all = Vec::from_iter(0..40_u64);
            let both = [pair, pair + 1];
            let fails = |kept: &[u64]| {
                kept.contains(&single) || both.iter().all(|item| kept.contains(item))
            };
            let left = ddmin(&all, fails);
            prop_assert!(left == [single] || left == both, "{:?}", left);
        }
    }

    #[test]
    fn signature_omits_numbers_and_keys() {
        let signature_of = |number, key: &str| {
            signature(&format!(
                "key \"{key}\" of API V{number} is not linearizable\n? more"
            ))
        };
        assert_eq!(signature_of(1, "b"), signature_of(2, "item: 7"));
        assert_ne!(
            signature_of(1, "b"),
            signature("region 7 has two leaders in term 3: peers 1 and 2")
        );
        assert_eq!(
            signature("region 7 has two leaders in term 3: peers 1 and 2"),
            signature("region 21 has two leaders in term 12: peers 8 and 9")
        );
        assert_ne!(
            signature("panic: no entry 7"),
            signature("panic: a second answer")
        );
    }
}
