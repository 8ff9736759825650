//! Plays the operator after [`crate::random_faults`] has corrupted a store's files.
//!
//! Usually the cluster repairs itself, and the operator only waits until all replicas are present
//! and consistent. If the store exits or logs that it cannot recover, the operator removes it from
//! the cluster, wipes its directory and starts it as a new store.
#![allow(clippy::print_stdout)]

use crate::{Cluster, eventually};
use std::fs;
use std::time::{Duration, Instant};

/// The time allowed for the cluster to become healthy.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// The timeout of one consistency check of all regions, which may be busy.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// The log message with which a store asks to be replaced.
const UNRECOVERABLE: &str = "cannot be discarded: remove this store";

/// Waits until the cluster is healthy, replacing the store if necessary.
pub fn repair(cluster: &mut Cluster, index: usize) {
    let deadline = Instant::now() + TIMEOUT;
    let log_offset = cluster.stores[index].log().len();
    loop {
        let ended = cluster.stores[index].has_exited();
        let log = cluster.stores[index].log();
        let gives_up = log
            .get(log_offset..)
            .is_some_and(|log| log.contains(UNRECOVERABLE));
        if ended || gives_up {
            let last = log.lines().last().unwrap_or_default();
            println!("replacing {}: {last}", cluster.stores[index].name());
            replace_store(cluster, index);
            return;
        }
        if is_healthy(cluster) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "the cluster did not recover\n{}",
            cluster.logs()
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Restarts a store with an empty directory and a new id.
fn replace_store(cluster: &mut Cluster, index: usize) {
    cluster.stores[index].kill();
    let address = cluster.stores[index].address().to_owned();
    let pd = cluster.pd();
    eventually("the old store may be removed", TIMEOUT, || {
        let stores = cluster.rows(&["store"])?;
        let mut here = stores
            .iter()
            .filter(|store| store["address"] == *address && store["state"] != "Tombstone");
        let Some(old) = here.next() else {
            return Some(());
        };
        let id = old["id"].to_string();
        let removed = cluster.yadkv(&["ctl", "--pd", &pd, "store", "remove", &id]);
        removed.status.success().then_some(())
    });
    // Remove only the contents, because the directory may be a mount point.
    let data = cluster.stores[index].data();
    for entry in fs::read_dir(data).expect("its directory").flatten() {
        let path = entry.path();
        let removed = if path.is_dir() {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        removed.expect("its own files");
    }
    cluster.stores[index].start();
    eventually("every region is healthy again", TIMEOUT, || {
        is_healthy(cluster).then_some(())
    });
}

/// Returns whether every region has three voters on live stores and passes the consistency check.
pub fn is_healthy(cluster: &Cluster) -> bool {
    let Some(regions) = cluster.rows(&["region"]) else {
        return false;
    };
    let whole = |region: &serde_json::Value| {
        let peers = region["peers"].as_array();
        let voters = peers.into_iter().flatten();
        let voters = voters.filter(|peer| peer["role"] == "Voter" && peer["store_state"] == "Up");
        voters.count() == crate::NODES
    };
    let pd = cluster.pd();
    // Without a timeout, the check would wait minutes for a store that has just exited.
    let equal = || cluster.succeeds_within(&["ctl", "--pd", &pd, "region", "check"], CHECK_TIMEOUT);
    !regions.is_empty() && regions.iter().all(whole) && equal()
}
