//! `yadkv restore`.

use super::CommonArgs;
use super::destination::{LocalArgs, SelectionArgs, follow_unless};
use super::time::{self, Time};
use crate::commands::job;
use crate::commands::open_ends::OpenEnds;
use crate::error::CliResult;
use crate::output::notice;
use anyhow::bail;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use yadkv_backup::repository::clock::utc;
use yadkv_proto::backuppb::RestoreSpec;
use yadkv_proto::backuppb::job_spec::Kind;

#[derive(Args, Debug)]
#[command(
    after_help = "Clients cannot use the restored keys until all of them are verified. Run the same command again \
                        to resume after an interruption."
)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Read the backup from this destination.
    #[arg(long, value_name = "DEST")]
    from: String,
    /// Restore this backup, instead of the newest time of each keyspace.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    backup: Option<u64>,
    /// Restore the data as of this time: "2026-05-01T17:00:00Z", "2026-05-01 17:00 Europe/Berlin",
    /// "10m ago" or a timestamp. It must be in a window of `backup list`, or the time of a backup.
    #[arg(long, value_name = "TIME", conflicts_with = "backup", value_parser = parse_time, allow_hyphen_values = true)]
    at: Option<Time>,
    /// Take the newest earlier time that can be restored, if no backup has the requested one or its objects are missing.
    #[arg(long)]
    or_earlier: bool,
    /// Refuse instead of restoring an earlier time. This is the default.
    #[arg(long, conflicts_with = "or_earlier")]
    exact: bool,
    #[command(flatten)]
    selection: SelectionArgs,
    /// Restore the single selected keyspace under this name.
    #[arg(long, value_name = "NAME", requires = "keyspace", value_parser = NonEmptyStringValueParser::new())]
    into: Option<String>,
    /// Restore only the keys with START <= key < END of the single selected key space. An empty key
    /// means no bound, which with --replace needs --from-start or --to-end.
    #[arg(long, num_args = 1..=2, value_names = ["START", "END"], action = clap::ArgAction::Set)]
    range: Vec<String>,
    #[command(flatten)]
    open: OpenEnds,
    /// Delete the existing keys in the restored range. Without it, the range must be empty.
    #[arg(long)]
    replace: bool,
    /// Choose when keys with a TTL expire.
    #[arg(long, value_enum, default_value = "absolute")]
    ttl: TtlMode,
    /// Also apply the backup's cluster-wide settings.
    #[arg(long)]
    settings: bool,
    /// Leave the backup's grants, revocations and quotas out, even if the data is then open to every client.
    #[arg(long)]
    data_only: bool,
    /// Run all checks, and show what would be deleted and restored.
    #[arg(long)]
    dry_run: bool,
    /// Return once the job is submitted, instead of waiting for it.
    #[arg(long, conflicts_with = "local")]
    detach: bool,
    #[command(flatten)]
    local: LocalArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TtlMode {
    /// Keep the original expiry times, and skip the keys that have expired.
    Absolute,
    /// Give each key the TTL that it had left when the backup was taken.
    Remaining,
}

fn parse_time(text: &str) -> Result<Time, String> {
    time::parse(text, jiff::Timestamp::now())
}

pub(crate) async fn run(args: RestoreArgs) -> CliResult {
    let range = match &args.range[..] {
        [start, end] => Some(args.open.range(start, end, args.replace)?.into()),
        // A forgotten END is no open one, with or without --replace.
        [start] => Some(args.open.range(start, "", true)?.into()),
        _ if args.open.is_any() => bail!("--from-start and --to-end need --range"),
        _ => None,
    };
    // The job takes 0 and the empty name for an absent option, so no given one may become that.
    let (at_ts, at_ms, at_precision_ms) = match args.at {
        None => (0, 0, 0),
        Some(Time::Timestamp(ts)) => (ts.max(1), 0, 0),
        Some(Time::Wall { ms, precision_ms }) => (0, ms.max(1), precision_ms),
        Some(Time::Relative { ms }) => {
            // The same words would mean another time when the command is repeated.
            notice!(
                "yadkv: restoring as of {0}; to resume after an interruption, pass --at {0}",
                utc(ms)
            );
            (0, ms.max(1), 1)
        }
    };
    let spec = RestoreSpec {
        backup_id: args.backup.unwrap_or(0),
        at_ts,
        at_ms,
        at_precision_ms,
        selection: args.selection.selection(),
        into: args.into.unwrap_or_default(),
        range,
        replace: args.replace,
        remaining_ttl: args.ttl == TtlMode::Remaining,
        settings: args.settings,
        dry_run: args.dry_run,
        exact: args.exact,
        or_earlier: args.or_earlier,
        data_only: args.data_only,
    };
    let client = args.common.connect().await?;
    let json = args.common.json;
    let job = if args.local.local {
        args.local
            .run(&client, &args.from, Kind::Restore(spec), json)
            .await?
    } else {
        let submitted = client.admin().restore(&args.from, spec).await;
        follow_unless(&client, submitted, args.detach, json).await?
    };
    job::report(&job, json)
}
