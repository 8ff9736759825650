//! `raw export`: writes a key range as `KEY<TAB>VALUE` lines in key order.
//!
//! An export to a file is written to a [`Partial`] file and renamed when it is complete, so the
//! destination always holds either the previous export or the whole new one. An interrupted export
//! resumes only for the same range of the same cluster.
//!
//! An export is not a point-in-time snapshot, because raw keys have no versions. Each page of the
//! scan shows the data at the time it is read, also after resuming, so the export may contain a
//! later write and miss an earlier one. TTLs are not exported.

use super::partial::{Partial, Range, check_destination};
use super::tsv::line;
use crate::error::{CliError, CliResult, Context};
use crate::output::ignore_broken_pipe;
use futures::StreamExt;
use indicatif::ProgressBar;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Duration;
use yadkv_client::RawClient;
use yadkv_client::raw::ScanOptions;

/// The number of pairs between updates of the progress bar.
const BAR_PAIRS: u64 = 1000;

/// Exports into a file, or to standard output.
pub(super) async fn run(raw: &RawClient, range: Range, file: Option<&Path>) -> CliResult {
    let bar = ProgressBar::new_spinner();
    bar.enable_steady_tick(Duration::from_millis(200));
    let count = match file.filter(|file| *file != Path::new("-")) {
        None => {
            write_range(
                raw,
                range.bounds(),
                std::io::stdout().lock(),
                &bar,
                ignore_broken_pipe,
            )
            .await?
        }
        Some(file) => into_file(raw, &range, file, &bar).await?,
    };
    bar.finish_and_clear();
    eprintln!(
        "yadkv: {count} records exported; not a point-in-time snapshot: concurrent writes may be missing"
    );
    Ok(())
}

async fn into_file(
    raw: &RawClient,
    range: &Range,
    file: &Path,
    bar: &ProgressBar,
) -> CliResult<u64> {
    let name = file.display();
    let written = |written: std::io::Result<()>| written.context(&name).map(|()| true);
    // Replace the target of a symbolic link, not the link itself.
    let destination = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    if destination.metadata().is_ok_and(|there| !there.is_file()) {
        // A pipe or terminal cannot be replaced, so write to it directly.
        let out = File::options()
            .write(true)
            .open(&destination)
            .context(&name)?;
        return write_range(raw, range.bounds(), out, bar, written).await;
    }
    check_destination(&destination)?;
    let mut partial = Partial::open(&destination, range)?;
    let (resume, next) = partial.resume()?;
    let (start, end) = range.bounds();
    let rest = (next.unwrap_or(start), end);
    let count = write_range(raw, rest, partial.file(), bar, written).await;
    let count =
        count.map_err(|failure| CliError(format!("{failure}; run the same command to resume")))?;
    partial.finish()?;
    Ok(resume + count)
}

async fn write_range(
    raw: &RawClient,
    (start, end): (Vec<u8>, Vec<u8>),
    out: impl Write,
    bar: &ProgressBar,
    check_write: impl Fn(std::io::Result<()>) -> CliResult<bool>,
) -> CliResult<u64> {
    let mut out = BufWriter::with_capacity(1 << 20, out);
    let mut count = 0;
    let mut pairs = std::pin::pin!(raw.scan(start, end, ScanOptions::default()));
    while let Some(pair) = pairs.next().await {
        let pair = match pair {
            Ok(pair) => pair,
            Err(error) => {
                // Flush the complete lines, so that the export can resume after them.
                check_write(out.flush())?;
                return Err(CliError(format!("after {count} records: {error}")));
            }
        };
        let line = writeln!(out, "{}", line(&pair.key, &pair.value));
        if !check_write(line)? {
            return Ok(count);
        }
        count += 1;
        if count % BAR_PAIRS == 0 {
            bar.set_message(format!("{count} records"));
        }
    }
    check_write(out.flush())?;
    Ok(count)
}
