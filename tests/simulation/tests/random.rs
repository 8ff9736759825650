//! Runs random seeds, each of which must keep every invariant and converge.
//!
//! `SEED=7 cargo test -p yadkv-simulation --test random` runs one seed. `SEEDS=500` runs that many,
//! starting at `SEED` or 0.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::sync::Mutex;
use yadkv_simulation::parallel::{cpu_count, run_many};
use yadkv_simulation::run::{run, run_untraced};

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().expect("SEED and SEEDS are numbers"))
}

#[test]
fn seeds_uphold_all_invariants() {
    let first = number("SEED").unwrap_or(0);
    let count = number("SEEDS").unwrap_or(if number("SEED").is_some() { 1 } else { 50 });
    let (mut undecided, mut copies) = (0, 0);
    let (mut merged, mut compared, mut pd_snapshots) = (0, 0, 0);
    let reports = Mutex::new(Vec::new());
    run_many(first..first + count, cpu_count(), run_untraced, |report| {
        println!("{report}");
        reports.lock().unwrap().push(report);
    });
    let reports = reports.into_inner().unwrap();
    assert_eq!(reports.len() as u64, count, "every seed ran");
    for report in reports {
        let seed = report.seed;
        assert!(report.failure.is_none(), "seed {seed} failed, see above");
        assert!(report.virtual_ms >= 30_000, "seed {seed} is too short");
        assert!(
            report.operations >= 500,
            "seed {seed} has too few operations"
        );
        assert!(report.faults >= 5, "seed {seed} has too few faults");
        undecided += report.undecided;
        copies += report.copies;
        merged += report.merged;
        compared += report.compared;
        pd_snapshots += report.pd_snapshots;
    }
    if count >= 10 {
        assert!(copies > 0, "no write was sent again");
        assert!(merged > 0, "no region was merged");
        assert!(compared > 0, "no replicas were compared");
        assert!(pd_snapshots > 0, "no PD member installed a snapshot");
    }
    assert!(
        undecided as u64 <= count / 10,
        "the search gives up on too many keys: {undecided}"
    );
}

#[test]
fn runs_are_deterministic() {
    for seed in [3, 4, 5] {
        let (one, other) = (run(seed), run(seed));
        assert_eq!(one.trace, other.trace, "seed {seed}");
        assert_eq!(one.tail, other.tail, "seed {seed}");
        let untraced = run_untraced(seed).to_string();
        assert!(one.to_string().starts_with(&untraced), "{one}\n{untraced}");
        assert_ne!(one.trace, run(seed + 100).trace);
    }
}
