//! `yadkv ctl access move`, for certificates that get another name.

use super::PATH;
use crate::commands::ctl::{pd_api, propagation};
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::table::Output;
use anyhow::bail;
use hyper::Method;
use serde::de::IgnoredAny;
use serde_json::json;
use yadkv_admin_api::access::{ChangeBody, Grant, GrantBody, Policy};

/// All grants are made before any is revoked, so an interrupted command locks nobody out and can be repeated.
pub(super) async fn run(pd: &Endpoints, from: &str, to: &[String]) -> CliResult<Output> {
    if to.iter().any(|name| name == from) {
        bail!("{from:?} cannot both give and get the grants: leave it out of the new names");
    }
    let policy: Policy = pd_api::get(pd, PATH).await?;
    let mut grants = Vec::from_iter(policy.grants.iter().filter(|grant| grant.principal == from));
    if grants.is_empty() {
        bail!("{from:?} has no grants: list them with `yadkv ctl access`");
    }
    // The caller may be one of these principals, and needs the admin role for every step. That role is also the
    // only one whose revocation can be refused.
    grants.sort_by_key(|grant| grant.role != "admin");
    for principal in to {
        for grant in &grants {
            send(pd, ChangeBody::Grant(body(grant, principal))).await?;
        }
    }
    for grant in &grants {
        send(pd, ChangeBody::Revoke(body(grant, from)))
            .await
            .context(format!(
                "the grants have been given to {}, but not taken from {from:?}",
                Vec::from_iter(to.iter().map(|name| format!("{name:?}"))).join(", ")
            ))?;
    }
    let unconfirmed = propagation::wait(pd).await?;
    let row = json!({ "from": from, "to": to, "grants": grants.len(), "unconfirmed": unconfirmed });
    let lines = to
        .iter()
        .map(|name| format!("{name:?} now has the grants that {from:?} had"));
    Ok(Output::both(vec![row], lines.collect()))
}

fn body(grant: &Grant, principal: &str) -> GrantBody {
    GrantBody {
        principal: principal.to_owned(),
        role: grant.role.clone(),
        keyspace: grant.keyspace.clone(),
        prefix: grant.prefix.clone(),
    }
}

async fn send(pd: &Endpoints, change: ChangeBody) -> CliResult {
    let _: IgnoredAny = pd_api::send(pd, Method::POST, PATH, &change).await?;
    Ok(())
}
