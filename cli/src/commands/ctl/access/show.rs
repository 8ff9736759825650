//! The `yadkv ctl access` commands that change nothing.

use super::PATH;
use crate::commands::ctl::{pd_api, propagation};
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::table::{Output, columns, date_time, line, text};
use crate::text::{escape, show, unescape};
use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::path::PathBuf;
use yadkv_tls::identity_in;

#[derive(Args, Debug)]
pub(in crate::commands::ctl) struct ExplainArgs {
    /// Specify the principal.
    #[arg(required_unless_present = "certificate")]
    principal: Option<String>,
    /// Take the principal from this PEM file, and check whether the certificate is revoked.
    #[arg(long, value_name = "FILE", conflicts_with = "principal")]
    certificate: Option<PathBuf>,
    /// Check access to this keyspace, instead of the API V1 key space.
    #[arg(long, value_name = "NAME")]
    keyspace: Option<String>,
    /// Check access to this key, instead of all keys.
    #[arg(long)]
    key: Option<String>,
}

/// Returns a name from a certificate without its control characters.
fn name(value: &Value) -> String {
    show(value.as_str().unwrap_or_default().as_bytes())
}

/// Converts the hexadecimal prefix of a grant to escaped text.
pub(super) fn with_readable_prefix(mut grant: Value) -> Value {
    if let Some(Ok(prefix)) = grant["prefix"].as_str().map(hex::decode) {
        grant["prefix"] = escape(&prefix).into();
    }
    grant
}

/// Returns the keys of a grant, or `None` if its role has none.
fn keys(grant: &Value) -> Option<String> {
    let space = grant["keyspace"]
        .as_str()
        .map_or("the API V1 key space".into(), |name| {
            format!("keyspace {name}")
        });
    Some(match grant["prefix"].as_str()? {
        "" => space,
        prefix => format!("the prefix {prefix} in {space}"),
    })
}

pub(super) fn role(grant: &Value) -> String {
    let keys = keys(grant)
        .map(|keys| format!(" on {keys}"))
        .unwrap_or_default();
    format!("the {} role{keys}", text(&grant["role"]))
}

pub(super) fn mode(policy: &Value) -> String {
    match (policy["mode"].as_str(), &policy["reverts_at"]) {
        (Some("off"), _) => "mode off: every client may do everything".into(),
        (Some("audit"), _) => "mode audit: every client may do everything, and `yadkv ctl access refusals` lists what enforcement would refuse".into(),
        (_, Value::Null) => "mode enforce".into(),
        (_, at) => format!("mode enforce until {}: check the clients, and then run `yadkv ctl access confirm`", date_time(at)),
    }
}

fn take_grants(response: &mut Value) -> Vec<Value> {
    pd_api::items(&mut response["grants"])
        .into_iter()
        .map(with_readable_prefix)
        .collect()
}

pub(super) async fn policy(pd: &Endpoints) -> CliResult<Output> {
    let mut policy = pd_api::get(pd, PATH).await?;
    let (grants, mut lines) = (take_grants(&mut policy), vec![mode(&policy)]);
    let row = |grant: &Value| {
        vec![
            name(&grant["principal"]),
            text(&grant["role"]),
            keys(grant).unwrap_or_default(),
        ]
    };
    if !grants.is_empty() {
        lines.extend(columns(
            &["PRINCIPAL", "ROLE", "KEYS"],
            &Vec::from_iter(grants.iter().map(row)),
        ));
    }
    for token in policy["tokens"].as_array().into_iter().flatten() {
        lines.push(format!(
            "{} has a token until {}",
            name(&token["principal"]),
            date_time(&token["expires_at"])
        ));
    }
    for fingerprint in policy["revoked_certificates"]
        .as_array()
        .into_iter()
        .flatten()
    {
        lines.push(format!("certificate {} is revoked", text(fingerprint)));
    }
    let servers = propagation::servers(pd).await?;
    let open = servers
        .iter()
        .filter(|server| server["has_node_names"] == false && policy["mode"] != "off");
    let open = open.map(|server| {
        format!(
            "{} has no tls.node_names, and ignores the policy",
            text(&server["name"])
        )
    });
    let warnings = Vec::from_iter(open.chain(servers.iter().filter_map(propagation::problem)));
    lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
    (policy["grants"], policy["warnings"]) = (grants.into(), warnings.into());
    Ok(Output::both(vec![policy], lines))
}

/// Returns the refusals of all servers, newest first.
async fn all_refusals(pd: &Endpoints) -> CliResult<Vec<Value>> {
    let mut rows = Vec::new();
    for mut server in propagation::servers(pd).await? {
        if let Some(problem) = propagation::problem(&server) {
            eprintln!("yadkv: {problem}");
        }
        for mut refusal in pd_api::items(&mut server["refusals"]) {
            refusal["server"] = server["name"].clone();
            rows.push(refusal);
        }
    }
    rows.sort_by_key(|row| std::cmp::Reverse(row["last_at"].as_u64()));
    Ok(rows)
}

