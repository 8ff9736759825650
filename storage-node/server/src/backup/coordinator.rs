//! Polls PD for jobs without a coordinator and for schedules that are due.
//!
//! Every store does this, and PD lets only one of them claim a job or start a scheduled one.

use super::Shared;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::job::{self, Claim, Input};
use yadkv_backup::task::TaskDispatcher;
use yadkv_backup::{Error, Result};
use yadkv_backup_storage::Access;
use yadkv_client::Client;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, JobSpec, JobState};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // PD may be unavailable, which other tasks report.
        if let Err(error) = poll(&shared).await {
            tracing::debug!(%error, "cannot look for backup jobs");
        }
    }
}

async fn poll(shared: &Arc<Shared>) -> Result<()> {
    let client = shared.client().await?;
    let mut table = client.admin().job_table(true).await?;
    for schedule in table.schedules {
        if !schedule.is_due(&table.jobs, table.now_ms) {
            continue;
        }
        match client
            .admin()
            .submit_job(schedule.job_spec(), &schedule.name)
            .await
        {
            Ok(job) => table.jobs.push(job),
            // Usually another store has come first. A schedule that no store can start becomes overdue.
            Err(error) => {
                tracing::debug!(schedule = schedule.name, %error, "scheduled backup not started")
            }
        }
    }
    // A store only cleans up after a command's job. PD's limit on open jobs bounds these tasks.
    let is_free = |job: &Job| job.is_active() && !job.has_coordinator(table.now_ms);
    let is_ours = |job: &Job| job.kind().is_some() && (job.cancel || !job.is_local());
    for job in table
        .jobs
        .into_iter()
        .filter(|job| is_free(job) && is_ours(job))
    {
        tokio::spawn(coordinate(shared.clone(), client.clone(), job));
    }
    Ok(())
}

async fn coordinate(shared: Arc<Shared>, client: Client, job: Job) {
    let id = job.id;
    let kind = job.kind_name();
    let spec = job.spec.clone().unwrap_or_default();
    let claim = match Claim::take(client, job, shared.store_id).await {
        Ok(claim) => claim,
        // Another store has come first.
        Err(Error::Superseded) => return,
        Err(error) => return tracing::warn!(job = id, kind, %error, "cannot claim a job"),
    };
    tracing::info!(job = id, kind, "coordinating a job");
    let input = if spec.local {
        Input::Missing(Error::Cancelled)
    } else {
        open(&shared, spec).await.unwrap_or_else(|error| {
            Input::Missing(Error::Refused(format!(
                "store {}: {error}",
                shared.store_id
            )))
        })
    };
    match job::run(&claim, &input).await {
        Ok(job) if job.state() == JobState::Failed => {
            tracing::warn!(job = id, kind, error = job.error, "job failed")
        }
        Ok(job) => tracing::info!(job = id, kind, state = ?job.state(), job.rows, "job ended"),
        Err(error) => tracing::info!(job = id, kind, %error, "no longer coordinating the job"),
    }
}

async fn open(shared: &Shared, spec: JobSpec) -> Result<Input> {
    let access = match spec.kind {
        Some(Kind::Backup(_)) => Access::Create,
        _ => Access::Existing,
    };
    let worker = shared.worker(&spec.destination, access).await?;
    let tasks_per_store = shared.settings.watch().borrow().backup.tasks;
    let tasks = TaskDispatcher::on_stores(worker, spec.destination, tasks_per_store);
    match spec.kind {
        Some(Kind::Copy(copy)) => {
            let target = shared.worker(&copy.to, Access::Create).await?;
            Ok(Input::Copy(tasks, target.repository))
        }
        _ => Ok(Input::Repository(tasks)),
    }
}
