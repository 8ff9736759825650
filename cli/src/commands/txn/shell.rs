//! `yadkv txn shell` runs one [`Statement`] per line. The statements between `begin` and `commit` are one transaction.
//!
//! On a terminal the shell reports a failed statement and continues. With input from a file or pipe, a failed statement
//! ends the command with exit code 1 and its line number, and the open transaction is rolled back.

use super::print;
use super::statement::{self, Access, Counting, Statement, show_key};
use crate::commands::raw::print_checksum;
use crate::error::{CliResult, Context};
use crate::output::{notice, print_line, write_to_stderr};
use crate::text::show;
use anyhow::{anyhow, bail};
use std::io::{BufRead, IsTerminal, Read, Write};
use std::ops::ControlFlow;
use std::time::Duration;
use yadkv_client::raw::ScanOptions;
use yadkv_client::{Snapshot, Transaction, TransactionClient, TransactionResult};
use yadkv_proto::key::KeyRange;

/// The shell refuses a longer line. The largest value that a store can accept fits even if every byte is escaped.
const LINE_BYTES_MAX: u64 = 257 << 20;

pub(super) const HELP: &str = r#"begin                      Start a serializable transaction; without one, each statement commits by itself.
begin snapshot             Start one whose commit succeeds even if what it has only read has changed.
get KEY                    Print the value of a key.
put KEY VALUE              Set a key to the rest of the line after one space or tab.
put-ttl SECONDS KEY VALUE  Set a key that expires.
add|min|max KEY NUMBER     Change a key's decimal number, without a conflict with other such changes.
delete KEY                 Delete a key.
scan [START [END [LIMIT]]] Print the pairs with START <= key < END.
scan-prefix PREFIX         Print the pairs whose keys begin with PREFIX.
delete-range START END     Delete the keys with START <= key < END, outside a transaction.
delete-prefix PREFIX       Delete the keys that begin with PREFIX, outside a transaction.
checksum [START [END]]     Print the checksum, count and size of the pairs, outside a transaction.
size [START [END]]         Estimate the stored bytes, outside a transaction.
commit                     Commit the transaction atomically.
rollback                   Discard the transaction.
exit                       Leave the shell and roll back an open transaction.

Quote a key that contains spaces or is empty: put "New York" 10. Quotes in a value are stored.
Keys and values take the escapes \t \n \r \\ and \xNN. Any line that scan prints can follow "put "."#;

/// Runs statements until the input ends.
pub(super) async fn run(client: &TransactionClient) -> CliResult {
    let is_terminal = std::io::stdin().is_terminal();
    let mut open: Option<Transaction> = None;
    for number in 1_u64.. {
        if is_terminal {
            let prompt = if open.is_some() { "txn* " } else { "txn> " };
            write_to_stderr(prompt);
            let _ = std::io::stderr().flush();
        }
        let Some(line) = read_line().context(format_args!("line {number}"))? else {
            break;
        };
        match execute(client, &mut open, &line).await {
            Ok(ControlFlow::Continue(())) => {}
            Ok(ControlFlow::Break(())) => break,
            Err(failure) if is_terminal => notice!("{failure}"),
            Err(failure) => return Err(failure).context(format_args!("line {number}")),
        }
    }
    match open {
        Some(_) if !is_terminal => Err(anyhow!(
            "the input ended before commit, so the open transaction was rolled back"
        )),
        _ => Ok(()),
    }
}

/// Returns the next line, or `None` at the end of the input.
fn read_line() -> CliResult<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let mut input = std::io::stdin().lock().take(LINE_BYTES_MAX);
    let length = input.read_until(b'\n', &mut line);
    match length.context("standard input")? as u64 {
        0 => Ok(None),
        LINE_BYTES_MAX => Err(anyhow!(
            "the line is longer than {} MiB: write one statement per line",
            LINE_BYTES_MAX >> 20
        )),
        _ => Ok(Some(line)),
    }
}

