//! Counters, expiry, request ids, skipped locks and leases under faults.

use crate::seeds;
use yadkv_simulation::run::service;

#[test]
fn the_patterns_of_a_service_hold_under_faults() {
    for seed in seeds::selected(0..3) {
        let done =
            service::run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        println!("seed {seed}: {done:?}");
        let has_counted =
            done.adds.done >= 100 && done.increments.done >= 100 && done.requests >= 20;
        assert!(
            has_counted && done.jobs >= 20 && done.expiries >= 5 && done.acquisitions >= 5,
            "seed {seed}"
        );
    }
}
