//! Scans whose snapshots outlive writes and other scans.

use crate::seeds;
use yadkv_simulation::run::slow_scans;

#[test]
fn a_slow_scan_reads_exactly_its_snapshot() {
    for seed in seeds::selected(0..4) {
        let done =
            slow_scans::run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        println!("seed {seed}: {done:?}");
        assert!(
            done.transactions >= 200 && done.moves >= 200 && done.raw_scans >= 400,
            "seed {seed}"
        );
    }
}
