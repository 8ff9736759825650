//! Runs the hot-key workload.

use crate::seeds;
use yadkv_simulation::run::hot_keys;

#[test]
fn hot_keys_stay_consistent_under_faults_and_starve_no_call() {
    for seed in seeds::selected(0..4) {
        let report = hot_keys::run(seed);
        println!("seed {seed}: {report:?}");
        let is_contended =
            |report: hot_keys::Report| report.blind_writes >= 200 && report.escalated >= 20;
        assert!(report.is_ok_and(is_contended), "seed {seed}");
    }
}
