//! Thread pools follow their settings, share the load, and cost little while idle.

use super::{MIB, TIMEOUT, assert_replicas_agree, connect, fill, scrape};
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::stall::threads;
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

/// Each pool's setting, thread name, and default size on 2 and on 64 cores.
const POOLS: [(&str, &str, [usize; 2]); 6] = [
    ("workers", "worker-", [1, 16]),
    ("apply_threads", "apply-", [1, 16]),
    ("read_threads", "read-", [32, 128]),
    ("scan_threads", "scan-", [16, 64]),
    ("network_threads", "tokio-", [1, 32]),
    ("compaction_threads", "rocksdb:low", [2, 16]),
];

#[test]
fn the_pools_of_64_cores_at_most_double_the_idle_memory() {
    let [small, large] = [0, 1].map(|machine| {
        let settings =
            POOLS.map(|(setting, _, sizes)| format!("store.{setting}={}", sizes[machine]));
        let cluster = Cluster::start(&settings.each_ref().map(String::as_str));
        let store = &cluster.stores[0];
        for (_, name, sizes) in POOLS {
            eventually(name, TIMEOUT, || {
                (threads(store, name).len() >= sizes[machine]).then_some(())
            });
        }
        resident_mib(store.id().unwrap()).unwrap()
    });
    assert!(large <= 2.0 * small, "{large} MiB against {small} MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn eight_regions_use_all_four_apply_threads() {
    let cluster = Cluster::start(&[
        &presplit_setting(8),
        "store.workers=4",
        "store.apply_threads=4",
    ]);
    let raw = connect(&cluster).await.raw();
    assert_replicas_agree(&cluster);
    let before = scrape(&cluster.status[0]);
    fill(&raw, 0..MIB, None).await;
    for thread in 0..4 {
        let series = format!("yadkv_store_apply_busy_seconds_total{{thread=\"{thread}\"}}");
        eventually(&series, TIMEOUT, || {
            (scrape(&cluster.status[0]).get(&series) > before.get(&series)).then_some(())
        });
    }
    assert_replicas_agree(&cluster);
}
