//! Creates a keyspace, and waits until clients can use it.
//!
//! PD waits only about a second for the keyspace's regions to split. It then reports that the keyspace
//! is not ready, continues in the background, and shows the keyspace once the splits are done.

use crate::connection::Endpoints;
use crate::connection::http::{KEYSPACES, request_json};
use crate::error::CliResult;
use crate::output::notice;
use anyhow::anyhow;
use hyper::Method;
use serde_json::json;
use std::time::{Duration, Instant};
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::keyspace::{CreateBody, Keyspace};
use yadkv_placement_driver::KEYSPACE_NOT_SPLIT;

/// The longest wait for the splits, after which the command fails and PD keeps trying.
const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn create(pd: &Endpoints, name: &str) -> CliResult<Verbatim<Keyspace>> {
    let wanted = json!(CreateBody {
        name: name.to_owned(),
        config: None,
    });
    let not_split = match request_json(pd, Method::POST, KEYSPACES, Some(wanted)).await {
        Err(error) if error.to_string() == KEYSPACE_NOT_SPLIT => error.to_string(),
        result => return result,
    };
    notice!("yadkv: waiting for the regions of keyspace {name} to split");
    // PD has accepted the name, so it has no character that a path must escape.
    let path = format!("{KEYSPACES}/{name}");
    let deadline = Instant::now() + WAIT_MAX;
    while Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        // Until the splits are done, PD answers that there is no such keyspace.
        if let Ok(keyspace) = request_json(pd, Method::GET, &path, None).await {
            return Ok(keyspace);
        }
    }
    Err(anyhow!("{not_split}; see `yadkv ctl doctor` for the cause"))
}
