//! `yadkv backup` and `yadkv restore`.
//!
//! By default a command submits a job, which the stores run on one of their configured destinations,
//! and waits for it. With `--local` the command does the work itself. Listing, verifying and pruning a
//! local destination need no cluster.

mod destination;
mod maintain;
pub(crate) mod restore;
mod schedule;
mod show;
mod time;

use super::job;
use crate::connection::args::ClusterArgs;
use crate::error::{CliError, CliResult, Context};
use crate::output::print_line;
use clap::{Args, Subcommand};
use destination::{LocalArgs, SelectionArgs, follow_unless};
use std::time::Duration;
use yadkv_client::{Api, Client};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{BackupSpec, JobState};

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
            .endpoints()
            .await?
            .connect(Api::default())
            .await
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
    /// Remove old backups. The newest backup of each keyspace is always kept, and so is every backup that a
    /// kept one continues.
    Prune(maintain::PruneArgs),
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
            let job = match local.local {
                true => local.run(&client, &to, Kind::Backup(spec)).await?,
                false => {
                    follow_unless(&client, client.admin().backup(&to, spec).await, detach).await?
                }
            };
            job::report(&job, common.json)
        }
        BackupCommand::List { windows, source } => maintain::list(&common, source, windows).await,
        BackupCommand::Status { id } => {
            let table = common.connect().await?.admin().job_table(false).await;
            show::jobs(table.context("status")?, id, common.json)
        }
        BackupCommand::Cancel { id } => cancel(&common, id).await,
        BackupCommand::Verify(args) => maintain::verify(&common, args).await,
        BackupCommand::Prune(args) => maintain::prune(&common, args).await,
        BackupCommand::Schedule(args) => schedule::run(&common, args).await,
    }
}

async fn cancel(common: &CommonArgs, id: u64) -> CliResult {
    let admin = common.connect().await?.admin();
    admin.cancel_job(id).await.context("cancel")?;
    let job = job::follow(&admin, id).await?;
    let (kind, state) = (job.kind_name(), job.state_name(job.updated_ms));
    match common.json {
        true => print_line(job::to_json(&job, job.updated_ms))?,
        false if job.state() == JobState::Cancelled => {
            print_line(format_args!("{kind} job {id} is cancelled"))?
        }
        false => {}
    }
    match job.state() {
        JobState::Cancelled => Ok(()),
        _ if job.fenced.is_empty() => Err(CliError(format!("{kind} job {id} has already {state}"))),
        _ => Err(CliError(format!(
            "{kind} job {id} still holds its fence: {}",
            job::printable(&job.error)
        ))),
    }
}

fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
