//! `--dry-run` of `yadkv ctl store remove`, `store drain` and `rule set`: the replicas that the command would move.

use super::pd_api;
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::{Output, bytes};
use anyhow::bail;
use serde_json::json;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::balance::DryRun;

/// The number of blocked regions that are listed without `--json`.
const LISTED_MAX: usize = 5;

pub(super) async fn store(pd: &Endpoints, id: u64, json: bool) -> CliResult<Output> {
    let run = pd_api::get(pd, &format!("/pd/api/v1/store/{id}/dry-run")).await?;
    show(&run, Vec::new(), json)
}

/// Adds the result to `lines`. It fails after printing them if the command could not finish.
pub(super) fn show(
    run: &Verbatim<DryRun>,
    mut lines: Vec<String>,
    json: bool,
) -> CliResult<Output> {
    lines.push(format!(
        "dry run: {} replicas with {} would be copied, and {} deleted",
        run.replicas,
        bytes(run.bytes),
        run.removed_replicas
    ));
    lines.extend(run.receivers.iter().map(|one| {
        format!(
            "  store {} would receive {} replicas, {}",
            one.store_id,
            one.replicas,
            bytes(one.bytes)
        )
    }));
    if run.unmeasured_replicas > 0 {
        lines.push(format!(
            "  the size of {} replicas is unknown, and counts as the mean",
            run.unmeasured_replicas
        ));
    }
    let blocked = run.blocked.iter().take(LISTED_MAX);
    lines.extend(
        blocked.map(|one| format!("  region {} is blocked: {}", one.region_id, one.reason)),
    );
    let output = Output::both(vec![json!(run)], lines);
    if run.blocked_count > 0 {
        output.print(json)?;
        bail!(
            "the command would not finish for {} regions: remove the causes above first",
            run.blocked_count
        );
    }
    Ok(output)
}
