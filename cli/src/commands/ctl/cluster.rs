//! `yadkv ctl cluster`: a one-screen summary of cluster health. It fails if PD has no leader.

use super::health::{HealthChecker, RegionProblem};
use super::operator::OPERATORS;
use super::pd_api;
use crate::connection::Endpoints;
use crate::connection::http::{QueryError, query_status};
use crate::error::CliResult;
use crate::table::{Output, columns, duration, text};
use futures::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The maximum number of unrepairable regions that are listed with their reason.
const STUCK_MAX: usize = 5;

pub(super) async fn show(pd: &Endpoints) -> CliResult<Output> {
    let members = pd_api::get(pd, "/pd/api/v1/members").await?;
    let stores = pd_api::stores(pd).await?;
    let regions = pd_api::regions(pd).await?;
    let operators = pd_api::get(pd, OPERATORS).await?;
    // The first release of PD lacks this endpoint.
    let balance = pd_api::get(pd, "/pd/api/v1/balance")
        .await
        .unwrap_or_default();
    let v1 = pd_api::get(pd, "/pd/api/v1/v1-owner")
        .await
        .unwrap_or_default();
    let backup = pd_api::get(pd, "/pd/api/v1/backup")
        .await
        .unwrap_or_default();
    let checker = HealthChecker::new(&stores, pd_api::replicas(pd).await?);
    let count = |problem| {
        regions
            .iter()
            .filter(|region| checker.has(region, problem))
            .count()
    };
    let running = |operator: &&Value| operator["status"] == "RUNNING";
    let operators = operators["operators"].as_array().into_iter().flatten();
    let busy = |shown: &&Value| shown["status"]["is_busy"] == true;
    let ids = |flag: &str| -> Vec<_> {
        let those = stores.iter().filter(|shown| shown["status"][flag] == true);
        those.map(|shown| &shown["store"]["id"]).collect()
    };
    let row = json!({
        "cluster_id": members["header"]["cluster_id"],
        "pd_leader": members["leader"]["name"],
        "pd_members": members["members"].as_array().map_or(0, Vec::len),
        "pd_unreachable": unreachable(pd, &members).await,
        "stores": states(&stores),
        "busy_stores": stores.iter().filter(busy).count(),
        "slow_stores": ids("is_slow"),
        "hung_stores": ids("is_hung"),
        "regions": regions.len(),
        "no_leader_regions": count(RegionProblem::NoLeader),
        "down_regions": count(RegionProblem::Down),
        "pending_regions": count(RegionProblem::Pending),
        "undersized_regions": count(RegionProblem::Undersized),
        "stuck_regions": balance["stuck_count"],
        "leaders_deviation": balance["leaders_deviation"],
        "data_deviation": balance["data_deviation"],
        "load_deviation": balance["load_deviation"],
        "v1_owner": v1["owner"],
        "backup_age_s": backup["age_s"],
        "backup_overdue": backup["overdue"],
        "running_operators": operators.filter(running).count(),
    });
    let human_lines = [describe(&row), warnings(&row, &balance, &backup)].concat();
    Ok(Output::both(vec![row], human_lines))
}

fn warnings(row: &Value, balance: &Value, backup: &Value) -> Vec<String> {
    let lagging = (backup["lagging"] == true).then(|| {
        let lag = duration(&backup["lag_s"]);
        format!("a continuous backup is {lag} behind: see `yadkv backup status`")
    });
    let stalled = backup["stalled_jobs"].as_array().into_iter().flatten();
    let stalled = stalled
        .map(|id| format!("job {id} has left a key range fenced: see `yadkv backup status`"));
    let mut human_lines: Vec<String> = stalled.chain(lagging).collect();
    let stuck = balance["stuck"].as_array().into_iter().flatten();
    let slow = row["slow_stores"].as_array().into_iter().flatten();
    human_lines.extend(slow.map(|id| {
        format!("store {id} has its leaders evicted: its disk is much slower than the others")
    }));
    let hung = row["hung_stores"].as_array().into_iter().flatten();
    human_lines
        .extend(hung.map(|id| format!("store {id} has its leaders evicted: its disk is stalled")));
    human_lines.extend(stuck.take(STUCK_MAX).map(|one| {
        let (region, reason) = (text(&one["region_id"]), text(&one["reason"]));
        format!("region {region} cannot be repaired: {reason}")
    }));
    human_lines
}

/// Counts the stores in each state.
fn states(stores: &[Value]) -> BTreeMap<String, usize> {
    let mut states = BTreeMap::new();
    for shown in stores {
        *states
            .entry(text(&shown["store"]["state_name"]))
            .or_default() += 1;
    }
    states
}

/// Returns the names of the PD members that do not respond.
async fn unreachable(pd: &Endpoints, members: &Value) -> Vec<String> {
    let members = members["members"].as_array().into_iter().flatten();
    let asked = members.map(async |member| {
        let url = member["client_urls"][0].as_str().unwrap_or_default();
        let response = query_status(&pd.at(url), "/health").await;
        let silent = matches!(response, Err(QueryError::Unreachable(_)));
        silent.then(|| text(&member["name"]))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

fn percent(part: &Value) -> String {
    match part.as_f64() {
        Some(part) => format!("{:.0} %", 100.0 * part),
        None => text(part),
    }
}

fn describe(row: &Value) -> Vec<String> {
    let stores = row["stores"].as_object().into_iter().flatten();
    let stores = stores.map(|(state, count)| format!("{count} {state}"));
    let silent = row["pd_unreachable"].as_array().into_iter().flatten();
    let silent: Vec<String> = silent.map(text).collect();
    let members = match silent.is_empty() {
        true => text(&row["pd_members"]),
        false => format!("{}, unreachable: {}", row["pd_members"], silent.join(", ")),
    };
    let backup = match &row["backup_age_s"] {
        Value::Null => "none".to_owned(),
        age => format!("{} ago", duration(age)),
    };
    let overdue = if row["backup_overdue"] == true {
        ", overdue"
    } else {
        ""
    };
    let lines = [
        ("cluster", text(&row["cluster_id"])),
        ("PD members", members),
        ("PD leader", text(&row["pd_leader"])),
        ("stores", stores.collect::<Vec<_>>().join(", ")),
        ("busy stores", text(&row["busy_stores"])),
        ("API V1 owner", text(&row["v1_owner"])),
        ("regions", text(&row["regions"])),
        ("without leader", text(&row["no_leader_regions"])),
        ("with down peers", text(&row["down_regions"])),
        ("with pending peers", text(&row["pending_regions"])),
        ("undersized", text(&row["undersized_regions"])),
        ("unrepairable", text(&row["stuck_regions"])),
        ("running operators", text(&row["running_operators"])),
        ("leader imbalance", percent(&row["leaders_deviation"])),
        ("data imbalance", percent(&row["data_deviation"])),
        ("load imbalance", percent(&row["load_deviation"])),
        ("newest backup", backup + overdue),
    ];
    let rows = lines.map(|(name, value)| vec![format!("{name}:"), value]);
    let mut shown = columns(&["", ""], &rows);
    shown.remove(0);
    shown
}
