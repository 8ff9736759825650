//! Collects the [`Facts`] from PD and from each server.

use crate::commands::ctl::pd_api;
use crate::commands::ctl::servers::{self, Kind, Server};
use crate::connection::{Endpoints, http};
use crate::error::{CliResult, Context};
use bytes::Bytes;
use futures::{StreamExt, stream};
use hyper::StatusCode;
use serde::de::DeserializeOwned;
use std::time::{Duration, SystemTime};
use yadkv_admin_api::front::Fronts;
use yadkv_admin_api::server::{Problems, System};
use yadkv_doctor::facts::{ClusterFacts, Facts, FailedRequest, ServerFacts};

/// The timeout of a request to one server.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of servers that are asked at a time.
pub(super) const CONCURRENCY: usize = 32;

pub(super) struct Collected {
    pub(super) facts: Facts,
    /// The servers that were asked, in the order of their facts.
    pub(super) servers: Vec<Server>,
}

/// Fails only if no PD member responds.
pub(super) async fn collect(pd: &Endpoints) -> CliResult<Collected> {
    let mut all = servers::members(pd).await?;
    let cluster = cluster(pd).await.map_err(|error| error.to_string());
    all.extend(
        cluster
            .iter()
            .flat_map(|cluster| servers::of_stores(&cluster.stores)),
    );
    let servers = stream::iter(&all)
        .map(|server| ask(pd, server))
        .buffered(CONCURRENCY)
        .collect()
        .await;
    Ok(Collected {
        facts: Facts { cluster, servers },
        servers: all,
    })
}

async fn cluster(pd: &Endpoints) -> CliResult<ClusterFacts> {
    let stores = pd_api::stores(pd).await?;
    let regions = pd_api::regions(pd).await?;
    let replicas = pd_api::replicas(pd).await?;
    let mut failed = Vec::new();
    let fronts: Option<Fronts> = ask_leader(pd, "/pd/api/v1/fronts", &mut failed).await;
    let paused = ask_leader(pd, "/pd/api/v1/schedulers?status=paused", &mut failed).await;
    Ok(ClusterFacts {
        stores,
        regions,
        replicas,
        balance: ask_leader(pd, "/pd/api/v1/balance", &mut failed).await,
        gc: ask_leader(pd, "/pd/api/v1/gc", &mut failed).await,
        backup: ask_leader(pd, "/pd/api/v1/backup", &mut failed).await,
        fronts: fronts.map_or(Vec::new(), |listed| listed.fronts),
        paused: paused.unwrap_or_default(),
        failed,
    })
}

async fn ask_leader<T: DeserializeOwned>(
    pd: &Endpoints,
    path: &'static str,
    failed: &mut Vec<FailedRequest>,
) -> Option<T> {
    record_failure(path, pd_api::get(pd, path).await, failed)
}

/// Returns a response, or adds its request to `failed`.
fn record_failure<T>(
    path: &'static str,
    response: CliResult<T>,
    failed: &mut Vec<FailedRequest>,
) -> Option<T> {
    match response {
        Ok(response) => Some(response),
        Err(error) => {
            let reason = error.to_string();
            failed.push(FailedRequest { path, reason });
            None
        }
    }
}

pub(super) async fn fetch(pd: &Endpoints, server: &Server, path: &str) -> CliResult<Bytes> {
    http::fetch(
        &pd.at(&server.address.clone().map_err(anyhow::Error::msg)?),
        path,
        TIMEOUT,
    )
    .await
}

pub(super) async fn fetch_json<T: DeserializeOwned>(
    pd: &Endpoints,
    server: &Server,
    path: &str,
) -> CliResult<T> {
    serde_json::from_slice(&fetch(pd, server, path).await?).context(path)
}

async fn fetch_with_status(
    pd: &Endpoints,
    server: &Server,
    path: &str,
) -> CliResult<(StatusCode, Bytes)> {
    http::fetch_with_status(
        &pd.at(&server.address.clone().map_err(anyhow::Error::msg)?),
        path,
        TIMEOUT,
    )
    .await
}

async fn ask(pd: &Endpoints, server: &Server) -> ServerFacts {
    let now_ms = || {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |time| time.as_millis() as i64)
    };
    let before = now_ms();
    let response = fetch_with_status(pd, server, "/system").await;
    let after = now_ms();
    let mut unready = None;
    let system = match response {
        Ok((StatusCode::OK, body)) => {
            serde_json::from_slice::<System>(&body).map_err(|error| error.to_string())
        }
        Ok((StatusCode::NOT_FOUND, _)) => Err("it does not serve /system".into()),
        Ok((StatusCode::SERVICE_UNAVAILABLE, body)) => {
            Err(unready.insert(http::text(&body)).clone())
        }
        Ok((_, body)) => Err(http::text(&body)),
        Err(error) => Err(error.to_string()),
    };
    let wall_ms = system
        .as_ref()
        .ok()
        .and_then(|system| i64::try_from(system.wall_ms).ok());
    let clock = wall_ms.map(|wall_ms| {
        (
            wall_ms.saturating_sub(after),
            wall_ms.saturating_sub(before),
        )
    });
    let mut certificates = None;
    let mut problems = Problems::default();
    let mut failed = Vec::new();
    // A server that is down is reported as such, and would only cost another timeout.
    if system.is_ok() {
        let response = fetch_json(pd, server, "/certificates").await;
        certificates = record_failure("/certificates", response, &mut failed);
        let response = fetch_json(pd, server, "/problems").await;
        problems = record_failure("/problems", response, &mut failed).unwrap_or_default();
        if let Ok((StatusCode::SERVICE_UNAVAILABLE, body)) =
            fetch_with_status(pd, server, "/ready").await
        {
            unready = Some(http::text(&body));
        }
    }
    ServerFacts {
        certificates,
        name: server.name(),
        is_store: server.kind == Kind::Store,
        system,
        unready,
        problems,
        clock,
        failed,
    }
}
