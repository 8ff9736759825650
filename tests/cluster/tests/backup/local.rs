//! `--local` backups to a directory, and the options of a restore.

use bytes::Bytes;
use std::time::{Duration, Instant};
use yadkv_client::{TransactionError, Ttl};
use yadkv_test_kit::backup::*;
use yadkv_test_kit::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_cluster_is_restored_into_a_larger_one() {
    let folder = tempfile::tempdir().unwrap();
    let repository = path(folder.path(), "new/backups");
    let source = empty_cluster(&[]);
    for line in [
        "keyspace create unused",
        "keyspace create shop",
        "config set gc.life=17m",
    ] {
        run(&source, &format!("ctl {line}"));
    }
    set_rule(&source, 2, 2);
    let (shop, v1) = (
        connect(&source, Some("shop")).await,
        connect(&source, None).await,
    );
    let mut pairs = sample(3000, 1000);
    pairs.extend(
        [
            (&b""[..], &b"empty key"[..]),
            (b"empty value", b""),
            (b"\xff\x00", b"\x00"),
        ]
        .map(|(key, value)| (Bytes::from(key), Bytes::from(value))),
    );
    let mut versioned = sample(500, 300);
    versioned.extend(sample(200, 10));
    put_raw(&shop, &pairs).await;
    put_txn(&shop, &versioned).await;
    let unprefixed = Pairs::from(["a", "r\0\0\0inside", "z"].map(|key| (key.into(), key.into())));
    put_txn(&v1, &unprefixed).await;
    run(&source, "raw put hour value --ttl 3600");
    let written = Instant::now();
    assert!(source.ctl(&["cluster"])[0]["backup_age_s"].is_null());

    let job = &json(&source, &format!("backup create --local --to {repository}"))[0];
    assert_eq!(
        (&job["state"], &job["rows"]),
        (&"succeeded".into(), &3507.into()),
        "{job}"
    );
    assert!(
        source.ctl(&["cluster"])[0]["backup_age_s"]
            .as_u64()
            .unwrap()
            < 60
    );
    assert_eq!(source.ctl(&["gc"])[0]["barriers"], serde_json::json!([]));
    drop(source);

    let mut target = Cluster::start(&["region.split_size=1MiB"]);
    target.add_store();
    run(&target, "ctl keyspace create first");
    let restore = format!("restore --local --from {repository}");
    fails(
        &target,
        &restore,
        "the raw keys of keyspace DEFAULT include \"ready\"",
    );
    run(&target, "raw delete ready");
    let plan = run(&target, &format!("{restore} --dry-run"));
    assert!(
        plan.contains("3003 raw and 500 transactional keys into the new keyspace shop"),
        "{plan}"
    );
    assert_eq!(
        target.ctl(&["keyspace"]).len(),
        2,
        "neither command has created a keyspace"
    );
    run(&target, &format!("{restore} --settings"));

    let (shop, v1) = (
        connect(&target, Some("shop")).await,
        connect(&target, None).await,
    );
    assert!(raw_pairs(&shop).await == pairs && txn_pairs(&shop).await == versioned);
    assert_eq!(txn_pairs(&v1).await, unprefixed);
    let age = written.elapsed().as_secs();
    let left: u64 = run(&target, "raw ttl hour").trim().parse().unwrap();
    assert!(
        (3500..=3602 - age).contains(&left),
        "{left} s are left after {age} s"
    );
    assert!(run(&target, "ctl config show").contains("17m"));
    eventually("the rule applies to the restored keyspace", TIMEOUT, || {
        let key = yadkv_proto::codec::encode(b"r\0\0\x03key000001");
        let region = futures::executor::block_on(shop.admin().region_by_key(key))
            .ok()??
            .region?;
        (region.peers.len() == 2).then_some(())
    });
    run(&target, "txn put --keyspace shop key000001 changed");
    assert_eq!(
        run(&target, "txn get --keyspace shop key000001"),
        "changed\n"
    );
    fails(
        &target,
        &format!("backup create --local --to {repository}"),
        "holds the backups of cluster",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_or_a_range_is_restored_beside_live_data() {
    let cluster = empty_cluster(&[]);
    let client = connect(&cluster, Some("DEFAULT")).await;
    let repository = path(cluster.folder.path(), "backups");
    let (create, restore) = (
        format!("backup create --local --to {repository}"),
        format!("restore --local --from {repository}"),
    );
    let pairs = sample(10, 400);
    put_raw(&client, &pairs).await;
    put_txn(&client, &pairs).await;
    run(&cluster, "raw put short value --ttl 8");
    let first = json(&cluster, &create)[0]["backup_id"].clone();
    let changed = Pairs::from(
        ["key000001", "key000004", "key000004+"].map(|key| (key.into(), "changed".into())),
    );
    put_raw(&client, &changed).await;
    put_txn(&client, &changed).await;
    run(&cluster, &format!("{create} --keyspace DEFAULT"));
    fails(
        &cluster,
        &format!("{create} --keyspace absent"),
        "there is no keyspace \"absent\"",
    );
    eventually("the key expires", TIMEOUT, || {
        try_run(&cluster.pd(), "raw get short").err()
    });

    run(
        &cluster,
        &format!("{restore} --backup {first} --keyspace DEFAULT --into copy"),
    );
    let copy = connect(&cluster, Some("copy")).await;
    assert!(raw_pairs(&copy).await == pairs && txn_pairs(&copy).await == pairs);
    run(
        &cluster,
        &format!("{restore} --backup {first} --keyspace DEFAULT --into later --ttl remaining"),
    );
    let later = connect(&cluster, Some("later")).await.raw();
    assert!(
        matches!(later.ttl("short").await.unwrap(), Some(Ttl::Left(left)) if left <= Duration::from_secs(9))
    );
    assert_eq!(
        later.get("key000001").await.unwrap().as_ref(),
        pairs.get(&b"key000001"[..])
    );

    // A client has died in a transaction whose primary key is inside the range.
    let dead = client.transactions().begin().await.unwrap();
    dead.get_for_update("key000005").await.unwrap();
    dead.get_for_update("key000009").await.unwrap();
    drop(dead);
    let before = client
        .transactions()
        .snapshot(client.timestamp().await.unwrap());
    let range =
        format!("{restore} --backup {first} --keyspace DEFAULT --range key000003 key000006");
    fails(&cluster, &range, "the range is not empty");
    run(&cluster, &format!("{range} --replace"));
    let mut expected = pairs.clone();
    expected.insert("key000001".into(), "changed".into());
    assert!(raw_pairs(&client).await == expected && txn_pairs(&client).await == expected);
    assert!(matches!(
        before.get("key000004").await,
        Err(TransactionError::TooOld { .. })
    ));
    assert_eq!(before.get("key000001").await.unwrap().unwrap(), "changed");

    fails(
        &cluster,
        &format!("{restore} --at 2020-01-01T00:00:00Z"),
        "no complete backup that fits",
    );
    fails(
        &cluster,
        &format!("{restore} --range a b"),
        "a key range needs exactly one keyspace",
    );
    fails(
        &cluster,
        &format!("{restore}/data"),
        "holds no backup repository",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_keeps_the_newest_backup_of_each_keyspace_and_waits_before_deleting() {
    let cluster = empty_cluster(&[]);
    let repository = path(cluster.folder.path(), "backups");
    run(&cluster, "ctl keyspace create shop");
    run(&cluster, "raw put key value");
    let ids = ["", "", " --keyspace shop"].map(|only| {
        json(
            &cluster,
            &format!("backup create --local --to {repository}{only}"),
        )[0]["backup_id"]
            .clone()
    });
    let from = format!("--local --from {repository}");
    let listed = || {
        Vec::from_iter(
            json(&cluster, &format!("backup list {from}"))
                .iter()
                .map(|row| row["id"].clone()),
        )
    };
    let has_files = |id| !files(format!("{repository}/data/{id}")).is_empty();
    run(
        &cluster,
        &format!("backup prune {from} --keep 1h --grace 0s"),
    );
    let plan = run(
        &cluster,
        &format!("backup prune {from} --keep 0s --dry-run"),
    );
    assert_eq!(
        (plan, listed()),
        (format!("would remove backups: {}\n", ids[0]), ids.to_vec())
    );
    run(&cluster, &format!("backup prune {from} --keep 0s"));
    assert!(listed() == ids[1..] && has_files(&ids[0]));
    run(
        &cluster,
        &format!("backup prune {from} --keep 0s --grace 0s"),
    );
    assert!(listed() == ids[1..] && !has_files(&ids[0]));
    run(&cluster, &format!("backup verify {from}"));
    let restored = json(&cluster, &format!("restore {from} --replace"));
    assert_eq!(
        restored[0]["backup_id"], ids[1],
        "the newest backup of everything"
    );
}
