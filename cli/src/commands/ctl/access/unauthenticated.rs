//! Finds the admin grants and the tokens that anyone on the network could have made, before the cluster had TLS.

use super::PATH;
use crate::commands::ctl::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::date_time;
use yadkv_admin_api::access::{Arguments, Change, Log, Policy};

pub(super) async fn warnings(pd: &Endpoints, policy: &Policy) -> CliResult<Vec<String>> {
    let log: Log = pd_api::get(pd, &format!("{PATH}/log")).await?;
    let mut warnings = Vec::new();
    for grant in policy.grants.iter().filter(|grant| grant.role == "admin") {
        let name = &grant.principal;
        let origin = doubtful_origin(&log, |change| match &change.arguments {
            Arguments::Grant(made) => {
                change.action == "grant" && made.principal == *name && made.role == "admin"
            }
            _ => false,
        });
        warnings.extend(origin.map(|origin| {
            format!("{name:?} got the admin role {origin}: revoke it, or grant it again if it is intended")
        }));
    }
    for token in &policy.tokens {
        let name = &token.principal;
        let origin = doubtful_origin(&log, |change| match &change.arguments {
            Arguments::Token(made) => {
                made.principal == *name && made.expires_at == token.expires_at
            }
            _ => false,
        });
        warnings.extend(origin.map(|origin| {
            format!(
                "{name:?} got a token {origin}: revoke it with `yadkv ctl access token --revoke`"
            )
        }));
    }
    Ok(warnings)
}

/// Describes the last change of a kind, unless its author has shown a certificate.
fn doubtful_origin(log: &Log, is_wanted: impl Fn(&Change) -> bool) -> Option<String> {
    match log.changes.iter().rfind(|change| is_wanted(change)) {
        None => Some("before the oldest entry of the log".into()),
        Some(change) if change.author.is_empty() => Some(format!(
            "on {} from a caller without a certificate",
            date_time(change.at)
        )),
        Some(_) => None,
    }
}
