//! The queries of backup jobs, and the backup status for operators.

use super::QueryContext;
use std::time::Duration;
use yadkv_proto::backuppb::Job;
use yadkv_proto::yadkvpb::{GetJobsRequest, GetJobsResponse, GetMetadataResponse};

/// The age at which the newest backup is overdue in a cluster without schedules.
const UNSCHEDULED_AGE_MAX: Duration = Duration::from_secs(48 * 3600);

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
}

pub(crate) fn overview(ctx: &QueryContext<'_>) -> BackupOverview {
    let (jobs, taken_ms) = (ctx.cluster.jobs(), ctx.cluster.last_backup_ms());
    let age = (taken_ms != 0).then(|| Duration::from_millis(ctx.wall_ms.saturating_sub(taken_ms)));
    let is_stalled = |job: &&Job| {
        !job.fenced.is_empty() && matches!(job.state_name(ctx.wall_ms), "failed" | "interrupted")
    };
    BackupOverview {
        age,
        is_overdue: match jobs.schedules().next() {
            Some(_) => jobs.schedules().any(|one| one.is_overdue(ctx.wall_ms)),
            None => age.is_some_and(|age| age > UNSCHEDULED_AGE_MAX),
        },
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

/// Handles `GetMetadata`, except for the split size, which the scheduler knows.
pub(crate) fn metadata(ctx: &QueryContext<'_>) -> GetMetadataResponse {
    GetMetadataResponse {
        header: ctx.header(),
        metadata: Some(ctx.cluster.metadata().for_backup()),
        ..GetMetadataResponse::default()
    }
}
