//! `yadkv raw watch`, `yadkv txn watch` and `yadkv ctl watch`.

use crate::watch::fixture::{assert_contains, command, commit, lock, next_change, shared};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;
use yadkv_client::watch::Cursor;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::program::Program;
use yadkv_test_kit::watch::first_cursor;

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
    let start_ts = lock(&client, "locked/a", Duration::from_secs(10)).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_watch_names_the_flag_for_its_buffer() {
    let (cluster, client) = shared().await;
    let cursor = first_cursor(client.transactions().watch_prefix("buffer")).await;
    commit(&client, "buffer", vec![b'v'; 20_000]).await;
    let watch = |size| {
        command(
            &cluster,
            &format!("txn watch --prefix buffer --after {cursor} --ordered --buffer {size}"),
        )
    };
    let error = watch("10KB").output().unwrap().stderr;
    assert_contains(error.escape_ascii(), "buffer of 10000 bytes: enlarge it");
    assert_contains(error.escape_ascii(), "--buffer");
    assert!(
        next_change(&mut Program::start(watch("1MiB")))
            .await
            .starts_with("put\tbuffer\tvvv")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_file_keeps_its_link_and_its_permissions() {
    let (cluster, client) = shared().await;
    let [target, link] =
        ["target.cursor", "link.cursor"].map(|name| cluster.folder.path().join(name));
    let first = first_cursor(client.raw().watch_prefix("linked/"))
        .await
        .to_string();
    fs::write(&target, &first).unwrap();
    fs::set_permissions(&target, fs::Permissions::from_mode(0o600)).unwrap();
    std::os::unix::fs::symlink(&target, &link).unwrap();
    let _watch = Program::start(command(
        &cluster,
        "raw watch --prefix linked/ --cursor-file link.cursor",
    ));
    wait_for("the target gets the cursor", async || {
        (fs::read_to_string(&target).unwrap() != first).then_some(())
    })
    .await;
    assert!(link.is_symlink());
    assert_eq!(
        target.metadata().unwrap().permissions().mode() & 0o777,
        0o600
    );
}