async fn execute(
    client: &TransactionClient,
    open: &mut Option<Transaction>,
    line: &[u8],
) -> CliResult<ControlFlow<()>> {
    let none_open = || anyhow!("no transaction is open: begin one");
    match statement::parse(line)? {
        Statement::Blank => {}
        Statement::Exit => return Ok(ControlFlow::Break(())),
        Statement::Help => print_line(HELP)?,
        Statement::Begin(_) if open.is_some() => {
            bail!("a transaction is open: commit or rollback it first");
        }
        Statement::Begin(isolation) => {
            let client = client.with_isolation(isolation);
            *open = Some(client.begin().await.context("begin")?);
        }
        Statement::Commit => {
            let transaction = open.take().ok_or_else(none_open)?;
            let timestamp = transaction.commit().await.context("commit")?;
            print_line(format_args!("committed at {}", timestamp.version()))?;
        }
        Statement::Rollback => drop(open.take().ok_or_else(none_open)?),
        Statement::DeleteRange(_) | Statement::Checksum(_) | Statement::Size(_)
            if open.is_some() =>
        {
            bail!("this statement cannot be part of a transaction: commit or rollback first");
        }
        Statement::DeleteRange(range) => client
            .delete_range(range.start, range.end)
            .await
            .context("delete-range")?,
        Statement::Checksum(range) => {
            let now = client.begin().await.context("begin")?.start().await;
            print_checksum_of(&client.snapshot(now.context("begin")?), range).await?;
        }
        Statement::Size(range) => print_line(
            client
                .estimate_size(range.start, range.end)
                .await
                .context("size")?,
        )?,
        Statement::Access(access) => apply(client, open.as_ref(), access).await?,
    }
    Ok(ControlFlow::Continue(()))
}

async fn apply(
    client: &TransactionClient,
    open: Option<&Transaction>,
    access: Access,
) -> CliResult {
    let reader = async || match open {
        Some(transaction) => Ok(transaction.clone()),
        None => client.begin().await.context("begin"),
    };
    let write = async |change: &Change<'_>| match open {
        Some(transaction) => change(transaction),
        None => commit_alone(client, change).await,
    };
    match access {
        Access::Get(key) => {
            let name = show_key(&key);
            let value = reader().await?.get(key).await.context(&name)?;
            print_line(value.map_or_else(|| format!("{name}: not found"), |value| show(&value)))
        }
        Access::Put(key, value) => write(&|transaction| transaction.put(&key, value.clone()))
            .await
            .context("put"),
        Access::PutWithTtl { key, value, ttl_s } => {
            let ttl = Duration::from_secs(ttl_s);
            write(&|transaction| transaction.put_with_ttl(&key, value.clone(), ttl))
                .await
                .context("put-ttl")
        }
        Access::Count {
            counting,
            key,
            number,
        } => write(&|transaction| count(transaction, counting, &key, number))
            .await
            .context(show_key(&key)),
        Access::Delete(key) => write(&|transaction| transaction.delete(&key))
            .await
            .context("delete"),
        Access::Scan { start, end, limit } => {
            let options = ScanOptions {
                limit,
                ..ScanOptions::default()
            };
            let transaction = reader().await?;
            print(transaction.scan(start, end, options), false).await
        }
    }
}

type Change<'a> = dyn Fn(&Transaction) -> TransactionResult<()> + 'a;

/// Commits a write in a transaction of its own. It has read nothing, so it is repeated after a conflict.
pub(super) async fn commit_alone(
    client: &TransactionClient,
    change: &Change<'_>,
) -> TransactionResult<()> {
    client
        .run(|transaction| std::future::ready(change(&transaction)))
        .await
}

pub(super) fn count(
    transaction: &Transaction,
    counting: Counting,
    key: &[u8],
    number: i64,
) -> TransactionResult<()> {
    match counting {
        Counting::Add => transaction.add(key, number),
        Counting::Min => transaction.min(key, number),
        Counting::Max => transaction.max(key, number),
    }
}

pub(super) async fn print_checksum_of(snapshot: &Snapshot, range: KeyRange) -> CliResult {
    print_checksum(
        snapshot
            .checksum(range.start, range.end)
            .await
            .context("checksum")?,
    )
}
