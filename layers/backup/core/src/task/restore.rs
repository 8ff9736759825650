//! Ingests the keys of a fenced range, and verifies them by reading them back.

use super::Worker;
use crate::error::{Error, Result};
use crate::repository::state::StateReader;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use yadkv_client::bulk::{ExportOptions, SpaceClient};
use yadkv_proto::backuppb::{RestoreTask, Row, TaskResponse};
use yadkv_proto::checksum::RowChecksum;
use yadkv_proto::key::KeyRange;

/// The number of batches that a task has in flight.
const BATCHES_MAX: usize = 3;
/// The bytes that a store reads for one checksum request.
const CHECKSUM_PAGE_BYTES: u32 = 4 << 20;
/// Rows that expire within this time are left out of the checksum, because the store may drop them
/// before the read-back.
const EXPIRY_MARGIN_MS: u64 = 600_000;

/// The checksum that a fenced range must have once a set of rows is written.
pub(crate) struct Expected {
    cutoff_ms: u64,
    checksum: RowChecksum,
}

impl Expected {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            cutoff_ms: now_ms.saturating_add(EXPIRY_MARGIN_MS),
            checksum: RowChecksum::default(),
        }
    }

    pub(crate) fn add(&mut self, row: &Row) {
        if row.expires_ms == 0 || row.expires_ms > self.cutoff_ms {
            let value = row.value.as_deref().unwrap_or_default();
            self.checksum.add(&row.key, value, row.expires_ms);
        }
    }

    /// Compares the checksum with the one that the stores compute.
    pub(crate) async fn verify(
        self,
        space: &SpaceClient,
        range: KeyRange,
        token: u64,
    ) -> Result<()> {
        let options = ExportOptions {
            page_bytes: CHECKSUM_PAGE_BYTES,
            token,
            cutoff_ms: self.cutoff_ms,
            checksum_only: true,
            ..ExportOptions::default()
        };
        let mut export = space.export(range.clone(), options);
        let mut found = RowChecksum::default();
        while let Some(page) = export.next_page().await? {
            found.merge(page.checksum);
        }
        if found == self.checksum {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "verification failed from key \"{}\": {} rows with checksum {:016x} were written, but {} \
             with {:016x} were read back. Check the stores' clocks, and repeat the command",
            range.start.escape_ascii(),
            self.checksum.rows,
            self.checksum.sum,
            found.rows,
            found.sum,
        )))
    }
}

/// Returns the number of rows that were written, and the size of their keys and values.
pub(super) async fn run(worker: &Worker, task: RestoreTask) -> Result<TaskResponse> {
    let space = worker.client.space(task.space.unwrap_or_default());
    let state = task.state.unwrap_or_default();
    let range = KeyRange::from(task.range.unwrap_or_default());
    let file_bytes = worker.limits.change_file_bytes;
    let mut batches = Batches {
        reader: StateReader::new(&worker.repository, &state, range.clone(), file_bytes),
        now_ms: worker.client.timestamp().await?.physical_ms,
        extend_ms: task.extend_ms,
        batch_bytes: worker.limits.page_bytes as usize,
    };
    let mut expected = Expected::new(batches.now_ms);
    let mut in_flight = FuturesUnordered::new();
    let mut rows = 0;
    let mut bytes = 0;
    while let Some(batch) = batches.next().await? {
        batch.iter().for_each(|row| expected.add(row));
        let batch_bytes: u64 = batch.iter().map(|row| row.bytes() as u64).sum();
        rows += batch.len() as u64;
        bytes += batch_bytes;
        let space = &space;
        in_flight.push(async move {
            worker.throttle(batch_bytes).await;
            space.ingest(task.token, task.ts, batch, false).await
        });
        if in_flight.len() >= BATCHES_MAX {
            in_flight.try_next().await?;
        }
    }
    // The checksum must see every batch.
    while in_flight.try_next().await?.is_some() {}
    expected.verify(&space, range, task.token).await?;
    Ok(TaskResponse {
        rows,
        bytes,
        ..TaskResponse::default()
    })
}

/// The rows that have not expired.
struct Batches<'a> {
    reader: StateReader<'a>,
    now_ms: u64,
    extend_ms: u64,
    batch_bytes: usize,
}

impl Batches<'_> {
    async fn next(&mut self) -> Result<Option<Vec<Row>>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < self.batch_bytes
            && let Some(mut row) = self.reader.next_row().await?
        {
            if row.expires_ms != 0 {
                row.expires_ms = row.expires_ms.saturating_add(self.extend_ms);
            }
            if !(1..=self.now_ms).contains(&row.expires_ms) {
                bytes += size_of::<Row>() + row.bytes();
                batch.push(row);
            }
        }
        Ok((!batch.is_empty()).then_some(batch))
    }
}
