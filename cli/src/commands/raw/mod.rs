//! `yadkv raw`: reads and writes raw keys.
//!
//! Keys are often binary, so key arguments use escapes ([`crate::text`]). Values are stored
//! verbatim ([`value`]). Output is escaped. Reading a missing key exits with code 1.

pub(crate) mod value;

use super::KeyspaceArgs;
use super::range::{DeletedRangeArgs, RangeArgs};
use super::transfer::{self, ExportArgs, ImportArgs, KeyKind, Keys};
use super::watch::{self, WatchArgs};
use crate::connection::args::ClusterArgs;
use crate::error::{CliResult, Context};
use crate::output::{ignore_broken_pipe, print_line};
use crate::text::{show, unescape, unescape_bytes};
use anyhow::{anyhow, bail};
use clap::{Args, Subcommand};
use futures::StreamExt;
use std::ffi::OsString;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;
use value::EscapeArgs;
use yadkv_client::RawClient;
use yadkv_client::raw::{Checksum, ScanOptions, Ttl};
use yadkv_import::tsv::line;
use yadkv_proto::key::KeyRange;

/// Flags shared by all `raw` commands.
#[derive(Args, Debug)]
#[command(
    after_help = "Keys are typed and printed with escapes: \\t \\n \\r \\\\ and \\xNN for other bytes. Values are \
                        printed with escapes too, but stored verbatim unless --escaped is given."
)]
pub(crate) struct RawArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    space: KeyspaceArgs,
    #[command(subcommand)]
    command: RawCommand,
}

#[derive(Debug, Subcommand)]
enum RawCommand {
    /// Print the value of a key, escaping non-printable bytes as \t \n \r \\ and \xNN.
    Get {
        /// Specify the key, with escapes.
        key: String,
        /// Print the exact bytes, without escapes or a trailing newline.
        #[arg(long)]
        raw: bool,
        /// Read from the nearest replica, which may lack the writes of the last few seconds.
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
    /// Atomically add to a key's decimal number, and print the result. A missing key counts as 0.
    Increment {
        /// Specify the key, with escapes.
        key: String,
        /// Add this much, which may be negative.
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        amount: i64,
        /// Expire the key after this many seconds, unless it has an expiry already; 0 means never.
        #[arg(long, default_value_t = 0)]
        ttl: u64,
    },
    /// Delete a key.
    Delete {
        /// Specify the key, with escapes.
        key: String,
    },
    /// Print the pairs with START <= key < END. To copy keys with their TTLs, use `export`.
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
        /// Read from the nearest replica, which may lack the writes of the last few seconds.
        #[arg(long)]
        stale: bool,
    },
    /// Compare and swap: set a key to NEW if its value is OLD or, with --absent, if it does not
    /// exist.
    #[command(override_usage = "yadkv raw cas KEY OLD NEW\n       yadkv raw cas KEY NEW --absent")]
    Cas {
        /// Specify the key, with escapes.
        key: String,
        /// Specify the expected value.
        #[arg(allow_negative_numbers = true)]
        old: OsString,
        /// Specify the new value.
        #[arg(required_unless_present = "absent", allow_negative_numbers = true)]
        new: Option<OsString>,
        /// Require that the key does not exist, instead of comparing with OLD.
        #[arg(long)]
        absent: bool,
        #[command(flatten)]
        typed: EscapeArgs,
    },
    /// Print a key's remaining TTL in seconds, or 0 if it never expires.
    Ttl {
        /// Specify the key, with escapes.
        key: String,
    },
    /// Delete the keys with START <= key < END.
    DeleteRange(DeletedRangeArgs),
    /// Print the checksum, count and total size in bytes of the pairs with START <= key < END.
    Checksum(RangeArgs),
    /// Estimate the bytes that one replica of the keys with START <= key < END takes up, without reading a large range.
    Size(RangeArgs),
    /// Print the changes of the keys with START <= key < END as they happen, until Ctrl-C.
    Watch {
        #[command(flatten)]
        args: WatchArgs,
        /// Record no history. Writes are then cheaper, but the watch may be unable to resume.
        #[arg(long)]
        live_only: bool,
    },
    /// Import a file with one escaped, tab-separated key and value per line. Run the same command
    /// again to resume after an interruption.
    Import {
        #[command(flatten)]
        args: ImportArgs,
        /// Read a third field with each key's TTL in seconds, where 0 means that it never expires.
        #[arg(long)]
        ttl: bool,
    },
    /// Export the pairs with START <= key < END as tab-separated lines. The export is not a
    /// point-in-time snapshot if other clients are writing. Run the same command again to resume an
    /// interrupted export to a file.
    Export {
        #[command(flatten)]
        args: ExportArgs,
        /// Give every key a third field with its remaining TTL in seconds, or 0 if it never expires. By default,
        /// only a key that expires has one, such as ttl=60.
        #[arg(long)]
        ttl: bool,
        /// Write only keys and values, so that an import makes every key permanent. A TiKV cluster needs this.
        #[arg(long, conflicts_with = "ttl")]
        no_ttl: bool,
    },
}

