//! Every server is stopped (SIGTERM) and started again, one after the other, under writers: how long one of them waits, and
//! that none sees an error. Likewise with an upgrade: the servers run an earlier release before, and this one after.
//!
//! *Life of a round*: leaders are spread → a server is told to stop, hands over and ends by itself → it starts again → it
//! says that it is ready → the next one.
//!
//! *Invariants*: no call of a writer fails; at the end every acknowledged write is read back; a server that stops needs no
//! more than [`STOP_SECONDS_MAX`] and ends without an error. Replicas move between stores of both releases; transactions begin
//! when all servers are of this one.
//!
//! *Next stop*: [`super::writers`].

use super::writers::Writers;
use crate::Figure;
use rustix::process::Signal;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use yadkv_tests::http::page;
use yadkv_tests::{Cluster, NODES, Process, Setup, borders, eventually};

const REGIONS: u32 = 32;
const GAP_SECONDS_MAX: f64 = 1.5;
const STOP_SECONDS_MAX: u64 = 10;
/// How long a server may take to be ready again.
const PATIENCE: Duration = Duration::from_secs(60);

/// Names the program of an earlier release.
const OLDER: &str = "OLDER";

pub(crate) fn measure() -> Vec<Figure> {
    let mut cluster = Cluster::start(&[&borders(REGIONS)]);
    renew_all(&mut cluster, "renewed", |_, _| {})
}

/// From an earlier release to this one.
pub(crate) fn upgrade() -> Vec<Figure> {
    let Some(older) = std::env::var_os(OLDER).filter(|older| !older.is_empty()) else {
        eprintln!(
            "  left out: make rolling-upgrade {OLDER}=PROGRAM names that of an earlier release"
        );
        return Vec::new();
    };
    let mut cluster = Cluster::start_as(Setup {
        settings: &[&borders(REGIONS)],
        program: Some(PathBuf::from(older)),
        ..Setup::default()
    });
    cluster.wait_until_leaders_are_spread();
    let had_transactions = transact(&cluster);
    let figures = renew_all(&mut cluster, "upgraded", |cluster, renewed| {
        if renewed == 1 {
            exchange_replicas(cluster);
        }
        if renewed == NODES {
            let reason = "the release of PD decides whether transactions are served";
            assert_eq!(transact(cluster), had_transactions, "{reason}");
        }
    });
    eventually("transactions are served", PATIENCE, || {
        transact(&cluster).then_some(())
    });
    cluster.nobody_crashed();
    figures
}

fn transact(cluster: &Cluster) -> bool {
    let pd = cluster.pd();
    cluster.succeeds_within(
        &["txn", "--pd", &pd, "put", "k", "v"],
        Duration::from_secs(3),
    )
}

/// A replica moves from a store of the earlier release to one of this release, which then leads, and back again.
fn exchange_replicas(cluster: &mut Cluster) {
    let new = cluster.add_store();
    let place = |place: usize| {
        let address = cluster.stores[place].address();
        eventually("the store is known", PATIENCE, || {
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
        eventually(&format!("{args:?} is taken"), PATIENCE, || {
            cluster.rows(&[&["region"], args].concat())
        });
    };
    order(&["move-peer", &region, &old, &new]);
    eventually("the new store has it", PATIENCE, || has(&new));
    cluster.transfer_leader(&region, &new);
    let other = place(NODES - 2);
    order(&["move-peer", &region, &other, &old]);
    eventually("the old store has it again", PATIENCE, || has(&old));
}

/// Renews every server; `between` is told how many are done.
fn renew_all(
    cluster: &mut Cluster,
    how: &str,
    mut between: impl FnMut(&mut Cluster, usize),
) -> Vec<Figure> {
    let writers = Writers::start(cluster);
    cluster.wait_until_leaders_are_spread();
    let (mut longest, mut slowest) = (0.0_f64, 0.0_f64);
    for store in 0..NODES {
        let status = cluster.status[store].clone();
        let stopped = renew(&writers, &mut cluster.stores[store], &status);
        cluster.wait_until_leaders_are_spread();
        (longest, slowest) = (longest.max(worst(&writers)), slowest.max(stopped));
        between(cluster, store + 1);
    }
    for pd in 0..NODES {
        let address = cluster.pds[pd].address().to_owned();
        let stopped = renew(&writers, &mut cluster.pds[pd], &address);
        (longest, slowest) = (longest.max(worst(&writers)), slowest.max(stopped));
    }
    writers.end();
    vec![
        Figure::at_most(
            format!("writers' longest wait while all servers are {how}"),
            GAP_SECONDS_MAX,
            longest,
            "s",
        ),
        Figure::at_most(
            format!("longest time that a server took to stop when they are {how}"),
            STOP_SECONDS_MAX as f64,
            slowest,
            "s",
        ),
    ]
}

/// Stops and starts a server, and waits until it is ready; the seconds that it took to stop.
fn renew(writers: &Writers, server: &mut Process, status: &str) -> f64 {
    writers.begin();
    let began = Instant::now();
    server.signal(Signal::TERM);
    let fine = server.wait(Duration::from_secs(STOP_SECONDS_MAX));
    assert!(fine, "{} ended with an error", server.name());
    let stopped = began.elapsed().as_secs_f64();
    writers.go_on("while a server is away");
    server.upgrade();
    server.start();
    let ready = || page(status, "/ready").is_ok_and(|(code, _)| code == 200);
    let name = server.name().to_owned();
    eventually(&format!("{name} is ready"), PATIENCE, || {
        ready().then_some(())
    });
    writers.go_on("after its return");
    eprintln!(
        "  {name}: stopped in {stopped:.2} s, longest wait {:.2} s",
        worst(writers)
    );
    stopped
}

fn worst(writers: &Writers) -> f64 {
    writers.gaps().into_iter().fold(0.0, f64::max)
}
