//! `yadkv ctl watch`: collects `/watches` from every store.

use super::key_encoding::KeyspaceNames;
use super::pd_api::{self, items};
use super::servers::{self, Server};
use crate::connection::Endpoints;
use crate::error::{CliError, CliResult};
use crate::table::{Output, bytes, columns, duration, text};
use crate::text::unescape;
use futures::future::join_all;
use serde_json::{Value, json};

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
    let keyspaces = KeyspaceNames::load(pd).await;
    let ask = async |store: &Server| {
        pd_api::get(
            &pd.at(&store.address.clone().map_err(CliError)?),
            "/watches",
        )
        .await
    };
    let (mut rows, mut table, mut recorded, mut notes) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (store, page) in stores.iter().zip(join_all(stores.iter().map(ask)).await) {
        let mut page = page.unwrap_or_else(|error| {
            notes.push(format!("{} is not included: {error}", store.name()));
            json!({ "store_id": store.id, "error": error.0 })
        });
        rows.push(page.clone());
        table.extend(
            items(&mut page["watches"])
                .iter()
                .map(|watch| cells(store.id, watch, &keyspaces)),
        );
        recorded.extend(items(&mut page["recorded"]));
    }
    let mut lines = if table.is_empty() {
        vec!["no watches".to_owned()]
    } else {
        columns(&COLUMNS, &table)
    };
    lines.extend(recorded_ranges(recorded, &keyspaces).chain(notes));
    Ok(Output::both(rows, lines))
}

fn cells(store: u64, watch: &Value, keyspaces: &KeyspaceNames) -> Vec<String> {
    vec![
        store.to_string(),
        if watch["transactional"] == true {
            "txn"
        } else {
            "raw"
        }
        .into(),
        text(&keyspaces.boundary(&watch["start"])),
        text(&keyspaces.boundary(&watch["end"])),
        text(&watch["ranges"]),
        text(&watch["catching_up"]),
        bytes(&watch["queued_bytes"]),
        duration(&watch["lag_s"]),
        text(&watch["blocked_by"]),
    ]
}

/// Describes each run of adjacent regions once, although every replica reports them.
fn recorded_ranges(
    mut regions: Vec<Value>,
    keyspaces: &KeyspaceNames,
) -> impl Iterator<Item = String> {
    regions
        .sort_by_cached_key(|region| unescape(region["start"].as_str().unwrap_or_default()).ok());
    regions.dedup_by(|next, last| next["start"] == last["start"]);
    regions.dedup_by(|next, joined| {
        let is_adjacent = next["start"] == joined["end"];
        if is_adjacent {
            joined["end"] = next["end"].take();
        }
        is_adjacent
    });
    regions.into_iter().map(|range| {
        format!(
            "recording history from {} to {}",
            text(&keyspaces.boundary(&range["start"])),
            text(&keyspaces.boundary(&range["end"]))
        )
    })
}
