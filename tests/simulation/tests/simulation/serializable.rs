//! Runs the workloads that invite write skew, with both isolation levels.

use crate::seeds;
use yadkv_client::Isolation;
use yadkv_simulation::run::serializable::{Workload, run};

#[test]
fn serializable_transactions_form_no_cycle_under_faults() {
    for seed in seeds::selected(0..6) {
        let report = run(seed, Workload::Accounts, Isolation::Serializable);
        println!("seed {seed}: {report:?}");
        assert!(
            report.is_ok_and(|report| report.committed >= 50),
            "seed {seed}"
        );
    }
}

#[test]
fn serializable_transactions_keep_a_rule_on_ranges_under_faults() {
    for seed in seeds::selected(0..6) {
        let report = run(seed, Workload::Rota, Isolation::Serializable);
        assert!(report.is_ok(), "seed {seed}: {report:?}");
    }
}

#[test]
fn both_workloads_find_write_skew_under_snapshot_isolation() {
    let failure = |workload| run(0, workload, Isolation::Snapshot).unwrap_err();
    let cycle = failure(Workload::Accounts);
    assert!(cycle.contains("no order explains"), "{cycle}");
    let skew = failure(Workload::Rota);
    assert!(skew.contains("doctors are on call"), "{skew}");
}
