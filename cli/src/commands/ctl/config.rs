//! `yadkv ctl config`: shows settings and changes them online.
//!
//! Each server receives the settings of its own sections in one request, and applies all of them or
//! none. If a setting belongs to no known section, nothing is sent.
//!
//! A change is not atomic across servers. If one server rejects it, the command still updates the
//! others, prints every result and then fails. A server that was down restarts with its
//! configuration file, plus the settings that PD replicates among its members.

use super::servers::{Kind, Server, ServerSelector, servers};
use crate::connection::Endpoints;
use crate::connection::http::request_json;
use crate::error::{CliResult, Context};
use crate::table::{Output, amended, cell, columns, optional, text};
use anyhow::anyhow;
use clap::Subcommand;
use futures::future::join_all;
use hyper::Method;
use serde_json::{Map, Value, json};
use yadkv_admin_api::server::Settings;
use yadkv_settings::parse::Assignment;

const PATH: &str = "/config";

#[derive(Debug, Subcommand)]
pub(super) enum ConfigAction {
    /// Show the effective settings of all servers, or of one.
    Show {
        #[command(flatten)]
        selector: ServerSelector,
    },
    /// Change settings online, on all servers that have them or on one. PD persists `schedule.*`
    /// and `gc.*` for all its members. Changes to `log.*` (PD) and to `backup.*`, `region.*` and `store.*`
    /// (stores) last until the server restarts.
    Set {
        /// Specify the new values, for example region.split_size=1MiB.
        #[arg(required = true, value_name = "NAME=VALUE")]
        settings: Vec<String>,
        #[command(flatten)]
        selector: ServerSelector,
    },
}

/// The combined responses of the servers.
pub(super) struct Responses {
    pub(super) shown: Output,
    /// One message per distinct error, naming the servers that returned it.
    pub(super) failed: Vec<String>,
}

pub(super) async fn run(pd: &Endpoints, action: &ConfigAction) -> CliResult<Responses> {
    let (selector, settings) = match action {
        ConfigAction::Show { selector } => (selector, None),
        ConfigAction::Set { settings, selector } => (selector, Some(written(settings)?)),
    };
    if let (None, Some(settings)) = (selector.only(), &settings) {
        settings.iter().try_for_each(|one| owner(one).map(|_| ()))?;
    }
    let mut requests = Vec::new();
    for server in servers(pd, selector).await? {
        let body = match &settings {
            None => None,
            Some(settings) => match body(settings, &server, selector)? {
                Some(body) => Some(body),
                // None of the settings applies to this server.
                None => continue,
            },
        };
        requests.push((server, body));
    }
    let responses = requests.into_iter().map(async |(server, body)| {
        let method = body.as_ref().map_or(Method::GET, |_| Method::PUT);
        let results = match &server.address {
            Ok(address) => request_json(&pd.at(address), method, PATH, body).await,
            Err(reason) => Err(anyhow!(reason.clone())),
        };
        (server.name(), results)
    });
    let results = join_all(responses).await;
    Ok(describe(results, settings.is_some()))
}

fn written(settings: &[String]) -> CliResult<Vec<Assignment>> {
    let read = |text: &String| Assignment::parse(text).context("settings");
    settings.iter().map(read).collect()
}

/// Returns the kind of server that has this setting.
fn owner(setting: &Assignment) -> CliResult<Kind> {
    match setting.name.split('.').next() {
        Some("schedule" | "log" | "pd" | "bootstrap" | "gc") => Ok(Kind::Member),
        Some("backup" | "region" | "store") => Ok(Kind::Store),
        Some("tls") => Err(anyhow!(
            "{} cannot be set while the server runs: change each server's file or flags, and restart it",
            setting.name
        )),
        _ => Err(anyhow!(
            "{} is not a known setting: PD has schedule.*, gc.*, log.*, pd.* and bootstrap.*, stores \
             have backup.*, region.* and store.*",
            setting.name
        )),
    }
}

/// Builds the request body for a server: its own settings, or all of them if the user selected it
/// explicitly.
fn body(
    settings: &[Assignment],
    server: &Server,
    selector: &ServerSelector,
) -> CliResult<Option<Value>> {
    let mut wanted = Map::new();
    for setting in settings {
        if selector.only().is_some() || owner(setting)? == server.kind {
            let value = serde_json::to_value(&setting.value).context(&setting.name)?;
            wanted.insert(setting.name.clone(), value);
        }
    }
    Ok((!wanted.is_empty()).then_some(Value::Object(wanted)))
}

