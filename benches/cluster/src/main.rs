//! `make figures`: benchmarks whole clusters of real processes, and prints a Markdown table of the
//! results and their targets.
//!
//! `figures NAME…` runs only the named benchmarks of [`BENCHMARKS`]. The release builds of `yadkv`
//! and `yadkv-simulation` must be next to this binary.
//!
//! A missed target is marked in the table and makes the exit code 1. A correctness violation, such
//! as a client error, a lost write or a timestamp regression, aborts the run.
#![allow(clippy::print_stdout)]

mod access;
mod backup;
mod balance;
mod bench;
mod clients;
mod closing;
mod console;
mod continuous_backup;
mod disks;
mod expiry;
mod fleet;
mod foreground;
mod fsync_latency;
mod gc;
mod gc_impact;
mod hibernation;
mod hot_region;
mod idle;
mod import;
mod locks;
mod many_regions;
mod metrics;
mod pd_kill;
mod pd_scale;
mod recovery;
mod regions;
mod replicas;
mod restart;
mod rolling;
mod scrape;
mod simulation;
mod slow_store;
mod speed;
mod split_stall;
mod startup;
mod store_kill;
mod tls;
mod transactions;
mod watch;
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
const BENCHMARKS: [(&str, Measure); 40] = [
    ("ready", startup::measure),
    ("idle", idle::measure),
    ("regions", regions::measure),
    ("resting", hibernation::measure),
    ("scrape", scrape::measure),
    ("replicas", replicas::measure),
    ("balance", balance::measure),
    ("hot", hot_region::measure),
    ("fleet", fleet::measure),
    ("million", pd_scale::measure),
    ("console", console::measure),
    ("restart", restart::measure),
    ("clients", clients::measure),
    ("slow", slow_store::measure),
    ("disks", disks::measure),
    ("split-stall", split_stall::measure),
    ("expiry", expiry::measure),
    ("store-kill", store_kill::measure),
    ("pd-kill", pd_kill::measure),
    ("rolling-restart", rolling::measure),
    ("rolling-upgrade", rolling::upgrade),
    ("import", import::measure),
    ("backup", backup::measure),
    ("continuous-backup", continuous_backup::measure),
    ("recovery", recovery::measure),
    ("watch", watch::measure),
    ("closing-puts", closing::puts),
    ("closing-idle", closing::idle),
    ("metrics", metrics::measure),
    ("tls", tls::measure),
    ("access", access::measure),
    ("speed", speed::measure),
    ("many-regions", many_regions::measure),
    ("syncs", fsync_latency::measure),
    ("transactions", transactions::measure),
    ("large-transaction", transactions::large),
    ("locks", locks::measure),
    ("garbage", gc::measure),
    ("sweep", gc_impact::measure),
    ("simulation", simulation::measure),
];

fn main() -> ExitCode {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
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
