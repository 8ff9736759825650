//! Runs random seeds of the backup simulation.
//!
//! `SEED=7 cargo test -p yadkv-simulation --test backup` runs one seed. `SEEDS=500` runs that many,
//! starting at `SEED` or 0.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use yadkv_simulation::backup;

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().expect("SEED and SEEDS are numbers"))
}

#[test]
fn backups_restore_exactly_under_faults() {
    let first = number("SEED").unwrap_or(0);
    let count = number("SEEDS").unwrap_or(if number("SEED").is_some() { 1 } else { 12 });
    let (mut failures, mut takeovers) = (Vec::new(), 0);
    for seed in first..first + count {
        let result = backup::run(seed);
        println!("seed {seed}: {result:?}");
        match result {
            Ok(report) => takeovers += report.takeovers,
            Err(_) => failures.push(seed),
        }
    }
    assert_eq!(failures, [0; 0], "these seeds failed, see above");
    assert!(takeovers >= count, "coordinators were rarely replaced");
}

#[test]
fn runs_are_deterministic() {
    assert_eq!(backup::run(3), backup::run(3));
}