fn describe(results: Vec<(String, CliResult<Settings>)>, is_change: bool) -> Responses {
    let (mut rows, mut cells) = (Vec::new(), Vec::<Vec<String>>::new());
    let mut failed = Vec::<(String, String)>::new();
    let mut lasts = None;
    for (server, response) in results {
        let response = match response {
            Ok(response) => response,
            Err(reason) => {
                let reason = reason.to_string();
                rows.push(json!({ "server": server, "error": reason }));
                match failed.iter_mut().find(|(_, known)| *known == reason) {
                    Some((servers, _)) => *servers = format!("{servers}, {server}"),
                    None => failed.push((server, reason)),
                }
                continue;
            }
        };
        lasts = lasts.or(response.lasts);
        for setting in &response.settings {
            let online = if setting.online { "online" } else { "restart" };
            let own = vec![
                cell(&setting.name),
                text(&setting.value),
                online.into(),
                optional(setting.start.as_ref().map(text)),
            ];
            // Servers with identical values share a line.
            match cells.iter_mut().find(|line| line[..4] == own[..]) {
                Some(line) => line[4] = format!("{}, {server}", line[4]),
                None => cells.push([own, vec![server.clone()]].concat()),
            }
            let mut row = amended(setting, json!({ "server": server, "error": null }));
            if is_change {
                row = amended(&row, json!({ "lasts": lasts }));
            }
            rows.push(row);
        }
    }
    let names = ["NAME", "VALUE", "CHANGES", "AT START", "SERVERS"];
    let mut human_lines = if cells.is_empty() {
        Vec::new()
    } else {
        columns(&names, &cells)
    };
    human_lines.extend(lasts.filter(|_| is_change));
    let failed = failed.into_iter();
    let failed = failed.map(|(servers, reason)| format!("{servers}: {reason}"));
    Responses {
        shown: Output::both(rows, human_lines),
        failed: failed.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_admin_api::server::Setting;

    #[test]
    fn servers_that_agree_share_a_line() {
        let setting = |value: &str, start: Option<&str>| {
            let row = Setting {
                name: "region.split_size".into(),
                value: value.into(),
                online: true,
                start: start.map(Value::from),
            };
            Ok(Settings {
                settings: vec![row.into()],
                lasts: Some("until then".into()),
            })
        };
        let results = describe(
            vec![
                ("store 1".into(), setting("1MiB", Some("2MiB"))),
                ("store 2".into(), setting("2MiB", None)),
                ("store 3".into(), setting("1MiB", Some("2MiB"))),
                ("store 4".into(), Err(anyhow!("is down"))),
                ("store 5".into(), Err(anyhow!("is down"))),
            ],
            true,
        );
        let human_lines = results.shown.human_lines.unwrap_or_default();
        assert_eq!(
            human_lines,
            [
                "NAME               VALUE  CHANGES  AT START  SERVERS",
                "region.split_size  1MiB   online   2MiB      store 1, store 3",
                "region.split_size  2MiB   online   -         store 2",
                "until then",
            ]
        );
        assert_eq!(results.failed, ["store 4, store 5: is down"]);
        assert_eq!(results.shown.rows.len(), 5);
    }

    #[test]
    fn each_server_receives_only_its_own_settings() {
        let settings = ["region.split_keys=5", "schedule.balance_leaders=false"];
        let settings = written(&settings.map(String::from)).expect("well formed");
        let server = |kind| Server {
            kind,
            id: 1,
            address: Ok(String::new()),
        };
        let sent = |kind, selector| body(&settings, &server(kind), &selector).expect("known");
        let all_servers = ServerSelector::default();
        assert_eq!(
            sent(Kind::Store, all_servers),
            Some(json!({ "region.split_keys": 5 }))
        );
        assert_eq!(
            sent(Kind::Member, all_servers),
            Some(json!({ "schedule.balance_leaders": false }))
        );
        // An explicitly selected server gets both settings and rejects the unknown one itself.
        let one = ServerSelector {
            store: Some(1),
            member: None,
        };
        let both = sent(Kind::Store, one).expect("something");
        assert_eq!(both.as_object().map(Map::len), Some(2));
        let unknown = written(&["regions.split_keys=5".into()]).expect("well formed");
        assert!(body(&unknown, &server(Kind::Store), &all_servers).is_err());
    }
}
