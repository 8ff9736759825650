//! `yadkv ctl gc`: the status of MVCC garbage collection, from PD's `/pd/api/v1/gc`.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::{Output, date_time, duration};
use serde_json::{Value, json};

/// The width of the logical part of a TSO timestamp.
const LOGICAL_BITS: u32 = 18;

pub(super) async fn show(pd: &Endpoints) -> CliResult<Output> {
    let gc = pd_api::get(pd, "/pd/api/v1/gc").await?;
    let mut human_lines = vec![
        format!("GC life time: {}", duration(&gc["life_s"])),
        format!("safe point:   {}", since(&gc["safe_point"])),
        format!("garbage rows: {}", gc["garbage_rows"]),
    ];
    human_lines.extend(reason(&gc).map(|reason| format!("blocked by:   {reason}")));
    let barriers = gc["barriers"].as_array().into_iter().flatten();
    human_lines.extend(barriers.map(|barrier| {
        let left = match &barrier["ttl_s"] {
            Value::Null => "never expires".to_owned(),
            left => format!("expires in {}", duration(left)),
        };
        let name = barrier["name"].as_str().unwrap_or_default();
        format!("barrier {name:?} at {}, {left}", since(&barrier["ts"]))
    }));
    Ok(Output::both(vec![gc], human_lines))
}

/// Formats the physical part of a timestamp as a date and time.
fn since(ts: &Value) -> String {
    match ts.as_u64().unwrap_or(0) {
        0 => "not set".into(),
        ts => date_time(&json!((ts >> LOGICAL_BITS) / 1000)),
    }
}

/// Describes what holds the safe point back, with the commands that show more.
fn reason(gc: &Value) -> Option<String> {
    match &gc["held_by"] {
        Value::Null => None,
        Value::Object(held) => held.get("barrier").map(|name| format!("barrier {name}")),
        _ => Some(
            "unfinished transactions (`yadkv ctl locks`), or regions without a leader (`yadkv ctl cluster`)"
                .into(),
        ),
    }
}
