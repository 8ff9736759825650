//! `backup copy`.

use super::CommonArgs;
use super::destination::LocalArgs;
use crate::commands::job;
use crate::error::{CliResult, Context};
use anyhow::bail;
use clap::Args;
use futures::FutureExt;
use std::path::PathBuf;
use yadkv_backup::copy::Transfer;
use yadkv_backup::task::RateLimit;
use yadkv_backup_storage::{Access, Destination};
use yadkv_client::grpc::{GrpcRuntime, Tls};

#[derive(Args, Debug)]
pub(super) struct CopyArgs {
    /// Copy the backups in this destination.
    #[arg(long, value_name = "DEST")]
    from: String,
    /// Add them to this destination.
    #[arg(long, value_name = "DEST")]
    to: String,
    #[command(flatten)]
    local: LocalArgs,
    /// Connect to this S3 server for --to, instead of --endpoint.
    #[arg(long, value_name = "URL", requires = "local")]
    to_endpoint: Option<String>,
    /// Sign the requests for --to for this region, instead of --region.
    #[arg(long, value_name = "REGION", requires = "local")]
    to_region: Option<String>,
    /// Read the credentials for --to from this file, instead of --credentials-file.
    #[arg(long, value_name = "FILE", requires = "local")]
    to_credentials_file: Option<PathBuf>,
}

pub(super) async fn run(common: &CommonArgs, args: CopyArgs) -> CliResult {
    let (from, to, local) = (&args.from, &args.to, &args.local);
    if from == to {
        bail!("--from and --to name the same destination");
    }
    if !local.local {
        return common
            .run_on_stores(async |admin| admin.copy_backups(from, to).await)
            .await;
    }
    let mut target = without_foreign_endpoint(local.destination(to));
    target.endpoint = args.to_endpoint.unwrap_or(target.endpoint);
    target.region = args.to_region.unwrap_or(target.region);
    target.credentials_file = args.to_credentials_file.unwrap_or(target.credentials_file);
    let source = local.open(
        &without_foreign_endpoint(local.destination(from)),
        Access::Existing,
    )?;
    // A mistyped source must not leave an empty target behind.
    source.catalog().await.context(from)?;
    let target = local.open(&target, Access::Create)?;
    let (rate_limit, clock) = (RateLimit::new(local.rate()), GrpcRuntime::new(Tls::off()));
    let bar = job::progress_bar();
    let transfer = Transfer {
        source: &source,
        target: &target,
        pace: &|bytes| {
            bar.inc(bytes);
            rate_limit.wait(&clock, bytes).boxed()
        },
    };
    let report = transfer.run().await;
    bar.finish_and_clear();
    let report = report.context(format!("{from} to {to}"))?;
    let result = report.result();
    common.report("copy", &report.lines(), result.as_ref().err())?;
    result.context(from)
}

/// Drops the endpoint of a directory, because it is meant for the other side of the copy.
fn without_foreign_endpoint(mut destination: Destination) -> Destination {
    if destination.directory().is_some() {
        destination.endpoint.clear();
    }
    destination
}
