//! Servers that restart at other addresses.

use crate::recovery::bank::Bank;
use crate::recovery::fixture::*;
use std::collections::BTreeSet;
use yadkv_test_kit::{Cluster, Process, eventually, free_addresses};

fn restart_at(server: &mut Process, address: &str, pd: &str) {
    let directory = server.data().display().to_string();
    let [as_pd, as_store] = procedure(
        "New addresses",
        &[("$ADDRESS", address), ("$DIR", &directory), ("$PD", pd)],
    );
    server.set_command(if server.name().starts_with("pd") {
        as_pd
    } else {
        as_store
    });
    server.start();
}

/// Restarts the three PD members and the three stores at these addresses.
fn move_all(cluster: &mut Cluster, addresses: &[String]) {
    cluster.servers().into_iter().for_each(Process::kill);
    cluster.endpoints = addresses[..3].to_vec();
    let pd = cluster.pd();
    cluster
        .servers()
        .into_iter()
        .zip(addresses)
        .for_each(|(server, address)| restart_at(server, address, &pd));
    wait_until_registered(cluster);
}

fn addresses(cluster: &mut Cluster) -> Vec<String> {
    cluster
        .servers()
        .iter()
        .map(|server| server.address().to_owned())
        .collect()
}

fn wait_until_registered(cluster: &Cluster) {
    for (kind, servers) in [("member", &cluster.pds), ("store", &cluster.stores)] {
        eventually(&format!("PD knows every {kind}'s address"), TIMEOUT, || {
            let rows = cluster.rows(&[kind])?;
            let known = BTreeSet::from_iter(rows.iter().filter_map(|row| {
                let url = || row["client_urls"][0].as_str()?.strip_prefix("http://");
                row["address"].as_str().or_else(url)
            }));
            (known == servers.iter().map(Process::address).collect()).then_some(())
        });
    }
    wait_for_replicas(cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_take_each_others_addresses_and_then_new_ones() {
    let mut cluster = Cluster::start(QUICK);
    let (mut bank, ids) = (Bank::open(&cluster).await, store_ids(&cluster, &[0, 1, 2]));
    // Two stores swap while the third keeps running.
    let (pd, mut all) = (cluster.pd(), addresses(&mut cluster));
    all.swap(3, 4);
    cluster.stores[..2].iter_mut().for_each(Process::kill);
    restart_at(&mut cluster.stores[0], &all[3], &pd);
    bank.wait_for_transfers();
    restart_at(&mut cluster.stores[1], &all[4], &pd);
    wait_until_registered(&cluster);

    // A store takes a PD member's address, and a member a store's.
    all.rotate_left(1);
    move_all(&mut cluster, &all);
    bank.wait_for_transfers();

    move_all(&mut cluster, &free_addresses(6));
    bank.close().await;
    bank.assert_exact(&cluster).await;
    assert_eq!(store_ids(&cluster, &[0, 1, 2]), ids);
    cluster.assert_no_crashes();
}

#[test]
fn members_remember_one_that_has_moved_alone() {
    let mut cluster = Cluster::start(&[]);
    cluster.pds[0].kill();
    cluster.endpoints[0] = free_addresses(1).remove(0);
    let pd = cluster.pd();
    restart_at(&mut cluster.pds[0], &cluster.endpoints[0], &pd);
    wait_until_registered(&cluster);
    // The quorum now needs the moved member, which the other one's flags do not list.
    cluster.pds[1..].iter_mut().for_each(Process::kill);
    cluster.pds[1].start();
    eventually("PD has a quorum", TIMEOUT, || cluster.rows(&["tso"]));
}
