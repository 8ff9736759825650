//! `yadkv bench --data-set` reports every phase, and needs nothing that TiKV lacks.

use super::scrape;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;
use yadkv_test_kit::backup::{empty_cluster, try_run};
use yadkv_test_kit::{Cluster, assert_has, binary, outcome};

fn phases(flags: &[&str]) -> Vec<Value> {
    run(flags, &["load", "a", "b", "c", "e", "overwrite"])
}

fn run(flags: &[&str], expected: &[&str]) -> Vec<Value> {
    let common = "bench --json --data-set 2MiB --seconds 1 --clients 8 --overwrite 0";
    let output = Command::new(binary())
        .args(common.split(' '))
        .args(flags)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let lines = String::from_utf8(output.stdout).unwrap();
    let phases: Vec<Value> = lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let names: Vec<_> = phases
        .iter()
        .map(|phase| phase["workload"].as_str().unwrap())
        .collect();
    assert_eq!(names, expected);
    assert!(phases.iter().all(|phase| phase["errors"] == 0), "{lines}");
    phases
}

#[test]
fn a_playground_is_measured_from_outside() {
    let load = &phases(&[])[0];
    let puts = load["per_second"]
        .as_array()
        .unwrap()
        .iter()
        .map(Value::as_u64);
    assert_eq!(puts.sum::<Option<u64>>(), Some((2 << 20) / (20 + 1024)));
    for ratio in [
        "written_per_byte",
        "disk_per_live_byte",
        "peak_disk_per_live_byte",
    ] {
        assert!(
            load[ratio].as_f64() > Some(0.66),
            "a quorum has logged every byte: {load}"
        );
    }
    assert!(load["level0"]["files"].is_f64(), "{load}");
    assert!(load["peak_memory_bytes"].as_u64() > Some(8 << 20), "{load}");
    assert!(
        load["thread_us_per_op"]["worker-0"].as_f64() > Some(0.0),
        "{load}"
    );
}

#[test]
fn a_running_cluster_gets_only_calls_of_tikv() {
    let cluster = Cluster::start(&[]);
    for target in ["yadkv", "yadkv-txn"] {
        let load = &phases(&[
            "--pd",
            &cluster.pd(),
            "--keyspace",
            "DEFAULT",
            "--target",
            target,
        ])[0];
        assert!(load.get("peak_memory_bytes").is_none(), "{load}");
        let flags = [
            "--pd",
            &cluster.pd(),
            "--keyspace",
            "DEFAULT",
            "--target",
            target,
            "--phases",
            "c-beside-scan,batch-get",
        ];
        run(&flags, &["c-beside-scan", "batch-get", "overwrite"]);
    }
    let mut calls = BTreeSet::new();
    for (series, count) in cluster.status.iter().flat_map(|store| scrape(store)) {
        let call = series
            .strip_prefix("yadkv_store_request_seconds_count{call=\"")
            .filter(|_| count > 0.0);
        calls.extend(call.map(|call| call.trim_end_matches("\"}").to_owned()));
    }
    let needed = [
        "RawPut",
        "RawBatchPut",
        "RawGet",
        "RawBatchGet",
        "RawScan",
        "KvPrewrite",
        "KvGet",
        "KvBatchGet",
        "KvScan",
    ];
    assert!(needed.iter().all(|call| calls.contains(*call)), "{calls:?}");
    let on_conflict = [
        "KvCommit",
        "KvBatchRollback",
        "KvCheckTxnStatus",
        "KvCheckSecondaryLocks",
        "KvResolveLock",
    ];
    // The stores send these themselves: the first for GC, and the second after a start or a pause.
    calls.remove("Sweep");
    calls.remove("Witness");
    calls.retain(|call| !needed.contains(&&**call) && !on_conflict.contains(&&**call));
    assert!(calls.is_empty(), "{calls:?}");
}

#[test]
fn a_running_cluster_keeps_its_own_keys_and_none_of_the_records() {
    let cluster = empty_cluster(&[]);
    let bench = |flags: &str| {
        try_run(
            &cluster.pd(),
            &format!("bench --seconds 1 --clients 2 {flags}"),
        )
    };
    let pair = "user0000000000000000\tmine\n";
    cluster
        .command("raw put user0000000000000000 mine")
        .unwrap();
    let keyspaces = || {
        cluster
            .ctl(&["keyspace"])
            .into_iter()
            .filter(|row| row["state"] != "TOMBSTONE")
            .count()
    };
    let before = keyspaces();
    bench("--records 10 --keys sequential").unwrap();
    assert_eq!(
        (&cluster.command("raw scan").unwrap()[..], keyspaces()),
        (pair, before)
    );
    assert_has(
        &bench("--keyspace DEFAULT").unwrap_err(),
        &["has the key \"user0000000000000000\""],
    );

    cluster.ctl(&["keyspace", "create", "empty"]);
    assert_has(
        &bench("--data-set 2MiB --phases c --keyspace empty").unwrap_err(),
        &["a record that was written is missing", "run the load phase"],
    );
}

#[test]
fn a_playground_must_be_loaded_first() {
    let flags = "bench --data-set 2MiB --phases e,load".split(' ');
    let output = Command::new(binary()).args(flags).output().unwrap();
    assert_has(
        &outcome(&output).unwrap_err(),
        &["begin --phases with load"],
    );
}