fn refusal_table(refusals: &[Value]) -> Vec<String> {
    let row = |one: &Value| {
        let result = if one["enforced"] == true {
            "refused"
        } else {
            "allowed"
        };
        vec![
            date_time(&one["last_at"]),
            name(&one["principal"]),
            text(&one["action"]),
            text(&one["server"]),
            text(&one["count"]),
            result.into(),
            text(&one["reason"]),
        ]
    };
    match refusals {
        [] => vec!["no request has been refused since the servers started".into()],
        _ => columns(
            &[
                "LAST",
                "PRINCIPAL",
                "CALL",
                "SERVER",
                "COUNT",
                "RESULT",
                "REASON",
            ],
            &Vec::from_iter(refusals.iter().map(row)),
        ),
    }
}

pub(super) async fn refusals(pd: &Endpoints) -> CliResult<Output> {
    let rows = all_refusals(pd).await?;
    let lines = refusal_table(&rows);
    Ok(Output::both(rows, lines))
}

/// Returns the principal, and PD's explanation for it.
async fn ask(pd: &Endpoints, args: &ExplainArgs) -> CliResult<(String, Value)> {
    let identity = args
        .certificate
        .as_deref()
        .map(identity_in)
        .transpose()
        .context("certificate")?
        .unwrap_or_default();
    let principal = args.principal.clone().unwrap_or(identity.name.to_string());
    let key = args
        .key
        .as_deref()
        .map(unescape)
        .transpose()?
        .map(hex::encode);
    let parameters = [
        ("principal", Some(&principal)),
        ("keyspace", args.keyspace.as_ref()),
        ("key", key.as_ref()),
    ];
    let encode = |(name, value): (&str, Option<&String>)| {
        Some(format!(
            "&{name}={}",
            utf8_percent_encode(value?, NON_ALPHANUMERIC)
        ))
    };
    let query = String::from_iter(parameters.into_iter().filter_map(encode));
    let row = pd_api::get(
        pd,
        &format!("{PATH}/explain?fingerprint={}{query}", identity.fingerprint),
    )
    .await?;
    Ok((principal, row))
}

pub(super) async fn explanation(pd: &Endpoints, args: &ExplainArgs) -> CliResult<Output> {
    let (principal, mut row) = ask(pd, args).await?;
    let (grants, mut lines) = (take_grants(&mut row), vec![mode(&row)]);
    lines.extend(
        grants
            .iter()
            .map(|grant| format!("{principal:?} has {}", role(grant))),
    );
    match (row["is_node"] == true, grants.is_empty()) {
        (true, _) => lines.push(format!(
            "{principal:?} counts as a node, by tls.node_names, and may do everything"
        )),
        (false, true) => lines.push(format!(
            "{principal:?} has no grants: add one with `yadkv ctl access grant`"
        )),
        (false, false) => {}
    }
    let space = keys(&json!({ "keyspace": args.keyspace, "prefix": "" })).unwrap_or_default();
    let keys = args.key.as_ref().map_or(format!(" all of {space}"), |key| {
        format!(" the key {key} in {space}")
    });
    for check in row["checks"].as_array().into_iter().flatten() {
        let action = text(&check["action"]);
        let keys = if matches!(action.as_str(), "read" | "write") {
            &keys
        } else {
            ""
        };
        lines.push(match check["reason"].as_str() {
            None => format!("may {action}{keys}"),
            Some(reason) => format!("may not {action}{keys}: {reason}"),
        });
    }
    let mut refusals = all_refusals(pd).await?;
    refusals.retain(|refusal| refusal["principal"] == principal);
    lines.extend([String::new()].into_iter().chain(refusal_table(&refusals)));
    (row["principal"], row["grants"], row["refusals"]) =
        (principal.into(), grants.into(), refusals.into());
    Ok(Output::both(vec![row], lines))
}

pub(super) async fn log(pd: &Endpoints) -> CliResult<Output> {
    let changes = pd_api::items(&mut pd_api::get(pd, &format!("{PATH}/log")).await?["changes"]);
    let rows = Vec::from_iter(changes.into_iter().map(with_readable_prefix));
    let row = |change: &Value| {
        let mut arguments = change.as_object().cloned().unwrap_or_default();
        arguments.retain(|field, value| {
            !["at", "author", "action"].contains(&field.as_str()) && !value.is_null() && value != ""
        });
        vec![
            date_time(&change["at"]),
            name(&change["author"]),
            text(&change["action"]),
            line(&arguments.into()),
        ]
    };
    let lines = columns(
        &["TIME", "AUTHOR", "ACTION", "ARGUMENTS"],
        &Vec::from_iter(rows.iter().map(row)),
    );
    Ok(Output::both(rows, lines))
}
