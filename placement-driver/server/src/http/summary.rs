//! The cluster summary: `GET /pd/api/v1/glance`.
//!
//! ```text
//! {cluster_id, leader, members: [{name, member_id, client_urls, peer_urls}],
//!  troubles: [{what, page}],                       the findings that are problems, with their runbooks
//!  stores,                                         as in /pd/api/v1/stores
//!  total: {regions, unavailable, bytes, keys, reads, writes},
//!  keyspaces, keyspace_count,                      the largest, with their state and quotas
//!  hot_regions,                                    as cells of /pd/api/v1/map, hottest first
//!  even: {leaders, data, load},                    0.04: stores are 4 % from their shares
//!  operators, operator_count,                      running; at most OPERATORS_MAX are listed
//!  gc,                                             as in /pd/api/v1/gc
//!  backup,                                         as in /pd/api/v1/backup
//!  fronts,                                         as in /pd/api/v1/fronts
//!  waits: [{transaction, waits_for, key, key_text, milliseconds}],
//!  deadlocks: [{seconds_ago, transactions, keys, key_texts}]}
//! ```

use super::cells::{Cell, within};
use super::key_text::KeyText;
use super::stores::show_store;
use super::{Http, admin, backup, error_response, fronts, gc, show_member};
use axum::http::{HeaderMap, Method, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde_json::{Value, json};
use std::cmp::Reverse;
use yadkv_access::Table;
use yadkv_doctor::finding::{Finding, Level};
use yadkv_placement_core::Overview;
use yadkv_placement_core::schedule::operator::Status;
use yadkv_placement_core::service::query::overview::RegionOverview;
use yadkv_proto::space::Space;

const OPERATORS_MAX: usize = 50;
const KEYSPACES_MAX: usize = 50;
const HOT_REGIONS_MAX: usize = 10;

pub(super) async fn show(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let render = || async {
        let snapshot = http.snapshot().await?;
        let findings = http.findings(Ok(snapshot.facts.clone())).await;
        Ok(http.respond_from(&snapshot, &uri, || {
            summary(&http, &snapshot.overview, findings)
        }))
    };
    let request = (Method::GET, uri.clone(), Bytes::new());
    let response = http.serve_or_forward(&headers, request, render).await;
    response.unwrap_or_else(|error| error_response(&error))
}

fn summary(http: &Http, overview: &Overview, mut findings: Vec<Finding>) -> Value {
    let keys = http.keys;
    let text = KeyText::new(http);
    let table = http.dispatcher.gate.table();
    findings.retain(Finding::is_problem);
    findings.sort_by_key(|finding| finding.level != Level::Error);
    let troubles = findings
        .iter()
        .map(|finding| json!({ "what": finding.message, "page": finding.runbook }));
    let running = overview.operators.iter();
    let running = running.filter(|operator| operator.status == Status::Running);
    let regions = &overview.regions;
    let all = Cell { regions };
    let leader = overview.members.iter();
    let leader = leader.filter(|member| member.id == overview.leader);
    let waits = overview.waits.iter().map(|wait| {
        json!({
            "transaction": wait.txn.to_string(),
            "waits_for": wait.wait_for_txn.to_string(),
            "key": keys.show(&wait.key),
            "key_text": text.key(&wait.key),
            "milliseconds": wait.wait_time,
        })
    });
    let deadlocks = overview.deadlocks.iter().map(|(ago, cycle)| {
        let waits = cycle.waits.iter();
        json!({
            "seconds_ago": ago.as_secs_f64(),
            // Timestamps do not fit into JavaScript numbers.
            "transactions": waits.clone().map(|wait| wait.txn.to_string()).collect::<Vec<_>>(),
            "key_texts": waits.clone().map(|wait| text.key(&wait.key)).collect::<Vec<_>>(),
            "keys": waits.map(|wait| keys.show(&wait.key)).collect::<Vec<_>>(),
        })
    });
    json!({
        "cluster_id": overview.cluster_id.0.to_string(),
        "leader": leader.map(|member| member.name.clone()).next(),
        "members": overview.members.iter().map(show_member).collect::<Vec<_>>(),
        "troubles": Vec::from_iter(troubles),
        "stores": overview.stores.iter().map(|store| show_store(overview, store)).collect::<Vec<_>>(),
        "total": {
            "regions": regions.len(),
            "unavailable": regions.iter().filter(|region| region.leader.is_none()).count(),
            "bytes": all.bytes(),
            "keys": all.rows(),
            "reads": all.reads(),
            "writes": all.writes(),
        },
        "keyspaces": keyspaces(regions, &table),
        "keyspace_count": table.keyspaces().filter(|keyspace| !keyspace.deleted).count(),
        "hot_regions": hot_regions(regions, &text),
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

fn keyspaces(regions: &[RegionOverview], table: &Table) -> Vec<Value> {
    let bytes = |id| -> u64 {
        let ranges = [false, true].map(|txn| {
            Space {
                keyspace: Some(id),
                txn,
            }
            .routing_range()
        });
        let cells = ranges.iter().map(|range| Cell {
            regions: within(regions, &range.start, &range.end),
        });
        cells.map(|cell| cell.bytes()).sum()
    };
    let existing = table.keyspaces().filter(|keyspace| !keyspace.deleted);
    let mut sized = Vec::from_iter(existing.map(|keyspace| (bytes(keyspace.id), keyspace)));
    sized.sort_by_key(|(bytes, _)| Reverse(*bytes));
    sized.truncate(KEYSPACES_MAX);
    Vec::from_iter(sized.into_iter().map(|(bytes, keyspace)| {
        let quota = table
            .quotas()
            .get(&keyspace.id)
            .copied()
            .unwrap_or_default();
        json!({
            "id": keyspace.id,
            "name": keyspace.name,
            "state": keyspace.state().as_str_name(),
            "bytes": bytes,
            "storage": Some(quota.storage_bytes).filter(|limit| *limit != 0),
            "rate": Some(quota.rate).filter(|limit| *limit != 0),
        })
    }))
}

fn hot_regions(regions: &[RegionOverview], text: &KeyText) -> Vec<Value> {
    let cells = regions.chunks(1).map(|regions| Cell { regions });
    let mut hot = Vec::from_iter(cells.filter(|cell| cell.reads() + cell.writes() > 0));
    hot.sort_by_cached_key(|cell| Reverse(cell.reads() + cell.writes()));
    hot.iter()
        .take(HOT_REGIONS_MAX)
        .map(|cell| cell.show(text))
        .collect()
}
