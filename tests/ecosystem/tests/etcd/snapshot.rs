//! `etcdctl snapshot save` on a front gives a file from which real etcd servers of 3.4 and 3.7 start.

use super::source::{Source, etcdctl};
use super::{CLUSTER, built};
use serde_json::{Value, json};
use std::process::Command;
use yadkv_test_kit::assert_has;
use yadkv_test_kit::etcd::{Etcd, key};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::tools::{self, run};

/// The programs of one release of etcd.
pub(super) struct Release {
    etcd: fn() -> Command,
    etcdctl: fn() -> Command,
    etcdutl: fn() -> Command,
}

impl Release {
    fn of_3_4() -> Self {
        let etcdctl = || tools::command("etcdctl-3.4");
        Self {
            etcd: || tools::command("kube-etcd"),
            etcdctl,
            etcdutl: etcdctl,
        }
    }

    pub(super) fn of_3_7() -> Self {
        Self {
            etcd: || Command::new(built("bin/etcd")),
            etcdctl: || Command::new(built("bin/etcdctl")),
            etcdutl: || Command::new(built("bin/etcdutl")),
        }
    }
}

/// Saves a front's snapshot, checks the file, and starts etcd on it. `login` is `NAME:PASSWORD`, or empty.
pub(super) fn restore_snapshot(front: &str, login: &str, release: &Release) -> Source {
    Source::start_after((release.etcd)(), &[], |folder, peer| {
        let run_in_folder = |mut program: Command, line: &str| {
            run(program.current_dir(folder).args(line.split(' ')))
        };
        run_in_folder(
            (release.etcdctl)(),
            &format!("--endpoints={front} --user={login} snapshot save saved.db"),
        );
        // This checks every page.
        run_in_folder((release.etcdutl)(), "snapshot status saved.db");
        let flags =
            format!("--initial-cluster=default={peer} --initial-advertise-peer-urls={peer}");
        run_in_folder(
            (release.etcdutl)(),
            &format!("snapshot restore saved.db {flags}"),
        );
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_3_4_starts_from_a_snapshot() {
    save_and_restore(&Release::of_3_4()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow to build; `make test-long` runs it"]
async fn etcd_3_7_starts_from_a_snapshot() {
    save_and_restore(&Release::of_3_7()).await;
}

async fn save_and_restore(release: &Release) {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start_with(&cluster, 1, &["etcd.cache=1MiB"]);
    let url = fronts.url(0);
    let front = Etcd::of(&fronts, 0);
    // The keys need two levels of branches.
    front.fill(20_000, 0).await;
    let lease = front.grant(900).await.unwrap();
    front.grant(800).await.unwrap();
    front.fill(10, lease).await;
    for (name, bytes) in [("empty", 0), ("large", 1_500_000), ("page", 4096)] {
        front.put(name, vec![bytes as u8; bytes]).await.unwrap();
    }
    let revision = front.delete(key(100), key(103)).await;

    let restored = restore_snapshot(&url, "", release);
    let channel = tonic::transport::Channel::from_shared(restored.url.clone()).unwrap();
    let etcd = Etcd::over(channel.connect_lazy());
    assert_eq!(restored.revision(), revision as u64);
    assert!(etcd.all().await.unwrap() == front.all().await.unwrap());
    let leases = restored.call("lease/leases", &json!({}));
    assert_eq!(leases["leases"].as_array().map(Vec::len), Some(2));
    let found = restored.call(
        "lease/timetolive",
        &json!({"ID": lease.to_string(), "keys": true}),
    );
    assert_eq!(
        (&found["grantedTTL"], found["keys"].as_array().map(Vec::len)),
        (&Value::from("900"), Some(10))
    );
    assert_eq!(
        etcd.watch(revision)
            .await
            .events_through(revision)
            .await
            .len(),
        3
    );
    assert!(
        etcd.watch(revision - 1)
            .await
            .next()
            .await
            .unwrap()
            .canceled
    );
    // etcd changes, splits and merges the pages like its own.
    etcd.fill(3000, 0).await;
    etcd.compact(etcd.delete(key(2000), key(19_000)).await)
        .await;
    assert_eq!(etcd.all().await.unwrap().len(), 3003);

    // No key has the revision that follows `advance`, but `--bump-revision` must count from it.
    fronts.processes[0].kill();
    let advance = format!("etcd advance --keyspace {}", fronts.keyspace);
    cluster.command(&advance).unwrap();
    fronts.processes[0].start();
    fronts.wait_until_healthy();
    let advanced = restore_snapshot(&url, "", release);
    let mut status = (release.etcdutl)();
    status.args(["snapshot", "status", "-w", "json"]);
    let status = status.arg(advanced.folder.path().join("saved.db")).output();
    let status: Value = serde_json::from_slice(&status.unwrap().stdout).unwrap();
    assert!(advanced.revision() > revision as u64);
    assert_eq!(status["revision"], advanced.revision());
    let channel = tonic::transport::Channel::from_shared(advanced.url.clone()).unwrap();
    let etcd = Etcd::over(channel.connect_lazy());
    let mut watch = etcd.watch(advanced.revision() as i64).await;
    let next = etcd.put("next", "").await.unwrap();
    assert_eq!(watch.events_through(next).await.len(), 1);
    etcd.compact(next).await;

    for line in ["user add root:secret", "user add app:secret", "auth enable"] {
        etcdctl(&url, line).unwrap();
    }
    let save = format!(
        "--user=app:secret snapshot save {}/refused.db",
        restored.folder.path().display()
    );
    assert_has(&etcdctl(&url, &save).unwrap_err(), &["permission denied"]);
    let closed = restore_snapshot(&url, "root:secret", release);
    assert_has(
        &etcdctl(&closed.url, "get large").unwrap_err(),
        &["user name is empty"],
    );
}
