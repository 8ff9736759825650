//! Manual and automatic membership changes of regions, while clients keep running.

use serde_json::Value;
use std::fs;
use std::time::{Duration, Instant};
use yadkv_client::{Client, Options};
use yadkv_test_kit::load::Load;
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Keeps PD from moving replicas for balance.
const NO_BALANCING: &str = "schedule.balance_data=false";

/// Formats an id as a command-line argument.
fn text(id: &Value) -> String {
    id.to_string()
}

/// Runs a `ctl` command that must fail, and returns its error message.
fn error_of(cluster: &Cluster, args: &[&str]) -> String {
    let pd = cluster.pd();
    let output = cluster.yadkv(&[&["ctl", "--pd", &pd], args].concat());
    assert!(!output.status.success(), "{args:?} must fail");
    String::from_utf8(output.stderr).unwrap()
}

/// Waits until a store is up, and returns its id.
fn store_id(cluster: &Cluster, place: usize) -> String {
    cluster.store_id(place).to_string()
}

/// Returns each region's id and the stores of its peers.
fn placements(cluster: &Cluster) -> Vec<(String, Vec<String>)> {
    let regions = cluster.ctl(&["region"]);
    let place = |region: Value| {
        let peers = region["peers"].as_array().unwrap();
        let stores = peers.iter().map(|peer| text(&peer["store_id"]));
        (text(&region["id"]), stores.collect())
    };
    regions.into_iter().map(place).collect()
}

/// Waits until every region has three caught-up voters, none of them on `store`.
fn wait_until_moved_off(cluster: &Cluster, store: &str, limit: Duration) {
    eventually("replicas are elsewhere", limit, || {
        let good = |region: &Value| {
            let peers = region["peers"].as_array().unwrap();
            let fine = |peer: &Value| {
                let state = (&peer["role"], &peer["state"]);
                text(&peer["store_id"]) != store && state == (&"Voter".into(), &"normal".into())
            };
            peers.len() == 3 && peers.iter().all(fine)
        };
        cluster.ctl(&["region"]).iter().all(good).then_some(())
    });
}

async fn connect(cluster: &Cluster) -> Client {
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    client.await.unwrap()
}

