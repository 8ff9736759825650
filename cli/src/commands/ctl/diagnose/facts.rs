//! Collects the [`Facts`] from PD and from each server.

use crate::commands::ctl::cluster_facts;
use crate::commands::ctl::servers::{self, Server};
use crate::connection::{Endpoints, http};
use crate::error::{CliResult, Context};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde::de::DeserializeOwned;
use std::time::Duration;
use yadkv_admin_client::survey;
use yadkv_doctor::facts::Facts;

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
    let cluster = cluster_facts::collect(pd)
        .await
        .map_err(|error| error.to_string());
    all.extend(
        cluster
            .iter()
            .flat_map(|cluster| servers::of_stores(&cluster.stores)),
    );
    let servers = stream::iter(&all)
        .map(|server| survey::ask(&pd.tls, server, TIMEOUT))
        .buffered(CONCURRENCY)
        .collect()
        .await;
    Ok(Collected {
        facts: Facts { cluster, servers },
        servers: all,
    })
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
