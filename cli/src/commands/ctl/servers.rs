//! Lists a cluster's servers, for commands that address individual processes.
//!
//! PD members come first and stores second, each sorted by id. Tombstone stores are omitted.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use anyhow::anyhow;
use clap::Args;
use yadkv_admin_api::member::Member;
pub(super) use yadkv_admin_client::survey::{Kind, Server, of_stores};
use yadkv_util::host_and_port;

/// Flags that select one server.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(super) struct ServerSelector {
    /// Select only this store.
    #[arg(long, value_name = "ID")]
    pub(super) store: Option<u64>,
    /// Select only this PD member, by its id in `ctl member`.
    #[arg(long, value_name = "ID", conflicts_with = "store")]
    pub(super) member: Option<u64>,
}

impl ServerSelector {
    /// Returns the selected server, or `None` for all servers.
    pub(super) fn only(&self) -> Option<(Kind, u64)> {
        let store = self.store.map(|id| (Kind::Store, id));
        store.or(self.member.map(|id| (Kind::Member, id)))
    }
}

/// Returns the servers that match the selector.
pub(super) async fn servers(pd: &Endpoints, selector: &ServerSelector) -> CliResult<Vec<Server>> {
    let mut all = members(pd).await?;
    all.extend(stores(pd).await?);
    let Some(only) = selector.only() else {
        return Ok(all);
    };
    all.retain(|server| (server.kind, server.id) == only);
    if all.is_empty() {
        let (what, list) = match only.0 {
            Kind::Member => ("PD member", "member"),
            Kind::Store => ("store", "store"),
        };
        Err(anyhow!(
            "there is no {what} {}: `yadkv ctl {list}` lists them",
            only.1
        ))
    } else {
        Ok(all)
    }
}

pub(super) fn of_member(member: &Member) -> Server {
    Server {
        kind: Kind::Member,
        id: member.member_id,
        address: match member.client_url() {
            Some(url) => Ok(host_and_port(url).to_owned()),
            None => Err("its address is not known".into()),
        },
    }
}

pub(super) async fn members(pd: &Endpoints) -> CliResult<Vec<Server>> {
    let response = pd_api::members(pd).await?;
    let mut members: Vec<_> = response.members.iter().map(of_member).collect();
    members.sort_by_key(|server| server.id);
    Ok(members)
}

pub(super) async fn stores(pd: &Endpoints) -> CliResult<Vec<Server>> {
    Ok(of_stores(&pd_api::stores(pd).await?))
}
