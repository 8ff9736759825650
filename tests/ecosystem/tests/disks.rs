//! One store's disk fills up, stalls or slows down, while clients continue on other stores with a
//! linearizable history. The store recovers without operator action.
//!
//! These tests mount file systems, so they fail unless root runs them.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_test_kit::disk::Disk;
use yadkv_test_kit::doctor::{self, Symptom};
use yadkv_test_kit::etcd::{Etcd, assert_refused};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::http::page;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::recorder::Recorder;
use yadkv_test_kit::{Cluster, Setup, eventually, outcome, presplit_setting, seed};

const CLIENTS: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The longest stall that a client may see.
const GAP_MAX: Duration = Duration::from_secs(4);
/// The approximate sync latency of the slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(200);
/// The index of the store with the faulty disk.
const STORE: usize = 1;

/// Starts a cluster in which one store uses the given disk.
fn cluster(disk: impl FnOnce(&Path) -> Disk) -> Cluster {
    let settings = [
        &*presplit_setting(8),
        "schedule.interval=200ms",
        "store.heartbeat_interval=1s",
    ];
    let make = |folder: &Path| vec![disk(&folder.join(format!("store-{STORE}")))];
    let cluster = Cluster::start_with(Setup {
        settings: &settings,
        disks: Some(Box::new(make)),
        ..Setup::default()
    });
    cluster.wait_for_leader_balance();
    cluster
}

/// Counts the regions that a store leads.
fn leader_count(cluster: &Cluster, place: usize) -> Option<usize> {
    let stores = cluster.rows(&["store"])?;
    let own = stores
        .iter()
        .find(|store| store["address"] == cluster.stores[place].address())?;
    let regions = cluster.rows(&["region"])?;
    let leads = |region: &&serde_json::Value| region["leader"]["store_id"] == own["id"];
    Some(regions.iter().filter(leads).count())
}

fn wait_for_leader_eviction(cluster: &Cluster) {
    eventually("the store has no leaders", TIMEOUT, || {
        (leader_count(cluster, STORE)? == 0).then_some(())
    });
}

