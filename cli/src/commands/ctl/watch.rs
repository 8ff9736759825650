//! `yadkv ctl watch`: collects `/watches` from every store.

use super::key_encoding::keyspace_names;
use super::pd_api;
use super::servers::{self, Server};
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::{Output, bytes, cell, columns, duration, optional};
use crate::text::unescape;
use futures::future::join_all;
use serde_json::json;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::key::KeyspaceNames;
use yadkv_admin_api::watch::{RecordedRegion, Watch, Watches};

const COLUMNS: [&str; 9] = [
    "store",
    "keys",
    "from",
    "to",
    "ranges",
    "catching up",
    "queued",
    "lag",
    "blocked by",
];

pub(super) async fn show(pd: &Endpoints) -> CliResult<Output> {
    let stores = servers::stores(pd).await?;
    let keyspaces = keyspace_names(pd).await;
    let ask = async |store: &Server| {
        pd_api::get::<Verbatim<Watches>>(
            &pd.at(&store.address.clone().map_err(anyhow::Error::msg)?),
            "/watches",
        )
        .await
    };
    let (mut rows, mut table, mut recorded, mut notes) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (store, page) in stores.iter().zip(join_all(stores.iter().map(ask)).await) {
        match page {
            Ok(page) => {
                rows.push(json!(page));
                let watches = page.watches.iter();
                table.extend(watches.map(|watch| cells(store.id, watch, &keyspaces)));
                recorded.extend(page.recorded.iter().cloned());
            }
            Err(error) => {
                notes.push(format!("{} is not included: {error}", store.name()));
                rows.push(json!({ "store_id": store.id, "error": error.to_string() }));
            }
        }
    }
    let mut lines = if table.is_empty() {
        vec!["no watches".to_owned()]
    } else {
        columns(&COLUMNS, &table)
    };
    lines.extend(recorded_ranges(recorded, &keyspaces).chain(notes));
    Ok(Output::both(rows, lines))
}

fn cells(store: u64, watch: &Watch, keyspaces: &KeyspaceNames) -> Vec<String> {
    vec![
        store.to_string(),
        if watch.transactional { "txn" } else { "raw" }.into(),
        cell(keyspaces.describe_escaped(&watch.start)),
        cell(keyspaces.describe_escaped(&watch.end)),
        watch.ranges.to_string(),
        watch.catching_up.to_string(),
        bytes(watch.queued_bytes as u64),
        duration(watch.lag_s),
        optional(watch.blocked_by.as_ref()),
    ]
}

/// Describes each run of adjacent regions once, although every replica reports them.
fn recorded_ranges(
    mut regions: Vec<RecordedRegion>,
    keyspaces: &KeyspaceNames,
) -> impl Iterator<Item = String> {
    regions.sort_by_cached_key(|region| unescape(&region.start).ok());
    regions.dedup_by(|next, last| next.start == last.start);
    regions.dedup_by(|next, joined| {
        let is_adjacent = next.start == joined.end;
        if is_adjacent {
            joined.end = std::mem::take(&mut next.end);
        }
        is_adjacent
    });
    regions.into_iter().map(|range| {
        format!(
            "recording history from {} to {}",
            cell(keyspaces.describe_escaped(&range.start)),
            cell(keyspaces.describe_escaped(&range.end))
        )
    })
}
