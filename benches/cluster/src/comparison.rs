//! Ratios of throughput or latency between two runs of `yadkv bench`.
//!
//! Each result is the median of three ratios, each from two runs that are close in time. A case
//! that several comparisons share runs once per round.

use super::bench::{self, Run};
use crate::Measurement;
use std::collections::BTreeMap;

const ROUNDS: usize = 3;
const SECONDS: &str = "6";
const RECORDS: &str = "50000";
const REGIONS: &str = "8";

/// One target with one workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Case {
    target: &'static str,
    load: &'static str,
    clients: u32,
    /// The value of `--isolation`, if the case has one.
    isolation: Option<&'static str>,
}

impl Case {
    fn run(self) -> Run {
        let flags = [
            ("target", self.target.to_owned()),
            ("workload", self.load.to_owned()),
            ("clients", self.clients.to_string()),
            ("regions", REGIONS.to_owned()),
            ("records", RECORDS.to_owned()),
            ("warm-up", "1".to_owned()),
            ("seconds", SECONDS.to_owned()),
        ];
        let mut flags = flags
            .map(|(name, value)| format!("--{name}={value}"))
            .to_vec();
        flags.extend(self.isolation.map(|level| format!("--isolation={level}")));
        bench::run(&flags)
    }
}

/// The quantity that is compared.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Quantity {
    Rate,
    P50,
    P99,
}

impl Quantity {
    fn of(self, run: Run) -> f64 {
        match self {
            Self::Rate => run.rate,
            Self::P50 => run.p50_us,
            Self::P99 => run.p99_us,
        }
    }
}

/// Two cases and the goal for their ratio: a minimum for throughput, a maximum for latency.
pub(super) struct Comparison {
    what: Quantity,
    ours: Case,
    theirs: Case,
    goal: f64,
}

pub(super) const fn case(target: &'static str, load: &'static str, clients: u32) -> Case {
    Case {
        target,
        load,
        clients,
        isolation: None,
    }
}

impl Case {
    pub(super) const fn snapshot(self) -> Self {
        Self {
            isolation: Some("snapshot"),
            ..self
        }
    }
}

pub(super) const fn comparison(what: Quantity, ours: Case, theirs: Case, goal: f64) -> Comparison {
    Comparison {
        what,
        ours,
        theirs,
        goal,
    }
}

pub(super) fn compare(comparisons: &[Comparison]) -> Vec<Measurement> {
    let mut ratios = vec![Vec::new(); comparisons.len()];
    for round in 1..=ROUNDS {
        let mut runs: BTreeMap<Case, Run> = BTreeMap::new();
        for (comparison, ratios) in comparisons.iter().zip(&mut ratios) {
            let mut once = |case: Case| *runs.entry(case).or_insert_with(|| case.run());
            let (ours, theirs) = (once(comparison.ours), once(comparison.theirs));
            let (ours, theirs) = (comparison.what.of(ours), comparison.what.of(theirs));
            eprintln!(
                "  round {round}: {}: {ours:.0}, {theirs:.0}",
                comparison.name()
            );
            ratios.push(ours / theirs);
        }
    }
    let results = comparisons.iter().zip(ratios);
    results
        .map(|(comparison, ratios)| comparison.result(ratios))
        .collect()
}

fn median(mut of: Vec<f64>) -> f64 {
    of.sort_by(f64::total_cmp);
    of[of.len() / 2]
}

impl Comparison {
    fn name(&self) -> String {
        let Case {
            target,
            load,
            clients,
            isolation,
        } = self.ours;
        let what = match self.what {
            Quantity::Rate => "throughput",
            Quantity::P50 => "p50",
            Quantity::P99 => "p99",
        };
        let level = isolation
            .map(|level| format!(" {level}"))
            .unwrap_or_default();
        let mut other = self.theirs.target.to_owned();
        if self.theirs.clients != clients {
            other += &format!(" with {} clients", self.theirs.clients);
        }
        format!("{load}, {clients} clients, {target}{level} vs {other}: {what}")
    }

    fn result(&self, ratios: Vec<f64>) -> Measurement {
        let measured = median(ratios);
        match self.what {
            Quantity::Rate => Measurement::at_least(self.name(), self.goal, measured, "×"),
            Quantity::P50 | Quantity::P99 => {
                Measurement::at_most(self.name(), self.goal, measured, "×")
            }
        }
    }
}
