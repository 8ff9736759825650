//! `import`: writes the records of a TSV file, and resumes after an interruption.
//!
//! The input is validated first ([`yadkv_import::detect_format`]). Records are then sent in batches of
//! [`BATCH_RECORDS`], with up to [`IN_FLIGHT_MAX`] in flight. The checkpoint advances when the
//! oldest batch is acknowledged. It is saved to `FILE.progress` every [`CHECKPOINT_INTERVAL`], and that
//! file is removed on success.
//!
//! - Every record before the checkpoint has been stored. The checkpoint never passes a failed batch, even
//!   if later batches succeed.
//! - Those keys may have been deleted or changed since. A resumed import therefore reads them back, and
//!   writes each batch again that differs.
//! - The later of two records with the same key wins, because a batch waits while any of its keys
//!   is in flight.
//! - A checkpoint is valid only for the same cluster, key space and format, and for the same
//!   checksum of the text before it. A changed file is imported from the start.
//!
//! A failed batch ends the import once the in-flight batches have finished, and the error says how
//! many lines were imported. A stream cannot be resumed, and an invalid line beyond its buffered
//! beginning is found only after the preceding records were written.

use super::{KeyKind, Keys};
use crate::error::{CliResult, Context};
use crate::output::{notice, print_line};
use anyhow::{anyhow, bail};
use bytes::Bytes;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use std::collections::{HashSet, VecDeque};
use std::ffi::OsString;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use yadkv_client::{Client, Transaction, TransactionResult};
use yadkv_import::source::Source;
use yadkv_import::tsv::{FileFormat, Position, Record, Records};

/// Smaller batches cost more per record, and larger ones make Raft entries too large.
const BATCH_RECORDS: usize = 1024;
/// A batch is sent early once its keys and values reach this size.
const BATCH_BYTES: usize = 256 << 10;
/// The maximum number of batches in flight.
const IN_FLIGHT_MAX: usize = 16;
/// The minimum time between writes of the checkpoint file.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(200);
/// The format version of the checkpoint file.
const FORMAT: u64 = 1;

/// Imports a validated input, given its path and its name for messages.
pub(super) async fn run(
    target: Keys,
    (file, name): (&Path, String),
    mut source: Source,
    form: FileFormat,
    bar: ProgressBar,
) -> CliResult {
    let checkpoint = match &source {
        Source::File(_) => Some(Checkpoint {
            keyspace_id: target.keyspace_id(),
            ..Checkpoint::next_to(file, target.name.clone(), form)
        }),
        Source::Stream { .. } => None,
    };
    let mut stored = Position::default();
    if let Some(checkpoint) = &checkpoint {
        let mut earlier = Records::new(source.peek().context(&name)?, name.clone(), form);
        if checkpoint.resume(&mut earlier)? {
            stored = earlier.position().clone();
        }
    }
    let records = Records::new(source.read().context(&name)?, name.clone(), form);
    // A file in a read-only directory can still be imported, but must not fail halfway for its checkpoint.
    let checkpoint = checkpoint.filter(|checkpoint| match checkpoint.write(&stored) {
        Ok(()) => true,
        Err(error) => {
            notice!("yadkv: {error}: this import cannot be resumed after an interruption");
            false
        }
    });
    Import::new(target, records, checkpoint, stored, bar)
        .run()
        .await
}

/// Returns whether the cluster has all records of a batch.
async fn is_stored(client: &Client, kind: KeyKind, batch: &[Record]) -> TransactionResult<bool> {
    // A read shows no expiry.
    if batch.iter().any(|record| record.ttl_s != 0) {
        return Ok(false);
    }
    let keys = Vec::from_iter(batch.iter().map(|record| record.key.clone()));
    let values = if kind == KeyKind::Txn {
        let snapshot = client.transactions().snapshot(client.timestamp().await?);
        snapshot.batch_get(keys).await?
    } else {
        client.raw().batch_get(keys).await?
    };
    let mut pairs = batch.iter().zip(&values);
    Ok(pairs.all(|(record, value)| value.as_ref() == Some(&record.value)))
}

