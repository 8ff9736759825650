//! The simulation must find every injected bug, and the failing seed must pass without the bug.
//!
//! `cargo test -p yadkv-simulation --features planted-bugs --test planted_bugs`
#![cfg(feature = "planted-bugs")]
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod search;
mod table;
mod tutorial;

use yadkv_simulation::failure_report;
use yadkv_simulation::fault::plan::Plan;
use yadkv_simulation::planted::{Planted, set};
use yadkv_simulation::run::{run, run_plan};
use yadkv_simulation::shrink::{shrink, signature};

#[test]
fn every_bug_has_a_row() {
    for bug in Planted::ALL {
        let has_row = table::ROWS.iter().any(|row| row.bug() == *bug);
        assert!(has_row, "{} has no row", bug.name());
    }
}

/// The test of each row checks the seeds of these commands.
#[test]
fn every_command_in_the_tutorial_names_a_bug() {
    let _files = search::lock_files();
    for command in tutorial::commands() {
        let is_known = Planted::ALL.iter().any(|bug| bug.name() == command.bug);
        assert!(is_known, "{}: {} is no bug", command.page, command.bug);
    }
}

#[test]
fn failing_seed_shrinks_to_a_short_report() {
    let seed = table::row("fsync_skipped").pin;
    set(Some(Planted::FsyncSkipped));
    let whole = run(seed).failure.expect("the pin finds the bug");
    let shrunk = shrink(seed).expect("it fails again");
    let ended = run_plan(&shrunk.plan);
    let text = failure_report::render(&ended, &shrunk.failure);
    set(None);
    println!("{text}");
    assert_eq!(ended.failure.as_ref(), Some(&shrunk.failure), "it repeats");
    assert_eq!(
        signature(&shrunk.failure),
        signature(&whole),
        "the violation is the same"
    );
    assert!(shrunk.actions.1 <= 2, "{:?} actions", shrunk.actions);
    assert!(text.lines().count() <= 60);
    let ends = ["loses power", "crashes"];
    assert!(ends.iter().any(|end| text.contains(end)) && text.contains("VIOLATION: "));
    assert!(text.ends_with(&format!("{} --planted fsync-skipped", shrunk.plan)));
    assert_ne!(shrunk.plan, Plan::of(seed));
    assert_eq!(run_plan(&shrunk.plan).failure, None, "without the bug");
}