pub(crate) async fn run(args: RawArgs) -> CliResult {
    let pd = args.cluster.endpoints()?;
    let client = pd.connect(args.space.api()?).await?;
    let raw = client.raw();
    let reader = |stale| if stale { raw.stale() } else { raw.clone() };
    let keys = |kind| Keys::new(&pd, &args.space, &client, kind);
    match args.command {
        RawCommand::Get {
            key,
            raw: verbatim,
            stale,
        } => {
            let value = reader(stale).get(unescape(&key)?).await.context(&key)?;
            value::print(&value.ok_or_else(|| not_found(&key))?, verbatim)?;
        }
        RawCommand::Put {
            key,
            value,
            file,
            typed,
            ttl,
        } => {
            let value = value::given(value.as_deref(), file.as_deref(), typed)?;
            raw.put_with_ttl(unescape(&key)?, value, Duration::from_secs(ttl))
                .await
                .context(&key)?;
        }
        RawCommand::Increment { key, amount, ttl } => {
            let sum = raw.increment_with_ttl(unescape(&key)?, amount, Duration::from_secs(ttl));
            print_line(sum.await.context(&key)?)?;
        }
        RawCommand::Delete { key } => raw.delete(unescape(&key)?).await.context(&key)?,
        RawCommand::Scan {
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
            scan(&reader(stale), range.range()?, options).await?;
        }
        RawCommand::Cas {
            key,
            old,
            new,
            absent,
            typed,
        } => {
            cas(&raw, &key, (old, new, absent), typed).await?;
        }
        RawCommand::Ttl { key } => print_line(ttl_s(&raw, &key).await?)?,
        RawCommand::DeleteRange(range) => {
            let range = range.range()?;
            raw.delete_range(range.start, range.end)
                .await
                .context("delete-range")?;
        }
        RawCommand::Watch { args, live_only } => watch::raw(&raw, &args, live_only).await?,
        RawCommand::Import { args, ttl } => transfer::import(keys(KeyKind::raw(ttl)), args).await?,
        RawCommand::Export { args, ttl, no_ttl } => {
            let kind = if no_ttl {
                KeyKind::RawWithoutTtl
            } else {
                KeyKind::raw(ttl)
            };
            transfer::export(keys(kind), args).await?;
        }
        RawCommand::Checksum(range) => {
            let KeyRange { start, end } = range.range()?;
            print_checksum(raw.checksum(start, end).await.context("checksum")?)?;
        }
        RawCommand::Size(range) => {
            let KeyRange { start, end } = range.range()?;
            print_line(raw.estimate_size(start, end).await.context("size")?)?;
        }
    }
    Ok(())
}

pub(super) fn print_checksum(sum: Checksum) -> CliResult {
    print_line(format_args!(
        "{:016x}\t{}\t{}",
        sum.checksum, sum.total_kvs, sum.total_bytes
    ))
}

async fn cas(
    raw: &RawClient,
    key: &str,
    (old, new, absent): (OsString, Option<OsString>, bool),
    typed: EscapeArgs,
) -> CliResult {
    // With --absent the last argument is the new value, and an OLD before it is ignored.
    let (old, new) = match (new, absent) {
        (Some(new), false) => (Some(old), new),
        (Some(new), true) => (None, new),
        (None, _) => (None, old),
    };
    let old = old.map(|old| typed.read(&old)).transpose()?;
    let expected = old.clone().map(Into::into);
    let swap = raw
        .compare_and_swap(unescape(key)?, expected, typed.read(&new)?)
        .await
        .context(key)?;
    if swap.swapped {
        return Ok(());
    }
    let Some(present) = swap.previous else {
        bail!("{key}: not swapped, the key does not exist");
    };
    // Detect an OLD that the user copied from escaped output.
    let is_printed = old.is_some_and(|old| unescape_bytes(&old).as_deref() == Ok(&present[..]));
    let help = if is_printed {
        ": OLD contains escapes, so pass --escaped"
    } else {
        ""
    };
    let present = show(&present);
    Err(anyhow!(
        "{key}: not swapped, the current value is {present}{help}"
    ))
}

/// Returns the remaining TTL in seconds, or 0 if the key never expires.
async fn ttl_s(raw: &RawClient, key: &str) -> CliResult<u64> {
    // The lookup would terminate a TiKV store that has no TTLs.
    if !raw.keeps_ttls(unescape(key)?).await.context(key)? {
        bail!("{key}: this cluster stores no TTLs, so none of its keys expires");
    }
    match raw.ttl(unescape(key)?).await.context(key)? {
        None => Err(not_found(key)),
        Some(Ttl::Forever) => Ok(0),
        Some(Ttl::Left(left)) => Ok(left.as_secs()),
    }
}

async fn scan(raw: &RawClient, range: KeyRange, options: ScanOptions) -> CliResult {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let keys_only = options.keys_only;
    let mut pairs = std::pin::pin!(raw.scan(range.start, range.end, options));
    while let Some(pair) = pairs.next().await {
        let pair = pair.context("scan")?;
        let written = if keys_only {
            writeln!(out, "{}", show(&pair.key))
        } else {
            writeln!(out, "{}", line(&pair.key, &pair.value))
        };
        if !ignore_broken_pipe(written)? {
            return Ok(());
        }
    }
    ignore_broken_pipe(out.flush()).map(|_| ())
}

fn not_found(key: &str) -> anyhow::Error {
    anyhow!("{key}: not found")
}
