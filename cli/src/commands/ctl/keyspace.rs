//! `yadkv ctl keyspace`: manages API V2 keyspaces, which separate tenants, through PD's
//! `/pd/api/v2/keyspaces`.

use super::pd_api::{self, encoded};
use super::propagation;
use crate::connection::http::KEYSPACES;
use crate::connection::{Endpoints, http};
use crate::error::CliResult;
use crate::table::{self, Output, bytes, columns, date_time};
use bytesize::ByteSize;
use clap::Subcommand;
use hyper::Method;
use serde_json::{Value, json};

const QUOTAS: &str = "/pd/api/v1/quotas";

#[derive(Debug, Subcommand)]
pub(super) enum KeyspaceAction {
    /// Create a keyspace, which API V2 clients select by name.
    Create {
        /// Specify the keyspace name.
        name: String,
    },
    /// Disable a keyspace: refuse its clients, but keep its data.
    Disable {
        /// Specify the keyspace name.
        name: String,
    },
    /// Re-enable a disabled keyspace.
    Enable {
        /// Specify the keyspace name.
        name: String,
    },
    /// Delete a disabled keyspace with all its keys, its grants and its quota. Only a backup can bring it back.
    Delete {
        /// Specify the keyspace name.
        name: String,
    },
    /// Show the quotas with their usage, or set those of a keyspace.
    Quota {
        /// Specify the keyspace name.
        name: Option<String>,
        /// Refuse puts above this size, such as 100GiB, counting one replica. 0 removes the limit.
        #[arg(long, value_name = "SIZE", requires = "name")]
        storage: Option<ByteSize>,
        /// Allow this many request units per second. A request costs one, and one more per KiB. 0 removes the limit.
        #[arg(long, value_name = "UNITS", requires = "name")]
        rate: Option<u64>,
    },
}

pub(super) async fn run(pd: &Endpoints, action: Option<&KeyspaceAction>) -> CliResult<Output> {
    let state = async |name: &str, state: &str| {
        let wanted = Some(json!({ "state": state }));
        let changed = http::request_json(
            pd,
            Method::PUT,
            &format!("{KEYSPACES}/{}/state", encoded(name)),
            wanted,
        )
        .await?;
        wait_for_stores(pd).await;
        CliResult::Ok(changed)
    };
    let rows = match action {
        None => pd_api::keyspaces(pd).await?,
        Some(KeyspaceAction::Create { name }) => {
            let wanted = Some(json!({ "name": name }));
            vec![http::request_json(pd, Method::POST, KEYSPACES, wanted).await?]
        }
        Some(KeyspaceAction::Disable { name }) => vec![state(name, "DISABLED").await?],
        Some(KeyspaceAction::Enable { name }) => vec![state(name, "ENABLED").await?],
        Some(KeyspaceAction::Delete { name }) => {
            let row = http::request_json(
                pd,
                Method::DELETE,
                &format!("{KEYSPACES}/{}", encoded(name)),
                None,
            )
            .await?;
            return Ok(Output::both(
                vec![row],
                vec![format!(
                    "keyspace {name} is deleted, and the stores are removing its keys"
                )],
            ));
        }
        Some(KeyspaceAction::Quota {
            name,
            storage,
            rate,
        }) => {
            if let (Some(name), true) = (name, storage.is_some() || rate.is_some()) {
                let wanted = json!({ "storage": storage.map(|size| size.as_u64()), "rate": rate });
                http::request_json(
                    pd,
                    Method::PUT,
                    &format!("{QUOTAS}/{}", encoded(name)),
                    Some(wanted),
                )
                .await?;
                wait_for_stores(pd).await;
            }
            return quotas(pd, name.as_deref()).await;
        }
    };
    let human_lines = rows.iter().map(line).collect();
    Ok(Output::both(rows, human_lines))
}

async fn wait_for_stores(pd: &Endpoints) {
    // The change is made. An earlier PD cannot report on it, and neither can one that has failed since.
    let _ = propagation::wait(pd).await;
}

async fn quotas(pd: &Endpoints, name: Option<&str>) -> CliResult<Output> {
    let mut rows = pd_api::items(&mut pd_api::get(pd, QUOTAS).await?["quotas"]);
    if let Some(name) = name {
        // Fails if there is no such keyspace.
        pd_api::keyspace(pd, name).await?;
        rows.retain(|row| row["keyspace"] == name);
    }
    let cells = |row: &Value| {
        vec![
            table::text(&row["keyspace"]),
            bytes(&row["storage_used"]),
            bytes(&row["storage"]),
            table::text(&row["rate_wanted"]),
            table::text(&row["rate"]),
        ]
    };
    let lines = match rows.is_empty() {
        true => vec!["there is no quota".into()],
        false => columns(
            &["KEYSPACE", "SIZE", "STORAGE QUOTA", "DEMAND", "RATE QUOTA"],
            &Vec::from_iter(rows.iter().map(cells)),
        ),
    };
    Ok(Output::both(rows, lines))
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
