//! Client stalls and errors while one store's disk is stalled or full.
//!
//! These are the faults of `tests/tests/faults_disk.rs`, run against the release build. They are
//! skipped with a notice without permission to mount.

use crate::Measurement;
use std::path::Path;
use std::time::{Duration, Instant};
use yadkv_test_kit::disk::Disk;
use yadkv_test_kit::recorder::{Recorder, Summary};
use yadkv_test_kit::{Cluster, DiskFactory, Setup, eventually, presplit_setting, seed};

const CLIENTS: usize = 64;
const DISK_MIB: u64 = 1200;
const SECONDS_MAX: f64 = 4.0;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The index of the store with the faulty disk.
const STORE: usize = 1;
/// Free space below the store's reserve.
const RESERVE_MIB: u64 = 220;
/// The duration of the fault.
const FAULT_DURATION: Duration = Duration::from_secs(8);

pub(crate) fn measure() -> Vec<Measurement> {
    if !Disk::may_mount() {
        eprintln!("  NOT MEASURED: this needs permission to mount");
        return Vec::new();
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (hung, led_for) = runtime.block_on(hangs());
    let scarce = runtime.block_on(fills(|disk| disk.fill(RESERVE_MIB)));
    let full = runtime.block_on(fills(Disk::fill_up));
    let gap = |what: &str, seen: &Summary| {
        let seconds = seen.gap.as_secs_f64();
        Measurement::at_most(
            format!("{what}: longest client stall"),
            SECONDS_MAX,
            seconds,
            "s",
        )
    };
    let errors = |what: &str, seen: &Summary| {
        // The SDK normally resends a write whose response was lost, but the recorder disables that.
        eprintln!("  {what}: {} writes with unknown outcome", seen.unknown);
        let failed = seen.failed as f64;
        Measurement::at_most(format!("{what}: failed requests"), 0.0, failed, "")
    };
    vec![
        gap("one store's disk hangs", &hung),
        Measurement::at_most(
            "one store's disk hangs: leaders evicted after",
            5.0,
            led_for.as_secs_f64(),
            "s",
        ),
        gap("one store's disk is nearly full", &scarce),
        errors("one store's disk is nearly full", &scarce),
        gap("one store's disk is completely full", &full),
        errors("one store's disk is completely full", &full),
    ]
}

fn cluster(make: DiskFactory<'_>) -> Cluster {
    let settings = [
        &*presplit_setting(8),
        "schedule.interval=200ms",
        "store.heartbeat_interval=1s",
    ];
    let cluster = Cluster::start_with(Setup {
        settings: &settings,
        disks: Some(make),
        ..Setup::default()
    });
    cluster.wait_for_leader_balance();
    cluster
}

fn place(folder: &Path) -> std::path::PathBuf {
    folder.join(format!("store-{STORE}"))
}

/// Freezes the disk. Returns the clients' statistics and the time until the store has no leaders.
async fn hangs() -> (Summary, Duration) {
    let disk = |folder: &Path| vec![Disk::in_file(place(folder), DISK_MIB)];
    let cluster = cluster(Box::new(disk));
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(1000, "before");
    let id = cluster.store_id(STORE);
    let started = Instant::now();
    cluster.disks[0].freeze();
    let led_for = eventually("the leaders have moved", TIMEOUT, || {
        let regions = cluster.rows(&["region"])?;
        let mut leaders = regions.iter().map(|region| &region["leader"]["store_id"]);
        leaders
            .all(|leader| leader != id)
            .then(|| started.elapsed())
    });
    tokio::time::sleep(FAULT_DURATION).await;
    recorder.wait_for_progress(1000, "while a disk hangs");
    cluster.disks[0].thaw();
    recorder.wait_for_progress(1000, "afterwards");
    (recorder.stop().await, led_for)
}

/// Fills the disk and frees it again. The store must recover within the same process.
async fn fills(fill: impl FnOnce(&Disk)) -> Summary {
    let disk = |folder: &Path| vec![Disk::in_memory(place(folder), DISK_MIB)];
    let cluster = cluster(Box::new(disk));
    let process = cluster.stores[STORE].id();
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(1000, "before");
    fill(&cluster.disks[0]);
    tokio::time::sleep(FAULT_DURATION).await;
    recorder.wait_for_progress(1000, "on a disk that is full");
    cluster.disks[0].empty();
    eventually("the store recovers", TIMEOUT, || {
        let log = cluster.stores[STORE].log();
        let logged = |words: &str| log.contains(words);
        (logged("writes are accepted again") || logged("disk space was freed")).then_some(())
    });
    recorder.wait_for_progress(1000, "afterwards");
    let seen = recorder.stop().await;
    assert!(process.is_some() && cluster.stores[STORE].id() == process);
    seen
}
