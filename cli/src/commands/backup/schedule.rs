//! `backup schedule`: lists, sets and removes the schedules that PD stores.

use super::destination::SelectionArgs;
use super::{CommonArgs, milliseconds, show};
use crate::error::{CliResult, Context};
use clap::Args;
use std::time::Duration;
use yadkv_proto::backuppb::{BackupSpec, Schedule};

#[derive(Args, Debug)]
pub(super) struct ScheduleArgs {
    /// Set or remove the schedule with this name. A new schedule starts its first backup at once.
    #[arg(requires = "change")]
    name: Option<String>,
    /// Write the backups to this destination in the stores' backup.destinations.
    #[arg(long, value_name = "DEST", group = "change", requires_all = ["name", "full_every"])]
    to: Option<String>,
    /// Start a full backup at this interval, such as 24h.
    #[arg(long, value_name = "DURATION", requires = "to", value_parser = humantime::parse_duration)]
    full_every: Option<Duration>,
    /// Prune the schedule's backups at this age, such as 7d. Without it, all are kept.
    #[arg(long, value_name = "DURATION", requires = "to", value_parser = humantime::parse_duration)]
    keep: Option<Duration>,
    #[command(flatten)]
    selection: SelectionArgs,
    /// Remove the schedule. Its backups remain.
    #[arg(long, group = "change", requires = "name")]
    remove: bool,
}

pub(super) async fn run(common: &CommonArgs, args: ScheduleArgs) -> CliResult {
    let admin = common.connect().await?.admin();
    match (args.name, args.to) {
        (Some(name), Some(destination)) => {
            let schedule = Schedule {
                name: name.clone(),
                destination,
                backup: Some(BackupSpec {
                    selection: args.selection.selection(),
                    keep_ms: args.keep.map_or(0, |keep| milliseconds(keep).max(1)),
                }),
                every_ms: milliseconds(args.full_every.unwrap_or_default()),
                ..Schedule::default()
            };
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
