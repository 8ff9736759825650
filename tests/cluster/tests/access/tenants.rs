//! Disabled and deleted keyspaces, and quotas, which all work without TLS.

use crate::access::{TIMEOUT, assert_fails};
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt};
use serde_json::Value;
use std::time::{Duration, Instant};
use yadkv_client::{Api, Client, Options, ScanOptions};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::{Cluster, eventually, random_value};

async fn create(cluster: &Cluster, keyspace: &str) -> Client {
    cluster.ctl(&["keyspace", "create", keyspace]);
    let options = Options {
        api: Api::V2 {
            keyspace: keyspace.into(),
        },
        ..Options::default()
    };
    Client::connect(&cluster.endpoints, options).await.unwrap()
}

async fn put_in_transaction(client: &Client, key: &str, value: Vec<u8>) -> Result<(), String> {
    let transaction = client.transactions().begin().await.unwrap();
    transaction.put(key, value).unwrap();
    transaction
        .commit()
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}

/// Returns the size of a store's SST and blob files.
fn file_bytes(cluster: &Cluster) -> u64 {
    let folders = std::fs::read_dir(cluster.stores[0].data())
        .unwrap()
        .filter_map(|entry| std::fs::read_dir(entry.ok()?.path()).ok());
    let files = folders.flatten().flatten().filter(|file| {
        file.path()
            .extension()
            .is_some_and(|kind| kind == "sst" || kind == "blob")
    });
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disabled_keyspace_refuses_open_clients_and_a_deleted_one_gives_its_space_back() {
    let cluster = Cluster::start_with_short_timers(&["store.memory=256MiB"]);
    let (shop, blog) = (
        create(&cluster, "shop").await,
        create(&cluster, "blog").await,
    );
    for number in 0..160 {
        shop.raw()
            .put(format!("key{number}"), random_value(number, 256 << 10))
            .await
            .unwrap();
        put_in_transaction(
            &shop,
            &format!("key{number}"),
            random_value(number, 256 << 10),
        )
        .await
        .unwrap();
    }
    blog.raw().put("key", "stays").await.unwrap();
    put_in_transaction(&blog, "key", b"stays".into())
        .await
        .unwrap();
    eventually("the keys are flushed", TIMEOUT, || {
        (file_bytes(&cluster) > 40 << 20).then_some(())
    });
    assert_fails(
        cluster.command("ctl keyspace delete shop"),
        "disable it first",
    );

    let watch = shop.raw().watch("", "").await.unwrap();
    cluster.command("ctl keyspace disable shop").unwrap();
    let disabled = "keyspace shop is disabled";
    assert_fails(shop.raw().get("key1").await, disabled);
    assert_fails(shop.raw().put("key1", "late").await, disabled);
    assert_fails(
        shop.raw()
            .scan("", "", ScanOptions::default())
            .try_collect::<Vec<_>>()
            .await,
        disabled,
    );
    assert_fails(
        put_in_transaction(&shop, "key1", Vec::new()).await,
        disabled,
    );
    assert_fails(watch.collect::<Vec<_>>().await.pop().unwrap(), disabled);
    cluster.command("ctl keyspace enable shop").unwrap();
    assert_eq!(
        shop.raw().get("key1").await.unwrap().unwrap(),
        random_value(1, 256 << 10)
    );

    cluster.command("ctl keyspace disable shop").unwrap();
    cluster.command("ctl keyspace delete shop").unwrap();
    eventually("the space is back", 2 * TIMEOUT, || {
        (file_bytes(&cluster) < 8 << 20).then_some(())
    });
    assert_fails(shop.raw().put("key1", "late").await, "has been deleted");
    assert_eq!(cluster.ctl(&["keyspace"]).len(), 2);
    assert_eq!(
        create(&cluster, "shop")
            .await
            .raw()
            .get("key1")
            .await
            .unwrap(),
        None
    );
    for mode in ["raw", "txn"] {
        assert_eq!(
            cluster
                .command(&format!("{mode} get --keyspace blog key"))
                .unwrap(),
            "stays\n"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_continuous_backup_follows_a_disabled_keyspace_and_keeps_a_deleted_one() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&[&format!(
        "backup.destinations={{nightly={{url=\"{}\"}}}}",
        folder.path().display()
    )]);
    let shop = create(&cluster, "shop").await;
    shop.raw().put("key", "raw").await.unwrap();
    put_in_transaction(&shop, "key", b"transactional".into())
        .await
        .unwrap();
    cluster.command("ctl keyspace disable shop").unwrap();
    cluster
        .command("backup schedule always --to nightly --continuous")
        .unwrap();
    let restorable = |keyspace: &str| {
        eventually("the backup has the keyspace", TIMEOUT, || {
            let windows = cluster
                .command("backup list --windows --from nightly --json")
                .ok()?;
            let window = windows
                .lines()
                .find(|line| line.contains(&format!("{keyspace:?}")))?;
            serde_json::from_str::<Value>(window).unwrap()["from_ts"].as_u64()
        })
    };
    let ts = restorable("shop");
    cluster.command("ctl keyspace delete shop").unwrap();
    create(&cluster, "shop").await;
    restorable("deleted-1");
    cluster
        .command(&format!(
            "restore --from nightly --keyspace deleted-1 --into back --at {ts}"
        ))
        .unwrap();
    for (mode, value) in [("raw", "raw\n"), ("txn", "transactional\n")] {
        assert_eq!(
            cluster
                .command(&format!("{mode} get --keyspace back key"))
                .unwrap(),
            value
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_limit_one_keyspace_and_no_other() {
    const RATE: u64 = 40;
    let cluster = Cluster::start(&["region.split_size=1MiB"]);
    let (shop, blog) = (
        create(&cluster, "shop").await,
        create(&cluster, "blog").await,
    );
    cluster
        .command("ctl keyspace quota shop --storage 2MiB")
        .unwrap();
    for number in 0..64 {
        if shop
            .raw()
            .put(format!("key{number}"), random_value(number, 64 << 10))
            .await
            .is_err()
        {
            break;
        }
    }
    let full = "keyspace shop is over its storage quota";
    // Each region's leader learns it from its own store.
    wait_for("puts are refused", async || {
        shop.raw()
            .put("more", "")
            .await
            .err()
            .filter(|error| error.to_string().contains(full))
    })
    .await;
    wait_for("transactions are refused", async || {
        put_in_transaction(&shop, "more", Vec::new())
            .await
            .err()
            .filter(|error| error.contains(full))
    })
    .await;
    assert!(
        cluster.ctl(&["keyspace", "quota", "shop"])[0]["storage_used"]
            .as_u64()
            .unwrap()
            > 2 << 20
    );
    assert!(shop.raw().get("key0").await.unwrap().is_some());
    blog.raw().put("key", "value").await.unwrap();
    for number in 1..64 {
        shop.raw().delete(format!("key{number}")).await.unwrap();
    }
    wait_for("deleting makes room", async || {
        shop.raw().put("more", "").await.ok()
    })
    .await;

    // However slow the machine is, it cannot exceed a rate. A store may use all of it until it has its share.
    let started = Instant::now();
    cluster
        .command(&format!("ctl keyspace quota shop --rate {RATE}"))
        .unwrap();
    let reads = async |client: &Client, each: u64| {
        let reader = async || {
            for _ in 0..each {
                client.raw().get("absent").await.unwrap();
            }
        };
        join_all((0..8).map(|_| reader())).await;
    };
    reads(&blog, RATE).await;
    assert_eq!(
        cluster.metric("yadkv_store_over_quota_total{quota=\"rate\"}"),
        Some(0.0)
    );
    reads(&shop, RATE / 2).await;
    assert!(
        started.elapsed() >= Duration::from_millis(3500),
        "{:?}",
        started.elapsed()
    );
    cluster
        .command("ctl keyspace quota shop --rate 0 --storage 0")
        .unwrap();
    assert_eq!(cluster.ctl(&["keyspace", "quota"]), [Value::Null; 0]);
}
