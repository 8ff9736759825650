//! `yadkv ctl debug-bundle`: one JSON file with the cluster's state, settings and metrics.
//!
//! Keys, values and secrets must stay out, also those in fields that a later server adds. Text is therefore
//! removed unless its field is known to be harmless. The servers' logs are left out, because they can quote keys.

use super::facts::{self, CONCURRENCY, Collected};
use crate::commands::ctl::pd_api;
use crate::commands::ctl::servers::Server;
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::table::Output;
use futures::{StreamExt, stream};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use yadkv_admin_api::region::Regions;
use yadkv_admin_api::server::{Setting, Settings};
use yadkv_admin_api::store::Stores;
use yadkv_doctor::checks;
use yadkv_doctor::facts::ServerFacts;

const REMOVED: &str = "(removed)";
/// The fields whose text is an address, a name of the cluster's own parts, or one of a fixed set of words.
const HARMLESS: [&str; 20] = [
    "address",
    "call",
    "cause",
    "client_urls",
    "file_system",
    "kind",
    "last_heartbeat_ts",
    "name",
    "peer_urls",
    "reason",
    "role_name",
    "start_ts",
    "state",
    "state_name",
    "status",
    "status_address",
    "step",
    "steps",
    "uptime",
    "version",
];
/// The field with a store's location labels, which are kept whole.
const LABELS: &str = "labels";

pub(in crate::commands::ctl) async fn write(
    pd: &Endpoints,
    output: Option<&Path>,
) -> CliResult<Output> {
    let Collected { facts, servers } = facts::collect(pd).await?;
    let now = jiff::Timestamp::now();
    let mut bundle = json!({
        "time": now.to_string(),
        "command_version": env!("CARGO_PKG_VERSION"),
        "doctor": checks::all(&facts),
    });
    let mut names = vec!["members", "operators", "rules", "activity", "stores/limit"];
    // The facts have only the fields that this release knows, so the bundle gets the responses themselves.
    if facts.cluster.is_ok() {
        names.extend(["balance", "gc", "backup"]);
        let stores = pd_api::get::<Stores<Value>>(pd, "/pd/api/v1/stores").await;
        bundle["stores"] = stores.map_or(Value::Null, |all| scrub(all.stores.into()));
        let regions = pd_api::get::<Regions<Value>>(pd, "/pd/api/v1/regions").await;
        bundle["regions"] = regions.map_or(Value::Null, |all| scrub(all.regions.into()));
    }
    for name in names {
        let response = pd_api::get(pd, &format!("/pd/api/v1/{name}")).await;
        bundle[name] = response.map_or(Value::Null, scrub);
    }
    bundle["servers"] = stream::iter(servers.iter().zip(&facts.servers))
        .map(|(one, facts)| server(pd, one, facts))
        .buffered(CONCURRENCY)
        .collect::<Vec<_>>()
        .await
        .into();
    let path = output.map_or_else(
        || PathBuf::from(now.strftime("yadkv-debug-%Y%m%d-%H%M%S.json").to_string()),
        Path::to_owned,
    );
    save(&path, &bundle).context(path.display())?;
    let (path, silent) = (
        path.display().to_string(),
        facts.servers.iter().filter(|one| one.system.is_err()),
    );
    let silent = Vec::from_iter(silent.map(|one| &one.name));
    let mut lines = vec![format!(
        "wrote {path}, which has addresses, names, settings and metrics, but no keys, values or logs"
    )];
    lines.extend(
        silent
            .iter()
            .map(|name| format!("{name} has not responded, and is missing")),
    );
    Ok(Output::both(
        vec![json!({ "file": path, "missing": silent })],
        lines,
    ))
}

async fn server(pd: &Endpoints, server: &Server, facts: &ServerFacts) -> Value {
    if let Err(reason) = &facts.system {
        return json!({ "server": server.name(), "error": reason });
    }
    let system = facts::fetch_json(pd, server, "/system").await;
    let system = system.map_or(Value::Null, scrub);
    let settings = facts::fetch_json::<Settings>(pd, server, "/config").await;
    let settings = settings.map_or(Vec::new(), |response| response.settings);
    let metrics = facts::fetch(pd, server, "/metrics")
        .await
        .unwrap_or_default();
    let metrics = String::from_utf8_lossy(&metrics);
    json!({
        "server": server.name(),
        "system": system,
        "settings": serde_json::Map::from_iter(settings.iter().map(|row| setting(row))),
        "metrics": Vec::from_iter(metrics.lines().filter(|line| !line.starts_with('#'))),
    })
}

/// Returns a setting's name and value. Split keys are user data, and a destination's URL may have a secret.
fn setting(row: &Setting) -> (String, Value) {
    let name = row.name.as_str();
    let is_private =
        name == "bootstrap.borders" || (name.starts_with("backup.") && name != "backup.rate");
    (
        name.to_owned(),
        if is_private {
            REMOVED.into()
        } else {
            row.value.clone()
        },
    )
}

fn scrub(value: Value) -> Value {
    scrub_field("", value)
}

fn scrub_field(field: &str, value: Value) -> Value {
    match value {
        _ if field == LABELS => value,
        Value::String(text) if !text.is_empty() && !HARMLESS.contains(&field) => REMOVED.into(),
        Value::Array(items) => items
            .into_iter()
            .map(|item| scrub_field(field, item))
            .collect(),
        Value::Object(fields) => fields
            .into_iter()
            .map(|(name, value)| (name.clone(), scrub_field(&name, value)))
            .collect(),
        other => other,
    }
}

fn save(path: &Path, bundle: &Value) -> std::io::Result<()> {
    let mut file = BufWriter::new(
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?,
    );
    serde_json::to_writer_pretty(&mut file, bundle)?;
    file.flush()
}
