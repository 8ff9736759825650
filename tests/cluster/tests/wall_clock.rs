//! Timestamps, metrics and expiry while the wall clocks of real servers jump.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use yadkv_client::{Client, Options, Ttl};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::{Cluster, NODES, Setup, eventually, http};

const TIMEOUT: Duration = Duration::from_secs(60);

fn set_pd_clocks(cluster: &Cluster, seconds: i64) {
    for number in 0..NODES {
        let clocks = cluster.clocks.as_ref().unwrap();
        clocks.set(&format!("pd-{number}"), seconds);
    }
}

/// Waits until a metric satisfies a condition on every PD member.
fn await_metric(cluster: &Cluster, name: &str, holds: impl Fn(f64) -> bool) {
    for address in &cluster.endpoints {
        eventually(name, TIMEOUT, || {
            let (_, text) = http::page(address, "/metrics").ok()?;
            let value = text.lines().find_map(|line| line.strip_prefix(name))?;
            holds(value.trim().parse().ok()?).then_some(())
        });
    }
}

/// Fetches timestamps until their physical part has advanced by two seconds, and checks that none is far ahead of the real time.
async fn assert_timestamps_advance(client: &Client) {
    let started = Instant::now();
    let first = client.timestamp().await.unwrap().version();
    let mut last = first;
    while (last - first) >> 18 < 2000 {
        let next = client.timestamp().await.unwrap().version();
        let real_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let ahead_ms = (next >> 18).saturating_sub(real_ms.as_millis() as u64);
        assert!(ahead_ms < 60_000, "a timestamp is {ahead_ms} ms ahead");
        assert!(next > last);
        assert!(started.elapsed() < TIMEOUT, "timestamps do not advance");
        last = next;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_hour_long_jump_is_reported_and_not_followed() {
    let cluster = Cluster::start_with(Setup {
        clocks: true,
        ..Setup::default()
    });
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = client.await.unwrap();
    client.timestamp().await.unwrap();

    set_pd_clocks(&cluster, 3600);
    assert_timestamps_advance(&client).await;
    await_metric(&cluster, "yadkv_pd_clock_offset_seconds", |offset| {
        offset > 3500.0
    });

    set_pd_clocks(&cluster, 0);
    assert_timestamps_advance(&client).await;
    await_metric(&cluster, "yadkv_pd_clock_offset_seconds", |offset| {
        offset == 0.0
    });
    await_metric(&cluster, "yadkv_pd_clock_jumps_total", |jumps| jumps >= 2.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_store_clock_neither_expires_keys_early_nor_stops_expiry() {
    let cluster = Cluster::start_with(Setup {
        clocks: true,
        ..Setup::default()
    });
    let client = Client::connect(cluster.endpoints.clone(), Options::default()).await;
    let raw = client.unwrap().raw();
    let hour = Duration::from_secs(3600);
    raw.put_with_ttl("session", "1", hour).await.unwrap();
    let region = cluster.ctl(&["region", "--key", "session"])[0]["id"].to_string();
    cluster.transfer_leader(&region, &cluster.store_id(0).to_string());
    for seconds in [86_400, -86_400, 0] {
        cluster
            .clocks
            .as_ref()
            .unwrap()
            .set(cluster.stores[0].name(), seconds);
        raw.put_with_ttl("brief", "1", Duration::from_secs(1))
            .await
            .unwrap();
        wait_for("the brief key expires", async || {
            raw.get("brief").await.unwrap().is_none().then_some(())
        })
        .await;
        let left = raw.ttl("session").await.unwrap();
        assert!(
            matches!(left, Some(Ttl::Left(left)) if left > hour - TIMEOUT),
            "{left:?} at an offset of {seconds} s"
        );
    }
}
