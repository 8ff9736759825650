//! A client that does not read, or that opens connections without end, makes no other client's request fail.

use bytes::Bytes;
use std::process::Command;
use std::time::Duration;
use yadkv_client::{Client, Options};
use yadkv_test_kit::backup::path;
use yadkv_test_kit::doctor::Diagnosis;
use yadkv_test_kit::{Cluster, Setup, assert_has, binary, http, noise};

async fn connect(cluster: &Cluster, timeout: Duration) -> Client {
    let options = Options {
        timeout,
        attempt_timeout: timeout,
        ..Options::default()
    };
    Client::connect(cluster.endpoints.clone(), options)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_scan_fails_no_request_of_another_client() {
    let cluster = Cluster::start(&["store.memory=256MiB"]);
    cluster.wait_for_leader_balance();
    let client = connect(&cluster, Duration::from_secs(20)).await;
    let raw = client.raw();
    let keys = Vec::from_iter((0..30).map(|number| format!("large-{number:02}")));
    let value = Bytes::from(vec![b'v'; 1 << 20]);
    for key in &keys {
        raw.put(key.clone(), value.clone()).await.unwrap();
    }
    let _unread = noise::begin_scan(&client).await.unwrap();
    raw.put("light", "1").await.unwrap();
    assert_eq!(raw.get("light").await.unwrap().unwrap(), "1");
    assert!(raw.get(keys[0].clone()).await.unwrap() == Some(value));
    let has_closed = || {
        cluster
            .stores
            .iter()
            .any(|store| store.log().contains("it does not read its responses"))
    };
    assert!(!has_closed(), "it has been in nobody's way");
    // There is no memory for two such responses.
    assert_eq!(
        raw.batch_get(keys)
            .await
            .unwrap()
            .into_iter()
            .flatten()
            .count(),
        30
    );
    assert!(has_closed());
    let finding = "the client 127.0.0.1 asks for more than it reads";
    assert_has(&Diagnosis::of(&cluster).problems("clients"), &[finding]);
    let metrics = cluster
        .status
        .iter()
        .map(|address| http::page(address, "/metrics").unwrap().1);
    assert_has(
        &String::from_iter(metrics),
        &[r#"yadkv_store_held_back{client="127.0.0.1"}"#],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_beyond_the_limit_of_open_files_keep_no_client_out() {
    let folder = tempfile::tempdir().unwrap();
    let limited = path(folder.path(), "limited");
    // A file that this process has open for writing cannot be run by the children of other tests' forks.
    let script = format!("#!/bin/sh\nulimit -n 1024\nexec {:?} \"$@\"\n", binary());
    let mut write = Command::new("sh");
    write.args([
        "-c",
        r#"printf %s "$0" >"$1" && chmod +x "$1""#,
        &script,
        &limited,
    ]);
    assert!(write.status().unwrap().success());
    let cluster = Cluster::start_with(Setup {
        program: Some(limited.into()),
        ..Setup::default()
    });
    let earlier = connect(&cluster, Duration::from_secs(10)).await.raw();
    earlier.put("key", "before").await.unwrap();

    let _idle = noise::idle_connections(&cluster, 1100);
    let later = connect(&cluster, Duration::from_secs(10)).await.raw();
    later.put("key", "after").await.unwrap();
    assert_eq!(earlier.get("key").await.unwrap().unwrap(), "after");
    for server in cluster.pds.iter().chain(&cluster.stores) {
        assert!(
            !server.log().contains("Too many open files"),
            "{}",
            server.name()
        );
    }
}
