//! `config show` and `config set`, which translate between the settings of TiKV's PD and `schedule.*`.

use super::reply::{Failure, Reply, done, invalid};
use crate::http::Http;
use crate::http::compat::time;
use crate::http::forward::{parse_json, text_error};
use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use bytes::Bytes;
use serde_json::{Map, Value, json};
use std::convert::Infallible;
use yadkv_admin_api::member::Replication;
use yadkv_placement_core::ScheduleConfig;
use yadkv_proto::release;
use yadkv_settings::live::ChangeError;
use yadkv_settings::parse::Assignment;

/// Stands for no limit on the operators of the whole cluster. yadkv limits only those of each store.
const UNLIMITED: u64 = 2048;

/// The right to change settings, which is as restricted here as on `/config`. A handler that uses it must not
/// need the leader, because a forwarded request no longer has its client's address.
pub(super) struct Configurer {
    http: Http,
    allowed: Result<(), String>,
}

impl FromRequestParts<Http> for Configurer {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, http: &Http) -> Result<Self, Infallible> {
        let allowed = http
            .local_only
            .authorize(&Request::from_parts(parts.clone(), Body::empty()));
        Ok(Self {
            http: http.clone(),
            allowed,
        })
    }
}

impl Configurer {
    /// Changes settings of the section `schedule`, all or none.
    pub(super) async fn change(self, settings: Vec<(&str, toml::Value)>) -> Result<(), Failure> {
        self.allowed
            .map_err(|reason| text_error(StatusCode::FORBIDDEN, reason.trim_end()))?;
        let assign = |(name, value)| Assignment {
            name: format!("schedule.{name}"),
            value,
        };
        let wanted = Vec::from_iter(settings.into_iter().map(assign));
        let live = self.http.settings;
        // A separate task completes the change even if the client disconnects.
        let changed = tokio::spawn(async move { live.change(&wanted).await }).await;
        match changed.unwrap_or_else(|error| Err(ChangeError::Busy(error.to_string()))) {
            Ok(_) => Ok(()),
            Err(ChangeError::Busy(reason)) => {
                Err(text_error(StatusCode::SERVICE_UNAVAILABLE, &reason).into())
            }
            Err(error) => Err(invalid(error.to_string())),
        }
    }
}

/// Returns the leader's settings.
async fn current(http: &Http) -> Result<ScheduleConfig, Failure> {
    http.dispatcher.handle.summary().await?;
    Ok(http.settings.watch().borrow().schedule.clone())
}

pub(super) async fn show(http: Http) -> Reply {
    let current = current(&http).await?;
    Ok(Json(json!({
        "cluster-version": release::TIKV,
        "replication": replication(&current),
        "schedule": schedule(&current),
    })))
}

pub(super) async fn show_schedule(http: Http) -> Reply {
    Ok(Json(schedule(&current(&http).await?)))
}

pub(super) async fn show_replication(http: Http) -> Reply {
    Ok(Json(replication(&current(&http).await?)))
}

fn replication(settings: &ScheduleConfig) -> Value {
    json!(Replication {
        max_replicas: settings.replicas,
        location_labels: settings.levels.join(","),
        enable_placement_rules: "true".into(),
    })
}

fn schedule(settings: &ScheduleConfig) -> Value {
    let limit = |is_on: bool| u64::from(is_on) * UNLIMITED;
    json!({
        "max-store-down-time": time(settings.store_dead_time),
        "max-snapshot-count": settings.snapshots_per_store_max,
        "split-merge-interval": time(settings.merge_pause),
        "leader-schedule-limit": limit(settings.balance_leaders),
        "region-schedule-limit": limit(settings.balance_data),
        "hot-region-schedule-limit": limit(settings.balance_load),
        "merge-schedule-limit": limit(settings.merge_regions),
        "replica-schedule-limit": limit(settings.check_replicas),
        "enable-make-up-replica": settings.check_replicas,
        "enable-replace-offline-replica": settings.check_replicas,
        "enable-remove-extra-replica": settings.check_replicas,
    })
}

pub(super) async fn set(configurer: Configurer, body: Bytes) -> Reply {
    let given: Map<String, Value> = parse_json(&body, r#"{"max-replicas": 5}"#)?;
    let mut settings = Vec::new();
    for (name, value) in &given {
        settings.extend(translate(name, value).map_err(invalid)?);
    }
    configurer.change(settings).await?;
    done("The config is updated.")
}

/// Returns the setting with the same effect, or `None` if the value is the only one that yadkv has.
fn translate(name: &str, value: &Value) -> Result<Option<(&'static str, toml::Value)>, String> {
    let wrong = |allowed: &str| format!("{name} = {value} is not supported: use {allowed}");
    // pd-ctl sends every number as a float.
    let count = value
        .as_f64()
        .filter(|count| count.fract() == 0.0 && *count >= 0.0)
        .map(|count| count as i64);
    let number = || {
        count
            .map(toml::Value::from)
            .ok_or_else(|| wrong("a whole number"))
    };
    let text = || value.as_str().ok_or_else(|| wrong("a string"));
    let switch = || match count {
        Some(count) if count == 0 || count as u64 >= UNLIMITED => Ok((count > 0).into()),
        _ => Err(wrong(&format!(
            "0 to stop it or {UNLIMITED} to start it, because only the operators of each store are limited"
        ))),
    };
    let short = name
        .strip_prefix("schedule.")
        .or(name.strip_prefix("replication."));
    Ok(Some(match short.unwrap_or(name) {
        "max-replicas" => ("replicas", number()?),
        "location-labels" => (
            "levels",
            Vec::from_iter(text()?.split(',').map(str::trim)).into(),
        ),
        "max-store-down-time" => ("store_dead_time", text()?.into()),
        "max-snapshot-count" => ("snapshots_per_store_max", number()?),
        "split-merge-interval" => ("merge_pause", text()?.into()),
        "leader-schedule-limit" => ("balance_leaders", switch()?),
        "region-schedule-limit" => ("balance_data", switch()?),
        "hot-region-schedule-limit" => ("balance_load", switch()?),
        "merge-schedule-limit" => ("merge_regions", switch()?),
        "replica-schedule-limit" => ("check_replicas", switch()?),
        "enable-placement-rules" if value == "true" => return Ok(None),
        "enable-placement-rules" => return Err(wrong("\"true\", and remove the rules instead")),
        _ => {
            return Err(format!(
                "setting {name:?} is not supported: `yadkv ctl config show` lists what can change"
            ));
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_translated_or_refused() {
        let set = |name, value: toml::Value| Ok(Some((name, value)));
        for (name, value, expected) in [
            ("max-replicas", json!(5.0), set("replicas", 5.into())),
            (
                "replication.location-labels",
                json!("dc, host"),
                set("levels", vec!["dc", "host"].into()),
            ),
            (
                "schedule.leader-schedule-limit",
                json!(0),
                set("balance_leaders", false.into()),
            ),
            (
                "merge-schedule-limit",
                json!(2048),
                set("merge_regions", true.into()),
            ),
            ("enable-placement-rules", json!("true"), Ok(None)),
            ("enable-placement-rules", json!("false"), Err(())),
            ("leader-schedule-limit", json!(4), Err(())),
            ("max-replicas", json!(2.5), Err(())),
            ("max-store-down-time", json!(30), Err(())),
            ("low-space-ratio", json!(0.8), Err(())),
        ] {
            assert_eq!(
                translate(name, &value).map_err(drop),
                expected,
                "{name} {value}"
            );
        }
    }
}
