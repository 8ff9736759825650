//! `yadkv ctl keyspace`: manages API V2 keyspaces, which separate tenants, through PD's
//! `/pd/api/v2/keyspaces`.

use super::pd_api;
use crate::connection::{Endpoints, http};
use crate::error::CliResult;
use crate::table::{Output, date_time};
use clap::Subcommand;
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

const PATH: &str = "/pd/api/v2/keyspaces";

#[derive(Debug, Subcommand)]
pub(super) enum KeyspaceAction {
    /// Create a keyspace, which API V2 clients select by name.
    Create {
        /// Specify the keyspace name.
        name: String,
    },
    /// Disable a keyspace: reject newly connecting clients, but keep its data.
    Disable {
        /// Specify the keyspace name.
        name: String,
    },
    /// Re-enable a disabled keyspace.
    Enable {
        /// Specify the keyspace name.
        name: String,
    },
}

pub(super) async fn run(pd: &Endpoints, action: Option<&KeyspaceAction>) -> CliResult<Output> {
    let state = async |name: &str, state: &str| {
        let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
        let wanted = Some(json!({ "state": state }));
        http::request_json(pd, Method::PUT, &format!("{PATH}/{name}/state"), wanted).await
    };
    let rows = match action {
        None => pd_api::items(&mut pd_api::get(pd, PATH).await?["keyspaces"]),
        Some(KeyspaceAction::Create { name }) => {
            let wanted = Some(json!({ "name": name }));
            vec![http::request_json(pd, Method::POST, PATH, wanted).await?]
        }
        Some(KeyspaceAction::Disable { name }) => vec![state(name, "DISABLED").await?],
        Some(KeyspaceAction::Enable { name }) => vec![state(name, "ENABLED").await?],
    };
    let human_lines = rows.iter().map(line).collect();
    Ok(Output::both(rows, human_lines))
}

fn line(keyspace: &Value) -> String {
    let text = |name: &str| keyspace[name].as_str().unwrap_or_default().to_owned();
    format!(
        "{:>5}  {:<24} {:<9} since {}",
        keyspace["id"].to_string(),
        text("name"),
        text("state").to_ascii_lowercase(),
        date_time(&keyspace["state_changed_at"])
    )
}
