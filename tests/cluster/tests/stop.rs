//! Graceful shutdown: servers transfer leadership, clients see no errors, and the health probes are
//! accurate.

use rustix::process::Signal;
use std::time::{Duration, Instant};
use yadkv_client::{Client, Options};
use yadkv_test_kit::http::page;
use yadkv_test_kit::load::Load;
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(60);

fn key(writer: u64, number: u64) -> String {
    format!(
        "{}w{writer}-{number}",
        char::from(b'0' + (number % 64) as u8)
    )
}

fn status_code(address: &str, path: &str) -> Option<u16> {
    page(address, path).ok().map(|(code, _)| code)
}

fn is_ready(address: &str) {
    eventually(&format!("{address} is ready"), TIMEOUT, || {
        (status_code(address, "/ready") == Some(200)).then_some(())
    });
    assert_eq!(status_code(address, "/live"), Some(200));
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_shutdown_transfers_leadership() {
    let mut cluster = Cluster::start(&[&presplit_setting(8)]);
    let connected = Client::connect(cluster.endpoints.clone(), Options::default()).await;
    let client = connected.unwrap();
    let load = Load::start(&client.raw(), 8, key);
    cluster.wait_for_leader_balance();
    load.wait_for_progress(200, "before");
    let members = cluster.rows(&["member"]).unwrap();
    let leads = members.iter().find(|member| member["leader"] == true);
    let url = leads.unwrap()["client_urls"].to_string();
    let leader = cluster.pds.iter().position(|pd| url.contains(pd.address()));
    let leader = leader.expect("the leader is a known member");

    let status = cluster.status[0].clone();
    is_ready(&status);
    cluster.stores[0].signal(Signal::TERM);
    assert!(cluster.stores[0].wait(STOP_TIMEOUT), "the server failed");
    let message = cluster.stores[0].log();
    let transferred = message
        .lines()
        .rfind(|line| line.contains("leaders transferred"));
    let transferred = transferred.expect("the store logs the transfer");
    assert!(transferred.contains("left=0"), "{transferred}");
    load.wait_for_progress(200, "without a store");
    cluster.stores[0].start();
    is_ready(&status);

    let address = cluster.pds[leader].address().to_owned();
    is_ready(&address);
    let before = client.timestamp().await.unwrap();
    cluster.pds[leader].signal(Signal::TERM);
    assert!(cluster.pds[leader].wait(STOP_TIMEOUT), "the server failed");
    assert!(client.timestamp().await.unwrap() > before);
    load.wait_for_progress(200, "without a placement driver");
    cluster.pds[leader].start();
    is_ready(&address);
    load.stop().await;
}

/// A store shuts down in time even if it cannot transfer leadership.
#[test]
fn store_without_a_quorum_stops_in_time() {
    let mut cluster = Cluster::start(&[&presplit_setting(2)]);
    cluster.wait_for_leader_balance();
    cluster.stores[1].kill();
    cluster.stores[2].kill();
    // The store remains leader until it notices the lost quorum, but has no transfer target.
    let began = Instant::now();
    cluster.stores[0].signal(Signal::TERM);
    assert!(cluster.stores[0].wait(STOP_TIMEOUT), "the server failed");
    assert!(began.elapsed() < STOP_TIMEOUT);
}
