//! `backup list`, `verify`, `prune`, `undelete` and `repair`.

use super::destination::LocalArgs;
use super::{CommonArgs, milliseconds, show};
use crate::commands::job::{self, LOCAL_TASKS, printable};
use crate::error::{CliResult, Context};
use crate::output::{notice, print_line};
use anyhow::{anyhow, bail};
use clap::Args;
use futures::FutureExt;
use serde_json::json;
use std::time::{Duration, SystemTime};
use yadkv_backup::prune::Schedules;
use yadkv_backup::repository::catalog::removed;
use yadkv_backup::repository::{Repository, timeline};
use yadkv_backup::task::RateLimit;
use yadkv_backup::verify::Verifier;
use yadkv_backup::{Error, prune, repair, undelete};
use yadkv_backup_storage::Access;
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_proto::backuppb::{Manifest, Piece, PruneSpec, RepairSpec, VerifySpec};

#[derive(Args, Debug)]
pub(super) struct SourceArgs {
    /// Use the backups in this destination.
    #[arg(long, value_name = "DEST")]
    from: String,
    #[command(flatten)]
    local: LocalArgs,
}

#[derive(Args, Debug)]
pub(super) struct VerifyArgs {
    /// Check only this backup.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    backup: Option<u64>,
    /// Check only that the data files exist and have the right size, without reading them.
    #[arg(long, overrides_with = "full")]
    quick: bool,
    /// Read every data file. This is the default.
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(Args, Debug)]
pub(super) struct PruneArgs {
    /// Keep the backups that are younger than this, such as 7d.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    keep: Duration,
    /// Delete a removed backup's files only in a prune that runs this much later.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = humantime::parse_duration)]
    grace: Duration,
    /// Show which backups would be removed.
    #[arg(long)]
    dry_run: bool,
    /// Also remove the backups that their schedules keep for longer.
    #[arg(long)]
    ignore_schedules: bool,
    #[command(flatten)]
    source: SourceArgs,
}

impl SourceArgs {
    /// Returns the repository if the command is to open it itself.
    fn open(&self) -> CliResult<Option<Repository>> {
        let open = || {
            self.local
                .open(&self.local.destination(&self.from), Access::Existing)
        };
        self.local.local.then(open).transpose()
    }

    /// As [`Self::open`], but reads the catalog, and does not wait for a destination that fails.
    async fn catalog(&self) -> CliResult<Option<Manifest>> {
        if !self.local.local {
            return Ok(None);
        }
        let repository = self.local.destination(&self.from).open(Access::Existing)?;
        let mut catalog = repository.catalog().await.context(&self.from)?;
        let shown = repository.show_damage(&mut catalog.backups).await;
        shown.context(&self.from)?;
        Ok(Some(catalog))
    }
}

