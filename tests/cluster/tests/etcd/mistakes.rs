//! Fronts whose keyspace is copied, damaged, deleted or over its quota, and fronts that share an address.

use super::CLUSTER;
use bytes::Bytes;
use futures::TryStreamExt;
use rustix::process::Signal;
use serde_json::json;
use tonic::Code;
use yadkv_client::{Api, Client, Options, ScanOptions, TransactionClient, WhenFull};
use yadkv_etcd_core::proto::etcdserverpb::DeleteRangeRequest;
use yadkv_etcd_core::proto::etcdserverpb::request_op::Request;
use yadkv_proto::yadkvpb::{GetMetadataRequest, GetMetadataResponse};
use yadkv_test_kit::backup::connect;
use yadkv_test_kit::doctor::Diagnosis;
use yadkv_test_kit::etcd::{Etcd, assert_refused, put};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::{TIMEOUT, wait_for};
use yadkv_test_kit::{Cluster, Process, assert_has, eventually, http};

fn start_on(cluster: &Cluster, keyspace: &str, settings: &[&str]) -> Fronts {
    let mut fronts = Fronts::new(cluster, keyspace.into(), 1, settings);
    fronts.processes[0].start();
    fronts
}

fn wait_for_health_report(front: &Process, text: &str) {
    eventually(&format!("/health says {text:?}"), TIMEOUT, || {
        let (status, report) = http::page(front.address(), "/health").ok()?;
        (status == 503 && report.contains(text)).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fronts_of_a_restored_copy_leave_the_original_alone() {
    let cluster = CLUSTER.get();
    let live = Fronts::start(&cluster, 1);
    Etcd::of(&live, 0).put("order", "1").await.unwrap();
    let folder = tempfile::TempDir::new().unwrap();
    let shared = format!("--local --keyspace {}", live.keyspace);
    let folder = folder.path().display();
    cluster
        .command(&format!("backup create {shared} --to {folder}"))
        .unwrap();
    cluster
        .command(&format!("restore {shared} --from {folder} --into copy"))
        .unwrap();

    let mut refused = start_on(&cluster, "copy", &[]);
    assert!(!refused.processes[0].wait(TIMEOUT));
    assert_has(&refused.processes[0].log(), &["yadkv etcd advance"]);
    let advance = |keyspace: &str| cluster.command(&format!("etcd advance --keyspace {keyspace}"));
    assert_has(&advance(&live.keyspace).unwrap_err(), &["stop it first"]);
    assert_has(&advance("copy").unwrap(), &["from revision 2 to 1"]);

    let copy = start_on(&cluster, "copy", &[]);
    // The first write that the front accepts is the one at risk.
    let put = json!({"key": "YQ=="});
    let written = eventually("the copy writes", TIMEOUT, || {
        copy.call(0, "kv/put", &put).ok()
    });
    assert_eq!(Etcd::of(&live, 0).all().await.unwrap().len(), 1);
    assert_eq!(Etcd::of(&copy, 0).all().await.unwrap().len(), 2);
    let members = copy.call(0, "cluster/member/list", &json!({})).unwrap();
    assert_eq!(members["members"].as_array().unwrap().len(), 1);
    let original = live.call(0, "maintenance/status", &json!({})).unwrap();
    assert_ne!(
        written["header"]["cluster_id"],
        original["header"]["cluster_id"]
    );
}

/// Returns a client that the mark of a keyspace does not stop.
pub(super) async fn as_front(cluster: &Cluster, keyspace: &str) -> TransactionClient {
    let api = Api::V2 {
        keyspace: keyspace.into(),
    };
    let options = Options {
        api,
        ..Options::default()
    };
    let client = Client::connect(cluster.endpoints.clone(), options).await;
    client.unwrap().transactions().of_etcd_front(WhenFull::Wait)
}

/// Deletes the first rows of a log.
async fn delete_rows(cluster: &Cluster, keyspace: &str, count: usize) {
    let transactions = as_front(cluster, keyspace).await;
    let transaction = transactions.begin().await.unwrap();
    let first = ScanOptions {
        limit: Some(count),
        ..ScanOptions::default()
    };
    let rows: Vec<_> = transaction.scan("", "", first).try_collect().await.unwrap();
    for row in rows {
        transaction.delete(row.key).unwrap();
    }
    transaction.commit().await.unwrap();
}

/// Returns whether PD has marked a keyspace.
async fn is_marked(client: &Client, keyspace: &str) -> bool {
    let request = |header| {
        GetMetadataRequest {
            header,
            with_policy: false,
        }
        .into()
    };
    let admin = client.admin();
    let found: GetMetadataResponse = admin.ask("keyspaces", request).await.unwrap();
    let keyspaces = found.metadata.unwrap().keyspaces;
    keyspaces
        .iter()
        .any(|one| one.name == keyspace && one.is_etcd)
}

/// Returns whether a keyspace has a row of a log. Those begin with a zero byte.
async fn has_row(client: &Client) -> bool {
    let transaction = client.transactions().begin().await.unwrap();
    let mut rows = transaction.scan("", [1], ScanOptions::default());
    rows.try_next().await.unwrap().is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_keyspace_refuses_other_writers_before_its_log_has_a_row() {
    let cluster = CLUSTER.get();
    cluster.ctl(&["keyspace", "create", "fresh"]);
    let client = connect(&cluster, Some("fresh")).await;
    let rows = cluster.folder.path().join("rows-for-fresh");
    std::fs::write(&rows, "stray\t1\n").unwrap();
    let fronts = start_on(&cluster, "fresh", &[]);
    // A pause between the scans would give a late mark the time to arrive.
    let first_row = async { while !has_row(&client).await {} };
    tokio::time::timeout(TIMEOUT, first_row).await.unwrap();
    assert!(is_marked(&client, "fresh").await);
    let import = format!("txn import {} --keyspace fresh", rows.display());
    assert_has(
        &cluster.command(&import).unwrap_err(),
        &["the log of etcd fronts"],
    );
    fronts.wait_until_healthy();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_front_that_dies_between_the_mark_and_the_first_row_has_lost_no_log() {
    let cluster = CLUSTER.get();
    cluster.ctl(&["keyspace", "create", "interrupted"]);
    let client = connect(&cluster, Some("interrupted")).await;
    let mut fronts = start_on(&cluster, "interrupted", &[]);
    let mark = async { while !is_marked(&client, "interrupted").await {} };
    tokio::time::timeout(TIMEOUT, mark).await.unwrap();
    fronts.processes[0].kill();
    assert!(!has_row(&client).await);

    fronts.processes[0].start();
    fronts.wait_until_healthy();
    assert_eq!(Etcd::of(&fronts, 0).put("order", "1").await.unwrap(), 2);
    let transaction = client.transactions().begin().await.unwrap();
    let mut outside = transaction.scan([1], "", ScanOptions::default());
    assert_eq!(outside.try_next().await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_fronts_and_whole_restores_write_to_their_keyspace() {
    const REFUSAL: &str = "the log of etcd fronts";
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    etcd.put("order", "1").await.unwrap();
    let run = |line: &str| cluster.command(&format!("{line} --keyspace {}", fronts.keyspace));
    // What was written before the mark can be deleted.
    run("txn delete stray").unwrap();
    run("raw delete stray").unwrap();

    let folder = tempfile::TempDir::new().unwrap();
    let folder = folder.path().display();
    run(&format!("txn export --out {folder}/rows")).unwrap();
    run(&format!("backup create --local --to {folder}/backup")).unwrap();
    etcd.put("order", "2").await.unwrap();
    let restore = format!("restore --local --from {folder}/backup");
    for line in [
        "txn put stray 1".into(),
        "raw put stray 1".into(),
        format!("txn import {folder}/rows"),
        format!("txn import {folder}/rows --bulk --replace"),
        format!(
            "migrate --from-pd {} --from-keyspace DEFAULT --kind txn --replace --allow-empty",
            cluster.pd()
        ),
        format!("{restore} --replace --range a b"),
        format!("{restore} --into part --range a b"),
    ] {
        assert_has(&run(&line).expect_err(&line), &[REFUSAL]);
    }
    // A copy is protected before its first front starts.
    run(&format!("{restore} --into marked")).unwrap();
    cluster.command("etcd advance --keyspace marked").unwrap();
    let refusal = eventually("a write to the copy is refused", TIMEOUT, || {
        cluster.command("txn put stray 1 --keyspace marked").err()
    });
    assert_has(&refusal, &[REFUSAL]);

    let keyspace = fronts.keyspace.clone();
    let front = &mut fronts.processes[0];
    front.kill();
    front.start();
    fronts.wait_until_healthy();
    assert_eq!(
        Etcd::of(&fronts, 0)
            .get("order")
            .await
            .unwrap()
            .unwrap()
            .value,
        "2"
    );

    // A keyspace that has lost everything does not start again as an empty one.
    let front = &mut fronts.processes[0];
    front.kill();
    delete_rows(&cluster, &keyspace, 100).await;
    front.start();
    assert!(!front.wait(TIMEOUT));
    assert_has(&front.log(), &["lost its whole log"]);
    cluster
        .command(&format!("{restore} --replace --keyspace {keyspace}"))
        .unwrap();
    cluster
        .command(&format!("etcd advance --keyspace {keyspace}"))
        .unwrap();
    front.start();
    fronts.wait_until_healthy();
    assert_eq!(
        Etcd::of(&fronts, 0)
            .get("order")
            .await
            .unwrap()
            .unwrap()
            .value,
        "1"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_has_lost_a_row_is_refused() {
    let cluster = CLUSTER.get();
    for (is_compacted, reason) in [(false, "lacks revision 2"), (true, "are not those")] {
        let mut fronts = Fronts::start(&cluster, 1);
        let etcd = Etcd::of(&fronts, 0);
        etcd.put("lost", "1").await.unwrap();
        let last = etcd.put("kept", "2").await.unwrap();
        if is_compacted {
            etcd.compact(last).await;
        }
        delete_rows(&cluster, &fronts.keyspace, 1).await;
        let front = &mut fronts.processes[0];
        front.kill();
        front.start();
        assert!(!front.wait(TIMEOUT));
        assert_has(&front.log(), &["the log is corrupt", reason]);
    }
}

#[test]
fn a_front_that_advertises_the_leaders_address_says_so() {
    let cluster = CLUSTER.get();
    let first = Fronts::start(&cluster, 1);
    let taken = format!("etcd.advertise_addr={}", first.processes[0].address());
    let second = start_on(&cluster, &first.keyspace, &[&taken]);
    wait_for_health_report(&second.processes[0], "give each front its own address");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_front_names_the_refusal_of_its_keyspace_and_stops_when_that_is_deleted() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    cluster.ctl(&["keyspace", "disable", &fronts.keyspace]);
    wait_for_health_report(&fronts.processes[0], "disabled");
    assert_refused(etcd.put("a", "1").await, Code::Unavailable, "disabled");
    cluster.ctl(&["keyspace", "enable", &fronts.keyspace]);
    wait_for("the front writes again", async || {
        etcd.put("a", "1").await.ok()
    })
    .await;
    cluster.ctl(&["keyspace", "disable", &fronts.keyspace]);
    cluster.ctl(&["keyspace", "delete", &fronts.keyspace]);
    assert!(!fronts.processes[0].wait(TIMEOUT));
    assert_has(
        &fronts.processes[0].log(),
        &["the keyspace has been deleted"],
    );
    // A supervisor's restart must not serve an empty keyspace in its place.
    fronts.processes[0].start();
    assert!(!fronts.processes[0].wait(TIMEOUT));
    assert_has(&fronts.processes[0].log(), &["yadkv ctl keyspace create"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_a_full_index_and_a_dead_front_but_not_a_stopped_one() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start_with(&cluster, 3, &["etcd.storage=1MiB"]);
    Etcd::of(&fronts, 0)
        .put("key", vec![0; 900 << 10])
        .await
        .unwrap();
    fronts.processes[1].kill();
    fronts.processes[2].signal(Signal::TERM);
    assert!(fronts.processes[2].wait(TIMEOUT));
    let dead = format!(
        "{} of keyspace {} has stopped, or has not reported",
        fronts.url(1),
        fronts.keyspace
    );
    let problems = eventually("the doctor misses a front", TIMEOUT, || {
        Some(Diagnosis::of(&cluster).problems("fronts")).filter(|text| text.contains(&dead))
    });
    assert_has(
        &problems,
        &[&format!("keyspace {} use 88 %", fronts.keyspace)],
    );
    assert!(
        !problems.contains(&format!(
            "{} of keyspace {} ",
            fronts.url(2),
            fronts.keyspace
        )),
        "{problems}"
    );

    // The last front is missed even after a graceful stop.
    let mut only = Fronts::start(&cluster, 1);
    only.processes[0].signal(Signal::TERM);
    assert!(only.processes[0].wait(TIMEOUT));
    let outage = format!("no front serves keyspace {}\"", only.keyspace);
    eventually("the doctor reports the outage", TIMEOUT, || {
        Diagnosis::of(&cluster)
            .problems("fronts")
            .contains(&outage)
            .then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_over_its_quota_refuses_only_puts_and_can_be_emptied() {
    let cluster = Cluster::start(&["region.split_size=1MiB", "region.heartbeat_interval=1s"]);
    let mut fronts = Fronts::start_with(&cluster, 2, &["etcd.cache=0"]);
    let etcd = Etcd::of(&fronts, fronts.follower());
    etcd.fill(20_000, 0).await;
    cluster.ctl(&["keyspace", "quota", &fronts.keyspace, "--storage", "1MiB"]);
    let refusal = wait_for("a put is refused", async || {
        etcd.put("more", "1").await.err()
    })
    .await;
    assert_refused(
        Err::<(), _>(refusal),
        Code::ResourceExhausted,
        "database space exceeded",
    );
    let alarms = fronts.call(0, "maintenance/alarm", &json!({})).unwrap();
    assert_eq!(alarms["alarms"][0]["alarm"], "NOSPACE");

    eventually("the doctor names the quota", TIMEOUT, || {
        let problems = Diagnosis::of(&cluster).problems("fronts");
        problems.contains("is over its storage quota").then_some(())
    });

    // Another front can take over, and goes on cleaning.
    fronts.kill_leader();
    assert!(etcd.all().await.unwrap().len() >= 20_000);
    fronts.leader();
    etcd.compact(etcd.delete_all().await).await;
    assert_eq!(etcd.all().await.unwrap(), []);
    cluster.ctl(&["keyspace", "quota", &fronts.keyspace, "--storage", "1GiB"]);
    wait_for("a put succeeds", async || etcd.put("more", "1").await.ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_that_use_up_the_reserve_of_a_full_keyspace_stop_no_others() {
    let cluster = Cluster::start(&["region.heartbeat_interval=1s"]);
    let mut fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    let key = |number: usize| Bytes::from(format!("{number:05}{}", "k".repeat(7900)));
    let groups = (0..80).map(|group| (128 * group..128 * (group + 1)).map(key));
    for keys in groups.clone() {
        etcd.txn(keys.map(|key| put(key, 0))).await.unwrap();
    }
    let lease = etcd.grant(600).await.unwrap();
    cluster.ctl(&["keyspace", "quota", &fronts.keyspace, "--storage", "1MiB"]);
    wait_for("a put is refused", async || {
        etcd.put("more", "1").await.err()
    })
    .await;
    let mut last = None;
    for keys in groups {
        let deletions = keys.map(|key| {
            Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..Default::default()
            })
        });
        last = Some(etcd.txn(deletions).await);
    }
    assert_refused(last.unwrap(), Code::ResourceExhausted, "delete ranges");
    assert_eq!(etcd.renew(lease).await.unwrap(), 600);

    // A restarted front repeats the cleaner's pass, of which some rows are gone already.
    let revision = etcd.delete(key(0), key(10_000)).await;
    let log = connect(&cluster, Some(&fronts.keyspace))
        .await
        .transactions();
    // A full keyspace may refuse an ordinary reader that meets the cleaner's locks.
    let first_rows = async || {
        let options = ScanOptions {
            limit: Some(8),
            keys_only: true,
            reverse: false,
        };
        let rows = log.begin().await.ok()?.scan("", "", options);
        rows.try_collect::<Vec<_>>().await.ok()
    };
    let before = wait_for("the log is readable", &first_rows).await;
    let has_begun = async || first_rows().await.filter(|rows| *rows != before);
    tokio::select! {
        () = etcd.compact(revision) => {}
        _ = wait_for("the first rows are deleted", has_begun) => {}
    }
    fronts.processes[0].kill();
    fronts.processes[0].start();
    fronts.leader();
    let etcd = Etcd::of(&fronts, 0);
    let compaction = etcd.compact(etcd.delete_all().await);
    tokio::time::timeout(5 * TIMEOUT, compaction)
        .await
        .expect("the cleaner finishes");
}
