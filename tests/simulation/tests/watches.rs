//! Runs the seeds with watches and stale reads.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use yadkv_simulation::parallel::{cpu_count, run_many};
use yadkv_simulation::run::{run, run_untraced, watches};
use yadkv_simulation::seed::WATCHES;

#[test]
fn watches_and_stale_reads_match_the_model() {
    run_many(WATCHES..WATCHES + 12, cpu_count(), run_untraced, |report| {
        println!("{report}");
        assert!(
            report.failure.is_none() && report.watched >= 500,
            "{report}"
        );
    });
}

#[test]
fn watches_are_deterministic() {
    assert_eq!(run(WATCHES).trace, run(WATCHES).trace);
}

#[test]
fn stamps_stay_above_closed_timestamps_without_pd() {
    for seed in 0..10 {
        assert_eq!(
            watches::write_without_pd(seed, seed % 2 == 0),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn a_merge_source_stops_closing_timestamps() {
    for seed in 0..10 {
        assert_eq!(watches::merge_on_one_store(seed), Ok(()), "seed {seed}");
    }
}
