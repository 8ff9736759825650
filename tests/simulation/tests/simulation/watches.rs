//! Runs the seeds with watches and stale reads.

use crate::seeds;
use yadkv_simulation::parallel::{cpu_count, run_many};
use yadkv_simulation::run::{caches, run, run_untraced, watches};
use yadkv_simulation::seed::WATCHES;

#[test]
fn watches_and_stale_reads_match_the_model() {
    let seeds = seeds::limited(WATCHES..WATCHES + 12);
    run_many(seeds, cpu_count(), run_untraced, |report| {
        println!("{report}");
        assert!(
            report.failure.is_none() && report.watched >= 500,
            "{report}"
        );
    });
}

#[test]
fn slow_and_killed_caches_match_the_model_and_converge() {
    for seed in seeds::selected(WATCHES..WATCHES + 8) {
        let killed_in_snapshot = caches::run(seed);
        println!("seed {seed}: {killed_in_snapshot:?}");
        assert!(
            matches!(killed_in_snapshot, Ok(1..)),
            "seed {seed}: {killed_in_snapshot:?}"
        );
    }
}

#[test]
fn watches_are_deterministic() {
    assert_eq!(run(WATCHES).trace, run(WATCHES).trace);
}

#[test]
fn stamps_stay_above_closed_timestamps_without_pd() {
    for seed in seeds::limited(0..10) {
        assert_eq!(
            watches::write_without_pd(seed, seed % 2 == 0),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn a_merge_source_stops_closing_timestamps() {
    for seed in seeds::limited(0..10) {
        assert_eq!(watches::merge_on_one_store(seed), Ok(()), "seed {seed}");
    }
}
