//! `yadkv ctl contention`: collects `/contention` from every store, and lists the most contended keys.

use super::key_encoding::keyspace_names;
use super::pd_api;
use super::servers::{self, Server};
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::output::notice;
use crate::table::{Output, columns, truncated};
use crate::text::{escape, unescape};
use anyhow::bail;
use futures::future::join_all;
use serde_json::{Value, json};
use yadkv_admin_api::contention::{ContendedKey, Contention};
use yadkv_admin_api::key::KeyspaceNames;

const COLUMNS: [&str; 7] = [
    "KEY",
    "KEYSPACE",
    "REGION",
    "STORE",
    "CONFLICTS/S",
    "LOCKED/S",
    "QUEUED/S",
];

/// One key on one store. A key whose leader has just moved has a row for each store.
struct Row {
    /// The key in the form that `yadkv txn` accepts, or `None` if the caller may not see it.
    key: Option<String>,
    /// `None` for a key of API V1, and for a hidden one.
    keyspace: Option<String>,
    store_id: u64,
    window_s: f64,
    counts: ContendedKey,
}

impl Row {
    fn new(page: &Contention, counts: &ContendedKey, keyspaces: &KeyspaceNames) -> Self {
        let wire_key = counts.key.as_ref().and_then(|key| unescape(key).ok());
        let parts = wire_key.as_ref().map(|key| keyspaces.split(key));
        Self {
            key: parts.as_ref().map(|(_, key)| escape(key)),
            keyspace: parts.and_then(|(keyspace, _)| keyspace),
            store_id: page.store_id,
            window_s: page.window_s,
            counts: counts.clone(),
        }
    }

    fn rate(&self, count: u64) -> f64 {
        count as f64 / self.window_s
    }

    fn total_rate(&self) -> f64 {
        self.rate(self.counts.conflicts + self.counts.locked + self.counts.queued)
    }

    fn json(&self) -> Value {
        json!({
            "key": self.key,
            "keyspace": self.keyspace,
            "region_id": self.counts.region_id,
            "store_id": self.store_id,
            "window_s": self.window_s,
            "conflicts": self.counts.conflicts,
            "locked": self.counts.locked,
            "queued": self.counts.queued,
        })
    }

    fn cells(&self) -> Vec<String> {
        let keyspace = match (&self.keyspace, &self.key) {
            (Some(keyspace), _) => keyspace,
            (None, Some(_)) => "API V1",
            (None, None) => "hidden",
        };
        let rate = |count| format!("{:.1}", self.rate(count));
        vec![
            truncated(self.key.as_deref().unwrap_or("hidden")),
            keyspace.to_owned(),
            self.counts.region_id.to_string(),
            self.store_id.to_string(),
            rate(self.counts.conflicts),
            rate(self.counts.locked),
            rate(self.counts.queued),
        ]
    }
}

pub(super) async fn show(pd: &Endpoints, limit: usize) -> CliResult<Output> {
    let stores = servers::stores(pd).await?;
    let keyspaces = keyspace_names(pd).await;
    let ask = async |store: &Server| {
        let address = store.address.clone().map_err(anyhow::Error::msg)?;
        pd_api::get::<Contention>(&pd.at(&address), "/contention").await
    };
    let mut rows = Vec::new();
    let mut responses = 0;
    for (store, page) in stores.iter().zip(join_all(stores.iter().map(ask)).await) {
        match page {
            Ok(page) => {
                responses += 1;
                rows.extend(page.keys.iter().map(|key| Row::new(&page, key, &keyspaces)));
            }
            Err(error) => notice!("yadkv: {} is not included: {error}", store.name()),
        }
    }
    if responses == 0 {
        bail!("no store has reported its contended keys");
    }
    rows.sort_by(|left, right| right.total_rate().total_cmp(&left.total_rate()));
    rows.truncate(limit);
    if rows.iter().any(|row| row.key.is_none()) {
        notice!("yadkv: only an admin sees the keys, and nobody does while PD runs with --redact");
    }
    let lines = if rows.is_empty() && responses < stores.len() {
        vec![format!(
            "no key was contended on the {responses} of {} stores that have reported",
            stores.len()
        )]
    } else if rows.is_empty() {
        vec!["no key was contended in the last 10 s".to_owned()]
    } else {
        columns(&COLUMNS, &Vec::from_iter(rows.iter().map(Row::cells)))
    };
    Ok(Output::both(rows.iter().map(Row::json).collect(), lines))
}
