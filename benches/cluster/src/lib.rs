//! `yadkv-bench cluster`: benchmarks whole clusters of real processes, and prints a Markdown table
//! of the results and their targets.
//!
//! `yadkv-bench cluster NAME…` runs only the named benchmarks of [`BENCHMARKS`]. The release build
//! of `yadkv` must be next to this binary, where `make figures` puts it.
//!
//! A missed target is marked in the table and makes the exit code 1. A correctness violation, such
//! as a client error, a lost write or a timestamp regression, aborts the run.
#![allow(clippy::print_stdout)]

mod backup;
mod balance;
mod bench;
mod clients;
mod comparison;
mod continuous_backup;
mod fleet;
mod foreground;
mod hibernation;
mod locks;
mod noisy_neighbour;
mod overload;
mod pd_kill;
mod pd_scale;
mod puts;
mod recovery;
mod rolling;
mod scaling;
mod service;
mod store_kill;
mod transactions;
mod writers;

use std::process::ExitCode;

/// One measured value and its target.
pub(crate) struct Measurement {
    what: String,
    target: String,
    measured: String,
    holds: bool,
}

impl Measurement {
    /// Creates a result whose target is an upper bound.
    pub(crate) fn at_most(what: impl Into<String>, target: f64, measured: f64, unit: &str) -> Self {
        Self {
            what: what.into(),
            target: format!("≤ {target} {unit}"),
            measured: format!("{measured:.2} {unit}"),
            holds: measured <= target,
        }
    }

    /// Creates a result whose target is a lower bound.
    pub(crate) fn at_least(
        what: impl Into<String>,
        target: f64,
        measured: f64,
        unit: &str,
    ) -> Self {
        Self {
            what: what.into(),
            target: format!("≥ {target} {unit}"),
            measured: format!("{measured:.2} {unit}"),
            holds: measured >= target,
        }
    }
}

type Measure = fn() -> Vec<Measurement>;
const BENCHMARKS: [(&str, Measure); 21] = [
    ("hibernation", hibernation::measure),
    ("balance", balance::grow),
    ("drain", balance::shrink),
    ("hot-range", balance::hot_range),
    ("fleet", fleet::measure),
    ("pd-scale", pd_scale::measure),
    ("scaling", scaling::measure),
    ("store-kill", store_kill::measure),
    ("pd-kill", pd_kill::measure),
    ("rolling-restart", rolling::measure),
    ("rolling-upgrade", rolling::upgrade),
    ("backup", backup::measure),
    ("continuous-backup", continuous_backup::measure),
    ("recovery", recovery::measure),
    ("transactions", transactions::measure),
    ("contention", transactions::contention),
    ("large-transaction", transactions::large),
    ("locks", locks::measure),
    ("service", service::measure),
    ("noisy-neighbour", noisy_neighbour::measure),
    ("overload", overload::measure),
];

/// Runs the benchmarks with these names, or all of them if there is no name.
pub fn run(wanted: &[String]) -> ExitCode {
    if let Some(unknown) = wanted
        .iter()
        .find(|name| BENCHMARKS.iter().all(|(known, _)| known != name))
    {
        let known = BENCHMARKS.map(|(name, _)| name).join(", ");
        eprintln!("{unknown}: no such benchmark; use any of {known}, or none for all");
        return ExitCode::FAILURE;
    }
    let mut results = Vec::new();
    for (name, measure) in BENCHMARKS {
        if wanted.is_empty() || wanted.iter().any(|wanted| wanted == name) {
            eprintln!("measuring: {name}");
            results.extend(measure());
        }
    }
    println!("| benchmark | target | measured | |\n|---|---|---|---|");
    for result in &results {
        let sign = if result.holds { "met" } else { "MISSED" };
        println!(
            "| {} | {} | {} | {sign} |",
            result.what, result.target, result.measured
        );
    }
    if results.iter().all(|result| result.holds) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
