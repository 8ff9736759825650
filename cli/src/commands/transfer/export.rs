//! `export`: writes a key range as `KEY<TAB>VALUE` lines in key order.
//!
//! An export to a file is written to a [`Partial`] file and renamed when it is complete, so the
//! destination always holds either the previous export or the whole new one.
//!
//! A transactional export is one snapshot, which a GC barrier protects, and cannot be resumed. A raw
//! export resumes for the same range of the same cluster, if its earlier part is unchanged. It is not a snapshot, because raw keys have no
//! versions: each page shows the data at the time it is read, so the export may contain a later write and
//! miss an earlier one.

use super::partial::{Partial, Range, Written, check_destination};
use super::{KeyKind, Keys};
use crate::error::{CliResult, Context};
use crate::output::notice;
use anyhow::{anyhow, bail};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use std::fmt::Display;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Duration;
use tokio::sync::mpsc;
use yadkv_backup::JobLimits;
use yadkv_backup::job::Barrier;
use yadkv_client::bulk::ExportOptions;
use yadkv_client::{Pair, ScanOptions, Timestamp, TransactionError, TransactionResult};
use yadkv_import::tsv::Record;
use yadkv_proto::backuppb::Row;
use yadkv_proto::checksum::RowChecksum;
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// A batch ends with this many records, or earlier with its page.
const BATCH_RECORDS: usize = 16_384;

type Records = BoxStream<'static, TransactionResult<Record>>;

/// Reads the next batch while the caller writes one.
///
/// A task of its own keeps a request going while the output blocks, so that a slow reader causes no timeout. The
/// batches end early only if that task panics, which ends the process.
fn read_ahead(records: Records) -> mpsc::Receiver<Vec<TransactionResult<Record>>> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut batches = records.ready_chunks(BATCH_RECORDS);
        while let Some(batch) = batches.next().await
            && sender.send(batch).await.is_ok()
        {}
    });
    receiver
}

/// An export in progress.
struct Export<'a> {
    keys: &'a Keys,
    /// The snapshot of a transactional export.
    snapshot: Option<Timestamp>,
    bar: ProgressBar,
}

/// Gives a row the TTL that it has left at `now_ms`.
fn record_at(row: Row, now_ms: u64) -> Record {
    Record {
        key: row.key,
        value: row.value.unwrap_or_default(),
        // A key that is about to expire must not become one that never does.
        ttl_s: match row.expires_ms {
            0 => 0,
            expires_ms => expires_ms.saturating_sub(now_ms).div_ceil(1000).max(1),
        },
    }
}

/// Exports into a file, or to standard output.
pub(super) async fn run(keys: &Keys, mut range: Range, file: Option<&Path>) -> CliResult {
    let mut export = Export {
        keys,
        snapshot: None,
        bar: ProgressBar::new_spinner(),
    };
    export.bar.enable_steady_tick(Duration::from_millis(200));
    let (count, consistency) = if keys.kind == KeyKind::Txn {
        let ts = export
            .snapshot
            .insert(keys.client.timestamp().await.context("export")?)
            .version();
        range.target += &format!(" at {ts}");
        let barrier = Barrier {
            client: &keys.client,
            name: format!("export-{ts}"),
        };
        let write = async { Ok(export.write(&range, file).await) };
        let count = barrier
            .hold(Ts(ts), JobLimits::default().barrier_ttl, write)
            .await;
        barrier.release().await;
        (count??, format!(" from the snapshot at timestamp {ts}"))
    } else {
        let warning = "; not a point-in-time snapshot: concurrent writes may be missing";
        (export.write(&range, file).await?, warning.to_owned())
    };
    export.bar.finish_and_clear();
    notice!("yadkv: {count} records exported{consistency}");
    Ok(())
}

