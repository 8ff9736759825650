//! `yadkv raw watch` and `yadkv txn watch`: print the changes of a key range until they are stopped.

mod cursor_file;

use crate::error::{CliError, CliResult};
use crate::output::{ignore_broken_pipe, notice};
use crate::text::{escape, show, unescape};
use clap::Args;
use futures::StreamExt;
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;
use yadkv_client::watch::{Cursor, Event, KeyRange, Previous, WatchBuilder, WatchError};
use yadkv_client::{RawClient, TransactionClient};

/// The number of events per write to standard output.
const BATCH_MAX: usize = 1024;

/// Flags shared by both `watch` commands.
#[derive(Args, Debug)]
pub(crate) struct WatchArgs {
    /// Start at this key.
    #[arg(conflicts_with = "prefix")]
    start: Option<String>,
    /// Stop before this key; empty means no upper bound.
    end: Option<String>,
    /// Watch the keys that begin with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Resume after this cursor instead of starting now.
    #[arg(long, value_name = "CURSOR", conflicts_with = "cursor_file")]
    after: Option<Cursor>,
    /// Resume from this file if it exists, and save the cursor there at every checkpoint.
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Print the current data first, unless a cursor can be resumed.
    #[arg(long)]
    snapshot: bool,
    /// Print each change once and in timestamp order, about 100 ms later.
    #[arg(long)]
    ordered: bool,
    /// Print one JSON object per line, with timestamps and every checkpoint.
    #[arg(long)]
    json: bool,
}

impl WatchArgs {
    fn range(&self) -> CliResult<KeyRange> {
        let key = |typed: &Option<String>| unescape(typed.as_deref().unwrap_or(""));
        Ok(match self.prefix {
            Some(_) => KeyRange::prefix(key(&self.prefix)?),
            None => KeyRange::new(key(&self.start)?, key(&self.end)?),
        })
    }
}

pub(crate) async fn raw(client: &RawClient, args: &WatchArgs, live_only: bool) -> CliResult {
    let KeyRange { start, end } = args.range()?;
    let watch = client.watch(start, end);
    run(if live_only { watch.live_only() } else { watch }, args).await
}

pub(crate) async fn txn(client: &TransactionClient, args: &WatchArgs, previous: bool) -> CliResult {
    let KeyRange { start, end } = args.range()?;
    let watch = client.watch(start, end);
    run(
        if previous {
            watch.with_previous()
        } else {
            watch
        },
        args,
    )
    .await
}

async fn run(mut watch: WatchBuilder, args: &WatchArgs) -> CliResult {
    if args.snapshot {
        watch = watch.with_snapshot();
    }
    if args.ordered {
        watch = watch.ordered();
    }
    let file = args.cursor_file.as_deref();
    let after = file.map_or(Ok(args.after), cursor_file::load)?;
    let mut batches = watch
        .after(after)
        .await
        .map_err(explain)?
        .ready_chunks(BATCH_MAX);
    let mut has_news = true;
    while let Some(batch) = batches.next().await {
        let (mut text, mut checkpoint, mut failure) = (String::new(), None, None);
        for event in batch {
            let event = match event {
                Ok(event) => event,
                Err(error) if error.is_transient() => {
                    notice!("yadkv: still trying: {error}");
                    continue;
                }
                Err(error) => {
                    failure = Some(explain(error));
                    break;
                }
            };
            let cursor = if let Event::Checkpoint(cursor) = event {
                Some(cursor)
            } else {
                None
            };
            // A person needs a checkpoint only after a change.
            if std::mem::replace(&mut has_news, cursor.is_none()) || cursor.is_none() || args.json {
                text += &if args.json {
                    object(&event).to_string()
                } else {
                    line(&event)
                };
                text.push('\n');
            }
            checkpoint = cursor.or(checkpoint);
        }
        let mut out = std::io::stdout().lock();
        if !ignore_broken_pipe(out.write_all(text.as_bytes()).and_then(|()| out.flush()))? {
            break;
        }
        // The output comes first, so a crash repeats changes instead of losing them.
        if let Some((file, cursor)) = file.zip(checkpoint) {
            cursor_file::save(file, cursor)?;
        }
        failure.map_or(Ok(()), Err)?;
    }
    Ok(())
}

fn explain(error: WatchError) -> CliError {
    CliError(match error {
        WatchError::TooOld { reason, .. } => format!(
            "the cursor is too old: {reason}. Pass --snapshot to continue from the current data"
        ),
        error => error.to_string(),
    })
}

fn line(event: &Event) -> String {
    let was = |previous: &Option<Previous>| {
        previous
            .as_ref()
            .map_or(String::new(), |one| format!("\twas\t{}", show(&one.value)))
    };
    let bounds = |range: &KeyRange| format!("{}\t{}", show(&range.start), show(&range.end));
    match event {
        Event::Put {
            key,
            value,
            previous,
            ..
        } => format!("put\t{}\t{}{}", show(key), show(value), was(previous)),
        Event::Delete { key, previous, .. } => format!("delete\t{}{}", show(key), was(previous)),
        Event::DeleteRange { range, .. } => format!("delete_range\t{}", bounds(range)),
        Event::Reset(range) => format!("reset\t{}", bounds(range)),
        Event::Checkpoint(cursor) => format!("checkpoint\t{cursor}"),
    }
}

fn object(event: &Event) -> Value {
    let was = |previous: &Option<Previous>| {
        previous
            .as_ref()
            .map(|one| json!({ "value": escape(&one.value), "ts": one.timestamp.version() }))
    };
    match event {
        Event::Put {
            key,
            value,
            timestamp,
            expires_ms,
            previous,
            ..
        } => json!({
            "type": "put", "key": escape(key), "value": escape(value), "ts": timestamp.version(),
            "expires_ms": expires_ms, "previous": was(previous),
        }),
        Event::Delete {
            key,
            timestamp,
            previous,
            ..
        } => json!({
            "type": "delete", "key": escape(key), "ts": timestamp.version(), "previous": was(previous),
        }),
        Event::DeleteRange {
            range, timestamp, ..
        } => json!({
            "type": "delete_range", "start": escape(&range.start), "end": escape(&range.end),
            "ts": timestamp.version(),
        }),
        Event::Reset(range) => {
            json!({ "type": "reset", "start": escape(&range.start), "end": escape(&range.end) })
        }
        Event::Checkpoint(cursor) => json!({
            "type": "checkpoint", "cursor": cursor.to_string(), "ts": cursor.timestamp().version(),
        }),
    }
}
