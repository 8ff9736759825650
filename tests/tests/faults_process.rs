//! While PD members and stores are killed or paused, or their clocks jump, the history stays
//! linearizable, and clients recover afterwards.
//!
//! `SEED=7` repeats a run's random choices, but not the operating system's timing.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::time::{Duration, Instant};
use yadkv_client::{Client, Options};
use yadkv_tests::recorder::Recorder;
use yadkv_tests::storm::{Fault, Storm};
use yadkv_tests::{Cluster, Setup, borders, eventually, seed};

const CLIENTS: usize = 16;
const STORM: Duration = Duration::from_secs(12);
const PATIENCE: Duration = Duration::from_secs(60);

/// Injects one kind of fault repeatedly. The worker count is explicit because its default depends
/// on the machine: a single worker reads Raft connections itself, while with several the runtime
/// does.
async fn strikes(fault: Fault, workers: u8, puts_off: bool) {
    let settings = [
        &*borders(8),
        &*format!("store.workers={workers}"),
        &*format!("region.thrifty_from={}", u8::from(puts_off)),
        "schedule.interval=200ms",
        // PD truncates its log early, so that lagging members need snapshots.
        "log.keep_entries=16",
    ];
    let mut cluster = Cluster::start_as(Setup {
        settings: &settings,
        clocks: matches!(fault, Fault::Clock),
        ..Setup::default()
    });
    let mut storm = Storm::new(seed());
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    let connected = Client::connect(cluster.endpoints.clone(), Options::default()).await;
    let client = connected.unwrap();
    recorder.goes_on(500, "before");
    let began = Instant::now();
    let mut last = client.timestamp().await.unwrap();
    while began.elapsed() < STORM {
        storm.strike(&mut cluster, fault).await;
        if let Ok(stamp) = client.timestamp().await {
            assert!(
                stamp > last,
                "a timestamp went backwards: {last:?}, then {stamp:?}"
            );
            last = stamp;
        }
    }
    recorder.goes_on(1000, "afterwards");
    println!("{:?}", storm.done);
    eventually("thrifty replication follows its setting", PATIENCE, || {
        let put_off = cluster.metric("yadkv_store_raft_put_off_proposals_total")?;
        ((put_off > 0.0) == puts_off).then_some(())
    });
    recorder.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storm_of_kills() {
    strikes(Fault::Kill, 1, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storm_of_kills_among_several_workers() {
    strikes(Fault::Kill, 3, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_that_stand_still() {
    strikes(Fault::Stop, 1, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_of_several_workers_that_stand_still() {
    strikes(Fault::Stop, 3, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_jump() {
    strikes(Fault::Clock, 1, false).await;
}

/// RocksDB keeps every SST file open, and shells often set a soft limit of 1024 files.
#[test]
fn a_store_takes_as_many_files_as_the_system_allows() {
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
