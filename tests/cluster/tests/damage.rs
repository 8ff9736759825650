//! A store never serves data from a corrupt SST file. The replica is replaced on another store or,
//! if there is none, re-created on the same store.

use serde_json::Value;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use yadkv_client::{Client, Options, RawClient};
use yadkv_test_kit::{Cluster, Process, eventually, random_value};

const TIMEOUT: Duration = Duration::from_secs(60);
const KEYS: u64 = 2000;
/// Balancing is off so that the new store receives exactly one snapshot, from the test's own
/// operator.
const SETTINGS: &[&str] = &[
    "schedule.interval=200ms",
    "store.heartbeat_interval=1s",
    "schedule.balance_data=false",
    "schedule.balance_load=false",
];

fn key(number: u64) -> String {
    format!("key{number:06}")
}

fn value(number: u64) -> Vec<u8> {
    random_value(number, 512)
}

async fn fill(raw: &RawClient) {
    let pairs = (0..KEYS).map(|number| (key(number), value(number)));
    raw.batch_put(pairs).await.unwrap();
}

/// Returns the region that contains the test's keys.
fn region(cluster: &Cluster) -> Value {
    cluster
        .ctl(&["region", "--key", "r\\x00\\x00\\x00k"])
        .swap_remove(0)
}

fn stores_of(region: &Value) -> Vec<u64> {
    let peers = region["peers"].as_array().unwrap().iter();
    peers
        .map(|peer| peer["store_id"].as_u64().unwrap())
        .collect()
}

fn run_operator(cluster: &Cluster, args: &[&str]) {
    let pd = cluster.pd();
    let mut last_error = String::new();
    eventually(&format!("{args:?} is accepted"), TIMEOUT, || {
        let output = cluster.yadkv(&[&["ctl", "--pd", &pd, "region"], args].concat());
        let error_text = String::from_utf8_lossy(&output.stderr);
        if error_text != last_error {
            println!("{args:?}: {error_text}");
            last_error = error_text.to_string();
        }
        // The leader balancer may have made the same transfer already.
        let done = error_text.contains("already the leader");
        (done || output.status.success()).then_some(())
    });
}

/// Returns the SST file that the snapshot ingested. There must be only one: a second would shadow
/// the first and be in level 0, from which files cannot be deleted.
fn sst_file(store: &Process) -> PathBuf {
    let mut large = store.sst_files();
    large.retain(|(bytes, _)| *bytes > KEYS * 512);
    assert_eq!(large.len(), 1, "expected one snapshot: {large:?}");
    large.remove(0).1
}

fn flip(path: &Path) {
    let mut file = File::options().read(true).write(true).open(path).unwrap();
    let place = SeekFrom::Start(file.metadata().unwrap().len() / 3);
    let mut byte = [0];
    file.seek(place).unwrap();
    file.read_exact(&mut byte).unwrap();
    file.seek(place).unwrap();
    file.write_all(&[byte[0] ^ 0x10]).unwrap();
    file.sync_all().unwrap();
}

/// Corrupts the store's ingested SST file, transfers leadership to that store and returns the
/// file's path.
fn corrupt(cluster: &Cluster, place: usize) -> PathBuf {
    let (id, store) = (
        region(cluster)["id"].to_string(),
        cluster.store_id(place).to_string(),
    );
    let sst_file = sst_file(&cluster.stores[place]);
    cluster.expect_errors();
    flip(&sst_file);
    // The store may lead only briefly, but the later consistency check reads all its data.
    run_operator(cluster, &["transfer-leader", &id, &store]);
    sst_file
}

/// Asserts that every key has the value that was written.
async fn read_all(raw: &RawClient) {
    for number in 0..KEYS {
        let read = raw.get(key(number)).await.unwrap();
        assert!(
            read.as_deref() == Some(&value(number)),
            "{} has a wrong value",
            key(number)
        );
    }
}

fn is_healthy(cluster: &Cluster, without: Option<u64>) -> Option<()> {
    let region = region(cluster);
    let voters = region["peers"].as_array()?.iter();
    let voters = voters.filter(|peer| peer["role"] == "Voter").count();
    let gone = without.is_none_or(|store| !stores_of(&region).contains(&store));
    (voters == 3 && stores_of(&region).len() == 3 && gone).then_some(())
}

fn check(cluster: &Cluster) {
    let pd = cluster.pd();
    let id = region(cluster)["id"].to_string();
    eventually("all replicas are the same", TIMEOUT, || {
        let output = cluster.yadkv(&["ctl", "--pd", &pd, "region", "check", &id]);
        output.status.success().then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_replica_is_replaced_on_another_store() {
    let mut cluster = Cluster::start(SETTINGS);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    fill(&raw).await;
    let new = cluster.add_store();
    let (from, to) = (cluster.store_id(0).to_string(), cluster.store_id(new));
    let id = region(&cluster)["id"].to_string();
    run_operator(&cluster, &["move-peer", &id, &from, &to.to_string()]);
    eventually("the replica moves", TIMEOUT, || {
        is_healthy(&cluster, Some(from.parse().unwrap()))
    });
    let sst_file = corrupt(&cluster, new);
    let began = Instant::now();
    read_all(&raw).await;
    let pd = cluster.pd();
    cluster.yadkv(&[
        "ctl",
        "--pd",
        &pd,
        "region",
        "check",
        &region(&cluster)["id"].to_string(),
    ]);
    eventually("the replica is elsewhere", TIMEOUT, || {
        is_healthy(&cluster, Some(to))
    });
    eventually("the file is gone", TIMEOUT, || {
        (!sst_file.exists()).then_some(())
    });
    println!("replaced after {:?}", began.elapsed());
    assert!(
        cluster.stores[new]
            .log()
            .contains("corrupt SST file; PD will replace")
    );
    assert!(cluster.stores[new].id().is_some());
    check(&cluster);
    read_all(&raw).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_replica_is_recreated_without_a_spare_store() {
    let mut cluster = Cluster::start(SETTINGS);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let raw = client.await.unwrap().raw();
    fill(&raw).await;
    // The replacement store receives all its data through snapshots.
    let new = cluster.add_store();
    let (old, store) = (cluster.store_id(0), cluster.store_id(new));
    cluster.run(&[
        "ctl",
        "--pd",
        &cluster.pd(),
        "store",
        "remove",
        &old.to_string(),
    ]);
    assert!(cluster.stores[0].wait(TIMEOUT) || cluster.stores[0].id().is_none());
    let peer = |region: &Value| {
        let mut peers = region["peers"].as_array().unwrap().iter();
        let found = peers.find(|peer| peer["store_id"] == store);
        found.map(|peer| peer["id"].clone())
    };
    eventually("the region has three replicas", TIMEOUT, || {
        is_healthy(&cluster, Some(old))
    });
    let before = peer(&region(&cluster)).unwrap();
    let sst_file = corrupt(&cluster, new);
    let began = Instant::now();
    read_all(&raw).await;
    let pd = cluster.pd();
    cluster.yadkv(&[
        "ctl",
        "--pd",
        &pd,
        "region",
        "check",
        &region(&cluster)["id"].to_string(),
    ]);
    eventually("the file is gone", TIMEOUT, || {
        (!sst_file.exists()).then_some(())
    });
    eventually("the replica is re-created", TIMEOUT, || {
        let other = peer(&region(&cluster)).is_some_and(|now| now != before);
        (other && is_healthy(&cluster, Some(old)).is_some()).then_some(())
    });
    println!("re-created after {:?}", began.elapsed());
    check(&cluster);
    read_all(&raw).await;
}
