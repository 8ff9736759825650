//! The simulation must find every injected bug, and the failing seed must pass without the bug.
//!
//! `cargo test -p yadkv-simulation --features planted-bugs --test planted_bugs`
#![cfg(feature = "planted-bugs")]
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod search;
mod table;

use yadkv_simulation::failure_report;
use yadkv_simulation::fault::plan::Plan;
use yadkv_simulation::planted::{Planted, set};
use yadkv_simulation::run::{run, run_plan};
use yadkv_simulation::shrink::{shrink, signature};

/// The pages of the tutorial whose commands inject a bug.
const TUTORIAL: [&str; 3] = [
    include_str!("../../../../docs/tutorial/simulation.md"),
    include_str!("../../../../docs/tutorial/transactions.md"),
    include_str!("../../../../docs/tutorial/watch.md"),
];

#[test]
fn every_bug_has_a_row() {
    for bug in Planted::ALL {
        let has_row = table::ROWS.iter().any(|row| row.bug() == *bug);
        assert!(has_row, "{} has no row", bug.name());
    }
}

/// Returns the word after a flag.
fn argument<'a>(command: &'a str, flag: &str) -> Option<&'a str> {
    command.split(' ').skip_while(|word| *word != flag).nth(1)
}

/// Unlike a pin, a seed in the tutorial must not be stale, because a reader runs it.
#[test]
fn the_seeds_in_the_tutorial_find_their_bugs() {
    for page in TUTORIAL {
        let commands: Vec<_> = page
            .lines()
            .filter(|line| line.contains(" --planted "))
            .collect();
        assert!(!commands.is_empty(), "a page has lost its commands");
        for command in commands {
            println!("{command}");
            let number = |flag| argument(command, flag).map(|text| text.parse::<u64>().unwrap());
            let first = number("--seed").unwrap_or(0);
            let count = number("--seeds").unwrap_or(1);
            let name = argument(command, "--planted").unwrap().replace('-', "_");
            table::row(&name).search(first..first + count);
        }
    }
}

#[test]
fn failing_seed_shrinks_to_a_short_report() {
    set(Some(Planted::FsyncSkipped));
    let whole = run(0).failure.expect("seed 0 finds the bug");
    let shrunk = shrink(0).expect("it fails again");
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
    assert_ne!(shrunk.plan, Plan::of(0));
    assert_eq!(run_plan(&shrunk.plan).failure, None, "without the bug");
}
