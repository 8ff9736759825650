//! Manual and automatic region merges, while clients keep running and a store is killed.

use rustix::process::Signal;
use serde_json::Value;
use std::time::{Duration, Instant};
use yadkv_client::{Client, Options};
use yadkv_test_kit::http::page;
use yadkv_test_kit::load::Load;
use yadkv_test_kit::{Cluster, Process, eventually, presplit_setting};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Regions of keyspace DEFAULT.
const REGIONS: u32 = 16;

/// Runs a `ctl` command that must fail, and returns its error once the regions have sent
/// heartbeats.
fn error_of(cluster: &Cluster, args: &[&str]) -> String {
    let pd = cluster.pd();
    eventually("regions report", TIMEOUT, || {
        let output = cluster.yadkv(&[&["ctl", "--pd", &pd], args].concat());
        assert!(!output.status.success(), "{args:?} must fail");
        let reason = String::from_utf8(output.stderr).unwrap();
        (!reason.contains("reported yet")).then_some(reason)
    })
}

/// Returns the ids of all regions in key order.
fn regions(cluster: &Cluster) -> Vec<String> {
    let regions = cluster.ctl(&["region"]);
    let ids = regions.iter().map(|region| region["id"].to_string());
    ids.collect()
}

/// Requests a merge and waits for it, retrying if a conflicting change cancels it.
fn merge(cluster: &Cluster, source: &str, target: &str) {
    let pd = cluster.pd();
    let order = ["ctl", "--pd", &pd, "region", "merge", source, target];
    eventually(&format!("{source} merges into {target}"), TIMEOUT, || {
        if !regions(cluster).iter().any(|region| region == source) {
            return Some(());
        }
        // PD rejects this while the previous operator is running.
        cluster.yadkv(&order);
        None
    });
}

