//! `store label`, `store weight` and `store limit`.

use super::reply::{Failure, Reply, done, invalid, tune};
use crate::http::forward::parse_json;
use crate::http::parameters::Parameters;
use crate::http::{Http, parse_id};
use axum::Json;
use axum::extract::Path;
use axum::http::Uri;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, json};
use std::collections::BTreeMap;
use yadkv_placement_core::Overview;
use yadkv_placement_core::cluster::tuning::WEIGHT_UNIT;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::{Store, StoreLabel, StoreState};
use yadkv_proto::placementpb::tune::Change;
use yadkv_proto::placementpb::{Rates, Relabel, Weights};

/// The rate by which TiKV's PD means no limit.
const UNLIMITED: u32 = 100_000_000;
const WEIGHT_MAX: f64 = 1e6;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WeightBody {
    leader: f64,
    region: f64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LimitBody {
    rate: f64,
    /// Absent for both.
    r#type: Option<String>,
    labels: Option<BTreeMap<String, String>>,
}

pub(super) async fn set_labels(
    http: Http,
    Path(store): Path<String>,
    uri: Uri,
    body: Bytes,
) -> Reply {
    let labels: BTreeMap<String, String> = parse_json(&body, r#"{"zone": "a"}"#)?;
    relabel(&http, &store, labels, Parameters::of(&uri).flag("force")?).await
}

pub(super) async fn remove_label(http: Http, Path(store): Path<String>, body: Bytes) -> Reply {
    let name = parse_json(&body, r#""zone""#)?;
    relabel(&http, &store, [(name, String::new())].into(), false).await
}

async fn relabel(
    http: &Http,
    store: &str,
    labels: BTreeMap<String, String>,
    replace: bool,
) -> Reply {
    let labels = labels
        .into_iter()
        .map(|(key, value)| StoreLabel { key, value })
        .collect();
    tune(
        http,
        vec![parse_id("store", store)?],
        Change::Relabel(Relabel { labels, replace }),
    )
    .await?;
    done("The store's labels are updated.")
}

pub(super) async fn set_weights(http: Http, Path(store): Path<String>, body: Bytes) -> Reply {
    let WeightBody { leader, region } = parse_json(&body, r#"{"leader": 1, "region": 2}"#)?;
    if ![leader, region]
        .iter()
        .all(|weight| (0.0..=WEIGHT_MAX).contains(weight))
    {
        return Err(invalid(format!("a weight is between 0 and {WEIGHT_MAX}")));
    }
    let [leaders, data] = [leader, region].map(|weight| (weight * WEIGHT_UNIT).round() as u64);
    tune(
        &http,
        vec![parse_id("store", &store)?],
        Change::Weights(Weights { leaders, data }),
    )
    .await?;
    done("The store's weights are updated.")
}

fn live_stores(overview: &Overview) -> impl Iterator<Item = &Store> {
    let stores = overview.stores.iter().map(|entry| &entry.store);
    stores.filter(|store| store.state() != StoreState::Tombstone)
}

/// Returns whether a type of limit covers added and removed replicas.
fn kinds(name: Option<&str>) -> Result<[bool; 2], Failure> {
    match name {
        None => Ok([true, true]),
        Some("add-peer") => Ok([true, false]),
        Some("remove-peer") => Ok([false, true]),
        Some(other) => Err(invalid(format!(
            "{other:?} is not a type of limit: use add-peer or remove-peer"
        ))),
    }
}

pub(super) async fn limits(http: Http, uri: Uri) -> Reply {
    kinds(Parameters::of(&uri).one::<String>("type")?.as_deref())?;
    let overview = http.dispatcher.handle.summary().await?;
    let limits = live_stores(&overview).map(|store| {
        let [add, remove] = overview
            .tuning
            .rates(StoreId(store.id))
            .map(|rate| rate.unwrap_or(UNLIMITED));
        (
            store.id.to_string(),
            json!({ "add-peer": add, "remove-peer": remove }),
        )
    });
    Ok(Json(Map::from_iter(limits).into()))
}

impl LimitBody {
    fn parse(body: &[u8]) -> Result<Self, Failure> {
        Ok(parse_json(body, r#"{"rate": 15, "type": "add-peer"}"#)?)
    }

    fn change(&self) -> Result<Change, Failure> {
        if self.rate < 1.0 || self.rate.fract() != 0.0 {
            return Err(invalid(format!(
                "a rate is a whole number of replicas per minute, or {UNLIMITED} for no limit"
            )));
        }
        let rate = if self.rate < UNLIMITED.into() {
            self.rate as u32
        } else {
            0
        };
        let [add, remove] = kinds(self.r#type.as_deref())?.map(|is_set| is_set.then_some(rate));
        Ok(Change::Rates(Rates { add, remove }))
    }
}

pub(super) async fn set_limit(http: Http, Path(store): Path<String>, body: Bytes) -> Reply {
    let body = LimitBody::parse(&body)?;
    if body.labels.is_some() {
        return Err(invalid(
            "labels select stores only for /pd/api/v1/stores/limit",
        ));
    }
    tune(&http, vec![parse_id("store", &store)?], body.change()?).await?;
    done("The store's limit is updated.")
}

pub(super) async fn set_limits(http: Http, body: Bytes) -> Reply {
    let body = LimitBody::parse(&body)?;
    let mut selected = Vec::new();
    if let Some(labels) = &body.labels {
        let overview = http.dispatcher.handle.summary().await?;
        let has_labels = |store: &&Store| {
            labels.iter().all(|(key, value)| {
                store
                    .labels
                    .iter()
                    .any(|own| (&own.key, &own.value) == (key, value))
            })
        };
        selected.extend(
            live_stores(&overview)
                .filter(has_labels)
                .map(|store| store.id),
        );
        if selected.is_empty() {
            return Err(invalid("no store has these labels: list the stores"));
        }
    }
    tune(&http, selected, body.change()?).await?;
    done("The stores' limits are updated.")
}
