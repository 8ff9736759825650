//! `yadkv bench` measures other systems and clients through `yadkv-bench`.

use serde_json::Value;
use std::process::Command;
use yadkv_test_kit::{binary, outcome};

fn bench(flags: &str) -> String {
    let mut command = Command::new(binary());
    command
        .args("bench --seconds 1 --clients 4".split(' '))
        .args(flags.split(' '));
    let printed = outcome(&command.output().unwrap());
    printed.unwrap_or_else(|error| panic!("{flags}: {error}"))
}

#[test]
fn every_baseline_is_measured() {
    for target in [
        "tikv-client",
        "tikv-client-null",
        "etcd",
        "redis",
        "echo",
        "echo-stream",
        "floor",
    ] {
        let printed = bench(&format!("--json --records 200 --target {target}"));
        let report: Value = serde_json::from_str(&printed).unwrap();
        assert_eq!(report["target"], target, "{report}");
        assert_eq!(report["errors"], 0, "{report}");
        assert!(report["ops_per_s"].as_f64() > Some(0.0), "{report}");
    }
}

#[test]
fn a_data_set_leaves_out_the_workloads_that_a_target_lacks() {
    let printed = bench("--json --target redis --data-set 2MiB");
    let workload = |line| serde_json::from_str::<Value>(line).unwrap()["workload"].clone();
    let workloads = Vec::from_iter(printed.lines().map(workload));
    assert_eq!(workloads, ["load", "a", "b", "c"]);
}
