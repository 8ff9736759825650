//! While PD members and stores are killed or paused, or their clocks jump, the history stays
//! linearizable, and clients recover afterwards.
//!
//! `SEED=7` repeats a run's random choices, but not the operating system's timing.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::time::{Duration, Instant};
use yadkv_client::{Client, Options};
use yadkv_test_kit::random_faults::{Fault, FaultInjector};
use yadkv_test_kit::recorder::Recorder;
use yadkv_test_kit::{Cluster, Setup, presplit_setting, seed};

const CLIENTS: usize = 16;
const FAULT_DURATION: Duration = Duration::from_secs(12);

/// Injects one kind of fault repeatedly. The worker count is explicit because its default depends
/// on the machine. With short timers, several workers keep changing their threads.
async fn run_with_faults(fault: Fault, workers: u8) {
    let settings = [
        &*presplit_setting(8),
        &*format!("store.workers={workers}"),
        &*format!("store.apply_threads={workers}"),
        "schedule.interval=200ms",
        // PD truncates its log early, so that lagging members need snapshots.
        "log.keep_entries=16",
    ];
    let mut cluster = Cluster::start_with(Setup {
        settings: &settings,
        clocks: matches!(fault, Fault::ClockJump),
        timer_speed: (workers > 1).then_some(2),
        ..Setup::default()
    });
    let mut injector = FaultInjector::new(seed());
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    let connected = Client::connect(cluster.endpoints.clone(), Options::default()).await;
    let client = connected.unwrap();
    recorder.wait_for_progress(500, "before");
    let began = Instant::now();
    let mut last = client.timestamp().await.unwrap();
    while began.elapsed() < FAULT_DURATION {
        injector.inject(&mut cluster, fault).await;
        if let Ok(timestamp) = client.timestamp().await {
            assert!(
                timestamp > last,
                "a timestamp went backwards: {last:?}, then {timestamp:?}"
            );
            last = timestamp;
        }
    }
    recorder.wait_for_progress(1000, "afterwards");
    println!("{:?}", injector.done);
    recorder.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_kills_with_several_workers() {
    run_with_faults(Fault::Kill, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_pauses_with_several_workers() {
    run_with_faults(Fault::Pause, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn random_clock_jumps() {
    run_with_faults(Fault::ClockJump, 1).await;
}

/// RocksDB keeps every SST file open, and shells often set a soft limit of 1024 files.
#[test]
fn store_raises_its_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let current = limit
        .maximum
        .map_or(Some(1024), |most| Some(most.min(1024)));
    setrlimit(Resource::Nofile, Rlimit { current, ..limit }).unwrap();
    let mut cluster = Cluster::start(&[]);
    let servers = cluster.servers().into_iter();
    let stores = servers.filter(|server| server.name().starts_with("store"));
    let limits: Vec<_> = stores
        .map(|store| {
            let id = store.id().unwrap();
            std::fs::read_to_string(format!("/proc/{id}/limits")).unwrap()
        })
        .collect();
    assert!(!limits.is_empty());
    for limits in limits {
        let files = limits
            .lines()
            .find(|line| line.starts_with("Max open files"));
        let words: Vec<_> = files.unwrap().split_whitespace().collect();
        assert_eq!(words[3], words[4], "{words:?}");
        assert_ne!(words[3], "1024");
    }
}
