//! `yadkv raw watch`, `yadkv txn watch` and `yadkv ctl watch`.

use crate::watch::fixture::{assert_contains, commit, shared};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;
use yadkv_client::watch::Cursor;
use yadkv_proto::kvrpcpb::{ApiVersion, Context, Mutation, PrewriteRequest};
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::program::Program;
use yadkv_test_kit::regions::{locate, wire_key};
use yadkv_test_kit::watch::first_cursor;
use yadkv_test_kit::{Cluster, binary};

fn command(cluster: &Cluster, words: &str) -> Command {
    let mut command = Command::new(binary());
    command
        .args(words.split(' '))
        .args(["--pd", &cluster.pd()])
        .current_dir(cluster.folder.path());
    command
}

async fn next_change(program: &mut Program) -> String {
    program.find(|line| !line.contains("checkpoint")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_watch_resumes_from_its_cursor_file() {
    let (cluster, client) = shared().await;
    let watch = || {
        command(
            &cluster,
            "raw watch --prefix file/ --snapshot --cursor-file cursor",
        )
    };
    let file = cluster.folder.path().join("cursor");
    client.raw().put("file/a", "1").await.unwrap();
    let mut first = Program::start(watch());
    assert_eq!(next_change(&mut first).await, "reset\tfile/\tfile0");
    assert_eq!(next_change(&mut first).await, "put\tfile/a\t1");
    let saved = wait_for("the cursor is saved", async || {
        fs::read_to_string(&file).ok()
    })
    .await;
    first.child.kill().await.unwrap();
    client.raw().put("file/\t", "two\nlines").await.unwrap();

    let windows = format!("\u{feff}{}\r\n", saved.trim());
    for content in [
        saved.clone().into_bytes(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
    ] {
        fs::write(&file, content).unwrap();
        let mut resumed = Program::start(watch());
        assert_eq!(
            next_change(&mut resumed).await,
            "put\tfile/\\t\ttwo\\nlines"
        );
        resumed.child.kill().await.unwrap();
    }
    for (content, cause) in [("", "is empty"), (&saved[..30], "not a cursor")] {
        fs::write(&file, content).unwrap();
        assert_contains(watch().output().unwrap().stderr.escape_ascii(), cause);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_has_previous_values_and_a_foreign_cursor_is_too_old() {
    let (cluster, client) = shared().await;
    commit(&client, "json", "1").await;
    let cursor = first_cursor(client.transactions().watch_prefix("json")).await;
    commit(&client, "json", "\"2\"").await;
    let watch = |cursor| {
        command(
            &cluster,
            &format!("txn watch json jsoo --ordered --previous --json --after {cursor}"),
        )
    };
    let put: Value =
        serde_json::from_str(&next_change(&mut Program::start(watch(cursor))).await).unwrap();
    assert_eq!(
        json!([
            put["type"],
            put["key"],
            put["value"],
            put["previous"]["value"]
        ]),
        json!(["put", "json", "\"2\"", "1"])
    );
    let output = watch(Cursor::new(1, cursor.timestamp())).output().unwrap();
    assert!(!output.status.success());
    assert_contains(output.stderr.escape_ascii(), "Pass --snapshot");
}

#[tokio::test(flavor = "multi_thread")]
async fn ctl_names_the_lock_of_a_dead_client_until_the_store_resolves_it() {
    let (cluster, client) = shared().await;
    let mut watch = Program::start(command(&cluster, "txn watch --prefix locked/ --ordered"));
    watch.find(|line| line.starts_with("checkpoint")).await;
    let (key, start_ts) = (
        wire_key("locked/a"),
        client.timestamp().await.unwrap().version(),
    );
    wait_for("the key is locked", async || {
        let (region, leader) = locate(&client.admin(), "locked/a").await;
        let context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(leader),
            api_version: ApiVersion::V2.into(),
            ..Context::default()
        };
        let mutations = vec![Mutation {
            key: key.clone(),
            value: "never".into(),
            ..Mutation::default()
        }];
        let request = PrewriteRequest {
            context: Some(context.into()),
            mutations,
            primary_lock: key.clone(),
            start_version: start_ts,
            lock_ttl: 10_000,
            ..PrewriteRequest::default()
        };
        let (store, _) = client.admin().store(leader.store_id).await.ok()??;
        let response = TikvClient::connect(format!("http://{}", store.address))
            .await
            .ok()?
            .kv_prewrite(request)
            .await
            .ok()?;
        response.get_ref().region_error.is_none().then_some(())
    })
    .await;
    commit(&client, "locked/b", "later").await;
    let cause = format!("transaction {start_ts} holds a lock");
    wait_for(&cause, async || {
        let table = cluster.run(&["ctl", "--pd", &cluster.pd(), "watch"]);
        table
            .lines()
            .any(|row| row.contains("locked/") && row.contains(&cause))
            .then_some(())
    })
    .await;
    assert_eq!(next_change(&mut watch).await, "put\tlocked/b\tlater");
}
