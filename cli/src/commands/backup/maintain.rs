//! `backup list`, `backup verify` and `backup prune`.

use super::destination::{LocalArgs, follow_unless};
use super::{CommonArgs, milliseconds, show};
use crate::commands::job::{self, LOCAL_TASKS, printable};
use crate::error::{CliResult, Context};
use crate::output::print_line;
use clap::Args;
use futures::FutureExt;
use serde_json::json;
use std::time::{Duration, SystemTime};
use yadkv_backup::repository::{Repository, timeline};
use yadkv_backup::task::RateLimit;
use yadkv_backup::verify::Verifier;
use yadkv_backup::{Error, prune};
use yadkv_backup_storage::Access;
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_proto::backuppb::{Piece, PruneSpec, VerifySpec};

#[derive(Args, Debug)]
pub(super) struct SourceArgs {
    /// Use the backups in this destination.
    #[arg(long, value_name = "DEST", alias = "to")]
    from: String,
    #[command(flatten)]
    local: LocalArgs,
}

#[derive(Args, Debug)]
pub(super) struct VerifyArgs {
    /// Check only this backup.
    #[arg(long, value_name = "ID")]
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
    #[command(flatten)]
    source: SourceArgs,
}

impl SourceArgs {
    /// Returns the repository if the command is to open it itself.
    fn open(&self) -> CliResult<Option<Repository>> {
        self.local
            .local
            .then(|| self.local.open(&self.from, Access::Existing))
            .transpose()
    }
}

pub(super) async fn list(common: &CommonArgs, source: SourceArgs, only_windows: bool) -> CliResult {
    let backups = match source.open()? {
        Some(repository) => repository.catalog().await.context(&source.from)?.backups,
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
        show::backups(&backups, common.json)?;
        if common.json || windows.is_empty() {
            return Ok(());
        }
        print_line("")?;
    }
    show::windows(&windows, common.json)
}

pub(super) async fn verify(common: &CommonArgs, args: VerifyArgs) -> CliResult {
    let spec = VerifySpec {
        backup_id: args.backup.unwrap_or(0),
        quick: args.quick && !args.full,
    };
    let Some(repository) = args.source.open()? else {
        let client = common.connect().await?;
        let submitted = client.admin().verify_backups(&args.source.from, spec).await;
        return job::report(
            &follow_unless(&client, submitted, false).await?,
            common.json,
        );
    };
    let (rate_limit, clock) = (
        &RateLimit::new(args.source.local.rate()),
        &GrpcRuntime::new(Tls::off()),
    );
    let bar = job::progress_bar();
    let verifier = Verifier {
        repository: &repository,
        check_piece: &|piece: Piece| {
            let repository = repository.clone();
            async move {
                rate_limit.wait(clock, piece.bytes).await;
                let check = tokio::spawn(async move { repository.check_piece(&piece).await });
                check
                    .await
                    .map_err(|error| Error::Refused(error.to_string()))?
            }
            .boxed()
        },
        concurrency: LOCAL_TASKS,
        observe: &|report| job::show_progress(&bar, report.bytes, report.total_bytes),
    };
    let report = verifier.run(spec).await;
    bar.finish_and_clear();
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
    };
    let Some(repository) = args.source.open()? else {
        let client = common.connect().await?;
        let submitted = client.admin().prune_backups(&args.source.from, spec).await;
        return job::report(
            &follow_unless(&client, submitted, false).await?,
            common.json,
        );
    };
    let now_ms = milliseconds(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
    let report = prune::run(&repository, spec, None, now_ms)
        .await
        .context(&args.source.from)?;
    let summary = report.summary(spec.dry_run);
    match common.json {
        true => print_line(
            json!({ "kind": "prune", "state": "succeeded", "error": null, "notes": [summary] }),
        ),
        false => print_line(summary),
    }
}
