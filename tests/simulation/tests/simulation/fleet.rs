//! PD rebalances a small fleet in each scenario. `yadkv-simulation fleet` runs large ones.

use yadkv_simulation::fleet::Report;
use yadkv_simulation::fleet::scenario::Scenario;

/// Runs a scenario with three stores per zone and 100 replicas per store.
fn run(scenario: Scenario) -> Report {
    let report = scenario.run(9, 300);
    println!("{report}");
    assert_eq!(report.violation, None);
    assert_eq!(
        (report.faults, report.after),
        (0, 0),
        "the fleet is healthy and stable"
    );
    report
}

/// Also checks that PD copies little more than necessary and that the data ends up balanced.
fn run_and_expect_balance(scenario: Scenario) {
    let report = run(scenario);
    assert!(report.surplus <= 1.1, "{report}");
    let (least, most) = report.data;
    assert!(least >= -0.08 && most <= 0.08, "{report}");
}

#[test]
fn stores_join() {
    run_and_expect_balance(Scenario::Join);
    run_and_expect_balance(Scenario::Skew);
}

#[test]
fn stores_leave() {
    run_and_expect_balance(Scenario::Drain);
    run_and_expect_balance(Scenario::Loss);
}

/// With this many stores, each stage of a scheduling pass is a separate step.
#[test]
fn one_of_very_many_stores_is_lost() {
    let report = Scenario::Loss.run(132, 440);
    assert_eq!((&report.violation, report.faults), (&None, 0), "{report}");
    assert!(
        report.copies >= 10,
        "the lost replicas are replaced: {report}"
    );
}

#[test]
fn a_zone_is_lost() {
    run_and_expect_balance(Scenario::Zone);
}

#[test]
fn flapping_store_moves_no_data() {
    assert_eq!(run(Scenario::Flap).copies, 0);
}

#[test]
fn pd_restarts_during_scheduling() {
    run_and_expect_balance(Scenario::PdRestart);
}
