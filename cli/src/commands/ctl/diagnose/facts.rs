//! Collects what PD and each server report. A part that is unavailable is recorded as such, because a broken
//! cluster is when these commands are used.

use crate::commands::ctl::pd_api::{self, items};
use crate::commands::ctl::servers::{self, Kind, Server};
use crate::connection::{Endpoints, http};
use crate::error::{CliError, CliResult, Context};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::Value;
use std::time::{Duration, SystemTime};

/// The timeout of a request to one server.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of servers that are asked at a time.
pub(super) const CONCURRENCY: usize = 32;

pub(super) struct Facts {
    pub(super) cluster: Result<ClusterFacts, String>,
    pub(super) servers: Vec<ServerFacts>,
}

/// The responses of PD's leader. Those that an earlier release lacks are null.
#[derive(Default)]
pub(super) struct ClusterFacts {
    pub(super) stores: Vec<Value>,
    pub(super) regions: Vec<Value>,
    pub(super) replicas: u64,
    pub(super) balance: Value,
    pub(super) gc: Value,
    pub(super) backup: Value,
    /// The names of the paused schedulers.
    pub(super) paused: Vec<Value>,
}

pub(super) struct ServerFacts {
    pub(super) server: Server,
    /// Its `/system`, which is null if it responds but runs an earlier release.
    pub(super) system: Result<Value, String>,
    /// The least and the most by which its clock can be ahead of this machine's, in milliseconds.
    pub(super) clock: Option<(i64, i64)>,
}

impl ServerFacts {
    pub(super) fn is_store(&self) -> bool {
        self.server.kind == Kind::Store
    }
}

/// Fails only if no PD member responds.
pub(super) async fn collect(pd: &Endpoints) -> CliResult<Facts> {
    let mut all = servers::members(pd).await?;
    let cluster = cluster(pd).await.map_err(|error| error.0);
    all.extend(
        cluster
            .iter()
            .flat_map(|cluster| servers::of_stores(&cluster.stores)),
    );
    let servers = stream::iter(all)
        .map(|server| ask(pd, server))
        .buffered(CONCURRENCY)
        .collect()
        .await;
    Ok(Facts { cluster, servers })
}

async fn cluster(pd: &Endpoints) -> CliResult<ClusterFacts> {
    let optional = async |path: &str| {
        pd_api::get(pd, &format!("/pd/api/v1/{path}"))
            .await
            .unwrap_or_default()
    };
    Ok(ClusterFacts {
        stores: pd_api::stores(pd).await?,
        regions: pd_api::regions(pd).await?,
        replicas: pd_api::replicas(pd).await?,
        balance: optional("balance").await,
        gc: optional("gc").await,
        backup: optional("backup").await,
        paused: items(&mut optional("schedulers?status=paused").await),
    })
}

pub(super) async fn fetch(pd: &Endpoints, server: &Server, path: &str) -> CliResult<Bytes> {
    http::fetch(
        &pd.at(&server.address.clone().map_err(CliError)?),
        path,
        TIMEOUT,
    )
    .await
}

pub(super) async fn fetch_json(pd: &Endpoints, server: &Server, path: &str) -> CliResult<Value> {
    serde_json::from_slice(&fetch(pd, server, path).await?).context(path)
}

async fn ask(pd: &Endpoints, server: Server) -> ServerFacts {
    let now_ms = || {
        SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |time| time.as_millis() as i64)
    };
    let (before, system, after) = (now_ms(), fetch_json(pd, &server, "/system").await, now_ms());
    let system = match system {
        Ok(system) => Ok(system),
        Err(_) => fetch(pd, &server, "/live")
            .await
            .map(|_| Value::Null)
            .map_err(|error| error.0),
    };
    let wall_ms = system
        .as_ref()
        .ok()
        .and_then(|system| system["wall_ms"].as_i64());
    let clock = wall_ms.map(|wall_ms| {
        (
            wall_ms.saturating_sub(after),
            wall_ms.saturating_sub(before),
        )
    });
    ServerFacts {
        server,
        system,
        clock,
    }
}
