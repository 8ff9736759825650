//! `yadkv txn`: reads and writes keys in transactions.
//!
//! Keys and values use the escapes of `yadkv raw`. `scan` also escapes spaces and a leading quote
//! in keys, so that the [`shell`] can read its output. Transactional keys are separate from raw
//! keys. Every command waits for its background commits and rollbacks before it exits.

mod shell;
mod statement;

use super::KeyspaceArgs;
use super::range::{DeletedRangeArgs, RangeArgs};
use super::raw::value::{self, EscapeArgs};
use super::transfer::{self, ExportArgs, ImportArgs, KeyKind, Keys};
use super::watch::{self, WatchArgs};
use crate::connection::args::ClusterArgs;
use crate::connection::wait_notice;
use crate::error::{CliResult, Context};
use crate::output::{ignore_broken_pipe, notice, print_line};
use crate::text::{show, unescape};
use anyhow::{anyhow, bail};
use clap::{Args, Subcommand};
use futures::StreamExt;
use statement::{Counting, show_key};
use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::raw::ScanOptions;
use yadkv_client::{
    CommitOutcome, Options, Pair, Transaction, TransactionClient, TransactionResult,
};
use yadkv_proto::key::KeyRange;

/// The longest wait for background commits and rollbacks. The SDK gives up on each of them after 20
/// s.
const BACKGROUND_WAIT_MAX: Duration = Duration::from_secs(25);
/// The age of the snapshot for `--stale`.
const STALE_AGE: Duration = Duration::from_secs(5);

/// Flags shared by all `txn` commands.
#[derive(Args, Debug)]
#[command(
    after_help = "Each command runs in its own transaction; use `shell` to combine several. Keys are typed and printed with \
                        escapes: \\t \\n \\r \\\\ and \\xNN for other bytes."
)]
pub(crate) struct TxnArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    space: KeyspaceArgs,
    #[command(subcommand)]
    command: TxnCommand,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
enum TxnCommand {
    /// Print the value of a key, escaping non-printable bytes as \t \n \r \\ and \xNN.
    Get {
        /// Specify the key, with escapes.
        key: String,
        /// Print the exact bytes, without escapes or a trailing newline.
        #[arg(long)]
        raw: bool,
        /// Read the data of 5 seconds ago, from the nearest replica.
        #[arg(long)]
        stale: bool,
    },
    /// Set a key. The value is stored verbatim.
    Put {
        /// Specify the key, with escapes.
        key: String,
        /// Specify the value, or `-` to read all of standard input. Use `--escaped -` for a literal
        /// dash.
        #[arg(required_unless_present = "file", allow_negative_numbers = true)]
        value: Option<OsString>,
        /// Read the value from this file.
        #[arg(long, conflicts_with_all = ["value", "escaped"])]
        file: Option<PathBuf>,
        #[command(flatten)]
        typed: EscapeArgs,
        /// Expire the key after this many seconds; 0 means never.
        #[arg(long, default_value_t = 0)]
        ttl: u64,
    },
    /// Add to a key's decimal number. A missing key counts as 0.
    Add(CounterArgs),
    /// Lower a key's decimal number to NUMBER if it is higher or missing.
    Min(CounterArgs),
    /// Raise a key's decimal number to NUMBER if it is lower or missing.
    Max(CounterArgs),
    /// Delete a key.
    Delete {
        /// Specify the key, with escapes.
        key: String,
    },
    /// Print the pairs with START <= key < END from one snapshot. A space in a key is printed as \x20.
    Scan {
        #[command(flatten)]
        range: RangeArgs,
        /// Print at most this many pairs.
        #[arg(long)]
        limit: Option<usize>,
        /// Scan in descending key order.
        #[arg(long)]
        reverse: bool,
        /// Print only the keys.
        #[arg(long)]
        keys_only: bool,
        /// Read the data of 5 seconds ago, from the nearest replica.
        #[arg(long)]
        stale: bool,
    },
    /// Delete the keys with START <= key < END, some thousand in each transaction.
    DeleteRange(DeletedRangeArgs),
    /// Print the checksum, count and total size in bytes of the pairs with START <= key < END in one snapshot.
    Checksum(RangeArgs),
    /// Estimate the bytes that one replica of the keys with START <= key < END takes up, without reading a large range.
    Size(RangeArgs),
    /// Print the changes of the keys with START <= key < END as they happen, until Ctrl-C.
    Watch {
        #[command(flatten)]
        args: WatchArgs,
        /// Print the value that each change has replaced.
        #[arg(long)]
        previous: bool,
    },
    /// Import a file with one escaped, tab-separated key and value per line, in one transaction per
    /// batch. Run the same command again to resume after an interruption.
    Import(ImportArgs),
    /// Export the pairs with START <= key < END from one snapshot, as tab-separated lines.
    Export(ExportArgs),
    /// Run statements from standard input, one per line: begin, get, put, delete, scan, commit, rollback and more.
    #[command(after_help = shell::HELP)]
    Shell,
    /// Decide a commit whose outcome was unknown, and print "committed at TIMESTAMP" or "aborted". An aborted
    /// transaction can never commit, so it is safe to run it again.
    Outcome {
        /// Specify the token from the error of the commit.
        token: String,
    },
}

