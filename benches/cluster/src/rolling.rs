//! Write stalls during a rolling restart, and during a rolling upgrade from an earlier release.
//!
//! Each server in turn is stopped with SIGTERM, restarted and awaited until it is ready. It must
//! exit cleanly within [`STOP_SECONDS_MAX`]. No write may fail, and every acknowledged write is
//! read back at the end.
//!
//! The upgrade also checks that replicas move between stores of both releases, and that transactions
//! commit before, between and after the upgrades of the stores and PD. Watches must work afterwards.

use super::writers::Writers;
use crate::Measurement;
use rustix::process::Signal;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use yadkv_test_kit::http::page;
use yadkv_test_kit::watch::assert_watches_work;
use yadkv_test_kit::{Cluster, NODES, Process, Setup, eventually, presplit_setting};

const REGIONS: u32 = 32;
const GAP_SECONDS_MAX: f64 = 1.5;
const STOP_SECONDS_MAX: u64 = 10;
/// The time allowed for a server to become ready.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The environment variable with the path of an earlier release's binary.
const OLDER: &str = "OLDER";

pub(crate) fn measure() -> Vec<Measurement> {
    let mut cluster = Cluster::start(&[&presplit_setting(REGIONS)]);
    restart_all(&mut cluster, "restarted", |_, _| {})
}

/// Returns the binary of an earlier release, or says how to give one.
fn older_release() -> Option<PathBuf> {
    let older = std::env::var_os(OLDER).filter(|older| !older.is_empty());
    if older.is_none() {
        eprintln!("  skipped: set {OLDER} to the binary of an earlier release");
    }
    older.map(PathBuf::from)
}

/// Measures a rolling upgrade to this release.
pub(crate) fn upgrade() -> Vec<Measurement> {
    let Some(older) = older_release() else {
        return Vec::new();
    };
    let mut cluster = Cluster::start_with(Setup {
        settings: &[&presplit_setting(REGIONS)],
        program: Some(older),
        ..Setup::default()
    });
    cluster.wait_for_leader_balance();
    assert_transaction_commits(&cluster);
    // The data balancer would compete with `exchange_replicas` for the new store.
    let stopped = cluster.command("ctl config set schedule.balance_data=false");
    stopped.expect("the setting changes");
    let results = restart_all(&mut cluster, "upgraded", |cluster, restarted| {
        if restarted == 1 {
            exchange_replicas(cluster);
        }
        if restarted == NODES {
            assert_transaction_commits(cluster);
        }
    });
    assert_transaction_commits(&cluster);
    Runtime::new()
        .expect("a runtime")
        .block_on(assert_watches_work(&cluster));
    cluster.assert_no_crashes();
    results
}

fn assert_transaction_commits(cluster: &Cluster) {
    let put = ["txn", "--pd", &cluster.pd(), "put", "k", "v"];
    let has_committed = cluster.succeeds_within(&put, Duration::from_secs(3));
    assert!(has_committed, "a transaction fails during the upgrade");
}

/// Moves a replica from an old-release store to a new one and makes it the leader, then moves a
/// replica back to the old store.
fn exchange_replicas(cluster: &mut Cluster) {
    let new = cluster.add_store();
    let place = |place: usize| {
        let address = cluster.stores[place].address();
        eventually("the store is known", TIMEOUT, || {
            let stores = cluster.rows(&["store"])?;
            let store = stores.iter().find(|store| store["address"] == address)?;
            Some(store["id"].as_u64()?.to_string())
        })
    };
    let (old, new) = (place(NODES - 1), place(new));
    let region = cluster.ctl(&["region"])[1]["id"].to_string();
    let has = |store: &str| {
        let found = cluster.rows(&["region", &region])?;
        let peers = found[0]["peers"].as_array()?.clone();
        let store: Option<u64> = store.parse().ok();
        let here = peers
            .iter()
            .any(|peer| peer["store_id"].as_u64() == store && peer["role"] == "Voter");
        (peers.len() == NODES && here).then_some(())
    };
    let order = |args: &[&str]| {
        eventually(&format!("{args:?} is accepted"), TIMEOUT, || {
            cluster.rows(&[&["region"], args].concat())
        });
    };
    order(&["move-peer", &region, &old, &new]);
    eventually("the new store has the replica", TIMEOUT, || has(&new));
    cluster.transfer_leader(&region, &new);
    let other = place(NODES - 2);
    order(&["move-peer", &region, &other, &old]);
    eventually("the old store has the replica again", TIMEOUT, || has(&old));
}

/// Restarts every server. After each store, calls `between` with the number of restarted stores.
fn restart_all(
    cluster: &mut Cluster,
    how: &str,
    mut between: impl FnMut(&mut Cluster, usize),
) -> Vec<Measurement> {
    let writers = Writers::start(cluster);
    cluster.wait_for_leader_balance();
    let (mut longest, mut slowest) = (0.0_f64, 0.0_f64);
    for store in 0..NODES {
        let id = cluster.store_id(store);
        let may_stop = cluster.command(&format!("ctl store can-stop {id} --wait 1m"));
        may_stop.expect("the other stores have caught up");
        let status = cluster.status[store].clone();
        let stopped = restart_server(&writers, &mut cluster.stores[store], &status);
        cluster.wait_for_leader_balance();
        (longest, slowest) = (longest.max(worst(&writers)), slowest.max(stopped));
        between(cluster, store + 1);
    }
    for pd in 0..NODES {
        let address = cluster.pds[pd].address().to_owned();
        let stopped = restart_server(&writers, &mut cluster.pds[pd], &address);
        (longest, slowest) = (longest.max(worst(&writers)), slowest.max(stopped));
    }
    writers.end();
    vec![
        Measurement::at_most(
            format!("writers' longest wait while all servers are {how}"),
            GAP_SECONDS_MAX,
            longest,
            "s",
        ),
        Measurement::at_most(
            format!("slowest shutdown while all servers are {how}"),
            STOP_SECONDS_MAX as f64,
            slowest,
            "s",
        ),
    ]
}

/// Restarts a server and waits until it is ready. Returns the seconds that it took to stop.
fn restart_server(writers: &Writers, server: &mut Process, status: &str) -> f64 {
    writers.begin();
    let began = Instant::now();
    server.signal(Signal::TERM);
    let fine = server.wait(Duration::from_secs(STOP_SECONDS_MAX));
    assert!(fine, "{} ended with an error", server.name());
    let stopped = began.elapsed().as_secs_f64();
    writers.wait_for_progress("while a server is down");
    server.upgrade();
    server.start();
    let ready = || page(status, "/ready").is_ok_and(|(code, _)| code == 200);
    let name = server.name().to_owned();
    eventually(&format!("{name} is ready"), TIMEOUT, || {
        ready().then_some(())
    });
    writers.wait_for_progress("after the restart");
    eprintln!(
        "  {name}: stopped in {stopped:.2} s, longest wait {:.2} s",
        worst(writers)
    );
    stopped
}

fn worst(writers: &Writers) -> f64 {
    writers.gaps().into_iter().fold(0.0, f64::max)
}
