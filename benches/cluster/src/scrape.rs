//! The latency of scraping the metrics of a store with a thousand regions.

use crate::Measurement;
use std::time::{Duration, Instant};
use yadkv_test_kit::http::page;
use yadkv_test_kit::{Cluster, presplit_setting};

const REGIONS: u32 = 1000;
const MILLIS_MAX: f64 = 50.0;
/// The number of scrapes per store.
const TIMES: usize = 20;
/// The pause between scrapes, which lets the CPU caches go cold.
const PAUSE: Duration = Duration::from_millis(250);
/// The time allowed for elections and heartbeats.
const SETTLE: Duration = Duration::from_secs(15);

pub(crate) fn measure() -> Vec<Measurement> {
    let cluster = Cluster::start(&[&presplit_setting(REGIONS), "store.memory=256MiB"]);
    cluster.wait_for_leader_balance();
    std::thread::sleep(SETTLE);
    let (mut slowest, mut largest) = (0.0_f64, 0);
    for _ in 0..TIMES {
        for status in &cluster.status {
            let began = Instant::now();
            let (code, text) = page(status, "/metrics").expect("the store responds");
            slowest = slowest.max(began.elapsed().as_secs_f64() * 1000.0);
            largest = largest.max(text.len());
            assert_eq!(code, 200, "{text}");
        }
        std::thread::sleep(PAUSE);
    }
    eprintln!("the largest response has {} KiB", largest / 1024);
    vec![Measurement::at_most(
        format!(
            "{REGIONS} regions: slowest of {} scrapes of a store",
            TIMES * cluster.status.len()
        ),
        MILLIS_MAX,
        slowest,
        "ms",
    )]
}
