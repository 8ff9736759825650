//! PD failover: kills the PD leader ten times and measures how long TSO and region lookups are
//! unavailable.
//!
//! No request may fail, and timestamps must keep increasing.

use crate::Measurement;
use crate::clients::{Clients, Reporter};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_test_kit::{Cluster, presplit_setting};

const KILLS: usize = 10;
const OUTAGE_SECONDS_MAX: f64 = 3.0;
/// The number of responses after which a service counts as recovered.
const PROGRESS_MIN: u64 = 200;

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Cluster::start(&[&presplit_setting(32)]);
    cluster.wait_for_leader_balance();
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    let mut clients = Clients::default();
    clients.spawn(&runtime, |reporter| {
        fetch_timestamps(client.clone(), reporter)
    });
    clients.spawn(&runtime, |reporter| {
        look_up_regions(client.clone(), reporter)
    });
    let wait_for_progress = |when: &str| clients.wait_for_progress(PROGRESS_MIN, when);
    wait_for_progress("at first");
    let mut longest: [f64; 2] = [0.0; 2];
    for round in 0..KILLS {
        let leader = runtime.block_on(leader(&client, &cluster));
        clients.reset_gaps();
        cluster.pds[leader].kill();
        wait_for_progress("while its leader is down");
        cluster.pds[leader].start();
        wait_for_progress("after the restart");
        for (longest, away) in longest.iter_mut().zip(clients.gaps()) {
            *longest = longest.max(away);
            eprintln!("  kill {}: {away:.2} s", round + 1);
        }
    }
    clients.stop(&runtime);
    let of = format!("over {KILLS} kills of the PD leader");
    vec![
        Measurement::at_most(
            format!("longest TSO outage, {of}"),
            OUTAGE_SECONDS_MAX,
            longest[0],
            "s",
        ),
        Measurement::at_most(
            format!("longest GetRegion outage, {of}"),
            OUTAGE_SECONDS_MAX,
            longest[1],
            "s",
        ),
    ]
}

/// Returns the index of the PD leader.
async fn leader(client: &Client, cluster: &Cluster) -> usize {
    let members = client.admin().members().await.expect("PD has a quorum");
    let leader = members.leader.expect("PD has a leader");
    let urls = leader.client_urls.join(" ");
    let mut addresses = cluster.endpoints.iter();
    addresses
        .position(|address| urls.contains(address.as_str()))
        .expect("a known member")
}

async fn fetch_timestamps(client: Client, mut reporter: Reporter) {
    let mut before = client.timestamp().await.expect("no request fails");
    while reporter.is_running() {
        let timestamp = client.timestamp().await.expect("no request fails");
        assert!(timestamp > before, "{timestamp:?} after {before:?}");
        before = timestamp;
        reporter.responded();
    }
}

async fn look_up_regions(client: Client, mut reporter: Reporter) {
    let admin = client.admin();
    while reporter.is_running() {
        let region = admin
            .region_by_key("r\0\0\0key")
            .await
            .expect("no request fails");
        assert!(region.is_some(), "every key has a region");
        reporter.responded();
    }
}
