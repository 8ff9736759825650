//! The key-space heat map: `GET /pd/api/v1/map?from=HEX&to=HEX&cells=256&history=true&region=ID`.
//!
//! ```text
//! {region_count, selected,
//!  cells: [{start_key, end_key, range, region_count, region_id, store_id, unavailable,
//!           bytes, keys, reads, writes, newest_id, keyspace: {id, name, txn}}],
//!  history: {times, reads, writes, all_reads, all_writes}}
//! ```
//!
//! `region_id` and the leader's `store_id` are set if a cell is one region. Ids increase over time,
//! so `newest_id` shows recent splits. The history has the load of each cell at each of `times`
//! (Unix seconds), and in `all_*` that of the whole key space. `keyspace` is that of the cell's first region, or null.
//! `selected` is the index of the cell with `region`, and `range` has the boundaries as text.

use super::Http;
use super::cells::{Cell, cells, parse_hex};
use super::forward::text_error;
use super::history::History;
use super::key_text::KeyText;
use axum::extract::Query;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use serde::Deserialize;
use serde_json::{Value, json};
use yadkv_access::Table;
use yadkv_placement_core::Overview;

#[derive(Deserialize)]
pub(super) struct Params {
    #[serde(default)]
    from: String,
    #[serde(default)]
    to: String,
    #[serde(default = "default_cells")]
    cells: usize,
    #[serde(default)]
    history: bool,
    region: Option<u64>,
}

fn default_cells() -> usize {
    256
}

pub(super) async fn show(
    http: Http,
    Query(wanted): Query<Params>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let (Some(from), Some(to)) = (parse_hex(&wanted.from), parse_hex(&wanted.to)) else {
        return *text_error(
            StatusCode::BAD_REQUEST,
            "from and to must be hexadecimal keys",
        );
    };
    // The regions between two keys of the caller's choice would reveal the boundaries bit by bit.
    let session = http.dispatcher.gate.session(&http.principal);
    if session.is_restricted() && !(from.is_empty() && to.is_empty()) {
        return *text_error(
            StatusCode::FORBIDDEN,
            "only an admin may select a key range",
        );
    }
    let keys = &KeyText::new(&http);
    let history = &http.history;
    let table = &session.table;
    http.render_cached(&headers, &uri, |overview| {
        heat_map(overview, (&from, &to), &wanted, keys, history, table)
    })
    .await
}

fn heat_map(
    overview: &Overview,
    range: (&[u8], &[u8]),
    wanted: &Params,
    keys: &KeyText,
    history: &History,
    table: &Table,
) -> Value {
    let cells = cells(&overview.regions, range, wanted.cells);
    let regions: usize = cells.iter().map(|cell| cell.regions.len()).sum();
    let show = |cell: &Cell<'_>| {
        let mut shown = cell.show(keys);
        shown["keyspace"] = json!(cell.space().and_then(|(id, txn)| {
            let keyspace = table.keyspace(id).filter(|keyspace| !keyspace.deleted)?;
            Some(json!({ "id": id, "name": keyspace.name, "txn": txn }))
        }));
        shown
    };
    let has = |cell: &Cell<'_>, id| cell.regions.iter().any(|entry| entry.region.id == id);
    json!({
        "selected": wanted.region.and_then(|id| cells.iter().position(|cell| has(cell, id))),
        "region_count": regions,
        "cells": cells.iter().map(show).collect::<Vec<_>>(),
        "history": wanted.history.then(|| history.show(&cells)),
    })
}
