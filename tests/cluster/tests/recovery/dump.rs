//! The last disk of a cluster.

use crate::recovery::bank::Bank;
use crate::recovery::fixture::*;
use futures::TryStreamExt;
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;
use yadkv_client::ScanOptions;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, Process, eventually, random_value};

/// Starts an empty cluster, and returns it with the commands that dump `store` and restore it there.
fn target_for(store: &Process) -> (Cluster, [Vec<String>; 3]) {
    let target = Cluster::start(&[]);
    target.run(&["raw", "--pd", &target.pd(), "delete", "ready"]);
    let variables = [
        ("$DIR", store.data().to_str().unwrap()),
        ("$BACKUP", &path(&target, "dump")),
        ("$PD", &target.pd()),
    ];
    let commands = procedure("Dumping a store", &variables);
    (target, commands)
}

/// Returns the names, sizes and modification times of all files.
fn fingerprint(store: &Process) -> String {
    let listed = Command::new("find")
        .arg(store.data())
        .args(["-printf", "%p %s %T@\n"])
        .output();
    String::from_utf8(listed.unwrap().stdout).unwrap()
}

fn of_type(rows: &[Value], kind: &str) -> Vec<Value> {
    rows.iter()
        .filter(|row| row["type"] == kind)
        .cloned()
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_stores_dump_has_every_write_that_the_store_acknowledged() {
    let mut source = Cluster::start(&[]);
    let mut bank = Bank::open(&source).await;
    source.run(&[
        "raw",
        "--pd",
        &source.pd(),
        "put",
        "session",
        "1",
        "--ttl",
        "3600",
    ]);
    // From here on, every write needs the first store.
    wait_for_replicas(&source);
    source.stores[1].kill();
    bank.wait_for_transfers();
    let (target, [list, dump, restore]) = target_for(&source.stores[0]);
    fails(&target, &list, &[], "in use");
    fails(
        &target,
        &list,
        &["--data-dir", &path(&source, "pd-0")],
        "holds no store's data",
    );
    source.servers().into_iter().rev().for_each(Process::kill);
    bank.close().await;

    let before = fingerprint(&source.stores[0]);
    assert_contains(
        &attempt(&target, &list, &[]).unwrap(),
        "keyspace DEFAULT: transactional keys from 3/0/\n",
    );
    assert_eq!(of_type(&json(&target, &dump), "problem"), [Value::Null; 0]);
    fails(&target, &dump, &[], "already holds backups");
    assert_eq!(fingerprint(&source.stores[0]), before);
    json(&target, &restore);
    bank.assert_exact(&target).await;
    let ttl = target.run(&["raw", "--pd", &target.pd(), "ttl", "session"]);
    assert!(
        (3000..=3600).contains(&ttl.trim().parse::<u64>().unwrap()),
        "{ttl}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_missing_and_absent_data_is_named_and_the_rest_is_dumped() {
    let mut source = Cluster::start(&[
        "schedule.check_replicas=false",
        "schedule.balance_data=false",
    ]);
    let pairs = BTreeMap::from_iter(
        (0..4000).map(|number| (format!("key{number:04}"), random_value(number, 512))),
    );
    connect(&source)
        .await
        .raw()
        .batch_put(pairs.clone())
        .await
        .unwrap();
    for key in ["key2000", "key3000"] {
        source.ctl(&["region", "split", key]);
    }
    // A new store gets two of the three regions, each as one SST file.
    let place = source.add_store();
    let large_files = |source: &Cluster| {
        Vec::from_iter(
            source.stores[place]
                .sst_files()
                .into_iter()
                .filter(|(bytes, _)| *bytes > 400_000),
        )
    };
    for key in ["key0000", "key2000"] {
        let region = source.ctl(&["region", "--key", key])[0]["id"].to_string();
        eventually("the new store has the region", TIMEOUT, || {
            source.rows(&["region", "add-peer", &region, &store_ids(&source, &[place])]);
            yadkv_test_kit::http::page(&source.status[place], &format!("/regions/{region}"))
                .ok()
                .filter(|(code, _)| *code == 200)
        });
    }
    source.servers().into_iter().for_each(Process::kill);
    let [(_, missing), (_, corrupted)] = large_files(&source).try_into().unwrap();
    std::fs::remove_file(&missing).unwrap();
    corrupt(
        &source.stores[place].data().join("kv"),
        &pairs["key1000"][100..130],
    );

    let (target, [_, dump, restore]) = target_for(&source.stores[place]);
    let output = Command::new(yadkv_test_kit::binary())
        .args(&dump)
        .arg("--json")
        .output()
        .unwrap();
    assert_contains(
        &yadkv_test_kit::outcome(&output).unwrap_err(),
        "the dump lacks the unreadable ranges",
    );
    let rows = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let rows: Vec<Value> = rows.map(Result::unwrap).collect();
    let (skipped, absent) = (of_type(&rows, "skipped"), of_type(&rows, "absent"));
    for file in [missing, corrupted] {
        assert_contains(
            &Value::from(skipped.clone()).to_string(),
            file.to_str().unwrap(),
        );
    }
    fails(&target, &restore, &["--replace"], "lacks key ranges");
    fails(&target, &restore, &[], "only its other keys");
    let found = connect(&target)
        .await
        .raw()
        .scan("", "", ScanOptions::default());
    let found: BTreeMap<_, _> = found
        .map_ok(|pair| (pair.key, pair.value.to_vec()))
        .try_collect()
        .await
        .unwrap();
    for (key, value) in &pairs {
        let is_named = skipped
            .iter()
            .chain(&absent)
            .any(|row| names_key(&row["keys"], "raw", key));
        assert!(
            found.get(key.as_bytes()) == (!is_named).then_some(value),
            "{key}: {rows:?}"
        );
    }
    assert!(
        (1850..2000).contains(&found.len()),
        "one block is lost, but {} keys are left",
        found.len()
    );
}
