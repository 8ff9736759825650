//! Under symmetric and asymmetric network partitions the history stays linearizable, and clients
//! recover afterwards.
//!
//! `SEED=7` repeats a run's random choices, but not the operating system's timing.

use std::time::Duration;
use yadkv_client::{Client, Error, Options};
use yadkv_test_kit::random_faults::{Fault, FaultInjector};
use yadkv_test_kit::recorder::Recorder;
use yadkv_test_kit::{Cluster, presplit_setting, seed};

const CLIENTS: usize = 16;

#[tokio::test(flavor = "multi_thread")]
async fn isolated_stores_serve_nothing_until_healed() {
    let cluster = Cluster::start_with_proxies(&[]);
    let network = cluster.network.clone().unwrap();
    // While servers start, the proxies may need seconds to identify the source of a connection.
    let patient = Client::connect(cluster.endpoints.clone(), Options::default());
    let patient = patient.await.unwrap().raw();
    patient.put("key", "before").await.unwrap();
    let options = Options {
        timeout: Duration::from_secs(3),
        ..Options::default()
    };
    let client = Client::connect(cluster.endpoints.clone(), options);
    let raw = client.await.unwrap().raw();
    // No store can reach a quorum.
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        network.partition(&format!("store-{one}"), &format!("store-{other}"));
    }
    let meanwhile = raw.put("key", "meanwhile").await;
    assert!(
        matches!(
            meanwhile,
            Err(Error::OutcomeUnknown { .. } | Error::Unavailable { .. })
        ),
        "an isolated store accepted a write: {meanwhile:?}"
    );
    // The isolated leader's lease has expired by now, so it must not serve reads.
    assert!(raw.get("key").await.is_err(), "a read needs a quorum");
    network.heal();
    let mut after = raw.put("key", "after").await;
    for _ in 0..10 {
        if after.is_err() {
            after = raw.put("key", "after").await;
        }
    }
    after.unwrap();
    assert_eq!(
        raw.get("key").await.unwrap().as_deref(),
        Some(&b"after"[..])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn random_partitions() {
    let settings = [&*presplit_setting(8), "schedule.interval=200ms"];
    let mut cluster = Cluster::start_with_proxies(&settings);
    let mut injector = FaultInjector::new(seed());
    let recorder = Recorder::start(&cluster.endpoints, CLIENTS, seed()).await;
    recorder.wait_for_progress(500, "before");
    for _ in 0..8 {
        injector.inject(&mut cluster, Fault::Partition).await;
    }
    recorder.wait_for_progress(1000, "after the partitions");
    recorder.stop().await;
}
