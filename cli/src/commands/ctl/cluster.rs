//! `yadkv ctl cluster`: a one-screen summary of cluster health. It fails if PD has no leader.

use super::operator::OPERATORS;
use super::{cluster_facts, pd_api, servers};
use crate::connection::Endpoints;
use crate::error::CliResult;
use crate::table::{Output, bytes, columns, duration, optional, percent, whole_duration};
use anyhow::bail;
use futures::future::join_all;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_admin_api::backup::Fence;
use yadkv_admin_api::balance::Rebalance;
use yadkv_admin_api::member::V1Owner;
use yadkv_admin_api::operator::{OperatorStatus, Operators};
use yadkv_admin_api::store::{StoreInfo, StoreStatus};
use yadkv_admin_client::survey;
use yadkv_doctor::checks;
use yadkv_doctor::facts::FailedRequest;
use yadkv_doctor::finding::Finding;

/// The timeout of a request to one PD member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// The row of `--json`.
#[derive(Serialize)]
struct Summary {
    cluster_id: u64,
    pd_leader: Option<String>,
    pd_members: usize,
    pd_unreachable: Vec<String>,
    /// The number of stores in each state.
    stores: BTreeMap<String, usize>,
    busy_stores: usize,
    slow_stores: Vec<u64>,
    hung_stores: Vec<u64>,
    regions: usize,
    no_leader_regions: usize,
    down_regions: usize,
    pending_regions: usize,
    undersized_regions: usize,
    stuck_regions: usize,
    leaders_deviation: Option<f64>,
    data_deviation: Option<f64>,
    load_deviation: Option<f64>,
    v1_owner: String,
    backup_age_s: Option<u64>,
    backup_overdue: bool,
    running_operators: usize,
    rebalance: Option<Rebalance>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fences: Vec<Fence>,
    /// The problems of `yadkv ctl doctor` that PD's members know of.
    problems: Vec<Finding>,
}

pub(super) async fn show(pd: &Endpoints) -> CliResult<Output> {
    let members = pd_api::members(pd).await?;
    let facts = cluster_facts::collect(pd).await?;
    let ask =
        async |member| survey::ask(&pd.tls, &servers::of_member(member), MEMBER_TIMEOUT).await;
    let asked = join_all(members.members.iter().map(ask)).await;
    let silent = members.members.iter().zip(&asked);
    let silent = silent.filter(|(_, own)| own.system.is_err() && own.unready.is_none());
    if let Some(FailedRequest { path, reason }) = facts.failed.first() {
        bail!("PD's leader has not answered {path}: {reason}");
    }
    let operators: Operators = pd_api::get(pd, OPERATORS).await?;
    let v1: V1Owner = pd_api::get(pd, "/pd/api/v1/v1-owner").await?;
    let stores = &facts.stores;
    let balance = facts.balance.clone().unwrap_or_default();
    let backup = facts.backup.clone().unwrap_or_default();
    let operators = operators.operators.iter();
    let running = operators.filter(|operator| operator.status == OperatorStatus::Running);
    let ids = |flag: fn(&StoreStatus) -> bool| -> Vec<u64> {
        let those = stores.iter().filter(|shown| flag(&shown.status));
        those.map(|shown| shown.store.id).collect()
    };
    let row = Summary {
        cluster_id: members.header.cluster_id,
        pd_leader: members.leader.as_ref().map(|leader| leader.name.clone()),
        pd_members: members.members.len(),
        pd_unreachable: Vec::from_iter(silent.map(|(member, _)| member.name.clone())),
        stores: states(stores),
        busy_stores: ids(|status| status.is_busy == Some(true)).len(),
        slow_stores: ids(|status| status.is_slow),
        hung_stores: ids(|status| status.is_hung),
        regions: facts.regions.all,
        no_leader_regions: facts.regions.no_leader,
        down_regions: facts.regions.down,
        pending_regions: facts.regions.pending,
        undersized_regions: facts.regions.undersized,
        stuck_regions: balance.stuck_count,
        leaders_deviation: balance.leaders_deviation,
        data_deviation: balance.data_deviation,
        load_deviation: balance.load_deviation,
        v1_owner: v1.owner,
        backup_age_s: backup.age_s,
        backup_overdue: backup.overdue,
        running_operators: running.count(),
        rebalance: balance.rebalance,
        fences: backup.fences,
        problems: checks::known_to_pd(&asked, &facts),
    };
    let mut lines = describe(&row);
    for problem in &row.problems {
        let advice = problem.advice.unwrap_or_default();
        lines.push(format!(
            "{}: {}. {advice}",
            problem.level.name(),
            problem.message
        ));
    }
    Ok(Output::both(vec![json!(row)], lines))
}

/// Counts the stores in each state.
fn states(stores: &[StoreInfo]) -> BTreeMap<String, usize> {
    let mut states = BTreeMap::new();
    for shown in stores {
        *states
            .entry(shown.store.state_name.to_string())
            .or_default() += 1;
    }
    states
}

fn describe(row: &Summary) -> Vec<String> {
    let stores = row
        .stores
        .iter()
        .map(|(state, count)| format!("{count} {state}"));
    let mut members = row.pd_members.to_string();
    if !row.pd_unreachable.is_empty() {
        members += &format!(", unreachable: {}", row.pd_unreachable.join(", "));
    }
    let backup = match row.backup_age_s {
        None => "none".to_owned(),
        age => format!("{} ago", whole_duration(age)),
    };
    let overdue = if row.backup_overdue { ", overdue" } else { "" };
    let lines = [
        ("cluster", row.cluster_id.to_string()),
        ("PD members", members),
        ("PD leader", optional(row.pd_leader.as_ref())),
        ("stores", stores.collect::<Vec<_>>().join(", ")),
        ("busy stores", row.busy_stores.to_string()),
        ("API V1 owner", row.v1_owner.clone()),
        ("regions", row.regions.to_string()),
        ("without leader", row.no_leader_regions.to_string()),
        ("with down peers", row.down_regions.to_string()),
        ("with pending peers", row.pending_regions.to_string()),
        ("undersized", row.undersized_regions.to_string()),
        ("unrepairable", row.stuck_regions.to_string()),
        ("running operators", row.running_operators.to_string()),
        (
            "rebalance",
            row.rebalance.as_ref().map_or("none".into(), progress),
        ),
        ("leader imbalance", percent(row.leaders_deviation)),
        ("data imbalance", percent(row.data_deviation)),
        ("load imbalance", percent(row.load_deviation)),
        ("newest backup", backup + overdue),
    ];
    let rows = lines.map(|(name, value)| vec![format!("{name}:"), value]);
    let mut shown = columns(&["", ""], &rows);
    shown.remove(0);
    shown
}

fn progress(rebalance: &Rebalance) -> String {
    let outlook = match (&rebalance.obstacle, rebalance.seconds_left) {
        (Some(obstacle), _) if rebalance.has_stopped => {
            format!(
                "stopped for {}: {obstacle}",
                duration(rebalance.idle_seconds)
            )
        }
        (Some(obstacle), _) => format!("waiting: {obstacle}"),
        (None, Some(seconds)) => format!("ends in about {}", duration(seconds)),
        (None, None) => "no estimate of its end yet".into(),
    };
    format!(
        "{} replicas moved ({}), about {} left ({}); {outlook}",
        rebalance.replicas_moved,
        bytes(rebalance.bytes_moved),
        rebalance.replicas_left,
        bytes(rebalance.bytes_left)
    )
}
