//! `yadkv ctl cluster`: a one-screen summary of cluster health. It fails if PD has no leader.

use super::operator::OPERATORS;
use super::pd_api;
use crate::connection::Endpoints;
use crate::connection::http::{QueryError, query_status};
use crate::error::CliResult;
use crate::table::{Output, bytes, columns, duration, optional, percent, whole_duration};
use futures::future::join_all;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::BTreeMap;
use yadkv_admin_api::backup::{BackupStatus, Fence};
use yadkv_admin_api::balance::{Balance, Rebalance};
use yadkv_admin_api::member::{Members, V1Owner};
use yadkv_admin_api::operator::{OperatorStatus, Operators};
use yadkv_admin_api::store::{StoreInfo, StoreStatus};
use yadkv_doctor::health::{HealthChecker, RegionProblem};

/// The maximum number of unrepairable regions that are listed with their reason.
const STUCK_MAX: usize = 5;

/// The row of `--json`. A value is `None` if PD runs a release that lacks its route.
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
}

pub(super) async fn show(pd: &Endpoints) -> CliResult<Output> {
    let members = pd_api::members(pd).await?;
    let stores = pd_api::stores(pd).await?;
    let regions = pd_api::regions(pd).await?;
    let operators: Operators = pd_api::get(pd, OPERATORS).await?;
    let balance: Balance = pd_api::get(pd, "/pd/api/v1/balance").await?;
    let v1: V1Owner = pd_api::get(pd, "/pd/api/v1/v1-owner").await?;
    let backup: BackupStatus = pd_api::get(pd, "/pd/api/v1/backup").await?;
    let checker = HealthChecker::new(&stores, pd_api::replicas(pd).await?);
    let count = |problem| {
        regions
            .iter()
            .filter(|region| checker.has(region, problem))
            .count()
    };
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
        pd_unreachable: unreachable(pd, &members).await,
        stores: states(&stores),
        busy_stores: ids(|status| status.is_busy == Some(true)).len(),
        slow_stores: ids(|status| status.is_slow),
        hung_stores: ids(|status| status.is_hung),
        regions: regions.len(),
        no_leader_regions: count(RegionProblem::NoLeader),
        down_regions: count(RegionProblem::Down),
        pending_regions: count(RegionProblem::Pending),
        undersized_regions: count(RegionProblem::Undersized),
        stuck_regions: balance.stuck_count,
        leaders_deviation: balance.leaders_deviation,
        data_deviation: balance.data_deviation,
        load_deviation: balance.load_deviation,
        v1_owner: v1.owner,
        backup_age_s: backup.age_s,
        backup_overdue: backup.overdue,
        running_operators: running.count(),
        rebalance: balance.rebalance.clone(),
        fences: backup.fences.clone(),
    };
    let warnings = warnings(&row, &balance, &backup);
    let human_lines = [describe(&row), warnings].concat();
    Ok(Output::both(vec![json!(row)], human_lines))
}

fn warnings(row: &Summary, balance: &Balance, backup: &BackupStatus) -> Vec<String> {
    let lagging = backup.lagging.then(|| {
        let lag = whole_duration(backup.lag_s);
        format!("a continuous backup is {lag} behind: see `yadkv backup status`")
    });
    let stalled = backup.stalled_jobs.iter();
    let stalled = stalled
        .map(|id| format!("job {id} has left a key range fenced: see `yadkv backup status`"));
    let mut human_lines: Vec<String> = stalled.chain(lagging).collect();
    for schedule in &backup.failing_schedules {
        human_lines.push(format!(
            "{}: see `yadkv backup status`",
            schedule.describe()
        ));
    }
    if backup.omitted_key_spaces.is_some() {
        let problem = "the newest backup leaves out a fenced keyspace: see `yadkv backup list`";
        human_lines.push(problem.into());
    }
    for fence in &backup.fences {
        let advice = match fence.job {
            Some(id) if backup.stalled_jobs.contains(&id) => continue,
            Some(_) => "see `yadkv backup status`",
            None => "restore them again, or run `yadkv ctl unfence`",
        };
        human_lines.push(format!("{}: {advice}", fence.describe()));
    }
    if row.regions == 0 {
        let waiting = "the cluster is not bootstrapped: PD waits for as many stores as bootstrap.stores says; \
             if it has lost its data, rebuild it with `yadkv pd --recover`";
        human_lines.push(waiting.into());
    }
    let stuck = balance.stuck.iter();
    human_lines.extend(row.slow_stores.iter().map(|id| {
        format!("store {id} has its leaders evicted: its disk is much slower than the others")
    }));
    let hung = row.hung_stores.iter();
    human_lines
        .extend(hung.map(|id| format!("store {id} has its leaders evicted: its disk is stalled")));
    human_lines.extend(stuck.take(STUCK_MAX).map(|one| {
        format!(
            "region {} cannot be repaired: {}",
            one.region_id, one.reason
        )
    }));
    human_lines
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

/// Returns the names of the PD members that do not respond.
async fn unreachable(pd: &Endpoints, members: &Members) -> Vec<String> {
    let asked = members.members.iter().map(async |member| {
        let url = member.client_url().unwrap_or_default();
        let response = query_status::<IgnoredAny>(&pd.at(url), "/health").await;
        let silent = matches!(response, Err(QueryError::Unreachable(_)));
        silent.then(|| member.name.clone())
    });
    join_all(asked).await.into_iter().flatten().collect()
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