impl Export<'_> {
    async fn write(&self, range: &Range, file: Option<&Path>) -> CliResult<u64> {
        match file.filter(|file| *file != Path::new("-")) {
            // Unlike a scan, an export fails if its reader goes away, because a script takes success for a whole copy.
            None => {
                self.write_range(range.bounds(), std::io::stdout().lock(), &"standard output")
                    .await
            }
            Some(file) => self.write_file(range, file).await,
        }
    }

    async fn write_file(&self, range: &Range, file: &Path) -> CliResult<u64> {
        let name = file.display();
        // Replace the target of a symbolic link, not the link itself.
        let destination = file.canonicalize().unwrap_or_else(|_| file.to_owned());
        if destination.metadata().is_ok_and(|there| !there.is_file()) {
            // A pipe or terminal cannot be replaced, so write to it directly.
            let out = File::options()
                .write(true)
                .open(&destination)
                .context(&name)?;
            return self.write_range(range.bounds(), out, &name).await;
        }
        check_destination(&destination)?;
        let mut partial = Partial::open(&destination, range)?;
        let (mut start, end) = range.bounds();
        let mut kept = 0;
        if let Some(earlier) = partial.resume(self.keys.kind == KeyKind::RawWithTtl)? {
            if self.still_holds(&start, &earlier).await.context("export")? {
                kept = earlier.checksum.rows;
                start = earlier.next_key;
                notice!("yadkv: resuming after the {kept} records of the interrupted export");
            } else {
                notice!("yadkv: the interrupted export may be out of date: starting over");
                partial.truncate(0)?;
            }
        }
        let count = self.write_range((start, end), partial.file(), &name).await;
        let next = if self.snapshot.is_some() {
            "start again"
        } else {
            "resume"
        };
        let count =
            count.map_err(|failure| anyhow!("{failure}; run the same command to {next}"))?;
        partial.finish()?;
        Ok(kept + count)
    }

    /// Returns whether the cluster has exactly the records that an interrupted export has written.
    async fn still_holds(&self, start: &[u8], earlier: &Written) -> CliResult<bool> {
        // This cluster may be TiKV, which has no such checksum.
        if self.keys.kind == KeyKind::RawWithoutTtl {
            return Ok(false);
        }
        let client = &self.keys.client;
        let options = ExportOptions {
            page_bytes: JobLimits::default().page_bytes,
            checksum_only: true,
            ..ExportOptions::default()
        };
        let range = KeyRange::new(start.to_vec(), earlier.next_key.clone());
        let mut export = client.space(client.own_space(false)).export(range, options);
        let mut found = RowChecksum::default();
        while let Some(page) = export.next_page().await? {
            found.merge(page.checksum);
        }
        Ok(found == earlier.checksum)
    }

    async fn write_range(
        &self,
        (start, end): (Vec<u8>, Vec<u8>),
        out: impl Write,
        name: &dyn Display,
    ) -> CliResult<u64> {
        let mut out = BufWriter::with_capacity(1 << 20, out);
        let mut batches = read_ahead(self.records(KeyRange::new(start, end)));
        let mut line = Vec::new();
        let mut count = 0;
        while let Some(batch) = batches.recv().await {
            for record in batch {
                let record = match record {
                    Ok(record) => record,
                    Err(error) => {
                        // Flush the complete lines, so that the export can resume after them.
                        out.flush().context(name)?;
                        bail!("after {count} records: {error}");
                    }
                };
                line.clear();
                record.push_line(&mut line, self.keys.kind == KeyKind::RawWithTtl);
                out.write_all(&line).context(name)?;
                count += 1;
            }
            self.bar.set_message(format!("{count} records"));
        }
        out.flush().context(name)?;
        Ok(count)
    }

    fn records(&self, range: KeyRange) -> Records {
        let (client, options) = (&self.keys.client, ScanOptions::default());
        let record = |Pair { key, value }| Record {
            key,
            value,
            ttl_s: 0,
        };
        match self.snapshot {
            Some(ts) => client
                .transactions()
                .snapshot(ts)
                .rows(range)
                .map_ok(move |row| record_at(row, ts.physical_ms))
                .boxed(),
            // The ordinary scan reports a reversed range.
            None if self.keys.kind != KeyKind::RawWithoutTtl && !range.is_empty() => {
                self.records_with_ttl(range)
            }
            None => client
                .raw()
                .scan(range.start, range.end, options)
                .map_ok(record)
                .err_into()
                .boxed(),
        }
    }

    fn records_with_ttl(&self, range: KeyRange) -> Records {
        let client = &self.keys.client;
        let options = ExportOptions {
            page_bytes: JobLimits::default().page_bytes,
            ..ExportOptions::default()
        };
        let export = client.space(client.own_space(false)).export(range, options);
        let pages = stream::try_unfold(
            (export, client.clone()),
            |(mut export, client)| async move {
                let Some(page) = export.next_page().await? else {
                    return Ok::<_, TransactionError>(None);
                };
                let now_ms = client.timestamp().await?.physical_ms;
                let records = page
                    .rows
                    .into_iter()
                    .map(move |row| Ok(record_at(row, now_ms)));
                Ok(Some((stream::iter(records), (export, client))))
            },
        );
        pages.try_flatten().boxed()
    }
}
