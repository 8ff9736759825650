//! The `scheduler` commands. The three balancers are added and removed through their `schedule.balance_*`
//! settings, and evict-leader-scheduler exists while it has a store.

use super::config::Configurer;
use super::reply::{Failure, Reply, done, invalid, not_found, tune};
use crate::http::forward::parse_json;
use crate::http::parameters::Parameters;
use crate::http::stores::format_time;
use crate::http::{Http, parse_id};
use axum::extract::Path;
use axum::http::Uri;
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, json};
use std::time::Duration;
use yadkv_placement_core::Overview;
use yadkv_proto::placementpb::tune::Change;
use yadkv_proto::placementpb::{PauseSchedulers, Scheduler};

const EVICT: &str = "evict-leader-scheduler";
/// Each scheduler's name, and the setting that turns it on.
const SCHEDULERS: [(Scheduler, &str, Option<&str>); 4] = [
    (
        Scheduler::BalanceLoad,
        "balance-hot-region-scheduler",
        Some("balance_load"),
    ),
    (
        Scheduler::BalanceLeaders,
        "balance-leader-scheduler",
        Some("balance_leaders"),
    ),
    (
        Scheduler::BalanceData,
        "balance-region-scheduler",
        Some("balance_data"),
    ),
    (Scheduler::EvictLeaders, EVICT, None),
];
/// A longer pause is a removal.
const PAUSE_SECONDS_MAX: u64 = 365 * 24 * 3600;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddBody {
    name: Option<String>,
    store_id: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PauseBody {
    delay: u64,
}

pub(super) fn routes() -> Router<Http> {
    Router::new()
        .route("/pd/api/v1/schedulers", get(list).post(add))
        .route("/pd/api/v1/schedulers/{name}", post(pause).delete(remove))
        .route(
            "/pd/api/v1/scheduler-config/evict-leader-scheduler/list",
            get(evictions),
        )
        .route(
            "/pd/api/v1/scheduler-config/evict-leader-scheduler/config",
            post(add_eviction),
        )
        .route(
            "/pd/api/v1/scheduler-config/evict-leader-scheduler/delete/{store}",
            delete(remove_eviction),
        )
}

fn find(name: &str) -> Result<(Scheduler, Option<&'static str>), Failure> {
    let found = SCHEDULERS.iter().find(|(_, own, _)| *own == name);
    found
        .map(|(scheduler, _, setting)| (*scheduler, *setting))
        .ok_or_else(|| {
            not_found(format!(
                "scheduler {name:?} is not supported: use {}",
                SCHEDULERS.map(|one| one.1).join(", ")
            ))
        })
}

fn exists(overview: &Overview, scheduler: Scheduler) -> bool {
    scheduler != Scheduler::EvictLeaders || overview.tuning.evicted_stores().next().is_some()
}

pub(in crate::http) fn paused_schedulers(overview: &Overview) -> Vec<String> {
    let is_paused = |scheduler| {
        exists(overview, scheduler) && overview.tuning.pause(scheduler, overview.wall_ms).is_some()
    };
    let paused = SCHEDULERS
        .iter()
        .filter(|(scheduler, ..)| is_paused(*scheduler));
    paused.map(|(_, name, _)| (*name).to_owned()).collect()
}

fn no_evictions() -> Failure {
    not_found(format!("scheduler not found: no store is in {EVICT}"))
}

async fn list(http: Http, uri: Uri) -> Reply {
    let parameters = Parameters::of(&uri);
    let status = parameters.one::<String>("status")?;
    let with_times = parameters.flag("timestamp")?;
    let overview = http.dispatcher.handle.summary().await?;
    let settings = http.settings.watch().borrow().online().schedule;
    let mut shown = Vec::new();
    for (scheduler, name, _) in SCHEDULERS
        .into_iter()
        .filter(|one| exists(&overview, one.0))
    {
        let is_on = settings.enables(scheduler);
        let pause = overview.tuning.pause(scheduler, overview.wall_ms);
        let time = |ms| format_time(Duration::from_millis(ms));
        shown.extend(match status.as_deref() {
            None if !with_times => is_on.then(|| json!(name)),
            Some("disabled") if !with_times => (!is_on).then(|| json!(name)),
            Some("paused") if !with_times => pause.map(|_| json!(name)),
            Some("paused") => {
                pause.map(|pause| json!({ "name": name, "paused_at": time(pause.since_ms), "resume_at": time(pause.until_ms) }))
            }
            _ => return Err(invalid("the status is paused or disabled, and only paused has timestamps")),
        });
    }
    Ok(Json(shown.into()))
}

fn parse_add(body: &[u8]) -> Result<AddBody, Failure> {
    Ok(parse_json(
        body,
        r#"{"name": "evict-leader-scheduler", "store_id": 1}"#,
    )?)
}

async fn add(http: Http, configurer: Configurer, body: Bytes) -> Reply {
    let AddBody { name, store_id } = parse_add(&body)?;
    match (find(&name.unwrap_or_default())?.1, store_id) {
        (Some(setting), None) => configurer.change(vec![(setting, true.into())]).await?,
        (None, Some(store)) => tune(&http, vec![store], Change::EvictLeaders(true)).await?,
        _ => {
            return Err(invalid(format!(
                "{EVICT} needs a store_id, and the other schedulers take none"
            )));
        }
    }
    done("The scheduler is created.")
}

async fn remove(http: Http, configurer: Configurer, Path(name): Path<String>) -> Reply {
    if let Some(store) = name
        .strip_prefix(EVICT)
        .and_then(|rest| rest.strip_prefix('-'))
    {
        return remove_eviction(http, Path(store.to_owned())).await;
    }
    match find(&name)?.1 {
        Some(setting) => configurer.change(vec![(setting, false.into())]).await?,
        None => {
            tune(
                &http,
                evicted_stores(&http).await?,
                Change::EvictLeaders(false),
            )
            .await?
        }
    }
    done("The scheduler is removed.")
}

async fn pause(http: Http, Path(name): Path<String>, body: Bytes) -> Reply {
    let PauseBody { delay } = parse_json(&body, r#"{"delay": 60}"#)?;
    if delay > PAUSE_SECONDS_MAX {
        return Err(invalid(format!(
            "a pause has at most {PAUSE_SECONDS_MAX} seconds: remove the scheduler instead"
        )));
    }
    let mut schedulers = match name.as_str() {
        "all" => SCHEDULERS.map(|one| one.0).to_vec(),
        _ => vec![find(&name)?.0],
    };
    let overview = http.dispatcher.handle.summary().await?;
    schedulers.retain(|scheduler| exists(&overview, *scheduler));
    if schedulers.is_empty() {
        return Err(no_evictions());
    }
    let pause = PauseSchedulers {
        schedulers: schedulers.into_iter().map(i32::from).collect(),
        seconds: delay,
    };
    tune(&http, Vec::new(), Change::Pause(pause)).await?;
    done(if delay > 0 {
        "The scheduler is paused."
    } else {
        "The scheduler is resumed."
    })
}

async fn evicted_stores(http: &Http) -> Result<Vec<u64>, Failure> {
    let stores = Vec::from_iter(
        http.dispatcher
            .handle
            .summary()
            .await?
            .tuning
            .evicted_stores(),
    );
    (!stores.is_empty())
        .then_some(stores)
        .ok_or_else(no_evictions)
}

async fn evictions(http: Http) -> Reply {
    let all_keys = |id: u64| (id.to_string(), json!([{ "start-key": "", "end-key": "" }]));
    let stores = Map::from_iter(evicted_stores(&http).await?.into_iter().map(all_keys));
    Ok(Json(json!({ "store-id-ranges": stores })))
}

async fn add_eviction(http: Http, body: Bytes) -> Reply {
    let AddBody { name, store_id } = parse_add(&body)?;
    let store = store_id.filter(|_| name.is_none_or(|name| name == EVICT));
    let store = store.ok_or_else(|| invalid(format!("{EVICT} needs a store_id")))?;
    tune(&http, vec![store], Change::EvictLeaders(true)).await?;
    done("The store's leaders are being evicted.")
}

async fn remove_eviction(http: Http, Path(store): Path<String>) -> Reply {
    let store = parse_id("store", &store)?;
    if !evicted_stores(&http).await?.contains(&store) {
        return Err(not_found(format!(
            "scheduler not found: store {store} is not in {EVICT}"
        )));
    }
    tune(&http, vec![store], Change::EvictLeaders(false)).await?;
    done("The store may have leaders again.")
}
