//! Interrupted and cancelled jobs, and destinations that fail.

use rustix::process::{Pid, Signal, kill_process};
use std::io::ErrorKind;
use std::net::TcpListener;
use yadkv_test_kit::backup::*;
use yadkv_test_kit::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_stays_fenced_through_restarts_until_it_is_resumed_or_cancelled() {
    let mut cluster = empty_cluster(&[]);
    let (pairs, repository) = (fill(&cluster).await, path(cluster.folder.path(), "backups"));
    run(
        &cluster,
        &format!("backup create --local --to {repository}"),
    );
    let restore = format!("restore --local --from {repository} --replace");
    let interrupt = |cluster: &Cluster| {
        let _slow = spawn(cluster, &format!("{restore} --rate 500KB"));
        wait_for_job(cluster, "a part is restored", |job| {
            job["fenced"] == true && job["rows"] != 0
        })["id"]
            .clone()
    };
    let id = interrupt(&cluster);
    for store in &mut cluster.stores {
        store.kill();
        store.start();
    }
    let stopped = wait_for_job(&cluster, "the lease ends", |job| {
        job["state"] == "interrupted"
    });
    assert!(stopped["rows"].as_u64().unwrap() < 4000);
    assert!(
        run(&cluster, "ctl cluster").contains(&format!("job {id} has left a key range fenced"))
    );
    assert_fenced(&cluster, "key000000").await;
    fails(
        &cluster,
        &format!("{restore} --keyspace DEFAULT"),
        &format!("restore job {id} has fenced"),
    );
    let resumed = &json(&cluster, &restore)[0];
    assert_eq!((&resumed["id"], &resumed["rows"]), (&id, &4000.into()));
    let client = connect(&cluster, Some("DEFAULT")).await;
    assert!(raw_pairs(&client).await == pairs);

    let id = interrupt(&cluster);
    assert_eq!(
        run(&cluster, &format!("backup cancel {id}")),
        format!("restore job {id} is cancelled\n")
    );
    assert_eq!(
        raw_pairs(&client).await,
        Pairs::new(),
        "the partial data is gone"
    );
    run(&cluster, "raw put key value");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_backup_leaves_nothing_behind() {
    let folder = tempfile::tempdir().unwrap();
    let repository = path(folder.path(), "backups");
    let cluster = empty_cluster(&[&destination(&repository)]);
    run(&cluster, "ctl config set backup.rate=64KiB");
    fill(&cluster).await;
    let is_under_way = |job: &serde_json::Value| job["state"] == "running" && job["rows"] != 0;
    let is_clean = |id: &serde_json::Value| {
        eventually("the files and the barrier are deleted", TIMEOUT, || {
            let barriers = cluster.ctl(&["gc"])[0]["barriers"].as_array()?.len();
            let listed = json(&cluster, "backup list --from nightly").len();
            (barriers + listed == 0).then_some(())
        });
        assert_eq!(
            json(&cluster, &format!("backup status {id}"))[0]["state"],
            "cancelled"
        );
    };
    run(&cluster, "backup create --to nightly --detach");
    let id = wait_for_job(&cluster, "the backup runs", is_under_way)["id"].clone();
    assert_eq!(
        json(&cluster, "backup list --from nightly")[0]["state"],
        "incomplete"
    );
    fails(
        &cluster,
        "restore --from nightly --replace",
        "no complete backup",
    );
    run(&cluster, &format!("backup cancel {id}"));
    is_clean(&id);

    let mut local = spawn(
        &cluster,
        &format!("backup create --local --to {repository} --rate 100KB"),
    );
    let id = wait_for_job(&cluster, "the local backup runs", is_under_way)["id"].clone();
    kill_process(Pid::from_child(&local.0), Signal::INT).unwrap();
    assert_eq!(local.0.wait().unwrap().code(), Some(1));
    is_clean(&id);
    run(&cluster, "backup prune --from nightly --keep 0s --grace 0s");
    assert_eq!(
        files(format!("{repository}/data")),
        [""; 0].map(std::path::PathBuf::from)
    );
}

#[test]
fn stores_that_do_not_share_the_directory_fail_the_backup() {
    let mut cluster = empty_cluster(&[]);
    for (number, store) in cluster.stores.iter_mut().enumerate() {
        let own = path(cluster.folder.path(), &format!("backups-{number}"));
        std::fs::create_dir(&own).unwrap();
        store.set(&destination(&own));
        store.kill();
        store.start();
    }
    for name in ["a", "b", "c", "d", "e", "f"] {
        eventually("the cluster serves", TIMEOUT, || {
            try_run(&cluster.pd(), "raw put key value").ok()
        });
        run(&cluster, &format!("ctl keyspace create {name}"));
    }
    cluster.wait_for_leader_balance();
    fails(
        &cluster,
        "backup create --to nightly",
        "all stores must share the destination",
    );
}

#[test]
fn without_credentials_no_server_is_contacted() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let mut list = std::process::Command::new(yadkv_test_kit::binary());
    list.args([
        "backup",
        "list",
        "--local",
        "--from",
        "s3://backups",
        "--endpoint",
        &address,
    ])
    .env_clear();
    // Any HTTP request, including one to a metadata service, would go to this listener as its proxy.
    let output = list
        .envs(["HTTP_PROXY", "HTTPS_PROXY", "AWS_METADATA_ENDPOINT"].map(|name| (name, &address)))
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("there are no credentials"),
        "{output:?}"
    );
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}