#[derive(Args, Debug)]
struct CounterArgs {
    /// Specify the key, with escapes.
    key: String,
    /// Specify a signed 64-bit integer.
    #[arg(allow_negative_numbers = true)]
    number: i64,
}

pub(crate) async fn run(args: TxnArgs) -> CliResult {
    let pd = args.cluster.endpoints()?;
    let options = Options {
        api: args.space.api()?,
        observer: Some(Arc::new(wait_notice::LockNotice::default())),
        ..Options::default()
    };
    let connection = pd.connect_with(options).await?;
    let (client, keys) = (
        connection.transactions(),
        Keys::new(&pd, &args.space, &connection, KeyKind::Txn),
    );
    let outcome = execute(&client, keys, args.command).await;
    let background = client.wait_for_background(BACKGROUND_WAIT_MAX);
    // The exit code stays that of the command, because the remaining locks do not change whether it committed.
    if let Err(error) =
        wait_notice::with_notice("the remaining locks to be removed", background).await
    {
        notice!(
            "yadkv: some keys may still be locked, and the next client that uses them will resolve the locks: {error}"
        );
    }
    outcome
}

async fn execute(client: &TransactionClient, keys: Keys, command: TxnCommand) -> CliResult {
    let begin = async || client.begin().await.context("begin");
    let snapshot = async |stale| {
        if stale {
            client.stale_snapshot(STALE_AGE).await.context("begin")
        } else {
            Ok(client.snapshot(begin().await?.start().await.context("begin")?))
        }
    };
    match command {
        TxnCommand::Get { key, raw, stale } => {
            let value = snapshot(stale)
                .await?
                .get(unescape(&key)?)
                .await
                .context(&key)?;
            let value = value.ok_or_else(|| anyhow!("{key}: not found"))?;
            value::print(&value, raw)?;
        }
        TxnCommand::Put {
            key,
            value,
            file,
            typed,
            ttl,
        } => {
            let value = value::given(value.as_deref(), file.as_deref(), typed)?;
            let stored_key = unescape(&key)?;
            let ttl = Duration::from_secs(ttl);
            let put = |transaction: &Transaction| {
                transaction.put_with_ttl(&stored_key, value.clone(), ttl)
            };
            shell::commit_alone(client, &put).await.context(&key)?;
        }
        TxnCommand::Add(args) => count(client, Counting::Add, args).await?,
        TxnCommand::Min(args) => count(client, Counting::Min, args).await?,
        TxnCommand::Max(args) => count(client, Counting::Max, args).await?,
        TxnCommand::DeleteRange(range) => {
            let KeyRange { start, end } = range.range()?;
            client
                .delete_range(start, end)
                .await
                .context("delete-range")?;
        }
        TxnCommand::Checksum(range) => {
            shell::print_checksum_of(&snapshot(false).await?, range.range()?).await?
        }
        TxnCommand::Size(range) => {
            let KeyRange { start, end } = range.range()?;
            print_line(client.estimate_size(start, end).await.context("size")?)?;
        }
        TxnCommand::Delete { key } => {
            let stored_key = unescape(&key)?;
            let delete = |transaction: &Transaction| transaction.delete(&stored_key);
            shell::commit_alone(client, &delete).await.context(&key)?;
        }
        TxnCommand::Scan {
            range,
            limit,
            reverse,
            keys_only,
            stale,
        } => {
            let options = ScanOptions {
                limit,
                reverse,
                keys_only,
            };
            let KeyRange { start, end } = range.range()?;
            let pairs = snapshot(stale).await?.scan(start, end, options);
            print(pairs, keys_only).await?;
        }
        TxnCommand::Watch { args, previous } => watch::txn(client, &args, previous).await?,
        TxnCommand::Import(args) => transfer::import(keys, args).await?,
        TxnCommand::Export(args) => transfer::export(keys, args).await?,
        TxnCommand::Shell => shell::run(client).await?,
        TxnCommand::Outcome { token } => match client.outcome(&token.parse()?).await? {
            CommitOutcome::Committed(at) => {
                print_line(format_args!("committed at {}", at.version()))?
            }
            CommitOutcome::Aborted => print_line("aborted")?,
            CommitOutcome::TooOldToKnow => bail!(
                "the transaction is too old to know, because GC or a restore has passed it. It can no longer commit, so read the keys that it would have written"
            ),
        },
    }
    Ok(())
}

async fn count(client: &TransactionClient, counting: Counting, args: CounterArgs) -> CliResult {
    let key = unescape(&args.key)?;
    let change = |transaction: &Transaction| shell::count(transaction, counting, &key, args.number);
    shell::commit_alone(client, &change)
        .await
        .context(&args.key)
}

/// Prints one pair per line until the stream ends or standard output is closed.
async fn print(
    pairs: impl futures::Stream<Item = TransactionResult<Pair>>,
    keys_only: bool,
) -> CliResult {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let mut pairs = std::pin::pin!(pairs);
    while let Some(pair) = pairs.next().await {
        let pair = pair.context("scan")?;
        let written = if keys_only {
            writeln!(out, "{}", show_key(&pair.key))
        } else {
            writeln!(out, "{}\t{}", show_key(&pair.key), show(&pair.value))
        };
        if !ignore_broken_pipe(written)? {
            return Ok(());
        }
    }
    ignore_broken_pipe(out.flush()).map(|_| ())
}
