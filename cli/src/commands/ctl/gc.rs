//! `yadkv ctl gc`: the status of MVCC garbage collection, from PD's `/pd/api/v1/gc`, and its barriers.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::table::{Output, date_time, duration};
use anyhow::anyhow;
use clap::Subcommand;
use serde_json::json;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::gc::{Gc, HeldBy};
use yadkv_client::Api;
use yadkv_proto::pdpb::{DeleteGcBarrierRequest, DeleteGcBarrierResponse};
use yadkv_proto::ts::Ts;

#[derive(Debug, Subcommand)]
pub(super) enum GcAction {
    /// Manage the barriers with which programs hold back GC.
    #[command(subcommand)]
    Barrier(BarrierAction),
}

#[derive(Debug, Subcommand)]
pub(super) enum BarrierAction {
    /// Remove a barrier whose program has gone. GC may then delete the versions that it protected.
    Remove {
        /// Specify the name that `yadkv ctl gc` shows.
        name: String,
    },
}

pub(super) async fn run(pd: &Endpoints, action: Option<&GcAction>) -> CliResult<Output> {
    let Some(GcAction::Barrier(BarrierAction::Remove { name })) = action else {
        return show(pd).await;
    };
    let request = |header| {
        DeleteGcBarrierRequest {
            header,
            barrier_id: name.clone(),
            ..Default::default()
        }
        .into()
    };
    let admin = pd.connect(Api::V1).await?.admin();
    let response: DeleteGcBarrierResponse = admin
        .ask("remove", request)
        .await
        .context(format!("barrier {name:?}"))?;
    let unknown = || anyhow!("there is no barrier {name:?}: see `yadkv ctl gc`");
    let ts = response
        .deleted_barrier_info
        .ok_or_else(unknown)?
        .barrier_ts;
    let line = format!("barrier {name:?} at {} is removed", since(ts));
    Ok(Output::both(
        vec![json!({ "name": name, "ts": ts })],
        vec![line],
    ))
}

async fn show(pd: &Endpoints) -> CliResult<Output> {
    let gc: Verbatim<Gc> = pd_api::get(pd, "/pd/api/v1/gc").await?;
    let mut human_lines = vec![
        format!("GC life time: {}", duration(gc.life_s)),
        format!("safe point:   {}", since(gc.safe_point)),
        format!("garbage rows: {}", gc.garbage_rows),
    ];
    human_lines.extend(reason(&gc).map(|reason| format!("blocked by:   {reason}")));
    human_lines.extend(gc.barriers.iter().map(|barrier| {
        let left = match barrier.ttl_s {
            None => "never expires".to_owned(),
            Some(left) => format!("expires in {}", duration(left as f64)),
        };
        format!(
            "barrier {:?} at {}, {left}",
            barrier.name,
            since(barrier.ts)
        )
    }));
    Ok(Output::both(vec![json!(gc)], human_lines))
}

/// Formats the physical part of a timestamp as a date and time.
fn since(ts: u64) -> String {
    match ts {
        0 => "not set".into(),
        ts => date_time(Ts(ts).physical_ms() / 1000),
    }
}

/// Describes what holds the safe point back, with the commands that show more.
fn reason(gc: &Gc) -> Option<String> {
    match gc.held_by.as_ref()? {
        HeldBy::Barrier { barrier } => Some(format!("barrier {}", json!(barrier))),
        _ => Some(
            "unfinished transactions (`yadkv ctl locks`), or regions without a leader (`yadkv ctl cluster`)"
                .into(),
        ),
    }
}
