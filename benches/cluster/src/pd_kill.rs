//! PD failover: kills the PD leader ten times and measures how long TSO and region lookups are
//! unavailable.
//!
//! No request may fail, and timestamps must keep increasing.

use crate::Measurement;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

const KILLS: usize = 10;
const OUTAGE_SECONDS_MAX: f64 = 3.0;
/// The number of responses after which a service counts as recovered.
const PROGRESS_MIN: u64 = 200;
const TIMEOUT: Duration = Duration::from_secs(30);

/// The progress of a client that calls one service continuously.
#[derive(Default)]
struct Service {
    responses: AtomicU64,
    gap_us: AtomicU64,
}

impl Service {
    fn answered(&self, last: &mut Instant) {
        let gap = u64::try_from(last.elapsed().as_micros()).unwrap_or(u64::MAX);
        *last = Instant::now();
        self.gap_us.fetch_max(gap, Ordering::Relaxed);
        self.responses.fetch_add(1, Ordering::Relaxed);
    }
}

pub(crate) fn measure() -> Vec<Measurement> {
    let runtime = Runtime::new().expect("a runtime");
    let mut cluster = Cluster::start(&[&presplit_setting(32)]);
    cluster.wait_for_leader_balance();
    let connecting = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = runtime
        .block_on(connecting)
        .expect("the cluster is available");
    let stop = Arc::new(AtomicBool::new(false));
    let (tso, lookups) = (Arc::new(Service::default()), Arc::new(Service::default()));
    let tasks = [
        runtime.spawn(fetch_timestamps(client.clone(), tso.clone(), stop.clone())),
        runtime.spawn(look_up_regions(
            client.clone(),
            lookups.clone(),
            stop.clone(),
        )),
    ];
    let wait_for_progress = |when: &str| {
        for service in [&tso, &lookups] {
            let goal = service.responses.load(Ordering::Relaxed) + PROGRESS_MIN;
            let back = || (service.responses.load(Ordering::Relaxed) >= goal).then_some(());
            eventually(&format!("PD responds {when}"), TIMEOUT, back);
        }
    };
    wait_for_progress("at first");
    let mut longest: [f64; 2] = [0.0; 2];
    for round in 0..KILLS {
        let leader = runtime.block_on(leader(&client, &cluster));
        for service in [&tso, &lookups] {
            service.gap_us.store(0, Ordering::Relaxed);
        }
        cluster.pds[leader].kill();
        wait_for_progress("while its leader is down");
        cluster.pds[leader].start();
        wait_for_progress("after the restart");
        for (longest, service) in longest.iter_mut().zip([&tso, &lookups]) {
            let away = service.gap_us.load(Ordering::Relaxed) as f64 / 1e6;
            *longest = longest.max(away);
            eprintln!("  kill {}: {away:.2} s", round + 1);
        }
    }
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        runtime.block_on(task).expect("no request fails");
    }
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

async fn fetch_timestamps(client: Client, service: Arc<Service>, stop: Arc<AtomicBool>) {
    let mut last = Instant::now();
    let mut before = client.timestamp().await.expect("no request fails");
    while !stop.load(Ordering::Relaxed) {
        let timestamp = client.timestamp().await.expect("no request fails");
        assert!(timestamp > before, "{timestamp:?} after {before:?}");
        before = timestamp;
        service.answered(&mut last);
    }
}

async fn look_up_regions(client: Client, service: Arc<Service>, stop: Arc<AtomicBool>) {
    let admin = client.admin();
    let mut last = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let region = admin
            .region_by_key("r\0\0\0key")
            .await
            .expect("no request fails");
        assert!(region.is_some(), "every key has a region");
        service.answered(&mut last);
    }
}
