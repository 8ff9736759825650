//! Memtable flushes delay no region, and happen only when data or logs have grown.

use super::{MIB, TIMEOUT, assert_present, assert_replicas_agree, connect, fill};
use rustix::process::Signal;
use yadkv_test_kit::stall::{FLUSH, Stall};
use yadkv_test_kit::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn splits_and_merges_need_no_flush_and_survive_a_crash() {
    let mut cluster = Cluster::start(&["store.workers=2", "store.apply_threads=3"]);
    let raw = connect(&cluster).await.raw();
    fill(&raw, 0..MIB, None).await;
    assert_replicas_agree(&cluster);
    let stalls: Vec<_> = cluster
        .stores
        .iter()
        .map(|store| Stall::start(store, FLUSH))
        .collect();
    let split = |key: &str| {
        let key = yadkv_proto::codec::encode(format!("r\0\0\0{key}").as_bytes());
        eventually("the region splits", TIMEOUT, || {
            cluster.rows(&["region", "split", &key.escape_ascii().to_string()])
        });
    };
    let region_of = |key: &str| {
        cluster.ctl(&["region", "--key", &format!("r\\x00\\x00\\x00{key}")])[0]["id"].to_string()
    };
    // Each split divides the child of the previous one, which is not durable either.
    for key in ["x", "p", "d"] {
        split(key);
    }
    fill(&raw, MIB..2 * MIB, None).await;
    eventually("the regions merge", TIMEOUT, || {
        let (source, target) = (region_of("e"), region_of("q"));
        cluster.rows(&["region", "merge", &source, &target]);
        (source == target).then_some(())
    });
    split("h");
    fill(&raw, 2 * MIB..3 * MIB, None).await;

    cluster
        .stores
        .iter()
        .for_each(|store| store.signal(Signal::KILL));
    drop(stalls);
    for store in &mut cluster.stores {
        store.kill();
        store.start();
    }
    assert_present(&raw, 0..3 * MIB).await;
    assert_replicas_agree(&cluster);
    assert!(
        cluster
            .stores
            .iter()
            .all(|store| store.log().contains("replaying an unflushed split"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_log_waits_for_a_regular_flush_and_a_long_one_forces_it() {
    let cluster = Cluster::start(&[
        "region.log_entries=16",
        "region.lag_entries=200",
        "region.rest_after=1s",
    ]);
    let raw = connect(&cluster).await.raw();
    let flushed = || {
        cluster
            .metric("yadkv_store_engine_written_bytes_total{by=\"flush\"}")
            .unwrap()
    };
    let write = async |entries| {
        for number in 0..entries {
            raw.put("key", format!("{number}")).await.unwrap();
        }
    };
    assert_replicas_agree(&cluster);
    let (before, replicas) = (flushed(), 3 * cluster.ctl(&["region"]).len());
    write(100).await;
    eventually("all replicas hibernate", TIMEOUT, || {
        (cluster.metric("yadkv_store_resting_replicas")? == replicas as f64).then_some(())
    });
    assert_eq!(flushed(), before);
    write(150).await;
    eventually("the stores flush", TIMEOUT, || {
        (flushed() > before).then_some(())
    });
}
