//! Runs random seeds of the simulations of backups, of recoveries and of a hostile tenant.

use crate::seeds;
use std::fmt::Debug;
use std::ops::Range;
use yadkv_proto::api::{PdRequest, StoreRequest};
use yadkv_simulation::{backup, recovery, tenants};

/// Runs the selected seeds, which must all pass, and returns their reports.
fn run_seeds<R: Debug>(run: fn(u64) -> Result<R, String>, default: Range<u64>) -> Vec<R> {
    let (mut failures, mut reports) = (Vec::new(), Vec::new());
    for seed in seeds::selected(default) {
        let result = run(seed);
        println!("seed {seed}: {result:?}");
        match result {
            Ok(report) => reports.push(report),
            Err(_) => failures.push(seed),
        }
    }
    assert_eq!(failures, [0; 0], "these seeds failed, see above");
    reports
}

#[test]
fn backups_restore_exactly_under_faults() {
    let reports = run_seeds(backup::run, 0..12);
    let takeovers: u64 = reports.iter().map(|report| report.takeovers).sum();
    assert!(
        takeovers >= reports.len() as u64,
        "coordinators were rarely replaced"
    );
}

#[test]
fn every_advertised_time_restores_exactly_under_faults() {
    let reports = run_seeds(backup::run_point_in_time, 2..6);
    let points: usize = reports.iter().map(|report| report.points).sum();
    assert!(points >= 50 * reports.len(), "few times were advertised");
}

#[test]
fn a_restore_gives_the_newest_data_that_was_asked_for_or_changes_nothing() {
    let reports = run_seeds(backup::run_operator, 0..8);
    let sum = |count: fn(&backup::OperatorReport) -> u32| reports.iter().map(count).sum::<u32>();
    assert!(
        sum(|report| report.restores) >= 8 * reports.len() as u32,
        "few restores succeeded"
    );
    assert!(sum(|report| report.refusals) > 0, "no restore was refused");
}

#[test]
fn recoveries_lose_only_what_they_report() {
    let reports = run_seeds(recovery::run, 0..30);
    let lossy = reports
        .iter()
        .filter(|report| report.lost_writes > 0)
        .count();
    assert!(
        lossy >= reports.len() / 10,
        "the disasters rarely lost a write"
    );
}

#[test]
fn no_mistake_of_an_operator_loses_writes_without_a_warning() {
    let reports = run_seeds(recovery::mistakes::run, 0..14);
    assert!(
        reports.iter().all(|report| report.writes >= 500),
        "few writes were acknowledged"
    );
}

#[test]
fn a_hostile_tenant_cannot_change_block_or_read_another() {
    let reports = run_seeds(tenants::run, 0..8);
    for call in StoreRequest::NAMES.iter().chain(PdRequest::NAMES) {
        let was_sent = reports.iter().any(|report| report.calls.contains(call));
        assert!(was_sent, "the hostile tenant has never called {call}");
    }
    assert!(
        reports.iter().all(|report| report.prewrites >= 20),
        "its prewrites rarely took locks"
    );
}

#[test]
fn runs_are_deterministic() {
    for seed in seeds::limited(3..5) {
        assert_eq!(backup::run(seed), backup::run(seed));
        assert_eq!(recovery::run(seed), recovery::run(seed));
        assert_eq!(tenants::run(seed), tenants::run(seed));
    }
}
