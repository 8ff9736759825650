//! Rebalancing converges in random clusters.

use crate::seeds;
use yadkv_simulation::fleet::random;

#[test]
fn converge() {
    let mut failed = Vec::new();
    for seed in seeds::selected(0..8) {
        match random::run(seed) {
            Ok(outcome) => println!("seed {seed}: {outcome:.3?}"),
            Err(violation) => {
                println!("seed {seed} fails: {violation}");
                failed.push(seed);
            }
        }
    }
    assert!(failed.is_empty(), "the seeds {failed:?} fail");
}
