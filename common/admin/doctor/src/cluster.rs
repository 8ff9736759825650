//! Checks replication, scheduling and GC, as PD's leader knows them.

use crate::facts::ClusterFacts;
use crate::finding::Report;
use crate::runbook::Runbook;
use serde_json::json;
use std::collections::BTreeSet;
use yadkv_admin_api::gc::{Gc, HeldBy};
use yadkv_admin_api::store::{Store, StoreState};
use yadkv_admin_api::units::duration;

pub(crate) fn replication(cluster: &ClusterFacts, report: &mut Report) -> String {
    // Stores send no heartbeats before the bootstrap, so their states mean nothing yet.
    if cluster.regions.all == 0 {
        report.error(
            format!(
                "the cluster is not bootstrapped: {} stores have registered",
                cluster.stores.len()
            ),
            "Start as many stores as PD's setting bootstrap.stores says. If PD has lost its data, \
             keep the stores' directories and rebuild it with `yadkv pd --recover`.",
        );
        return String::new();
    }
    let stores = cluster.stores.iter().map(|store| &store.store);
    for store in stores.filter(|store| {
        matches!(
            store.state_name,
            StoreState::Disconnected | StoreState::Down
        )
    }) {
        report
            .about(&format!("store {}", store.id))
            .see(Runbook::StoreDown)
            .error(
                format!("store {} is {}", store.id, store.state_name),
                "Start it, or remove it with `yadkv ctl store remove` if it is lost.",
            );
    }
    if let count @ 1.. = cluster.regions.no_leader {
        report.see(Runbook::RegionsWithoutLeader).error(format!("{count} regions have no leader, so their keys are unavailable"), "Start the stores that `yadkv ctl region --state no-leader` shows, or see `yadkv ctl recover` if they are lost.");
    }
    if let count @ 1.. = cluster.regions.down {
        report.see(Runbook::RegionsNotMended).warn(
            format!("{count} regions have an unresponsive replica"),
            "See `yadkv ctl region --state down`.",
        );
    }
    if let count @ 1.. = cluster.regions.undersized {
        report.see(Runbook::RegionsNotMended).warn(
            format!("{count} regions have too few replicas"),
            "See `yadkv ctl operator list` for the repairs.",
        );
    }
    if let Some(balance) = &cluster.balance
        && let Some(first) = balance.stuck.first()
    {
        report.see(Runbook::RegionsStuck).error(
            format!(
                "{} regions cannot be repaired; region {}: {}",
                balance.stuck_count, first.region_id, first.reason
            ),
            "See `yadkv ctl region why ID`.",
        );
    }
    if let Some(balance) = &cluster.balance
        && let Some(rebalance) = balance
            .rebalance
            .as_ref()
            .filter(|rebalance| rebalance.has_stopped)
    {
        report.see(Runbook::RegionsStuck).warn(
            format!(
                "rebalancing has stopped for {} with about {} replicas left; {}",
                duration(rebalance.idle_seconds),
                rebalance.replicas_left,
                rebalance.obstacle.as_deref().unwrap_or_default()
            ),
            "See `yadkv ctl region why ID` and `yadkv ctl operator list`.",
        );
    }
    redundancy(cluster, report);
    format!(
        "all {} regions have a leader and their replicas",
        cluster.regions.all
    )
}

/// Checks that the cluster can survive the loss of a host.
fn redundancy(cluster: &ClusterFacts, report: &mut Report) {
    let stores = cluster.stores.iter().map(|store| &store.store);
    let hosts = BTreeSet::from_iter(
        stores
            .filter(|store| store.state_name != StoreState::Tombstone)
            .map(host),
    );
    if cluster.replicas < 3 {
        report.warn(
            format!(
                "regions need 3 replicas to survive a failure, but have {}",
                cluster.replicas
            ),
            "Run `yadkv ctl config set schedule.replicas=3`.",
        );
    } else if hosts.len() < 3 {
        report.warn(
            format!(
                "the cluster needs 3 hosts to survive a failure, but the stores are on {}",
                hosts.len()
            ),
            "Add stores on other hosts.",
        );
    }
}

/// Returns a store's `host` label, or else the host of its address.
fn host(store: &Store) -> String {
    let label = store.labels.iter().find(|label| label.key == "host");
    let address = &store.address;
    match (label, address.parse::<std::net::SocketAddr>()) {
        (Some(label), _) => label.value.clone(),
        (None, Ok(address)) if address.ip().is_loopback() => "localhost".into(),
        (None, _) => address.rsplit_once(':').unwrap_or_default().0.into(),
    }
}

pub(crate) fn scheduling(cluster: &ClusterFacts, report: &mut Report) -> String {
    for store in cluster
        .stores
        .iter()
        .filter(|store| store.status.evicts_leaders)
    {
        report.warn(
            format!("leaders are evicted from store {}", store.store.id),
            "After its maintenance, run `pd-ctl scheduler remove evict-leader-scheduler-ID`.",
        );
    }
    for name in &cluster.paused {
        report.warn(
            format!("{name} is paused"),
            "Wait, or run `pd-ctl scheduler resume NAME`.",
        );
    }
    "no scheduler is paused, and no store's leaders are evicted".into()
}

pub(crate) fn gc(gc: &Gc, report: &mut Report) -> String {
    if gc.safe_point == 0 && gc.held_by.is_none() {
        return "GC has no safe point yet".into();
    }
    let age = format!("the GC safe point is {} old", duration(gc.age_s as f64));
    match &gc.held_by {
        None => {}
        Some(HeldBy::Barrier { barrier }) => report.see(Runbook::OldStatesKept).warn(
            format!("{age}, because of barrier {}", json!(barrier)),
            "If its program has gone, run `yadkv ctl gc barrier remove NAME`.",
        ),
        Some(_) => report.see(Runbook::OldStatesKept).warn(
            age.clone(),
            "Look for old transactions with `yadkv ctl locks`, and for regions without a leader.",
        ),
    }
    age
}
