//! `make soak`: injects every kind of fault for half an hour under a recorded workload.
//!
//! The test runs the release build of `yadkv`, which must be next to this binary. `soak MINUTES`
//! sets the duration, and `SEED=7` repeats the random choices.
//!
//! Each round injects [`FAULTS_PER_ROUND`] faults and then checks that the history is
//! linearizable, all replicas are present and consistent, and no store exceeds its memory limit. A
//! violation ends the run with the seed and the tails of the logs. Without permission to mount,
//! disk-full and disk-stall faults are skipped with a notice.
#![allow(clippy::print_stdout)]

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use yadkv_test_kit::disk::Disk;
use yadkv_test_kit::process::resident_mib;
use yadkv_test_kit::random_faults::{Fault, FaultInjector};
use yadkv_test_kit::recorder::Recorder;
use yadkv_test_kit::{Cluster, DiskFactory, Setup, presplit_setting, seed};

const MINUTES: u64 = 30;
const CLIENTS: usize = 16;
/// The number of faults between checks. More would make the histories too long.
const FAULTS_PER_ROUND: usize = 20;
/// The size of the disks that are filled and frozen.
const DISK_MIB: u64 = 1500;
/// A store's resident memory limit: 1.5 times the test cluster's `store.memory` to allow for the
/// allocator, plus the process's fixed overhead.
const RESIDENT_MIB_MAX: f64 = 128.0 * 1.5 + 64.0;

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
    faults.extend([Fault::Churn; 6]);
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
        disks,
        ..Setup::default()
    });
    let (began, mut injector) = (Instant::now(), FaultInjector::new(seed()));
    let (mut answered, mut gap, mut most) = (0, Duration::ZERO, 0.0_f64);
    while began.elapsed() < time {
        let round = seed() + answered;
        let recorder = Recorder::start(&cluster.endpoints, CLIENTS, round).await;
        recorder.wait_for_progress(500, "before");
        for _ in 0..FAULTS_PER_ROUND {
            injector.any(&mut cluster, &faults).await;
        }
        recorder.wait_for_progress(1000, "afterwards");
        let recorded = recorder.stop().await;
        injector.wait_until_healthy(&cluster);
        answered += recorded.answered;
        gap = gap.max(recorded.gap);
        most = most.max(check_memory(&cluster));
        println!(
            "{:.1} min: {answered} operations, longest wait {gap:.2?}, largest store {most:.0} MiB, {:?}",
            began.elapsed().as_secs_f64() / 60.0,
            injector.done
        );
    }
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
