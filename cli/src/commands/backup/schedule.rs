//! `backup schedule`: lists, sets and removes the schedules that PD stores.

use super::destination::SelectionArgs;
use super::{CommonArgs, milliseconds, show};
use crate::error::{CliResult, Context};
use anyhow::bail;
use clap::{ArgGroup, Args};
use std::time::Duration;
use yadkv_backup::job::check_keyspaces;
use yadkv_client::AdminClient;
use yadkv_proto::backuppb::{BackupSpec, Schedule};

/// The default interval between the full backups of a schedule that has other backups between them.
const FULL_EVERY: Duration = Duration::from_secs(24 * 3600);

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("between").args(["every", "continuous"]))]
#[command(group = ArgGroup::new("when").args(["full_every", "every", "continuous"]).multiple(true))]
pub(super) struct ScheduleArgs {
    /// Set or remove the schedule with this name. A new schedule starts its first backup at once.
    #[arg(requires = "change")]
    name: Option<String>,
    /// Write the backups to this destination in the stores' backup.destinations.
    #[arg(long, value_name = "DEST", group = "change", requires_all = ["name", "when"])]
    to: Option<String>,
    /// Start a full backup at this interval, such as 24h. That is the default with --every or --continuous.
    #[arg(long, value_name = "DURATION", requires = "to", value_parser = humantime::parse_duration)]
    full_every: Option<Duration>,
    /// Start an incremental backup at this interval, such as 1h.
    #[arg(long, value_name = "DURATION", requires = "to", value_parser = humantime::parse_duration)]
    every: Option<Duration>,
    /// Back up every change within seconds, so that any time can be restored.
    #[arg(long, requires = "to")]
    continuous: bool,
    /// Let the cluster keep changes that are not backed up yet for this long. The default is 24h with
    /// --continuous, and three intervals with --every.
    #[arg(long, value_name = "DURATION", requires = "between", value_parser = humantime::parse_duration)]
    keep_history: Option<Duration>,
    /// Prune the schedule's backups at this age, such as 7d. Without it, all are kept.
    #[arg(long, value_name = "DURATION", requires = "to", value_parser = humantime::parse_duration)]
    keep: Option<Duration>,
    #[command(flatten)]
    selection: SelectionArgs,
    /// Remove the schedule, and release its history. Its backups remain until you prune them.
    #[arg(long, group = "change", requires = "name")]
    remove: bool,
}

pub(super) async fn run(common: &CommonArgs, args: ScheduleArgs) -> CliResult {
    let admin = common.connect().await?.admin();
    match (args.name, args.to) {
        (Some(name), Some(destination)) => {
            let full_every = args.full_every.unwrap_or(FULL_EVERY);
            if args.every.is_some_and(|every| every >= full_every) {
                bail!("--every must be shorter than --full-every, which is 24h by default");
            }
            let keep_history = args
                .keep_history
                .or(args.every.map(|every| every.saturating_mul(3)));
            let schedule = Schedule {
                name: name.clone(),
                destination,
                backup: Some(BackupSpec {
                    selection: args.selection.selection(),
                    keep_ms: args.keep.map_or(0, |keep| milliseconds(keep).max(1)),
                    incremental: args.every.is_some(),
                    full_every_ms: args.every.map_or(0, |_| milliseconds(full_every)),
                    keep_history_ms: keep_history.map_or(0, |keep| milliseconds(keep).max(1)),
                    continuous: args.continuous,
                }),
                every_ms: milliseconds(args.every.unwrap_or(full_every)),
                ..Schedule::default()
            };
            check(&admin, &schedule).await.context(&name)?;
            admin.set_backup_schedule(schedule).await.context(name)?;
        }
        (Some(name), None) => admin.remove_backup_schedule(&name).await.context(name)?,
        (None, _) => {}
    }
    show::schedules(
        &admin.job_table(true).await.context("schedules")?,
        common.json,
    )
}

/// Refuses a schedule whose backups would all fail.
async fn check(admin: &AdminClient, schedule: &Schedule) -> yadkv_backup::Result<()> {
    let selection = schedule.backup.clone().unwrap_or_default().selection;
    check_keyspaces(admin, &selection.unwrap_or_default()).await?;
    // The other options of a schedule can be changed while its destination is down or full.
    let is_same =
        |known: &Schedule| known.name == schedule.name && known.destination == schedule.destination;
    if !admin.backup_schedules().await?.iter().any(is_same) {
        admin
            .check_backup_destination(&schedule.destination)
            .await?;
    }
    Ok(())
}
