//! The cluster summary: `GET /pd/api/v1/glance`.
//!
//! ```text
//! {cluster_id, leader, members: [{name, member_id, client_urls, peer_urls}],
//!  troubles: [{what, page}],                       problems, each with its runbook
//!  stores,                                         as in /pd/api/v1/stores
//!  total: {regions, bytes, keys, reads, writes},   load in get-equivalents per second
//!  even: {leaders, data, load},                    0.04: stores are 4 % from their shares
//!  operators, operator_count,                      running; at most OPERATORS_MAX are listed
//!  gc,                                             as in /pd/api/v1/gc
//!  backup,                                         as in /pd/api/v1/backup
//!  fronts,                                         as in /pd/api/v1/fronts
//!  waits: [{transaction, waits_for, key, milliseconds}],
//!  deadlocks: [{seconds_ago, transactions, keys}]}
//! ```

use super::stores::show_store;
use super::{Http, KeyFormat, admin, backup, fronts, gc, show_member};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use serde_json::{Value, json};
use yadkv_placement_core::Overview;
use yadkv_placement_core::cluster::reports::StoreStatus;
use yadkv_placement_core::schedule::operator::Status;
use yadkv_placement_core::service::query::overview::RegionOverview;

const OPERATORS_MAX: usize = 50;

pub(super) async fn show(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let keys = http.keys;
    http.render_cached(&headers, &uri, |overview| summary(overview, keys))
        .await
}

fn summary(overview: &Overview, keys: KeyFormat) -> Value {
    let running = overview.operators.iter();
    let running = running.filter(|operator| operator.status == Status::Running);
    let regions = &overview.regions;
    let sum =
        |of: fn(&RegionOverview) -> Option<u64>| -> u64 { regions.iter().filter_map(of).sum() };
    let load = sum(|region| region.load);
    let reads = sum(|region| region.reads);
    let leader = overview.members.iter();
    let leader = leader.filter(|member| member.id == overview.leader);
    let waits = overview.waits.iter().map(|wait| {
        json!({
            "transaction": wait.txn.to_string(),
            "waits_for": wait.wait_for_txn.to_string(),
            "key": keys.show(&wait.key),
            "milliseconds": wait.wait_time,
        })
    });
    let deadlocks = overview.deadlocks.iter().map(|(ago, cycle)| {
        let waits = cycle.waits.iter();
        json!({
            "seconds_ago": ago.as_secs_f64(),
            // Timestamps do not fit into JavaScript numbers.
            "transactions": waits.clone().map(|wait| wait.txn.to_string()).collect::<Vec<_>>(),
            "keys": waits.map(|wait| keys.show(&wait.key)).collect::<Vec<_>>(),
        })
    });
    json!({
        "cluster_id": overview.cluster_id.0.to_string(),
        "leader": leader.map(|member| member.name.clone()).next(),
        "members": overview.members.iter().map(show_member).collect::<Vec<_>>(),
        "troubles": problems(overview),
        "stores": overview.stores.iter().map(|store| show_store(overview, store)).collect::<Vec<_>>(),
        "total": {
            "regions": regions.len(),
            "bytes": sum(|region| region.size_bytes),
            "keys": sum(|region| region.keys),
            "reads": reads,
            "writes": load.saturating_sub(reads),
        },
        "even": {
            "leaders": overview.imbalance.leaders,
            "data": overview.imbalance.data,
            "load": overview.imbalance.load,
        },
        "operator_count": running.clone().count(),
        "operators": running.take(OPERATORS_MAX).map(admin::show).collect::<Vec<_>>(),
        "gc": gc::to_json(overview, keys),
        "backup": backup::to_json(overview),
        "fronts": fronts::to_json(overview).fronts,
        "waits": waits.collect::<Vec<_>>(),
        "deadlocks": deadlocks.collect::<Vec<_>>(),
    })
}

/// Lists the cluster's problems, worst first, each with its runbook.
fn problems(overview: &Overview) -> Vec<Value> {
    let mut problems = Vec::new();
    let mut report =
        |what: String, page: &str| problems.push(json!({ "what": what, "page": page }));
    let unresponsive = |status| matches!(status, StoreStatus::Disconnected | StoreStatus::Down);
    let leaderless = overview.regions.iter();
    let leaderless = leaderless.filter(|region| region.leader.is_none()).count();
    if leaderless > 0 {
        report(
            format!("{leaderless} regions have no leader"),
            "regions-without-leader",
        );
    }
    for entry in &overview.stores {
        let id = entry.store.id;
        let stats = entry.stats.as_ref();
        if unresponsive(entry.status) {
            let seconds = entry.heartbeat_age.as_secs();
            report(
                format!("store {id} has sent no heartbeat for {seconds} s"),
                "store-down",
            );
        }
        if stats.is_some_and(|stats| !stats.damaged_regions_id.is_empty()) {
            report(format!("data on store {id} is corrupt"), "damage");
        }
        if entry.is_hung {
            report(format!("the disk of store {id} is stalled"), "disk-hangs");
        } else if stats.is_some_and(|stats| stats.available < stats.capacity / 20) {
            report(
                format!("the disk of store {id} is nearly full"),
                "disk-fills-up",
            );
        } else if stats.is_some_and(|stats| stats.is_busy) {
            report(format!("store {id} is rejecting writes"), "writes-refused");
        }
        if entry.is_slow {
            report(
                format!("the disk of store {id} is much slower than others"),
                "slow-disk",
            );
        }
    }
    if let Some((id, reason)) = overview.stuck.iter().next() {
        let count = overview.stuck.len();
        let id = id.0;
        report(
            format!("{count} regions cannot be repaired; region {id}: {reason}"),
            "regions-stuck",
        );
    }
    if gc::held_by(&overview.gc).is_some() {
        let age = overview.gc.age.as_secs() / 60;
        report(
            format!("the GC safe point is {age} minutes old"),
            "old-states-kept",
        );
    }
    for (what, page) in backup::problems(overview) {
        report(what, page);
    }
    fronts::problems(overview, report);
    problems
}
