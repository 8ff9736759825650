//! A real kube-apiserver moves from etcd to fronts and back, and is restored to an earlier second, as the manual describes.

use super::CLUSTER;
use super::snapshot::{Release, restore_snapshot};
use super::source::Source;
use crate::support::control_plane::ControlPlane;
use crate::support::daemon::Daemon;
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};
use yadkv_test_kit::backup::{self, command, destination, run, windows};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{Cluster, Process, assert_has, eventually, eventually_ok, tools};

const CONFIG_MAPS: &str = "/api/v1/namespaces/shop/configmaps";

fn list(plane: &ControlPlane) -> Value {
    eventually_ok("the API server lists", TIMEOUT, || {
        plane.request("GET", CONFIG_MAPS, &Value::Null)
    })
}

fn version(object: &Value) -> u64 {
    let version = object["metadata"]["resourceVersion"].as_str();
    version.unwrap().parse().unwrap()
}

fn create(plane: &ControlPlane, name: &str) -> Value {
    let object = json!({"metadata": {"name": name}, "data": {"name": name}});
    plane.request("POST", CONFIG_MAPS, &object).unwrap()
}

/// Returns the first event after a resource version, as a client does that resumes its watch.
fn first_event(plane: &ControlPlane, after: u64) -> Value {
    let path = format!("{CONFIG_MAPS}?watch=true&resourceVersion={after}");
    let log = plane.folder().join("watch.log");
    let watch = Daemon::start(plane.curl(&path).arg("--no-buffer"), log);
    eventually("the watch has an event", TIMEOUT, || {
        serde_json::from_str(watch.log().split_once('\n')?.0).ok()
    })
}

#[test]
#[ignore = "starts the API server three times; `make test-long` runs it"]
fn an_api_server_moves_from_etcd_to_fronts_and_back() {
    let cluster = CLUSTER.get();
    let source = Source::start(tools::command("kube-etcd"), &[]);
    let mut plane = ControlPlane::new();
    plane.start_api_server(&format!(
        "--etcd-servers={} --etcd-compaction-interval=2s",
        source.url
    ));
    plane.kubectl("create namespace shop");
    let stale = create(&plane, "copied");

    let line = format!("etcd import --keyspace moved --from {}", source.url);
    let import = Daemon::start(
        &mut command(&cluster.pd(), &line),
        plane.folder().join("import.log"),
    );
    let mut count = 0;
    eventually("the import follows a busy etcd", TIMEOUT, || {
        count += 1;
        create(&plane, &format!("followed-{count}"));
        (count >= 20 && import.log().contains("following")).then_some(())
    });
    let copied = format!("{CONFIG_MAPS}/copied");
    let updated = plane.request("PATCH", &copied, &json!({"data": {"name": "updated"}}));
    plane
        .request("DELETE", &format!("{CONFIG_MAPS}/followed-1"), &Value::Null)
        .unwrap();
    let before = list(&plane);
    plane.stop();
    drop(import);
    assert_has(
        &cluster.command(&format!("{line} --final")).unwrap(),
        &[&format!("at revision {}:", source.revision())],
    );
    drop(source);

    let mut fronts = Fronts::new(&cluster, "moved".into(), 3, &[]);
    fronts.processes.iter_mut().for_each(Process::start);
    fronts.wait_until_healthy();
    plane.start_api_server(&format!("--etcd-servers={}", fronts.urls()));
    let after = list(&plane);
    assert_eq!(after["items"], before["items"]);
    assert!(version(&after) > version(&before));

    // The resource versions that clients hold from etcd still decide their updates.
    assert_has(
        &plane.request("PUT", &copied, &stale).unwrap_err(),
        &["409"],
    );
    let mut current = updated.unwrap();
    current["data"]["name"] = json!("moved");
    let moved = plane.request("PUT", &copied, &current).unwrap();
    assert_eq!(first_event(&plane, version(&after))["object"], moved);
    // A watcher that has missed events in etcd must list again.
    assert_eq!(first_event(&plane, version(&stale))["object"]["code"], 410);

    let last = list(&plane);
    plane.stop();
    let etcd = restore_snapshot(&fronts.url(0), "", &Release::of_3_7());
    fronts.assert_no_crashes();
    drop(fronts);
    plane.start_api_server(&format!("--etcd-servers={}", etcd.url));
    assert_eq!(list(&plane)["items"], last["items"]);
    assert!(version(&create(&plane, "back")) > version(&last));
}

fn unix_seconds() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
}

fn wait_for_second(second: u64) {
    eventually("a second passes", TIMEOUT, || {
        (unix_seconds() >= second).then_some(())
    });
}

#[test]
#[ignore = "starts the API server twice; `make test-long` runs it"]
fn after_a_restore_to_a_second_the_clients_of_an_api_server_list_again() {
    let folder = tempfile::TempDir::new().unwrap();
    let cluster = Cluster::start(&[&destination(&backup::path(folder.path(), "nightly"))]);
    let mut fronts = Fronts::start(&cluster, 2);
    let keyspace = fronts.keyspace.clone();
    let mut plane = ControlPlane::new();
    let servers = format!("--etcd-servers={}", fronts.urls());
    plane.start_api_server(&servers);
    run(&cluster, "backup schedule always --to nightly --continuous");
    plane.kubectl("create namespace shop");
    eventually("the backup runs", backup::TIMEOUT, || {
        windows(&cluster, &keyspace).pop()
    });
    create(&plane, "kept");
    let wanted = list(&plane);
    let second = unix_seconds() + 2;
    wait_for_second(second + 2);
    plane
        .request("DELETE", &format!("{CONFIG_MAPS}/kept"), &Value::Null)
        .unwrap();
    let lost = create(&plane, "lost");

    // The operator forgets to stop the fronts, and then to advance the keyspace.
    plane.stop();
    let restore =
        format!("restore --from nightly --keyspace {keyspace} --replace --exact --at {second}");
    eventually_ok("the backup reaches that second", backup::TIMEOUT, || {
        cluster.command(&format!("{restore} --dry-run"))
    });
    run(&cluster, &restore);
    for front in &mut fronts.processes {
        assert!(!front.wait(backup::TIMEOUT));
        front.start();
        assert!(!front.wait(TIMEOUT));
        assert_has(&front.log(), &["yadkv etcd advance"]);
    }
    run(&cluster, &format!("etcd advance --keyspace {keyspace}"));
    fronts.processes.iter_mut().for_each(Process::start);
    fronts.wait_until_healthy();
    plane.start_api_server(&servers);

    assert_eq!(list(&plane)["items"], wanted["items"]);
    assert!(version(&create(&plane, "new")) > version(&lost) + 1_000_000);
    for seen in [version(&wanted), version(&lost)] {
        assert_eq!(first_event(&plane, seen)["object"]["code"], 410);
    }
}
