//! A small fleet evens itself out, whatever happens to it; `yadkv-simulation fleet` has large ones.
#![allow(clippy::print_stdout)]

use yadkv_simulation::fleet::Report;
use yadkv_simulation::fleet::scenario::Scenario;

/// Three stores in each of three zones, 100 replicas on each.
fn run(scenario: Scenario) -> Report {
    let report = scenario.run(9, 300);
    println!("{report}");
    assert_eq!(report.wrong, None);
    assert_eq!(
        (report.faults, report.after),
        (0, 0),
        "it is safe, and still"
    );
    report
}

/// Copies about as much as is needed, and everybody has about their share.
fn run_evenly(scenario: Scenario) {
    let report = run(scenario);
    assert!(report.surplus <= 1.1, "{report}");
    let (least, most) = report.data;
    assert!(least >= -0.08 && most <= 0.08, "{report}");
}

#[test]
fn stores_join() {
    run_evenly(Scenario::Join);
    run_evenly(Scenario::Skew);
}

#[test]
fn stores_leave() {
    run_evenly(Scenario::Drain);
    run_evenly(Scenario::Loss);
}

/// With so many, each stage of the schedulers' round is a step of its own.
#[test]
fn one_of_very_many_stores_is_lost() {
    let report = Scenario::Loss.run(132, 440);
    assert_eq!((&report.wrong, report.faults), (&None, 0), "{report}");
    assert!(report.copies >= 10, "its replicas are made anew: {report}");
}

#[test]
fn a_zone_is_lost() {
    run_evenly(Scenario::Zone);
}

#[test]
fn a_store_that_comes_and_goes_moves_no_data() {
    assert_eq!(run(Scenario::Flap).copies, 0);
}

#[test]
fn the_placement_driver_starts_anew_meanwhile() {
    run_evenly(Scenario::Office);
}
