//! `yadkv raw watch` and `yadkv txn watch`: print the changes of a key range until they are stopped.

mod cursor_file;
mod lines;

use super::range::RangeArgs;
use crate::error::CliResult;
use crate::output::{ignore_broken_pipe, notice};
use anyhow::anyhow;
use bytesize::ByteSize;
use clap::Args;
use futures::StreamExt;
use std::io::Write;
use std::path::PathBuf;
use yadkv_client::watch::{KeyRange, ResumePoint, Update, WatchBuilder, WatchError};
use yadkv_client::{Error, RawClient, TransactionClient};

/// The number of events per write to standard output.
const BATCH_MAX: usize = 1024;

/// Flags shared by both `watch` commands.
#[derive(Args, Debug)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    keys: RangeArgs,
    /// Resume after this cursor or resume point instead of starting now.
    #[arg(long, value_name = "CURSOR", conflicts_with = "cursor_file")]
    after: Option<ResumePoint>,
    /// Resume from this file if it exists, and save the cursor there at every checkpoint.
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Also print and save resume points, from which a watch continues inside a snapshot or a catch-up.
    #[arg(long)]
    resume_points: bool,
    /// Print the current data first, unless a cursor can be resumed.
    #[arg(long)]
    snapshot: bool,
    /// Print each change once and in timestamp order, about 100 ms later.
    #[arg(long)]
    ordered: bool,
    /// Sort changes in this much memory, which must hold the largest transaction. The default is 64MiB.
    #[arg(long, value_name = "SIZE", requires = "ordered")]
    buffer: Option<ByteSize>,
    /// Print one JSON object per line, with timestamps and every checkpoint.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn raw(client: &RawClient, args: &WatchArgs, live_only: bool) -> CliResult {
    let KeyRange { start, end } = args.keys.range()?;
    let watch = client.watch(start, end);
    run(if live_only { watch.live_only() } else { watch }, args).await
}

pub(crate) async fn txn(client: &TransactionClient, args: &WatchArgs, previous: bool) -> CliResult {
    let KeyRange { start, end } = args.keys.range()?;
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
    if let Some(buffer) = args.buffer {
        watch = watch.buffer_bytes(usize::try_from(buffer.as_u64()).unwrap_or(usize::MAX));
    }
    let after = match &args.cursor_file {
        Some(file) => cursor_file::load(file)?,
        None => args.after.clone(),
    };
    let watch = watch.resume(after).await.map_err(explain)?;
    let mut batches = watch.ready_chunks(BATCH_MAX);
    let mut printer = Printer {
        args,
        text: String::new(),
        has_news: true,
        is_open: true,
    };
    while printer.is_open
        && let Some(batch) = batches.next().await
    {
        for update in batch {
            match update {
                Ok(update) => printer.add(update)?,
                Err(error) if error.is_transient() => notice!("yadkv: still trying: {error}"),
                Err(error) => {
                    printer.flush()?;
                    return Err(explain(error));
                }
            }
        }
        printer.flush()?;
    }
    Ok(())
}

/// Prints updates, and keeps the cursor file in step with them.
struct Printer<'a> {
    args: &'a WatchArgs,
    /// The lines that have not been written yet.
    text: String,
    /// False while nothing has been printed since the last checkpoint. A person needs no other then.
    has_news: bool,
    /// False once the reader has closed the pipe.
    is_open: bool,
}

impl Printer<'_> {
    fn add(&mut self, update: Update) -> CliResult {
        let is_json = self.args.json;
        let point = match update {
            Update::ResumePoint(point) => point,
            Update::Event(event) => {
                if let Some(line) = lines::of_event(&event, is_json) {
                    self.has_news = true;
                    self.push(&line);
                }
                return Ok(());
            }
        };
        let is_checkpoint = point.cursor().is_some();
        // Without the flag, a script may discard whatever follows the last checkpoint.
        if !is_checkpoint && !self.args.resume_points {
            return Ok(());
        }
        if self.has_news || is_json {
            self.push(&lines::of_point(&point, is_json));
        }
        self.has_news &= !is_checkpoint;
        if let Some(file) = &self.args.cursor_file {
            // The output comes first, so a crash repeats changes instead of losing them.
            self.flush()?;
            if self.is_open {
                cursor_file::save(file, &point)?;
            }
        }
        Ok(())
    }

    fn push(&mut self, line: &str) {
        self.text += line;
        self.text.push('\n');
    }

    fn flush(&mut self) -> CliResult {
        let text = std::mem::take(&mut self.text);
        let mut out = std::io::stdout().lock();
        let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
        self.is_open &= ignore_broken_pipe(written)?;
        Ok(())
    }
}

fn explain(error: WatchError) -> anyhow::Error {
    anyhow!(match error {
        WatchError::TooOld { reason, .. } => format!(
            "the cursor is too old: {reason}. Pass --snapshot to continue from the current data"
        ),
        WatchError::Client(Error::TooLarge { .. }) => {
            format!("{error} (see --buffer and --ordered)")
        }
        error => error.to_string(),
    })
}