fn spread(writer: u64, number: u64) -> String {
    let first = (writer * 31 + number * 7) as u8 as char;
    format!("{first}-{writer}-{number}")
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_move_to_a_new_store_and_back_under_load() {
    let regions = presplit_setting(6);
    let mut cluster = Cluster::start(&[&regions, "schedule.interval=200ms", NO_BALANCING]);
    let client = connect(&cluster).await;
    let load = Load::start(&client.raw(), 16, spread);
    let new = cluster.add_store();
    let (old, new) = (store_id(&cluster, 0), store_id(&cluster, new));
    load.wait_for_progress(500, "before the moves");

    for (region, _) in placements(&cluster) {
        cluster.ctl(&["region", "move-peer", &region, &old, &new]);
    }
    wait_until_moved_off(&cluster, &old, TIMEOUT);
    load.wait_for_progress(500, "on the new store");
    let (region, _) = placements(&cluster).swap_remove(0);
    cluster.transfer_leader(&region, &new);

    // PD removes the surplus voter automatically.
    cluster.ctl(&["region", "add-peer", &region, &old]);
    eventually("the operator ends", TIMEOUT, || {
        let operators = cluster.ctl(&["operator", "list"]);
        let mut ended = operators.iter().filter(|operator| {
            text(&operator["region_id"]) == region && operator["status"] == "SUCCESS"
        });
        // The region has earlier operators, so match this one by its steps.
        let added = |step: &Value| {
            let step = step.as_str().unwrap_or_default();
            step.starts_with("add learner") && step.ends_with(&format!("on store {old}"))
        };
        ended
            .any(|operator| operator["steps"].as_array().unwrap().iter().any(added))
            .then_some(())
    });
    wait_until_moved_off(&cluster, "none", TIMEOUT);
    let all: Vec<String> = (0..4).map(|place| store_id(&cluster, place)).collect();
    for (region, stores) in placements(&cluster) {
        let free = all.iter().find(|store| !stores.contains(store)).unwrap();
        if stores.contains(&new) {
            cluster.ctl(&["region", "move-peer", &region, &new, free]);
        }
    }
    wait_until_moved_off(&cluster, &new, TIMEOUT);
    load.wait_for_progress(500, "after moving back");
    println!("{} writes", load.stop().await);
    eventually("nothing is left on the new store", TIMEOUT, || {
        let store = cluster.ctl(&["store", &new]).swap_remove(0);
        (store["peer_count"] == 0).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_store_is_replaced_and_destroys_its_stale_replicas() {
    let dead = [
        "schedule.store_disconnect_time=3s",
        "schedule.store_dead_time=3s",
    ];
    let regions = presplit_setting(10);
    let settings = [
        &regions,
        dead[0],
        dead[1],
        "schedule.interval=200ms",
        NO_BALANCING,
    ];
    let mut cluster = Cluster::start(&settings);
    let client = connect(&cluster).await;
    let load = Load::start(&client.raw(), 16, spread);
    cluster.add_store();
    let gone = store_id(&cluster, 1);
    load.wait_for_progress(500, "before the loss");

    cluster.stores[1].kill();
    let killed = Instant::now();
    wait_until_moved_off(&cluster, &gone, TIMEOUT);
    println!("replaced after {:?}", killed.elapsed());
    // On a busy machine another store could be declared dead and have its replicas moved to the
    // returning one.
    cluster.ctl(&["config", "set", "schedule.store_dead_time=1h"]);
    load.wait_for_progress(500, "without the store");

    // The store returns with stale replicas. It destroys them and can then receive new ones.
    cluster.stores[1].start();
    eventually("the stale replicas are destroyed", TIMEOUT, || {
        let store = cluster.ctl(&["store", &gone]).swap_remove(0);
        (store["state"] == "Up" && store["peer_count"] == 0).then_some(())
    });
    let (region, stores) = placements(&cluster).swap_remove(0);
    cluster.ctl(&["region", "move-peer", &region, &stores[0], &gone]);
    wait_until_moved_off(&cluster, "none", TIMEOUT);
    eventually("it has a replica", TIMEOUT, || {
        let placements = placements(&cluster);
        let found = placements.iter().find(|(id, _)| *id == region).unwrap();
        found.1.contains(&gone).then_some(())
    });
    load.wait_for_progress(500, "after the store returned");
    println!("{} writes", load.stop().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_operators_are_rejected() {
    // The region must have no operator, so PD must not balance its leader either.
    let mut cluster = Cluster::start(&[
        "schedule.store_disconnect_time=2s",
        "schedule.balance_leaders=false",
        "schedule.balance_load=false",
        NO_BALANCING,
    ]);
    let (region, stores) = eventually("a region has reported", TIMEOUT, || {
        let found = placements(&cluster).swap_remove(0);
        let store = found.1[0].clone();
        let args = ["region", "remove-peer", &found.0, "999"];
        error_of(&cluster, &args)
            .contains("no peer")
            .then_some((found, store))
            .map(|one| one.0)
    });
    let refused = |args: &[&str], sign: &str| {
        let message = error_of(&cluster, args);
        assert!(message.contains(sign), "{args:?}: {message}");
    };
    refused(
        &["region", "add-peer", "99999", &stores[0]],
        "does not exist",
    );
    refused(&["region", "add-peer", &region, "99999"], "does not exist");
    refused(&["region", "add-peer", &region, &stores[0]], "has a peer");
    refused(
        &["region", "move-peer", &region, "99999", &stores[0]],
        "has a peer",
    );
    refused(&["region", "transfer-leader", &region, "99999"], "no peer");
    refused(&["operator", "cancel", &region], "has no operator");
    assert_eq!(placements(&cluster).swap_remove(0).1, stores);

    let new = cluster.add_store();
    let id = store_id(&cluster, new);
    cluster.stores[new].kill();
    eventually("the store is Disconnected", TIMEOUT, || {
        let store = cluster.ctl(&["store", &id]).swap_remove(0);
        (store["state"] == "Disconnected").then_some(())
    });
    let message = error_of(&cluster, &["region", "add-peer", &region, &id]);
    assert!(message.contains("Disconnected"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_are_decommissioned_and_replaced_at_the_same_address() {
    let regions = presplit_setting(6);
    let mut cluster = Cluster::start(&[&regions, "schedule.interval=200ms", NO_BALANCING]);
    let client = connect(&cluster).await;
    let load = Load::start(&client.raw(), 8, spread);
    let message = error_of(&cluster, &["store", "remove", &store_id(&cluster, 0)]);
    assert!(message.contains("add a store first"), "{message}");
    cluster.add_store();
    let leaves_now = store_id(&cluster, 0);
    load.wait_for_progress(300, "before a store leaves");

    cluster.ctl(&["store", "remove", &leaves_now]);
    assert!(!cluster.stores[0].wait(TIMEOUT), "a removed store ends");
    let log = cluster.stores[0].log();
    assert!(log.contains("was removed from the cluster"), "{log}");
    wait_until_moved_off(&cluster, &leaves_now, TIMEOUT);
    load.wait_for_progress(300, "after it left");

    // Simulate a lost disk: the store restarts empty at its old address.
    let lost = store_id(&cluster, 1);
    cluster.stores[1].kill();
    fs::remove_dir_all(cluster.stores[1].data()).unwrap();
    cluster.stores[1].start();
    assert!(!cluster.stores[1].wait(TIMEOUT), "the address is taken");
    let log = cluster.stores[1].log();
    assert!(
        log.contains(&format!("yadkv ctl store remove {lost}")),
        "{log}"
    );
    eventually("a disconnected store may be removed", TIMEOUT, || {
        let pd = cluster.pd();
        let output = cluster.yadkv(&["ctl", "--pd", &pd, "store", "remove", &lost]);
        output.status.success().then_some(())
    });
    cluster.stores[1].start();
    wait_until_moved_off(&cluster, &lost, TIMEOUT);
    assert_ne!(store_id(&cluster, 1), lost);
    load.wait_for_progress(300, "with the new store");
    println!("{} writes", load.stop().await);
}
