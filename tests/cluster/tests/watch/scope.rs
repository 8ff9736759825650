//! A cursor fits only the keys of its own watch.

use crate::watch::fixture::{assert_contains, command, next_change, shared};
use crate::watch::service::call;
use std::fs;
use tonic::Code;
use yadkv_client::watch::Cursor;
use yadkv_proto::watchpb::WatchRequest;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::program::Program;
use yadkv_test_kit::watch::first_cursor;

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_file_may_be_narrowed_but_not_widened() {
    let (cluster, client) = shared().await;
    let watch = |keys: &str| {
        command(
            &cluster,
            &format!("{keys} --snapshot --cursor-file scope.cursor"),
        )
    };
    let file = cluster.folder.path().join("scope.cursor");
    let first = Program::start(watch("raw watch --prefix app/a/"));
    let saved = wait_for("the cursor is saved", async || {
        fs::read_to_string(&file).ok()
    })
    .await;
    first.kill_and_drain().await;
    client.raw().put("app/a/b/1", "1").await.unwrap();

    for (keys, cause) in [
        (
            "raw watch --prefix app/",
            r#"only the keys from "app/a/" to "app/a0""#,
        ),
        ("raw watch --prefix app/b/", "only the keys from"),
        ("raw watch app/a/", "only the keys from"),
        ("txn watch --prefix app/a/", "a watch of raw keys"),
    ] {
        let mut refused = tokio::process::Command::from(watch(keys));
        let output = tokio::time::timeout(
            yadkv_test_kit::poll::TIMEOUT,
            refused.kill_on_drop(true).output(),
        );
        let output = output.await.expect("the cursor is refused").unwrap();
        assert!(!output.status.success());
        assert_contains(String::from_utf8_lossy(&output.stderr), cause);
    }
    let timestamp = saved.trim().parse::<Cursor>().unwrap().timestamp();
    let of_release_0_3 = Cursor::new(client.cluster_id(), timestamp).to_string();
    assert_eq!(of_release_0_3.len(), 35);
    for (cursor, keys) in [
        (saved, "raw watch --prefix app/a/b/"),
        (of_release_0_3, "raw watch --prefix app/"),
    ] {
        fs::write(&file, cursor).unwrap();
        let mut resumed = Program::start(watch(keys));
        assert_eq!(next_change(&mut resumed).await, "put\tapp/a/b/1\t1");
        resumed.kill_and_drain().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_of_the_sdk_fits_only_its_own_keys() {
    let (_cluster, client) = shared().await;
    for prefix in ["sdk/a/".to_owned(), format!("sdk/{}/", "long".repeat(100))] {
        let cursor = first_cursor(client.raw().watch_prefix(prefix.clone())).await;
        assert_eq!(cursor.to_string().parse(), Ok(cursor));
        for other in [
            client.raw().watch_prefix("sdk/"),
            client
                .raw()
                .watch_prefix(prefix.replace("a/", "b/").replace("g/", "h/")),
            client.transactions().watch_prefix(prefix.clone()),
        ] {
            let refusal = other.after(cursor).await.unwrap_err();
            assert_contains(refusal.to_string(), "the cursor comes from a watch of");
        }
        first_cursor(client.raw().watch_prefix(prefix).after(cursor)).await;
    }
    let cursor = first_cursor(client.raw().watch_prefix("sdk/")).await;
    first_cursor(client.raw().watch_prefix("sdk/part/").after(cursor)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_refuses_the_cursor_of_other_keys() {
    let (cluster, _) = shared().await;
    let store = &cluster.stores[0];
    cluster.ctl(&["keyspace", "create", "scope"]);
    let mut first = call(store, |request| request.prefix = "scope/a/".into())
        .await
        .unwrap();
    let cursor = first.message().await.unwrap().unwrap().cursor;
    let resume = async |change: fn(&mut WatchRequest)| {
        let called = call(store, |request| {
            request.prefix = "scope/a/".into();
            request.cursor = cursor.clone();
            change(request);
        });
        called.await.map(drop)
    };
    let refusals = [
        (
            resume(|request| request.prefix = "scope/".into()).await,
            "only the keys from",
        ),
        (
            resume(|request| request.transactional = true).await,
            "raw keys",
        ),
        (
            resume(|request| request.keyspace = "scope".into()).await,
            "another keyspace",
        ),
        (
            resume(|request| request.api_v1 = true).await,
            "another API version",
        ),
        (
            resume(|request| request.resume_point = "2s-0".into()).await,
            "resume_point: not a",
        ),
    ];
    for (result, cause) in refusals {
        let status = result.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
        assert_contains(status.message(), cause);
    }
    resume(|request| request.prefix = "scope/a/b".into())
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_is_created_again_does_not_continue_the_cursors_of_its_name() {
    let (cluster, _) = shared().await;
    let watch = async |cursor: &str| {
        let called = call(&cluster.stores[0], |request| {
            request.keyspace = "again".into();
            request.cursor = cursor.into();
        });
        called.await
    };
    cluster.ctl(&["keyspace", "create", "again"]);
    let cursor = watch("")
        .await
        .unwrap()
        .message()
        .await
        .unwrap()
        .unwrap()
        .cursor;
    cluster.ctl(&["keyspace", "disable", "again"]);
    cluster.ctl(&["keyspace", "delete", "again"]);
    wait_for("the name is free", async || {
        cluster.rows(&["keyspace", "create", "again"])
    })
    .await;
    let refusal = wait_for("the store knows the new keyspace", async || {
        watch(&cursor)
            .await
            .err()
            .filter(|status| status.code() == Code::OutOfRange)
    })
    .await;
    assert_contains(refusal.message(), "its keyspace was deleted");
    wait_for("a new watch starts", async || watch("").await.ok()).await;
}