/// Writes a batch. Transactional keys get one transaction per batch.
async fn write(client: Client, kind: KeyKind, batch: Vec<Record>) -> TransactionResult<()> {
    if kind == KeyKind::Txn {
        let put_all = |transaction: Transaction| {
            let mut records = batch.iter().cloned();
            std::future::ready(records.try_for_each(|record| {
                transaction.put_with_ttl(
                    record.key,
                    record.value,
                    Duration::from_secs(record.ttl_s),
                )
            }))
        };
        // One phase writes no locks, and delays the region's other writes no longer than the prewrite of two phases.
        let transactions = client.transactions().with_large_one_phase_commits();
        return transactions.retry(put_all).await;
    }
    let pairs = batch
        .into_iter()
        .map(|record| (record.key, record.value, Duration::from_secs(record.ttl_s)));
    Ok(client.raw().batch_put_with_ttl(pairs).await?)
}

/// A batch in flight.
struct Batch {
    sent: JoinHandle<TransactionResult<()>>,
    keys: Vec<Bytes>,
    first_line: u64,
    /// The position after the batch's last record.
    end: Position,
}

struct Import<'a> {
    target: Keys,
    records: Records<'a>,
    checkpoint: Option<Checkpoint>,
    bar: ProgressBar,
    in_flight: VecDeque<Batch>,
    /// The keys of all batches in flight.
    keys: HashSet<Bytes>,
    /// The number of lines sent.
    sent: u64,
    /// The position that an earlier run has reached.
    stored: Position,
    /// The number of records imported.
    count: u64,
    /// The position before which every record is stored.
    reached: Position,
    /// Set once a batch has failed. Later batches may succeed, but must not advance `reached`.
    broken: bool,
    checkpointed_at: Instant,
}

impl<'a> Import<'a> {
    fn new(
        target: Keys,
        records: Records<'a>,
        checkpoint: Option<Checkpoint>,
        stored: Position,
        bar: ProgressBar,
    ) -> Self {
        Self {
            target,
            sent: records.position().line,
            stored,
            count: 0,
            reached: records.position().clone(),
            records,
            checkpoint,
            bar,
            in_flight: VecDeque::new(),
            keys: HashSet::new(),
            broken: false,
            checkpointed_at: Instant::now(),
        }
    }

    async fn run(mut self) -> CliResult {
        let imported = self.import().await;
        // In-flight batches may still succeed, and then a resumed import can skip them.
        let drained = self.wait_for_all().await;
        self.bar.finish_and_clear();
        let (line, count) = (self.reached.line, self.count);
        match imported.and(drained) {
            Ok(()) => {
                self.checkpoint
                    .as_ref()
                    .map_or(Ok(()), Checkpoint::remove)?;
                print_line(format_args!("{count} records imported"))
            }
            Err(failure) => {
                let next = match &self.checkpoint {
                    Some(checkpoint) => {
                        if line > self.stored.line {
                            checkpoint.write(&self.reached)?;
                        }
                        "run the same command to resume"
                    }
                    None => "omit them when you retry",
                };
                Err(anyhow!(
                    "{failure}; the first {line} lines are imported; {next}"
                ))
            }
        }
    }

    async fn import(&mut self) -> CliResult {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        loop {
            let before = self.records.position().clone();
            let record = match self.records.next() {
                Ok(Some(record)) => record,
                Ok(None) => return self.send(batch, self.records.position().clone()).await,
                Err(failure) => {
                    self.send(batch, self.records.position().clone()).await?;
                    return Err(failure.into());
                }
            };
            let record_bytes = record.key.len() + record.value.len();
            // The largest record fills a Raft entry by itself.
            if record_bytes >= BATCH_BYTES {
                self.send(std::mem::take(&mut batch), before).await?;
            }
            bytes += record_bytes;
            batch.push(record);
            if batch.len() == BATCH_RECORDS || bytes >= BATCH_BYTES {
                let end = self.records.position().clone();
                self.send(std::mem::take(&mut batch), end).await?;
                bytes = 0;
            }
        }
    }

