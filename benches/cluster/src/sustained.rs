//! Sustained put throughput and write amplification, including compaction: 4 GiB of puts over 1 GB
//! of records.
//!
//! The baseline is etcd for 30 s, before it has any cleanup to do. A read workload preloads yadkv's
//! records. A trial of [`TRIAL_SECONDS`] then estimates how long it takes to write [`USER_BYTES`],
//! and the main run lasts that long. Disk writes come from `/proc/PID/io`.

use super::bench::run;
use crate::Measurement;
use std::fs;
use yadkv_tests::{Cluster, presplit_setting};

const USER_BYTES: f64 = (4_u64 << 30) as f64;
const RECORDS: u32 = 1_000_000;
const VALUE_BYTES: f64 = 1024.0;
const CLIENTS: &str = "--clients=256";
const REGIONS: u32 = 8;
const RATIO_MIN: f64 = 2.5;
const WRITTEN_MAX: f64 = 16.0;
const TRIAL_SECONDS: u32 = 10;

pub(crate) fn measure() -> Vec<Measurement> {
    let etcd = ["--target=etcd", CLIENTS, "--records=50000", "--seconds=30"];
    let etcd = run(&etcd.map(str::to_owned)).rate;
    let cluster = Cluster::start(&[&presplit_setting(REGIONS), "store.memory=256MiB"]);
    let load = |workload: &str, seconds: u32| {
        let flags = [
            format!("--pd={}", cluster.pd()),
            format!("--workload={workload}"),
            format!("--records={RECORDS}"),
            format!("--seconds={seconds}"),
            CLIENTS.to_owned(),
        ];
        run(&flags).rate
    };
    load("get", 1);
    let trial = load("put", TRIAL_SECONDS);
    let seconds = (USER_BYTES / (trial * VALUE_BYTES)).ceil() as u32;
    let before = written(&cluster);
    let rate = load("put", seconds);
    let user = rate * f64::from(seconds) * VALUE_BYTES;
    let stores = written(&cluster) - before;
    eprintln!("  {rate:.0} puts/s for {seconds} s, etcd {etcd:.0}/s");
    vec![
        Measurement::at_least(
            "put, 256 clients, over 4 GiB",
            RATIO_MIN,
            rate / etcd,
            "× etcd",
        ),
        Measurement::at_most(
            "write amplification, three replicas",
            WRITTEN_MAX,
            stores / user,
            "",
        ),
    ]
}

/// Returns the total bytes that the stores have written to disk.
fn written(cluster: &Cluster) -> f64 {
    let ids = cluster.stores.iter().filter_map(|store| store.id());
    ids.map(|id| {
        let io = fs::read_to_string(format!("/proc/{id}/io")).expect("our own process");
        let line = io
            .lines()
            .find_map(|line| line.strip_prefix("write_bytes: "));
        let bytes: f64 = line.and_then(|bytes| bytes.parse().ok()).expect("a number");
        bytes
    })
    .sum()
}
