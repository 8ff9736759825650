//! `make figures`: what yadkv reaches on this machine, printed beside its targets.
//!
//! *Place*: starts the release build of `yadkv` and of `yadkv-simulation`, which must lie beside this program.
//!
//! *Life of a figure*: a real cluster → load and faults → [`Figure`]s → one Markdown table. `figures NAME…` takes
//! only the named ones.
//!
//! *Limits and failure*: a figure that is not reached is printed as such and makes the exit code 1; whatever must
//! never happen (an error that surfaces, a lost write, a timestamp that steps back) ends the run at once.
//!
//! *Next stop*: [`ready`], [`idle`], [`regions`], [`scrape`], [`replicas`], [`balance`], [`hot`], [`million`], [`console`], [`restart`],
//! [`clients`], [`slow`], [`disks`], [`store_kill`], [`pd_kill`], [`rolling`], [`import`], [`metrics`], [`tls`], [`speed`], [`syncs`], [`transactions`], [`locks`], [`garbage`], [`sustained`], [`simulation`].
#![allow(clippy::print_stdout)]

mod balance;
mod bench;
mod clients;
mod console;
mod disks;
mod fleet;
mod garbage;
mod hot;
mod idle;
mod import;
mod locks;
mod many;
mod metrics;
mod million;
mod pd_kill;
mod ready;
mod records;
mod regions;
mod replicas;
mod restart;
mod resting;
mod rolling;
mod scrape;
mod simulation;
mod slow;
mod speed;
mod store_kill;
mod sustained;
mod sweep;
mod syncs;
mod tls;
mod transactions;
mod writers;

use std::process::ExitCode;

/// One promise.
pub(crate) struct Figure {
    what: String,
    target: String,
    reached: String,
    holds: bool,
}

impl Figure {
    /// At most `target`, both in `unit`.
    pub(crate) fn at_most(what: impl Into<String>, target: f64, reached: f64, unit: &str) -> Self {
        Self {
            what: what.into(),
            target: format!("≤ {target} {unit}"),
            reached: format!("{reached:.2} {unit}"),
            holds: reached <= target,
        }
    }

    /// At least `target`, both in `unit`.
    pub(crate) fn at_least(what: impl Into<String>, target: f64, reached: f64, unit: &str) -> Self {
        Self {
            what: what.into(),
            target: format!("≥ {target} {unit}"),
            reached: format!("{reached:.2} {unit}"),
            holds: reached >= target,
        }
    }
}

type Measure = fn() -> Vec<Figure>;
const MEASURES: [(&str, Measure); 32] = [
    ("ready", ready::measure),
    ("idle", idle::measure),
    ("regions", regions::measure),
    ("resting", resting::measure),
    ("scrape", scrape::measure),
    ("replicas", replicas::measure),
    ("balance", balance::measure),
    ("hot", hot::measure),
    ("fleet", fleet::measure),
    ("million", million::measure),
    ("console", console::measure),
    ("restart", restart::measure),
    ("clients", clients::measure),
    ("slow", slow::measure),
    ("disks", disks::measure),
    ("store-kill", store_kill::measure),
    ("pd-kill", pd_kill::measure),
    ("rolling-restart", rolling::measure),
    ("rolling-upgrade", rolling::upgrade),
    ("import", import::measure),
    ("metrics", metrics::measure),
    ("tls", tls::measure),
    ("speed", speed::measure),
    ("many-regions", many::measure),
    ("syncs", syncs::measure),
    ("transactions", transactions::measure),
    ("large-transaction", transactions::large),
    ("locks", locks::measure),
    ("garbage", garbage::measure),
    ("sweep", sweep::measure),
    ("sustained", sustained::measure),
    ("simulation", simulation::measure),
];

fn main() -> ExitCode {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    if let Some(unknown) = wanted
        .iter()
        .find(|name| MEASURES.iter().all(|(known, _)| known != name))
    {
        let known = MEASURES.map(|(name, _)| name).join(", ");
        eprintln!("{unknown}: no such figure; use any of {known}, or none for all");
        return ExitCode::FAILURE;
    }
    let mut figures = Vec::new();
    for (name, measure) in MEASURES {
        if wanted.is_empty() || wanted.iter().any(|wanted| wanted == name) {
            eprintln!("measuring: {name}");
            figures.extend(measure());
        }
    }
    println!("| figure | target | reached | |\n|---|---|---|---|");
    for figure in &figures {
        let sign = if figure.holds {
            "reached"
        } else {
            "NOT reached"
        };
        println!(
            "| {} | {} | {} | {sign} |",
            figure.what, figure.target, figure.reached
        );
    }
    if figures.iter().all(|figure| figure.holds) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
