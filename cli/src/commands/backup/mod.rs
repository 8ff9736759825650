//! `yadkv backup` and `yadkv restore`.
//!
//! By default a command submits a job, which the stores run on one of their configured destinations,
//! and waits for it. With `--local` the command does the work itself, and only backups and restores
//! need a cluster.

mod copy;
mod destination;
mod maintain;
pub(crate) mod restore;
mod schedule;
mod show;
mod time;

use super::job;
use crate::connection::args::ClusterArgs;
use crate::error::{CliResult, Context};
use crate::output::print_line;
use anyhow::anyhow;
use clap::{Args, Subcommand};
use destination::{LocalArgs, SelectionArgs, follow_unless};
use serde_json::json;
use std::time::Duration;
use yadkv_client::{AdminClient, Api, Client};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{BackupSpec, Job, JobState};

#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    common: CommonArgs,
    #[command(subcommand)]
    command: BackupCommand,
}

/// Flags shared by all `backup` commands and by `restore`.
#[derive(Args, Debug)]
struct CommonArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print one JSON object per line.
    #[arg(long, global = true)]
    json: bool,
}

impl CommonArgs {
    async fn connect(&self) -> CliResult<Client> {
        self.cluster
            .checked_endpoints()
            .await?
            .connect(Api::default())
            .await
    }

    /// Has the stores run a job, waits for it, and prints its result.
    async fn run_on_stores(
        &self,
        submit: impl AsyncFnOnce(AdminClient) -> yadkv_client::Result<Job>,
    ) -> CliResult {
        let client = self.connect().await?;
        let submitted = submit(client.admin()).await;
        job::report(
            &follow_unless(&client, submitted, false, self.json).await?,
            self.json,
        )
    }

    /// Prints the result of work that the command has done itself. The JSON has the fields of a job.
    fn report(
        &self,
        kind: &str,
        lines: &[String],
        error: Option<&yadkv_backup::Error>,
    ) -> CliResult {
        if !self.json {
            return lines
                .iter()
                .try_for_each(|line| print_line(job::printable(line)));
        }
        print_line(json!({
            "kind": kind,
            "state": if error.is_none() { "succeeded" } else { "failed" },
            "error": error.map(ToString::to_string),
            "notes": lines,
        }))
    }
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Back up all keyspaces and the API V1 keys while the cluster keeps serving.
    Create {
        /// Write the backup to this destination.
        #[arg(long, value_name = "DEST")]
        to: String,
        #[command(flatten)]
        selection: SelectionArgs,
        /// Write only the changes since the last backup of the same key spaces. Regions whose changes
        /// the cluster has not kept are copied whole.
        #[arg(long)]
        incremental: bool,
        /// Keep the cluster's changes for the next incremental backup for this long, such as 26h. That
        /// holds back GC, and takes disk space on the stores.
        #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
        keep_history: Option<Duration>,
        /// Return once the job is submitted, instead of waiting for it.
        #[arg(long, conflicts_with = "local")]
        detach: bool,
        #[command(flatten)]
        local: LocalArgs,
    },
    /// List the backups in a destination, oldest first, and the times that they can restore.
    List {
        /// List only the restorable windows and the gaps between them.
        #[arg(long)]
        windows: bool,
        /// List the backups that pruning has removed, and that can still be undeleted.
        #[arg(long, conflicts_with = "windows")]
        removed: bool,
        #[command(flatten)]
        source: maintain::SourceArgs,
    },
    /// Show the running and recent backups, restores, imports and migrations.
    Status {
        /// Show only this job, with its notes.
        id: Option<u64>,
    },
    /// Cancel a job. An incomplete backup is deleted. A restore, import or migration deletes what it has written
    /// and lifts its fence.
    Cancel {
        /// Specify the job.
        id: u64,
    },
    /// Read the backups in a destination, and name every object that is corrupt or missing.
    Verify(maintain::VerifyArgs),
    /// Remove old backups. The newest backup of each keyspace is always kept, and so is every backup that its
    /// schedule keeps or that a kept one continues. The older ones stay if the newest is damaged when it is read back.
    Prune(maintain::PruneArgs),
    /// Bring back a backup that pruning has removed, during its grace period.
    Undelete {
        /// Specify the backup.
        id: u64,
        #[command(flatten)]
        source: maintain::SourceArgs,
    },
    /// Copy the backups that another destination lacks. The copy is consistent even while backups are running.
    Copy(copy::CopyArgs),
    /// Replace a damaged catalog with the newest one that can be read, and say which backups that gives up.
    Repair {
        /// Only show what would be given up.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        source: maintain::SourceArgs,
    },
    /// List the backup schedules, or set or remove one.
    Schedule(schedule::ScheduleArgs),
}

pub(crate) async fn run(BackupArgs { common, command }: BackupArgs) -> CliResult {
    match command {
        BackupCommand::Create {
            to,
            selection,
            incremental,
            keep_history,
            detach,
            local,
        } => {
            let client = common.connect().await?;
            let spec = BackupSpec {
                selection: selection.selection(),
                incremental,
                keep_history_ms: keep_history.map_or(0, milliseconds),
                ..BackupSpec::default()
            };
            let job = if local.local {
                local
                    .run(&client, &to, Kind::Backup(spec), common.json)
                    .await?
            } else {
                let submitted = client.admin().backup(&to, spec).await;
                follow_unless(&client, submitted, detach, common.json).await?
            };
            job::report(&job, common.json)
        }
        BackupCommand::List {
            removed: true,
            source,
            ..
        } => maintain::list_removed(&common, source).await,
        BackupCommand::List {
            windows, source, ..
        } => maintain::list(&common, source, windows).await,
        BackupCommand::Status { id } => {
            let table = common.connect().await?.admin().job_table(false).await;
            show::jobs(table.context("status")?, id, common.json)
        }
        BackupCommand::Cancel { id } => cancel(&common, id).await,
        BackupCommand::Verify(args) => maintain::verify(&common, args).await,
        BackupCommand::Prune(args) => maintain::prune(&common, args).await,
        BackupCommand::Undelete { id, source } => maintain::undelete(&common, source, id).await,
        BackupCommand::Copy(args) => copy::run(&common, args).await,
        BackupCommand::Repair { dry_run, source } => {
            maintain::repair(&common, source, dry_run).await
        }
        BackupCommand::Schedule(args) => schedule::run(&common, args).await,
    }
}

async fn cancel(common: &CommonArgs, id: u64) -> CliResult {
    let admin = common.connect().await?.admin();
    admin.cancel_job(id).await.context("cancel")?;
    let job = admin.wait_for_job(id, |_| ()).await;
    let job = job.context(format!(
        "job {id} may still be running: see `yadkv backup status {id}`"
    ))?;
    let (kind, state) = (job.kind_name(), job.state_name(job.updated_ms));
    if common.json {
        print_line(job::to_json(&job, job.updated_ms))?
    } else if job.state() == JobState::Cancelled {
        print_line(format_args!("{kind} job {id} is cancelled"))?
    }
    match job.state() {
        JobState::Cancelled => Ok(()),
        _ if job.fenced.is_empty() => Err(anyhow!("{kind} job {id} has already {state}")),
        _ => Err(anyhow!(
            "{kind} job {id} still holds its fence: {}",
            job::printable(&job.error)
        )),
    }
}

fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
