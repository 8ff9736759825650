//! Waits until the servers enforce a change of the access policy or of a keyspace.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::output::notice;
use std::time::{Duration, Instant};
use yadkv_admin_api::access::{ServerAccess, Servers};

/// The longest wait for servers that are slow or lack the change. They may be cut off from PD.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns each server's access status.
pub(super) async fn servers(pd: &Endpoints) -> CliResult<Vec<ServerAccess>> {
    let response: Servers = pd_api::get(pd, "/pd/api/v1/access/servers").await?;
    Ok(response.servers)
}

/// Describes a server that does not enforce the current policy.
pub(super) fn problem(server: &ServerAccess) -> Option<String> {
    let name = &server.name;
    match &server.error {
        Some(error) => Some(format!("{name} cannot be asked: {error}")),
        None if server.is_current == Some(false) => {
            Some(format!("{name} still has an earlier policy"))
        }
        None => None,
    }
}

/// Waits for the servers that are running, and returns the names of all that have not confirmed the change.
pub(super) async fn wait(pd: &Endpoints) -> CliResult<Vec<String>> {
    let deadline = Instant::now() + WAIT_MAX;
    let mut servers = servers(pd).await?;
    while Instant::now() < deadline
        && servers
            .iter()
            .any(|server| server.is_current == Some(false))
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        servers = self::servers(pd).await?;
    }
    let mut missing = Vec::new();
    for (server, problem) in servers
        .iter()
        .filter_map(|server| Some((server, problem(server)?)))
    {
        notice!("yadkv: {problem}; it gets the change once it reaches PD");
        missing.push(server.name.clone());
    }
    Ok(missing)
}
