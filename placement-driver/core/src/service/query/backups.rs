//! The queries of backup jobs, and the backup status for operators.

use super::QueryContext;
use super::fences::{self, FenceOverview};
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{BackupSpec, Job, JobState, Schedule, Selection, Window};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{
    GetJobsRequest, GetJobsResponse, GetMetadataRequest, GetMetadataResponse,
};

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
    /// The schedules whose last job has failed, or is waiting for its destination.
    pub failing: Vec<FailingSchedule>,
    /// The largest number of fenced key spaces that the newest backup of the cluster or of a schedule leaves out.
    pub omitted: u32,
}

#[derive(Clone, Debug)]
pub struct FailingSchedule {
    pub name: String,
    pub job: u64,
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

fn failing(ctx: &QueryContext<'_>, schedule: &Schedule) -> Option<FailingSchedule> {
    // A continuous backup that has begun to stream is reported by its lag instead.
    let is_waiting = |job: &&Job| {
        let is_own = job.schedule == schedule.name;
        is_own && job.is_active() && !job.has_streamed() && !job.error.is_empty()
    };
    let waiting = ctx.cluster.jobs().all().find(is_waiting);
    let job = waiting.map_or(schedule.failed_job, |job| job.id);
    (job != 0).then(|| FailingSchedule {
        name: schedule.name.clone(),
        job,
    })
}

fn omitted(ctx: &QueryContext<'_>) -> u32 {
    let jobs = ctx.cluster.jobs();
    let is_saved = |job: &&Job| {
        let is_partial = job.omitted > 0 && matches!(job.kind(), Some(Kind::Backup(_)));
        job.principal.is_empty() && (job.backup_ms().is_some() || is_partial)
    };
    let complete = jobs.all().filter(is_saved);
    // A later backup of some other keyspaces does not make up for the omission.
    let is_telling = |job: &&Job| {
        let is_whole = |spec: &BackupSpec| spec.selection.as_ref().is_none_or(Selection::is_all);
        job.omitted > 0 || matches!(job.kind(), Some(Kind::Backup(spec)) if is_whole(spec))
    };
    let newest = complete.filter(is_telling).last();
    let of_schedules = jobs.schedules().map(|schedule| schedule.omitted);
    of_schedules.fold(newest.map_or(0, |job| job.omitted), u32::max)
}

pub(crate) fn overview(ctx: &QueryContext<'_>) -> BackupOverview {
    let jobs = ctx.cluster.jobs();
    let taken_ms = ctx.cluster.last_backup_ms();
    let age = (taken_ms != 0).then(|| Duration::from_millis(ctx.wall_ms.saturating_sub(taken_ms)));
    let is_stalled = |job: &&Job| {
        !job.fenced.is_empty() && matches!(job.state_name(ctx.wall_ms), "failed" | "interrupted")
    };
    let windows = windows(ctx);
    let is_recent_gap = |one: &&Window| {
        one.gap
            && one.continuous
            && ctx.wall_ms.saturating_sub(Ts(one.to_ts).physical_ms()) < GAP_AGE_MAX_MS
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
        failing: jobs
            .schedules()
            .filter_map(|one| failing(ctx, one))
            .collect(),
        omitted: omitted(ctx),
        fences: fences::all(ctx),
        stalled: jobs.all().filter(is_stalled).map(|job| job.id).collect(),
    }
}

/// Handles `GetJobs`, except for the releases of the servers.
pub(crate) fn jobs(ctx: &QueryContext<'_>, request: &GetJobsRequest) -> GetJobsResponse {
    let jobs = ctx.cluster.jobs();
    let wanted = jobs.all().filter(|job| !request.open_only || job.is_open());
    GetJobsResponse {
        header: ctx.header(),
        jobs: wanted.cloned().collect(),
        schedules: jobs.schedules().cloned().collect(),
        now_ms: ctx.wall_ms,
        has_all_schedules: true,
    }
}

/// Handles `GetMetadata`, except for the split size and the wall clock.
pub(crate) fn metadata(
    ctx: &QueryContext<'_>,
    request: &GetMetadataRequest,
) -> GetMetadataResponse {
    let all = ctx.cluster.metadata();
    let mut metadata = all.for_backup();
    metadata.policy = request.with_policy.then(|| all.policy_for_backup());
    let fenced = fences::key_spaces(ctx);
    GetMetadataResponse {
        header: ctx.header(),
        fenced_keyspaces: Vec::from_iter(fenced.keyspaces),
        fenced_ranges: fenced.ranges,
        is_v1_fenced: fenced.v1,
        metadata: Some(metadata),
        ..GetMetadataResponse::default()
    }
}
