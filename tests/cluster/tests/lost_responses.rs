//! Writes whose responses are lost on real processes: through the kills of leaders, and in the command line.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use yadkv_client::{Client, Options};
use yadkv_test_kit::network::CLIENT;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{Cluster, assert_has, binary, eventually, outcome};

#[tokio::test(flavor = "multi_thread")]
async fn no_swap_fails_or_repeats_while_the_leader_is_killed_ten_times() {
    const TASKS: usize = 16;
    let mut cluster = Cluster::start(&[]);
    let client = Client::connect(&cluster.endpoints, Options::default());
    let raw = client.await.unwrap().raw();
    let (stop, swaps) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let tasks = Vec::from_iter((0..TASKS).map(|task| {
        let (raw, stop, swaps) = (raw.clone(), stop.clone(), swaps.clone());
        tokio::spawn(async move {
            let mut previous = None;
            while !stop.load(Ordering::Relaxed) {
                let next = bytes::Bytes::from(swaps.fetch_add(1, Ordering::Relaxed).to_string());
                // Nobody else writes the key, so only a second execution could find another value.
                let swap = raw.compare_and_swap(format!("counter/{task}"), previous, next.clone());
                assert!(swap.await.unwrap().swapped);
                previous = Some(next);
            }
        })
    }));
    let wait_for_progress = || {
        let wanted = swaps.load(Ordering::Relaxed) + 10 * TASKS as u64;
        eventually("the swaps go on", TIMEOUT, || {
            (swaps.load(Ordering::Relaxed) > wanted).then_some(())
        });
    };
    let ids = Vec::from_iter((0..3).map(|place| cluster.store_id(place)));
    for _ in 0..10 {
        wait_for_progress();
        let region = cluster.ctl(&["region", "--key", "counter/0"]);
        let leader = ids
            .iter()
            .position(|id| region[0]["leader"]["store_id"] == *id);
        let leader = &mut cluster.stores[leader.unwrap()];
        leader.kill();
        wait_for_progress();
        leader.start();
        eventually("all replicas respond", TIMEOUT, || {
            cluster.rows(&["region", "check"])
        });
    }
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await.unwrap();
    }
}

#[test]
fn the_token_that_the_shell_prints_is_resolved_until_gc_passes_it() {
    let cluster = Cluster::start_with_proxies(&[]);
    let network = cluster.network.clone().unwrap();
    cluster.ctl(&["keyspace", "create", "shop"]);
    cluster
        .command("txn --keyspace shop put order open")
        .unwrap();
    let mut command = Command::new(binary());
    command.args(["txn", "--pd", &cluster.pd(), "--keyspace", "shop", "shell"]);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut shell = command.spawn().unwrap();
    let mut input = shell.stdin.take().unwrap();
    writeln!(input, "begin\nget order").unwrap();
    let mut output = BufReader::new(shell.stdout.as_mut().unwrap());
    output.read_line(&mut String::new()).unwrap();
    for store in &cluster.stores {
        network.block(store.name(), CLIENT);
    }
    writeln!(input, "put order paid\ncommit").unwrap();
    drop(input);
    let error = outcome(&shell.wait_with_output().unwrap()).unwrap_err();
    network.heal();

    let advice = error.split('`').nth(1).unwrap_or_else(|| panic!("{error}"));
    let resolve = advice.strip_prefix("yadkv ").unwrap();
    let decided = cluster.command(resolve).unwrap();
    let order = cluster.command("txn --keyspace shop get order").unwrap();
    // The leader may have moved before the commit, which then reached no store that could execute it.
    let is_committed = decided.starts_with("committed at ");
    assert!(is_committed || decided == "aborted\n", "{decided}");
    assert_eq!(order == "paid\n", is_committed);
    assert_has(
        &cluster.command(&resolve[..resolve.len() - 1]).unwrap_err(),
        &["damaged"],
    );

    cluster
        .command("txn --keyspace shop put order shipped")
        .unwrap();
    cluster.ctl(&["config", "set", "gc.life=2s"]);
    let refusal = eventually("GC removes the record", TIMEOUT, || {
        let answer = cluster.command(resolve);
        assert!(
            answer.as_ref().is_err() || answer.as_ref() == Ok(&decided),
            "{answer:?}"
        );
        answer.err()
    });
    assert_has(&refusal, &["too old to know"]);
}