fn spread(writer: u64, number: u64) -> String {
    let first = (writer * 31 + number * 7) as u8 as char;
    format!("{first}-{writer}-{number}")
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_merge_under_load() {
    let borders = presplit_setting(REGIONS);
    // PD would split a merged region again if a fast machine makes it hot.
    let settings = [
        &borders,
        "schedule.interval=200ms",
        "schedule.balance_load=false",
    ];
    let mut cluster = Cluster::start(&settings);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = client.await.unwrap();
    let load = Load::start(&client.raw(), 16, spread);
    load.wait_for_progress(500, "before");
    let before = regions(&cluster);
    // The regions before and after the keyspace are not merged.
    let first = before.len() - REGIONS as usize - 4;
    let own = &before[first..first + REGIONS as usize];
    let began = Instant::now();
    // Merge to the right, then to the left, then with a store killed during the merge.
    for pair in own[..8].chunks(2) {
        merge(&cluster, &pair[0], &pair[1]);
    }
    for pair in own[8..].chunks(2) {
        merge(&cluster, &pair[1], &pair[0]);
    }
    println!("8 merges took {:?}", began.elapsed());
    load.wait_for_progress(500, "after the first merges");
    let pd = cluster.pd();
    cluster.yadkv(&["ctl", "--pd", &pd, "region", "merge", &own[1], &own[3]]);
    cluster.stores[1].kill();
    load.wait_for_progress(500, "without a store");
    cluster.stores[1].start();
    merge(&cluster, &own[1], &own[3]);
    merge(&cluster, &own[5], &own[3]);
    load.wait_for_progress(500, "at the end");
    println!("{} writes", load.stop().await);
    assert_eq!(regions(&cluster).len(), before.len() - 10);
}

#[test]
fn invalid_merges_are_rejected() {
    let cluster = Cluster::start(&[&presplit_setting(3)]);
    let all = regions(&cluster);
    let refused =
        |source: &str, target: &str| error_of(&cluster, &["region", "merge", source, target]);
    let reason = refused(&all[0], &all[2]);
    assert!(reason.contains("are not adjacent"), "{reason}");
    let reason = refused(&all[0], &all[1]);
    assert!(reason.contains("across a keyspace boundary"), "{reason}");
    let reason = refused("999999", &all[1]);
    assert!(reason.contains("does not exist"), "{reason}");
    let reason = refused(&all[1], "999999");
    assert!(reason.contains("does not exist"), "{reason}");
    let reason = refused(&all[1], &all[1]);
    assert!(reason.contains("are not adjacent"), "{reason}");
    assert_eq!(regions(&cluster), all);
}

/// Regions that a deletion has emptied are merged. Manual splits and the boundaries that clients
/// rely on are kept.
#[tokio::test(flavor = "multi_thread")]
async fn small_regions_merge_automatically() {
    let cluster = Cluster::start(&[
        "region.split_keys=1000",
        "schedule.merge_pause=1s",
        "schedule.interval=200ms",
    ]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    let pd = cluster.pd();
    cluster.run(&["ctl", "--pd", &pd, "region", "split", "zoo"]);
    let before = regions(&cluster).len();
    let key = |number: u64| format!("user{number:08}");
    for first in (0..20_000).step_by(1000) {
        let pairs = (first..first + 1000).map(|number| (key(number), "1"));
        raw.batch_put(pairs).await.unwrap();
    }
    eventually("regions split", TIMEOUT, || {
        (regions(&cluster).len() >= before + 10).then_some(())
    });
    raw.delete_range(key(100), key(19_900)).await.unwrap();
    let began = Instant::now();
    // A region's size check runs at most every 30 s.
    eventually("small regions merge", 3 * TIMEOUT, || {
        (regions(&cluster).len() == before).then_some(())
    });
    println!("merged after {:?}", began.elapsed());
    let left = raw.checksum("user", "uses").await.unwrap();
    assert_eq!(left.total_kvs, 200);
    assert_eq!(
        raw.get(key(19_950)).await.unwrap().as_deref(),
        Some(&b"1"[..])
    );
}

#[test]
fn the_regions_of_deleted_keyspaces_merge() {
    let cluster = Cluster::start(&["schedule.merge_pause=1s", "schedule.interval=200ms"]);
    let before = regions(&cluster).len();
    let create = |name: &str| {
        cluster.ctl(&["keyspace", "create", name]);
        cluster
            .command(&format!("raw --keyspace {name} put key {name}"))
            .unwrap();
    };
    let names = Vec::from_iter((0..7).map(|number| format!("tenant{number}")));
    names.iter().for_each(|name| create(name));
    assert_eq!(regions(&cluster).len(), before + 2 * 7);
    for name in names.iter().filter(|name| *name != "tenant3") {
        cluster.ctl(&["keyspace", "disable", name]);
        cluster.ctl(&["keyspace", "delete", name]);
    }
    // Of each kind of keys, the live keyspace has a region, and so have the deleted ones on either side of it.
    eventually("the deleted keyspaces merge", TIMEOUT, || {
        (regions(&cluster).len() == before + 2 * 3).then_some(())
    });
    create("later");
    assert_eq!(regions(&cluster).len(), before + 2 * 4);
    for name in ["tenant3", "later"] {
        let value = cluster.command(&format!("raw --keyspace {name} get key"));
        assert_eq!(value.unwrap().trim(), name);
    }
}

/// Returns the replicas of all stores.
fn replicas(cluster: &Cluster) -> Option<Vec<Value>> {
    let mut all = Vec::new();
    for address in &cluster.status {
        let mut list: Value = serde_json::from_str(&page(address, "/regions").ok()?.1).ok()?;
        all.append(list["regions"].as_array_mut()?);
    }
    Some(all)
}

/// Restarts all stores gracefully, which flushes their memtables.
fn restart(cluster: &mut Cluster) {
    // A store that applied a write after the restart would learn of the size change from it.
    eventually("all replicas have applied their logs", TIMEOUT, || {
        let all = replicas(cluster)?;
        let agree = |one: &Value, other: &Value| {
            one["region_id"] != other["region_id"]
                || one["applied_index"].as_u64().unwrap() == other["last_index"]
        };
        let done = |one| all.iter().all(|other| agree(one, other));
        all.iter().all(done).then_some(())
    });
    for store in &cluster.stores {
        store.signal(Signal::TERM);
    }
    for store in &mut cluster.stores {
        assert!(store.wait(TIMEOUT));
    }
    cluster.stores.iter_mut().for_each(Process::start);
}

/// Sums the approximate key counts, once every leader has one.
fn pairs_by_leaders(cluster: &Cluster) -> u64 {
    let count = regions(cluster).len();
    eventually("leaders know their sizes", TIMEOUT, || {
        let pairs = |replica: &Value| replica["approximate_keys"].as_u64();
        let known: Vec<u64> = replicas(cluster)?.iter().filter_map(pairs).collect();
        (known.len() == count).then(|| known.iter().sum())
    })
}

/// SST files contain deleted keys until compaction, and a restarted store does not remember the
/// deletion.
#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_region_is_small_after_a_restart() {
    let mut cluster = Cluster::start(&[]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    let key = |number: u64| format!("user{number:08}");
    for first in (0..20_000).step_by(1000) {
        let pairs = (first..first + 1000).map(|number| (key(number), "1"));
        raw.batch_put(pairs).await.unwrap();
    }
    restart(&mut cluster);
    eventually("the estimate includes the keys", TIMEOUT, || {
        (pairs_by_leaders(&cluster) > 10_000).then_some(())
    });
    raw.delete_range("", key(19_900)).await.unwrap();
    restart(&mut cluster);
    eventually("the estimate excludes deleted keys", TIMEOUT, || {
        (pairs_by_leaders(&cluster) == 100).then_some(())
    });
}