fn wait_for_consistency(cluster: &Cluster) {
    let pd = cluster.pd();
    eventually(
        "every region has all its replicas up to date",
        TIMEOUT,
        || {
            let output = cluster.yadkv(&["ctl", "--pd", &pd, "region", "check"]);
            output.status.success().then_some(())
        },
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fills() {
    let disk = |place: &Path| Disk::in_memory(place.into(), 1200);
    let cluster = cluster(disk);
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(500, "before");
    cluster.disks[0].fill(220);
    recorder.wait_for_progress(1000, "on a disk that is nearly full");
    wait_for_leader_eviction(&cluster);
    let log = || cluster.stores[STORE].log();
    assert!(
        log().contains("writes are refused"),
        "no warning was logged"
    );
    doctor::assert_names(&cluster, Symptom::FullDisk, &doctor::store(&cluster, STORE));
    cluster.disks[0].empty();
    eventually("writes are accepted again", TIMEOUT, || {
        log().contains("writes are accepted again").then_some(())
    });
    recorder.wait_for_progress(1000, "afterwards");
    let recorded = recorder.stop().await;
    assert!(recorded.gap <= GAP_MAX, "{recorded:?}");
    assert_eq!(recorded.failed + recorded.unknown, 0, "no error at all");
    wait_for_consistency(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_is_suddenly_full() {
    let disk = |place: &Path| Disk::in_memory(place.into(), 1200);
    let cluster = cluster(disk);
    let process = cluster.stores[STORE].id();
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(500, "before");
    cluster.disks[0].fill_up();
    recorder.wait_for_progress(2000, "on a full disk");
    // Either a write fails and the store waits for space, or the disk monitor notices first and the
    // store rejects writes.
    let logged = |words: [&str; 2]| {
        let log = cluster.stores[STORE].log();
        words.iter().find_map(|words| log.rfind(words))
    };
    eventually("the store stops writing", TIMEOUT, || {
        logged(["waiting for free disk space", "writes are refused"])
    });
    cluster.disks[0].empty();
    eventually("the store recovers", TIMEOUT, || {
        logged(["disk space was freed", "writes are accepted again"])
    });
    recorder.wait_for_progress(1000, "afterwards");
    let recorded = recorder.stop().await;
    assert!(recorded.gap <= GAP_MAX, "{recorded:?}");
    assert_eq!(recorded.failed, 0);
    wait_for_consistency(&cluster);
    assert_eq!(cluster.stores[STORE].id(), process);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_hangs() {
    let disk = |place: &Path| Disk::in_file(place.into(), 1200);
    let cluster = cluster(disk);
    let name = doctor::store(&cluster, STORE);
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(500, "before");
    cluster.disks[0].freeze();
    recorder.wait_for_progress(3000, "while a disk hangs");
    wait_for_leader_eviction(&cluster);
    let wait_for_report = |hangs: bool| {
        eventually("ctl and metrics report the disk state", TIMEOUT, || {
            let shown = cluster.run(&["ctl", "--pd", &cluster.pd(), "cluster"]);
            let (_, metrics) = page(&cluster.status[STORE], "/metrics").ok()?;
            let mut lines = metrics.lines();
            let seconds =
                lines.find_map(|line| line.strip_prefix("yadkv_store_disk_hung_seconds "))?;
            let reported = [
                shown.contains(&format!("the disk of {name} is stalled")),
                seconds != "0",
            ];
            (reported == [hangs; 2]).then_some(())
        });
    };
    wait_for_report(true);
    doctor::assert_names(&cluster, Symptom::StalledDisk, &name);
    cluster.disks[0].thaw();
    recorder.wait_for_progress(1000, "afterwards");
    wait_for_report(false);
    let recorded = recorder.stop().await;
    assert!(recorded.gap <= GAP_MAX, "{recorded:?}");
    assert_eq!(recorded.failed, 0);
    wait_for_consistency(&cluster);
}

/// Every write waits for the leader's disk, so PD evicts the slow store's leaders. It remains a
/// follower.
#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_is_slow() {
    let disk = |place: &Path| Disk::in_file(place.into(), 1200);
    let cluster = cluster(disk);
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(500, "before");
    let disk = &cluster.disks[0];
    let ends = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !ends.load(Ordering::Relaxed) {
                disk.freeze();
                std::thread::sleep(SLOW_SYNC);
                disk.thaw();
            }
        });
        let _end = StopOnDrop(&ends);
        wait_for_leader_eviction(&cluster);
        recorder.wait_for_progress(1000, "while a disk is slow");
        let pd = cluster.pd();
        let shown = cluster.run(&["ctl", "--pd", &pd, "cluster"]);
        assert!(shown.contains("is much slower than the others"), "{shown}");
        doctor::assert_names(&cluster, Symptom::SlowDisk, "store");
    });
    let recorded = recorder.stop().await;
    assert!(recorded.gap <= GAP_MAX, "{recorded:?}");
    wait_for_consistency(&cluster);
}

/// Stops a background thread, even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_disk_that_lacks_fallocate_holds_a_store() {
    let mut cluster = cluster(|folder| Disk::without_fallocate(folder.to_owned(), 600));
    let probe = std::fs::File::create(cluster.stores[STORE].data().join("probe")).unwrap();
    let allocated = rustix::fs::fallocate(&probe, rustix::fs::FallocateFlags::empty(), 0, 4096);
    assert_eq!(allocated, Err(rustix::io::Errno::OPNOTSUPP));
    // Every quorum now includes that store.
    cluster.stores[0].kill();
    let pd = cluster.pd();
    cluster.run(&["raw", "--pd", &pd, "put", "key", "value"]);
    cluster.stores[STORE].kill();
    cluster.stores[STORE].start();
    assert_eq!(cluster.run(&["raw", "--pd", &pd, "get", "key"]), "value\n");
}