    /// Sends the records before `end`.
    async fn send(&mut self, batch: Vec<Record>, end: Position) -> CliResult {
        if batch.is_empty() {
            return Ok(());
        }
        let named_twice = |keys: &HashSet<Bytes>| batch.iter().any(|one| keys.contains(&one.key));
        while self.in_flight.len() >= IN_FLIGHT_MAX || named_twice(&self.keys) {
            self.wait_for_one().await?;
        }
        let keys: Vec<_> = batch.iter().map(|record| record.key.clone()).collect();
        self.keys.extend(keys.iter().cloned());
        let first_line = self.sent + 1;
        self.sent = end.line;
        let (client, kind) = (self.target.client.clone(), self.target.kind);
        let was_stored = end.line <= self.stored.line;
        let put = async move {
            if was_stored && is_stored(&client, kind, &batch).await? {
                return Ok(());
            }
            write(client, kind, batch).await
        };
        self.in_flight.push_back(Batch {
            sent: tokio::spawn(put),
            keys,
            first_line,
            end,
        });
        Ok(())
    }

    /// Waits for all in-flight batches and returns the first error.
    async fn wait_for_all(&mut self) -> CliResult {
        let mut all = Ok(());
        while !self.in_flight.is_empty() {
            all = all.and(self.wait_for_one().await);
        }
        all
    }

    /// Waits for the oldest batch.
    async fn wait_for_one(&mut self) -> CliResult {
        let Some(batch) = self.in_flight.pop_front() else {
            return Ok(());
        };
        let place = format!("lines {} to {}", batch.first_line, batch.end.line);
        let put = match batch.sent.await {
            Ok(put) => put.context(place),
            Err(error) => Err(error).context(place),
        };
        self.broken |= put.is_err();
        put?;
        for key in &batch.keys {
            self.keys.remove(key);
        }
        if self.broken {
            return Ok(());
        }
        self.reached = batch.end;
        self.count += batch.keys.len() as u64;
        self.bar.set_position(self.reached.offset);
        if let Some(checkpoint) = &self.checkpoint
            && self.reached.line > self.stored.line
            && self.checkpointed_at.elapsed() >= CHECKPOINT_INTERVAL
        {
            checkpoint.write(&self.reached)?;
            self.checkpointed_at = Instant::now();
        }
        Ok(())
    }
}

/// The file that records where an interrupted import resumes.
struct Checkpoint {
    path: PathBuf,
    target: String,
    keyspace_id: Option<u32>,
    /// A description of the input format, or `None` for the export format.
    form: Option<String>,
}

impl Checkpoint {
    fn next_to(file: &Path, target: String, form: FileFormat) -> Self {
        let mut path = OsString::from(file);
        path.push(".progress");
        Self {
            path: path.into(),
            target,
            keyspace_id: None,
            form: (form != FileFormat::plain()).then(|| form.describe()),
        }
    }

