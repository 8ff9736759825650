//! What a front loads, what it refuses to start with, and the playground's fronts.

use super::CLUSTER;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use yadkv_test_kit::etcd::Etcd;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{Cluster, assert_has, binary, eventually, http, outcome};

fn rows(cluster: &Cluster, keyspace: &str) -> usize {
    let scan = format!("txn scan --keyspace {keyspace} --keys-only --limit 10000");
    cluster.command(&scan).unwrap().lines().count()
}

#[tokio::test(flavor = "multi_thread")]
async fn old_history_is_cleaned_and_a_restarted_front_has_the_rest() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start_with(&cluster, 1, &["etcd.retention=1s"]);
    let etcd = Etcd::of(&fronts, 0);
    for id in [1, 2] {
        let grant = json!({"ID": id, "TTL": 600});
        fronts.call(0, "lease/grant", &grant).unwrap();
    }
    fronts.call(0, "lease/revoke", &json!({"ID": 2})).unwrap();
    etcd.put("deleted", "").await.unwrap();
    etcd.delete_all().await;
    for number in 0..50 {
        etcd.put("counter", number.to_string()).await.unwrap();
    }
    let leased = json!({"key": "YQ==", "value": "MQ==", "lease": 1});
    fronts.call(0, "kv/put", &leased).unwrap();
    eventually("a grant, two puts and the head are left", TIMEOUT, || {
        (rows(&cluster, &fronts.keyspace) == 4).then_some(())
    });
    let before = etcd.all().await.unwrap();

    // Keys that someone has added before the keyspace was marked lie outside the log, or are skipped.
    let writer = super::mistakes::as_front(&cluster, &fronts.keyspace).await;
    let transaction = writer.begin().await.unwrap();
    for key in ["stray", "\0"] {
        transaction.put(key, "1").unwrap();
    }
    transaction.commit().await.unwrap();
    fronts.processes[0].kill();
    fronts.processes[0].start();
    fronts.wait_until_healthy();
    let etcd = Etcd::of(&fronts, 0);
    assert_eq!(etcd.all().await.unwrap(), before);
    assert_eq!(before[1].version, 50);
    fronts.call(0, "lease/revoke", &json!({"ID": 1})).unwrap();
    assert_eq!(etcd.all().await.unwrap(), before[1..]);
}

#[test]
fn a_keyspace_with_other_data_is_refused_and_left_alone() {
    let cluster = CLUSTER.get();
    for kind in ["raw", "txn"] {
        let keyspace = format!("used-{kind}");
        cluster.ctl(&["keyspace", "create", &keyspace]);
        let put = format!("{kind} put --keyspace {keyspace} invoice/1 paid");
        cluster.command(&put).unwrap();
        let mut fronts = Fronts::new(&cluster, keyspace.clone(), 1, &[]);
        let front = &mut fronts.processes[0];
        front.start();
        assert!(!front.wait(TIMEOUT));
        assert_has(&front.log(), &[&keyspace, "holds other data", "invoice/1"]);
        assert_eq!(rows(&cluster, &keyspace), usize::from(kind == "txn"));
    }
}

#[test]
fn wrong_settings_say_what_to_do() {
    for (flags, expected) in [
        ("", "add --keyspace NAME"),
        ("--keyspace DEFAULT", "a keyspace of its own"),
        ("--keyspace a/b", "letters, digits"),
        ("--keyspace a --addr 0.0.0.0:0", "etcd.advertise_addr"),
        ("--keyspace a --set etcd.memory=1KiB", "at least 1.0 MiB"),
        ("--keyspace a --set etcd.retention=5ms", "0s or at least 1s"),
        ("--keyspace a --set etcd.quota=1", "unknown field `quota`"),
        ("--keyspace a --tls-ca ca.pem", "tls.cert is missing"),
        (
            r#"--keyspace a --set etcd.client_names=["app"]"#,
            "set the TLS files",
        ),
    ] {
        let mut command = Command::new(binary());
        let output = command.arg("etcd").args(flags.split_whitespace()).output();
        assert_has(&outcome(&output.unwrap()).unwrap_err(), &[expected]);
    }
}

#[test]
fn the_playground_prints_the_urls_of_fronts_that_serve() {
    let mut playground = Command::new(binary())
        .args("playground --temporary --port-base 0 --pd 1 --stores 1 --etcd 2".split(' '))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(playground.stdout.take().unwrap()).lines();
    let lines = Vec::from_iter(lines.take(2).map(Result::unwrap));
    let urls = lines
        .get(1)
        .and_then(|line| line.strip_prefix("etcd: endpoints="));
    let addresses = urls.into_iter().flat_map(|urls| urls.split(','));
    let replies = Vec::from_iter(addresses.map(|url| {
        let address = url.trim_start_matches("http://");
        http::send(address, "POST /v3/kv/put", r#"{"key":"YQ=="}"#)
    }));
    kill_process(Pid::from_child(&playground), Signal::INT).unwrap();
    assert!(playground.wait().unwrap().success());
    assert_eq!(replies.len(), 2, "{lines:?}");
    for (reply, revision) in replies.into_iter().zip(2..) {
        assert_has(&reply.unwrap().1, &[&format!(r#""revision":"{revision}""#)]);
    }
}
