//! The Raft logs keep entries for a store that is down only while they have room, and never stop the writes.

use std::time::Duration;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

const LIMIT_MIB: usize = 64;
const VALUE_BYTES: usize = 1 << 20;
const KEYS: usize = 4;
const LOG_BYTES: &str = "yadkv_store_disk_bytes{engine=\"log\"}";

fn value(number: usize) -> Vec<u8> {
    vec![number as u8; VALUE_BYTES]
}

fn is_log_below_limit(cluster: &Cluster) -> bool {
    let (_, metrics) = yadkv_test_kit::http::page(&cluster.status[0], "/metrics").unwrap();
    let bytes = metrics
        .lines()
        .find_map(|line| line.strip_prefix(LOG_BYTES));
    bytes.unwrap().trim().parse::<f64>().unwrap() < (LIMIT_MIB << 20) as f64
}

/// Only a leader truncates a log. One of the two stores that stay has the small limit, and the region's leader changes, so
/// it must have the log truncated both as the leader and as a follower.
#[tokio::test(flavor = "multi_thread")]
async fn full_logs_give_way_and_the_missing_store_gets_a_snapshot() {
    let mut cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    let raw = client.raw();
    let [small, large] = [0, 1].map(|place| cluster.store_id(place).to_string());
    let limit = format!("store.log_size={LIMIT_MIB}MiB");
    cluster.ctl(&["config", "set", &limit, "--store", &small]);
    cluster.stores[2].kill();
    let (region, _) = yadkv_test_kit::regions::locate(&client.admin(), "0").await;

    let mut written = 0;
    for leader in [&large, &small] {
        cluster.transfer_leader(&region.id.to_string(), leader);
        for _ in 0..3 * LIMIT_MIB / 2 {
            let key = (written % KEYS).to_string();
            raw.put(key, value(written)).await.unwrap();
            written += 1;
        }
        eventually(
            "the log is below its limit",
            Duration::from_secs(60),
            || is_log_below_limit(&cluster).then_some(()),
        );
    }

    cluster.stores[2].start();
    eventually("the replicas agree", Duration::from_secs(60), || {
        cluster.rows(&["region", "check", &region.id.to_string()])
    });
    let is_installed = || {
        let mut stores = cluster.stores.iter();
        stores.any(|store| store.log().contains("snapshot installed"))
    };
    eventually("a snapshot arrives", Duration::from_secs(60), || {
        is_installed().then_some(())
    });
    for number in written - KEYS..written {
        let found = raw.get((number % KEYS).to_string()).await.unwrap();
        assert!(found.as_deref() == Some(&value(number)[..]), "{number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_short_logs_give_way_too() {
    const REGIONS: u8 = 128;
    const ROUNDS: usize = 3;
    let limit = format!("store.log_size={LIMIT_MIB}MiB");
    let mut cluster = Cluster::start(&[&limit, &presplit_setting(REGIONS.into())]);
    let raw = connect(&cluster).await.raw();
    cluster.stores[2].kill();
    // Each log gets 768 KiB, and together they have one and a half times the limit.
    for round in 0..ROUNDS {
        for region in 0..REGIONS {
            let value = vec![round as u8; 256 << 10];
            raw.put(vec![2 * region, 1], value).await.unwrap();
        }
    }
    eventually(
        "the log is below its limit",
        Duration::from_secs(60),
        || is_log_below_limit(&cluster).then_some(()),
    );
}
