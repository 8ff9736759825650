//! Snapshots that are slow or interrupted.

use crate::watch::fixture::{command, commit_many, destroy, metric, next_change, numbered};
use crate::watch::remote::RemoteCache;
use std::collections::BTreeSet;
use std::fs;
use yadkv_test_kit::Cluster;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::program::Program;
use yadkv_test_kit::regions::{connect, split_at};

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_that_has_caused_a_reset_causes_a_whole_one_after_a_split() {
    const KEYS: usize = 2000;
    let mut cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    commit_many(&client, 0..KEYS, 10_000, 100).await;
    let mut cache = RemoteCache::start(&cluster.stores[0], true).await;
    cache.reach(0).await;
    let words = "txn watch --prefix k --snapshot --cursor-file cursor";
    fs::write(cluster.folder.path().join("cursor"), &cache.request.cursor).unwrap();

    destroy(&client, &numbered(0), &numbered(1)).await;
    cache.read_puts(KEYS + 100).await;
    assert!(cache.resets == 2 && cache.keys.len() < KEYS / 2);
    let mut program = Program::start(command(&cluster, words));
    assert_eq!(next_change(&mut program).await, "reset\tk\tl");
    next_change(&mut program).await;
    drop(program);
    // Only the first half has the deletion in its history.
    split_at(&client.admin(), &numbered(KEYS / 2)).await;
    cluster.stores[0].kill();

    // A program for release 0.3 knows only the cursor.
    cache.request.resume_point.clear();
    cache.connect(&cluster.stores[1]).await;
    cache.reach(0).await;
    assert_eq!(cache.keys.len(), KEYS - 1);
    let mut program = Program::start(command(&cluster, words));
    let mut puts = 0;
    loop {
        let line = program.find(|_| true).await;
        if line.starts_with("checkpoint") {
            break;
        }
        puts += usize::from(line.starts_with("put"));
    }
    assert_eq!(puts, KEYS - 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_reads_each_key_once_although_its_session_expires_and_its_store_dies() {
    const KEYS: usize = 9000;
    let mut cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    commit_many(&client, 0..KEYS, 3000, 300).await;
    let mut cache = RemoteCache::start(&cluster.stores[0], true).await;
    cache.read_puts(1).await;
    for sessions in [1.0, 0.0] {
        wait_for("the session is counted, and then expires", async || {
            (metric(&cluster, "watches") == sessions).then_some(())
        })
        .await;
    }
    cache.read_puts(KEYS / 2).await;
    assert_eq!((cache.keys.len(), cache.resets), (cache.puts, 1));

    // The next resume point then covers exactly the events so far.
    let earlier = cache.request.resume_point.clone();
    while cache.request.resume_point == earlier {
        cache.read().await;
    }
    cluster.stores[0].kill();
    cache.connect(&cluster.stores[1]).await;
    cache.reach(0).await;
    assert_eq!((cache.keys.len(), cache.puts), (KEYS, KEYS));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_killed_again_and_again_completes_its_snapshot() {
    const KEYS: usize = 3000;
    const LINES_PER_RUN: usize = 600;
    let cluster = Cluster::start(&[]);
    let raw = connect(&cluster).await.raw();
    let pairs = (0..KEYS).map(|number| (numbered(number), vec![b'v'; 1000]));
    raw.batch_put(pairs).await.unwrap();
    cluster.ctl(&["region", "split", &numbered(1000), &numbered(2000)]);
    let words = "raw watch --prefix k --snapshot --cursor-file cursor --resume-points";
    let mut keys = BTreeSet::new();
    for _ in 0..2 * KEYS / LINES_PER_RUN {
        let mut program = Program::start(command(&cluster, words));
        let mut lines = Vec::new();
        while lines.len() < LINES_PER_RUN
            && !lines
                .last()
                .is_some_and(|line: &String| line.starts_with("checkpoint"))
        {
            lines.push(program.find(|_| true).await);
        }
        lines.extend(program.kill_and_drain().await);
        for line in lines {
            match Vec::from_iter(line.split('\t'))[..] {
                ["put", key, _] => drop(keys.insert(key.to_owned())),
                ["reset", start, end] => keys.retain(|key| !(start..end).contains(&key.as_str())),
                ["checkpoint", _] => return assert_eq!(keys.len(), KEYS),
                _ => {}
            }
        }
    }
    panic!("the snapshot has only {} keys", keys.len());
}