    /// Skips the records that an earlier run has imported. Returns false if the checkpoint says nothing about
    /// this input.
    fn resume(&self, records: &mut Records<'_>) -> CliResult<bool> {
        let name = self.path.display().to_string();
        let text = match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
            text => text.context(&name)?,
        };
        let start_over = |reason: &str| {
            notice!("yadkv: {name}: {reason}: starting over");
            Ok(false)
        };
        let read: Value = serde_json::from_str(&text).unwrap_or_default();
        let number = |field: &str| read[field].as_u64();
        let fields = (number("line"), number("offset"), number("sum"));
        let (Some(line), Some(offset), Some(sum)) = fields else {
            return start_over("the checkpoint is corrupt");
        };
        if read["target"] != self.target {
            let reason = "belongs to an import into another cluster or key space";
            bail!("{name} {reason}: remove it to start over");
        }
        // 0.3 has not saved the id.
        if number("keyspace_id").is_some_and(|id| Some(id) != self.keyspace_id.map(u64::from)) {
            return start_over("the keyspace has been deleted and created again");
        }
        if number("format") != Some(FORMAT) || read["form"] != json!(self.form) {
            return start_over("the input format has changed");
        }
        records.skip(line, offset)?;
        let here = records.position();
        if here.offset != offset || u64::from(here.sum()) != sum {
            return start_over(&format!("the first {line} lines have changed"));
        }
        if line > 0 {
            notice!("yadkv: resuming after line {line}, once the lines up to there are read back");
        }
        Ok(true)
    }

    /// Saves the checkpoint with an atomic rename, because a truncated file would be useless.
    fn write(&self, reached: &Position) -> CliResult {
        let checkpoint = json!({
            "format": FORMAT,
            "target": self.target,
            "keyspace_id": self.keyspace_id,
            "form": self.form,
            "line": reached.line,
            "offset": reached.offset,
            "sum": reached.sum(),
        });
        let mut new = OsString::from(&self.path);
        new.push(".new");
        let mut options = fs::File::options();
        let file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&new);
        let written = file.and_then(|mut file| file.write_all(checkpoint.to_string().as_bytes()));
        written.context(self.path.display())?;
        fs::rename(&new, &self.path).context(self.path.display())
    }

    fn remove(&self) -> CliResult {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.context(self.path.display()),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const TEXT: &[u8] = b"a\t1\nb\t2\nc\t3\n";

    fn records(text: &'static [u8]) -> Records<'static> {
        Records::new(text, "f".into(), FileFormat::plain())
    }

    #[test]
    fn checkpoint_requires_the_same_input_and_target() {
        let folder = tempfile::tempdir().unwrap();
        let next_to =
            |target: &str, form| Checkpoint::next_to(&folder.path().join("f"), target.into(), form);
        let checkpoint = next_to("cluster 7", FileFormat::plain());
        let mut whole = records(TEXT);
        assert!(checkpoint.resume(&mut whole).unwrap());
        assert_eq!(whole.position().line, 0, "there is no checkpoint yet");
        whole.next().unwrap();
        checkpoint.write(whole.position()).unwrap();
        let mut again = records(TEXT);
        assert!(checkpoint.resume(&mut again).unwrap());
        assert_eq!(&*again.next().unwrap().unwrap().key, b"b");
        assert!(!checkpoint.resume(&mut records(b"A\t1\nb\t2\n")).unwrap());
        assert!(!checkpoint.resume(&mut records(b"a")).unwrap());
        let other = next_to("cluster 8", FileFormat::plain());
        let message = other.resume(&mut records(TEXT)).unwrap_err().to_string();
        assert!(message.contains("remove"), "{message}");
        let quoted = FileFormat {
            quoted: true,
            ..FileFormat::plain()
        };
        assert!(
            !next_to("cluster 7", quoted)
                .resume(&mut records(TEXT))
                .unwrap()
        );
        fs::write(&checkpoint.path, "{").unwrap();
        assert!(!checkpoint.resume(&mut records(TEXT)).unwrap());
        checkpoint.remove().unwrap();
        assert!(checkpoint.resume(&mut records(TEXT)).unwrap());
    }

    #[test]
    fn checkpoint_of_the_previous_release_is_accepted() {
        let folder = tempfile::tempdir().unwrap();
        let checkpoint = Checkpoint::next_to(
            &folder.path().join("f"),
            "cluster 7".into(),
            FileFormat::plain(),
        );
        let before = json!({
            "format": 1, "target": "cluster 7", "line": 1, "offset": 4, "sum": crc32fast::hash(b"a\t1\n"),
        });
        fs::write(&checkpoint.path, before.to_string()).unwrap();
        let mut all = records(TEXT);
        assert!(checkpoint.resume(&mut all).unwrap());
        assert_eq!(&*all.next().unwrap().unwrap().key, b"b");
    }
}
