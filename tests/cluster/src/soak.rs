//! `make soak`: injects every kind of fault under the workloads of `yadkv verify` and a recorded one.
//!
//! The test runs the `yadkv` next to this binary. With debug assertions, its stores pause their read and apply threads
//! at random. `soak MINUTES` sets the duration, and `SEED=7` repeats the random choices.
//!
//! Each round injects [`FAULTS_PER_ROUND`] faults, and takes a backup during the last ones. It then checks that no workload
//! has found a violation, the restored backup equals the model, all replicas are present and consistent, and no store
//! exceeds its memory limit. A violation ends the run with the seed and the tails of the logs. Without permission to
//! mount, disk-full and disk-stall faults are skipped with a notice.
#![allow(clippy::print_stdout)]

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use yadkv_test_kit::disk::Disk;
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::random_faults::{Fault, FaultInjector};
use yadkv_test_kit::recorder::Recorder;
use yadkv_test_kit::verifier::Verifier;
use yadkv_test_kit::{Cluster, DiskFactory, Setup, presplit_setting, seed};

const MINUTES: u64 = 30;
/// The clients of the recorded workload.
const CLIENTS: usize = 8;
/// The number of faults between checks. More would make the histories too long.
const FAULTS_PER_ROUND: usize = 20;
/// The number of a round's faults that come before its backup.
const FAULTS_BEFORE_BACKUP: usize = 15;
/// The size of the disks that are filled and frozen.
const DISK_MIB: u64 = 1500;
/// A store's resident memory limit: its `store.memory`, and the 128 MiB that the process may need beyond that.
const RESIDENT_MIB_MAX: f64 = 64.0 + 128.0;

fn main() -> ExitCode {
    let minutes = std::env::args()
        .nth(1)
        .map_or(Ok(MINUTES), |text| text.parse());
    let Ok(minutes) = minutes else {
        eprintln!("soak [MINUTES]");
        return ExitCode::FAILURE;
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    // Handle Ctrl-C, so that destructors stop the servers and unmount the disks.
    runtime.block_on(async {
        tokio::select! {
            () = soak(Duration::from_secs(60 * minutes)) => ExitCode::SUCCESS,
            _ = tokio::signal::ctrl_c() => {
                println!("interrupted");
                ExitCode::FAILURE
            }
        }
    })
}

/// Returns the faults that this machine supports.
fn faults() -> Vec<Fault> {
    let mut faults = vec![
        Fault::Kill,
        Fault::Pause,
        Fault::Partition,
        Fault::BitFlip,
        Fault::ClockJump,
    ];
    // Region changes are about as frequent as all other faults together.
    faults.extend([Fault::Churn; 5]);
    faults.extend([Fault::Move; 2]);
    if Disk::may_mount() {
        faults.extend([Fault::DiskFull, Fault::DiskStall])
    } else {
        println!("SKIPPED: disk-full and disk-stall faults need permission to mount")
    }
    faults
}

async fn soak(time: Duration) {
    let faults = faults();
    let disks = |folder: &Path| {
        vec![
            Disk::in_memory(folder.join("store-0"), DISK_MIB),
            Disk::in_file(folder.join("store-1"), DISK_MIB),
        ]
    };
    let disks: Option<DiskFactory<'_>> = if Disk::may_mount() {
        Some(Box::new(disks))
    } else {
        None
    };
    let settings = [
        &*presplit_setting(8),
        // The least memory makes the stores flush, and read from files.
        "store.memory=64MiB",
        "gc.life=1m",
        "schedule.interval=200ms",
        "schedule.store_disconnect_time=3s",
        "store.heartbeat_interval=1s",
        // Truncate logs early, so that lagging replicas need snapshots.
        "region.log_entries=500",
        "region.lag_entries=2000",
        "log.keep_entries=64",
    ];
    let mut cluster = Cluster::start_with(Setup {
        settings: &settings,
        network: true,
        clocks: true,
        pauses: true,
        disks,
        ..Setup::default()
    });
    // Replicas can move only if there is a store without one.
    cluster.add_store();
    let mut verifier = Verifier::start(&cluster, seed()).await;
    let (began, mut injector) = (Instant::now(), FaultInjector::new(seed()));
    let (mut answered, mut gap, mut most) = (0, Duration::ZERO, 0.0_f64);
    while began.elapsed() < time {
        let round = seed() + answered;
        let recorder = Recorder::start(&cluster.endpoints, CLIENTS, round).await;
        recorder.wait_for_progress(500, "before");
        verifier.split_somewhere(&cluster);
        for number in 0..FAULTS_PER_ROUND {
            if number == FAULTS_BEFORE_BACKUP {
                verifier.begin_backup(&cluster);
            }
            injector.any(&mut cluster, &faults).await;
            verifier.assert_no_violation();
        }
        recorder.wait_for_progress(1000, "afterwards");
        let recorded = recorder.stop().await;
        injector.wait_until_healthy(&cluster);
        verifier.check_backup(&cluster).await;
        verifier.wait_for_progress();
        answered += recorded.answered;
        gap = gap.max(recorded.gap);
        most = most.max(check_memory(&cluster));
        println!(
            "{:.1} min: {answered} operations, longest wait {gap:.2?}, largest store {most:.0} MiB, {:?}",
            began.elapsed().as_secs_f64() / 60.0,
            injector.done
        );
    }
    verifier.stop();
    cluster.assert_no_crashes();
}

/// Checks the stores' memory limit and returns the largest resident set size in MiB.
fn check_memory(cluster: &Cluster) -> f64 {
    let mut most = 0.0_f64;
    for store in &cluster.stores {
        let mib = store.id().and_then(resident_mib).unwrap_or(0.0);
        assert!(
            mib <= RESIDENT_MIB_MAX,
            "{} uses {mib:.0} MiB; the limit is {RESIDENT_MIB_MAX}",
            store.name()
        );
        most = most.max(mib);
    }
    most
}