fn now_ms() -> u64 {
    milliseconds(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

pub(super) async fn list_removed(common: &CommonArgs, source: SourceArgs) -> CliResult {
    let backups = match source.catalog().await? {
        Some(catalog) => removed(&catalog).cloned().collect(),
        None => {
            let admin = common.connect().await?.admin();
            admin
                .removed_backups(&source.from)
                .await
                .context(&source.from)?
        }
    };
    show::backups(&backups, true, common.json)
}

pub(super) async fn list(common: &CommonArgs, source: SourceArgs, only_windows: bool) -> CliResult {
    let backups = match source.catalog().await? {
        Some(catalog) => catalog.backups,
        None => common
            .connect()
            .await?
            .admin()
            .backups(&source.from)
            .await
            .context(&source.from)?,
    };
    let windows = timeline::list(&backups);
    if !only_windows {
        show::backups(&backups, false, common.json)?;
        if common.json || windows.is_empty() {
            return Ok(());
        }
        print_line("")?;
    }
    show::windows(&windows, common.json)
}

/// Runs work that reads data files in this process, with a progress bar.
async fn with_verifier<T>(
    repository: &Repository,
    local: &LocalArgs,
    work: impl AsyncFnOnce(&Verifier<'_>) -> T,
) -> T {
    let rate_limit = &RateLimit::new(local.rate());
    let clock = &GrpcRuntime::new(Tls::off());
    let bar = job::progress_bar();
    let verifier = Verifier {
        repository,
        check_piece: &|piece: Piece| {
            let repository = repository.clone();
            async move {
                rate_limit.wait(clock, piece.bytes).await;
                let check = tokio::spawn(async move { repository.check_piece(&piece).await });
                let checked = check
                    .await
                    .map_err(|error| Error::Refused(error.to_string()))?;
                checked.map(drop)
            }
            .boxed()
        },
        concurrency: LOCAL_TASKS,
        observe: &|report| job::show_progress(&bar, report.bytes, report.total_bytes),
    };
    let result = work(&verifier).await;
    bar.finish_and_clear();
    result
}

pub(super) async fn verify(common: &CommonArgs, args: VerifyArgs) -> CliResult {
    let spec = VerifySpec {
        backup_id: args.backup.unwrap_or(0),
        quick: args.quick && !args.full,
    };
    let Some(repository) = args.source.open()? else {
        let from = &args.source.from;
        return common
            .run_on_stores(async |admin| admin.verify_backups(from, spec).await)
            .await;
    };
    let verify = async |verifier: &Verifier<'_>| verifier.run(spec).await;
    let report = with_verifier(&repository, &args.source.local, verify).await;
    let report = report.context(&args.source.from)?;
    let result = report.result();
    if common.json {
        // These fields are those of a job, which is what the command prints without --local.
        print_line(json!({
            "kind": "verify",
            "state": if result.is_ok() { "succeeded" } else { "failed" },
            "rows": report.rows,
            "bytes": report.bytes,
            "error": result.as_ref().err().map(ToString::to_string),
            "notes": report.lines(),
        }))?;
    } else {
        report
            .lines()
            .iter()
            .try_for_each(|line| print_line(printable(line)))?;
    }
    result.context(&args.source.from)
}

pub(super) async fn prune(common: &CommonArgs, args: PruneArgs) -> CliResult {
    let spec = PruneSpec {
        keep_ms: milliseconds(args.keep),
        grace_ms: milliseconds(args.grace),
        dry_run: args.dry_run,
        ignore_schedules: args.ignore_schedules,
    };
    let from = &args.source.from;
    let Some(repository) = args.source.open()? else {
        return common
            .run_on_stores(async |admin| admin.prune_backups(from, spec).await)
            .await;
    };
    let catalog = repository.catalog().await.context(from)?;
    let mut schedules = None;
    if !spec.ignore_schedules
        && catalog
            .backups
            .iter()
            .any(|backup| !backup.schedule.is_empty())
    {
        match read_schedules(common, catalog.cluster_id).await {
            Ok(found) => schedules = Some(found),
            Err(error) => notice!(
                "yadkv: keeping all scheduled backups, because their schedules are unknown: {error}"
            ),
        }
    }
    let request = prune::Request {
        spec,
        schedules,
        only_schedule: None,
        now_ms: now_ms(),
    };
    let prune = async |verifier: &Verifier<'_>| prune::run(verifier, &request).await;
    let report = with_verifier(&repository, &args.source.local, prune).await;
    let report = report.context(from)?;
    let result = report.result();
    common.report("prune", &report.lines(spec.dry_run), result.as_ref().err())?;
    result.context(from)
}

async fn read_schedules(common: &CommonArgs, cluster_id: u64) -> CliResult<Schedules> {
    let client = common.connect().await?;
    if client.cluster_id() != cluster_id {
        bail!("the backups are those of another cluster");
    }
    let schedules = Schedules::read(&client).await?;
    schedules.ok_or_else(|| anyhow!("PD does not show them to this principal"))
}

pub(super) async fn undelete(common: &CommonArgs, source: SourceArgs, id: u64) -> CliResult {
    let from = &source.from;
    let Some(repository) = source.open()? else {
        return common
            .run_on_stores(async |admin| admin.undelete_backup(from, id).await)
            .await;
    };
    let line = undelete::run(&repository, id, now_ms())
        .await
        .context(from)?;
    common.report("undelete", &[line], None)
}

pub(super) async fn repair(common: &CommonArgs, source: SourceArgs, dry_run: bool) -> CliResult {
    let from = &source.from;
    let Some(repository) = source.open()? else {
        let spec = RepairSpec { dry_run };
        return common
            .run_on_stores(async |admin| admin.repair_backups(from, spec).await)
            .await;
    };
    let lines = repair::run(&repository, dry_run).await.context(from)?;
    common.report("repair", &lines, None)
}
