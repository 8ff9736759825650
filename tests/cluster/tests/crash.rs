//! Killing servers loses no acknowledged write and causes no client errors.

use std::time::Duration;
use yadkv_client::{Client, Options};
use yadkv_test_kit::Cluster;
use yadkv_test_kit::workers::Workers;

const WRITERS: u64 = 16;

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_store_loses_nothing_and_no_error_surfaces() {
    let mut cluster = Cluster::start(&["bootstrap.borders=[\"hex:7200000061\"]"]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default())
        .await
        .unwrap();
    let raw = client.raw();
    let mut writers = Workers::new(Duration::from_secs(20));
    for writer in 0..WRITERS {
        let raw = raw.clone();
        writers.spawn(|control| async move {
            let mut count = 0_u64;
            while control.is_running() {
                raw.put(format!("w{writer}-{count}"), format!("{count}"))
                    .await
                    .unwrap();
                count += 1;
                control.count();
            }
            count
        });
    }
    for victim in 0..3 {
        writers.wait_for_progress(300, "before the kill");
        cluster.stores[victim].kill();
        writers.wait_for_progress(300, "while a store is down");
        cluster.stores[victim].start();
        writers.wait_for_progress(300, "after the restart");
    }
    for (writer, count) in writers.stop().await.into_iter().enumerate() {
        for number in 0..count {
            let value = raw.get(format!("w{writer}-{number}")).await.unwrap();
            assert_eq!(
                value.as_deref(),
                Some(number.to_string().as_bytes()),
                "w{writer}-{number} of {count}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_processes_killed_and_started_again() {
    let mut cluster = Cluster::start(&[]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default())
        .await
        .unwrap();
    for number in 0..500 {
        client
            .raw()
            .put(format!("k{number}"), format!("{number}"))
            .await
            .unwrap();
    }
    let before = client.timestamp().await.unwrap();
    cluster
        .pds
        .iter_mut()
        .chain(&mut cluster.stores)
        .for_each(yadkv_test_kit::Process::kill);
    cluster
        .pds
        .iter_mut()
        .chain(&mut cluster.stores)
        .for_each(yadkv_test_kit::Process::start);
    let client = Client::connect(cluster.endpoints.clone(), Options::default())
        .await
        .unwrap();
    for number in 0..500 {
        let value = client.raw().get(format!("k{number}")).await.unwrap();
        assert_eq!(value.as_deref(), Some(number.to_string().as_bytes()));
    }
    assert!(
        client.timestamp().await.unwrap() > before,
        "timestamps are monotonic"
    );
}