#[test]
fn a_store_that_waits_for_space_lives() {
    let mut cluster = cluster(|place| Disk::in_memory(place.into(), 1200));
    let name = doctor::store(&cluster, STORE);
    cluster.stores[STORE].kill();
    cluster.disks[0].fill_up();
    cluster.stores[STORE].start();
    let status = |path| Some(page(&cluster.status[STORE], path).ok()?.0);
    eventually("the store waits", TIMEOUT, || {
        cluster.stores[STORE]
            .log()
            .contains("waiting for free disk space")
            .then_some(())
    });
    eventually("the store lives", TIMEOUT, || {
        status("/live").filter(|code| *code == 200)
    });
    assert_eq!(status("/ready"), Some(503));
    doctor::assert_names(&cluster, Symptom::FullDisk, &name);
    cluster.disks[0].empty();
    eventually("the store is ready", TIMEOUT, || {
        status("/ready").filter(|code| *code == 200)
    });
}

#[test]
fn a_salvage_by_root_leaves_the_files_to_their_owner() {
    const OWNER: &str = "10001";
    let mut cluster = Cluster::start(&[]);
    cluster.stores[0].kill();
    let data = cluster.stores[0].data().display().to_string();
    let run = |program: &str, args: &[&str]| {
        outcome(&Command::new(program).args(args).output().unwrap()).unwrap()
    };
    std::fs::remove_dir_all(format!("{data}/raft")).unwrap();
    run(
        "chown",
        &["--recursive", &format!("{OWNER}:{OWNER}"), &data],
    );
    cluster.run(&["store", "salvage", "--data-dir", &data]);
    assert!(Path::new(&data).join("raft").exists());
    assert_eq!(
        run(
            "find",
            &[&data, "!", "-uid", OWNER, "-o", "!", "-gid", OWNER]
        ),
        ""
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_is_full_on_every_store_leaves_an_etcd_front_its_reads_and_deletions() {
    let make = |folder: &Path| {
        let disk = |store| Disk::in_memory(folder.join(format!("store-{store}")), 1200);
        Vec::from_iter((0..3).map(disk))
    };
    let cluster = Cluster::start_with(Setup {
        settings: &["gc.life=1s"],
        timer_speed: Some(10),
        disks: Some(Box::new(make)),
        ..Setup::default()
    });
    let fronts = Fronts::start_with(&cluster, 1, &["etcd.cache=0"]);
    let etcd = Etcd::of(&fronts, 0);
    etcd.fill(100, 0).await;
    let wait_for_refusal = async || {
        let refusal = wait_for("a put is refused", async || {
            etcd.put("more", "1").await.err()
        })
        .await;
        assert_refused(
            Err::<(), _>(refusal),
            tonic::Code::ResourceExhausted,
            "database space exceeded",
        );
    };

    // Not even the reserve is left, so the log stands still while GC goes on.
    cluster.disks.iter().for_each(|disk| disk.fill(100));
    wait_for_refusal().await;
    let client = yadkv_test_kit::backup::connect(&cluster, Some(&fronts.keyspace)).await;
    let after_last_batch = client.timestamp().await.unwrap();
    let snapshot = client.transactions().snapshot(after_last_batch);
    wait_for("GC passes the last batch", async || {
        // A region that GC has already emptied of garbage is not swept again, and so refuses no later snapshot.
        let gc = cluster.rows(&["gc"])?.pop()?;
        let is_passed = gc["safe_point"].as_u64() > Some(after_last_batch.version());
        let is_swept = gc["garbage_rows"] == 0 || snapshot.get("any").await.is_err();
        (is_passed && is_swept).then_some(())
    })
    .await;
    assert!(etcd.all().await.unwrap().len() >= 100);

    cluster.disks.iter().for_each(|disk| disk.fill(220));
    fronts.leader();
    wait_for_refusal().await;
    etcd.compact(etcd.delete_all().await).await;
    cluster.disks.iter().for_each(Disk::empty);
    wait_for("a put succeeds", async || etcd.put("more", "1").await.ok()).await;
}
