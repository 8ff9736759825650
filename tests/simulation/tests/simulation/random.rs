//! Runs random seeds, each of which must keep every invariant and converge.

use crate::seeds;
use std::sync::Mutex;
use yadkv_simulation::parallel::{cpu_count, run_many};
use yadkv_simulation::run::{run, run_untraced};

#[test]
fn seeds_uphold_all_invariants() {
    let seeds = seeds::selected(0..51);
    let count = seeds.end - seeds.start;
    let (mut undecided, mut copies) = (0, 0);
    let (mut merged, mut compared, mut pd_snapshots) = (0, 0, 0);
    let reports = Mutex::new(Vec::new());
    run_many(seeds, cpu_count(), run_untraced, |report| {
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
    for seed in seeds::limited(3..6) {
        let (one, other) = (run(seed), run(seed));
        assert_eq!(one.trace, other.trace, "seed {seed}");
        assert_eq!(one.tail, other.tail, "seed {seed}");
        let untraced = run_untraced(seed).to_string();
        assert!(one.to_string().starts_with(&untraced), "{one}\n{untraced}");
        assert_ne!(one.trace, run(seed + 100).trace);
    }
}
