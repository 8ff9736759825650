//! Runs the fronts that serve etcd's API.

use crate::seeds;
use yadkv_simulation::etcd;

#[test]
fn fronts_match_the_model_under_faults() {
    for seed in seeds::selected(0..12) {
        let report = etcd::run(seed);
        println!("seed {seed}: {report:?}");
        let is_busy = |report: etcd::Report| report.revision >= 50 && report.watched_events >= 100;
        assert!(report.is_ok_and(is_busy), "seed {seed}");
    }
}

#[test]
fn fronts_are_deterministic() {
    assert_eq!(etcd::run(1), etcd::run(1), "seed 1");
}

#[test]
fn a_deposed_leader_fails_no_comparison() {
    for seed in seeds::selected(0..4) {
        assert_eq!(etcd::deposed_leader(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_missing_value_is_data_loss() {
    for seed in seeds::selected(0..2) {
        assert_eq!(etcd::missing_value(seed), Ok(()), "seed {seed}");
    }
}

/// A build that can inject bugs compares nothing.
#[cfg(not(feature = "planted-bugs"))]
#[test]
fn a_cached_value_that_differs_from_the_stores_stops_the_front() {
    for seed in seeds::selected(0..2) {
        let failure = etcd::changed_value(seed).expect_err("the front stops");
        assert!(
            failure.contains("a shortcut has changed a result"),
            "seed {seed}: {failure}"
        );
    }
}

#[test]
fn a_caller_whose_key_is_gone_gets_no_lock() {
    for seed in seeds::selected(0..2) {
        assert_eq!(etcd::lock_without_key(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn fronts_stop_after_a_restore() {
    for seed in seeds::selected(0..4) {
        assert_eq!(etcd::restore_under_fronts(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_front_that_has_slept_through_a_restore_stops() {
    for seed in seeds::selected(0..2) {
        let ended = etcd::restore_behind_paused_front(seed);
        assert_eq!(ended, Ok(()), "seed {seed}");
    }
}

#[test]
fn fronts_that_are_paused_at_the_restored_head_stop() {
    for seed in seeds::selected(0..4) {
        assert_eq!(etcd::restore_to_paused_fronts(seed), Ok(()), "seed {seed}");
    }
}
