//! `yadkv ctl slow`: lists the stores' slow requests with their causes. PD collects them, and hides the keys that the
//! caller may not see.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::output::notice;
use crate::table::{Output, columns, duration, optional};
use anyhow::bail;
use serde::Serialize;
use serde_json::json;
use yadkv_admin_api::activity::{Activity, SlowRequest};

const COLUMNS: [&str; 10] = [
    "AGO", "STORE", "REGION", "CALL", "TOOK", "SPENT IN", "CLIENT", "TRACE ID", "ERROR", "KEY",
];

#[derive(Serialize)]
struct Row {
    store_id: u64,
    #[serde(flatten)]
    request: SlowRequest,
}

impl Row {
    fn cells(&self) -> Vec<String> {
        let request = &self.request;
        // A certificate's name must not control the operator's terminal.
        let client = request.client.as_ref().map(|client| client.escape_debug());
        vec![
            duration(request.seconds_ago),
            self.store_id.to_string(),
            request.region_id.to_string(),
            request.call.clone(),
            format!("{:.0} ms", 1000.0 * request.seconds),
            request.describe_stages(),
            optional(client),
            optional(request.trace_id.as_ref()),
            optional(request.error.as_ref()),
            optional(request.key.as_ref().map(|key| key.describe())),
        ]
    }
}

pub(super) async fn show(
    pd: &Endpoints,
    limit: usize,
    trace_id: Option<&str>,
) -> CliResult<Output> {
    let activity: Activity = pd_api::get(pd, "/pd/api/v1/activity").await?;
    let mut rows = Vec::new();
    let mut responses = 0;
    for store in activity.stores {
        let store_id = store.store_id;
        if let Some(error) = store.error {
            notice!("yadkv: store {store_id} is not included: {error}");
            continue;
        }
        responses += 1;
        rows.extend(
            store
                .slow
                .into_iter()
                .map(|request| Row { store_id, request }),
        );
    }
    if responses == 0 {
        bail!("no store has reported its slow requests: see `yadkv ctl doctor`");
    }
    rows.retain(|row| trace_id.is_none() || row.request.trace_id.as_deref() == trace_id);
    rows.sort_by(|left, right| {
        left.request
            .seconds_ago
            .total_cmp(&right.request.seconds_ago)
    });
    if rows.len() > limit {
        notice!(
            "yadkv: raise --limit to see the older requests too ({})",
            rows.len() - limit
        );
        rows.truncate(limit);
    }
    let lines = if !rows.is_empty() {
        columns(&COLUMNS, &Vec::from_iter(rows.iter().map(Row::cells)))
    } else if trace_id.is_some() {
        vec![format!(
            "none of {responses} stores remembers a slow request with this id"
        )]
    } else {
        vec![format!(
            "no request has taken 250 ms on {responses} stores since they started"
        )]
    };
    Ok(Output::both(
        rows.iter().map(|row| json!(row)).collect(),
        lines,
    ))
}
