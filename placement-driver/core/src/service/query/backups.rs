//! The queries of backup jobs, and the backup status for operators.

use super::QueryContext;
use super::fences::{self, FenceOverview};
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::backuppb::{Job, JobState, Schedule, Window};
use yadkv_proto::job::physical_ms;
use yadkv_proto::yadkvpb::{GetJobsRequest, GetJobsResponse, GetMetadataResponse};

/// The age at which the newest backup is overdue in a cluster without schedules.
const UNSCHEDULED_AGE_MAX: Duration = Duration::from_secs(48 * 3600);
/// The lag at which a continuous backup counts as stalled. It exceeds a takeover and a short outage.
const LAG_MAX: Duration = Duration::from_secs(120);
/// The time for which a gap of a continuous backup is reported.
const GAP_AGE_MAX_MS: u64 = 3_600_000;

/// The status of the cluster's backups.
#[derive(Clone, Debug, Default)]
pub struct BackupOverview {
    /// The age of the newest backup, if there is one.
    pub age: Option<Duration>,
    /// True if a schedule has missed two intervals or, without schedules, the newest backup is more
    /// than two days old.
    pub is_overdue: bool,
    /// The jobs that hold a fence but are not running, except for migrations between their passes.
    pub stalled: Vec<u64>,
    pub fences: Vec<FenceOverview>,
    /// The largest age of the newest restorable time among the continuous schedules.
    pub lag: Option<Duration>,
    /// The newest windows and gaps of each destination, as its last job has seen them.
    pub windows: BTreeMap<String, Vec<Window>>,
    /// The number of gaps of continuous backups that have ended within the last hour.
    pub recent_gaps: usize,
}

impl BackupOverview {
    /// Returns the fence that no job will lift, if there is one.
    pub fn orphaned_fence(&self) -> Option<&FenceOverview> {
        self.fences.iter().find(|fence| fence.job.is_none())
    }

    /// Returns whether a continuous backup has stopped advancing.
    pub fn is_lagging(&self) -> bool {
        self.lag.is_some_and(|lag| lag > LAG_MAX)
    }
}

/// Returns the lag of a continuous schedule. It has none during its first full backup, unless that has failed.
fn lag(ctx: &QueryContext<'_>, schedule: &Schedule) -> Option<Duration> {
    let has_failed = |job: &Job| {
        let is_own = job.schedule == schedule.name && job.created_ms >= schedule.created_ms;
        is_own && matches!(job.state(), JobState::Failed | JobState::Cancelled)
    };
    let since_ms = match schedule.restorable_ms {
        _ if !schedule.is_continuous() => return None,
        0 if ctx.cluster.jobs().all().any(has_failed) => schedule.created_ms,
        0 => return None,
        restorable_ms => restorable_ms,
    };
    Some(Duration::from_millis(ctx.wall_ms.saturating_sub(since_ms)))
}

fn windows(ctx: &QueryContext<'_>) -> BTreeMap<String, Vec<Window>> {
    let mut jobs = Vec::from_iter(
        ctx.cluster
            .jobs()
            .all()
            // A tenant writes its own records, which therefore say nothing about the cluster.
            .filter(|job| job.principal.is_empty() && !job.windows.is_empty()),
    );
    jobs.sort_by_key(|job| job.updated_ms);
    let newest = BTreeMap::from_iter(
        jobs.into_iter()
            .filter_map(|job| Some((&job.spec.as_ref()?.destination, job))),
    );
    newest
        .into_iter()
        .map(|(name, job)| (name.clone(), job.windows.clone()))
        .collect()
}

pub(crate) fn overview(ctx: &QueryContext<'_>) -> BackupOverview {
    let (jobs, taken_ms) = (ctx.cluster.jobs(), ctx.cluster.last_backup_ms());
    let age = (taken_ms != 0).then(|| Duration::from_millis(ctx.wall_ms.saturating_sub(taken_ms)));
    let is_stalled = |job: &&Job| {
        !job.fenced.is_empty() && matches!(job.state_name(ctx.wall_ms), "failed" | "interrupted")
    };
    let windows = windows(ctx);
    let is_recent_gap = |one: &&Window| {
        one.gap
            && one.continuous
            && ctx.wall_ms.saturating_sub(physical_ms(one.to_ts)) < GAP_AGE_MAX_MS
    };
    BackupOverview {
        age,
        lag: jobs.schedules().filter_map(|one| lag(ctx, one)).max(),
        recent_gaps: windows.values().flatten().filter(is_recent_gap).count(),
        windows,
        is_overdue: match jobs.schedules().next() {
            Some(_) => jobs.schedules().any(|one| one.is_overdue(ctx.wall_ms)),
            None => age.is_some_and(|age| age > UNSCHEDULED_AGE_MAX),
        },
        fences: fences::all(ctx),
        stalled: jobs.all().filter(is_stalled).map(|job| job.id).collect(),
    }
}

/// Handles `GetJobs`.
pub(super) fn jobs(ctx: &QueryContext<'_>, request: &GetJobsRequest) -> GetJobsResponse {
    let jobs = ctx.cluster.jobs();
    let wanted = jobs.all().filter(|job| !request.open_only || job.is_open());
    GetJobsResponse {
        header: ctx.header(),
        jobs: wanted.cloned().collect(),
        schedules: jobs.schedules().cloned().collect(),
        now_ms: ctx.wall_ms,
    }
}

/// Handles `GetMetadata`, except for the split size and the wall clock.
pub(crate) fn metadata(ctx: &QueryContext<'_>) -> GetMetadataResponse {
    GetMetadataResponse {
        header: ctx.header(),
        metadata: Some(ctx.cluster.metadata().for_backup()),
        ..GetMetadataResponse::default()
    }
}
