//! Writes the pieces of one key range.
//!
//! Transactional keys are scanned at the backup's timestamp, which resolves locks like any other read.
//! Raw keys have no versions, so each region is read from one engine snapshot instead.

use super::Worker;
use crate::error::{Error, Result};
use crate::repository::object_name;
use crate::repository::pieces::{PieceOptions, PieceWriter};
use futures::TryStreamExt;
use yadkv_client::bulk::ExportOptions;
use yadkv_client::{ScanOptions, Timestamp};
use yadkv_proto::backuppb::{BackupTask, Piece, Row};
use yadkv_proto::key::KeyRange;

/// The number of lost snapshots after which a task fails, so that the coordinator plans it again.
const RESTARTS_MAX: u32 = 8;

pub(super) async fn run(worker: &Worker, task: BackupTask) -> Result<Vec<Piece>> {
    let metadata = task.metadata.unwrap_or_default();
    let name = object_name(&metadata);
    if worker
        .repository
        .storage
        .get(&name, metadata.size)
        .await?
        .is_none()
    {
        return Err(Error::Refused(format!(
            "cannot find {name}, which the coordinator has written: all stores must share the destination"
        )));
    }
    let options = PieceOptions {
        backup_id: metadata.backup_id,
        space: task.space.unwrap_or_default(),
        ts: task.ts,
        file_bytes: worker.limits.file_bytes,
        random: &|| worker.client.runtime().random(),
    };
    let range = task.range.unwrap_or_default().into();
    match options.space.txn {
        true => scan_versions(worker, options, range).await,
        false => export_raw(worker, options, range).await,
    }
}

async fn scan_versions(
    worker: &Worker,
    options: PieceOptions<'_>,
    range: KeyRange,
) -> Result<Vec<Piece>> {
    let transactions = worker.client.space(options.space).transactions();
    let snapshot = transactions.snapshot(Timestamp::from_version(options.ts));
    let mut pairs = snapshot.scan(
        range.start.clone(),
        range.end.clone(),
        ScanOptions::default(),
    );
    let mut writer = PieceWriter::new(&worker.repository, options, range.start);
    let mut unpaid = 0;
    while let Some(pair) = pairs.try_next().await? {
        let row = Row {
            key: pair.key,
            value: Some(pair.value),
            expires_ms: 0,
        };
        writer.add(&row).await?;
        unpaid += row.bytes() as u64;
        if unpaid >= worker.limits.page_bytes.into() {
            worker.throttle(std::mem::take(&mut unpaid)).await;
        }
    }
    worker.throttle(unpaid).await;
    writer.finish(range.end).await
}

async fn export_raw(
    worker: &Worker,
    options: PieceOptions<'_>,
    range: KeyRange,
) -> Result<Vec<Piece>> {
    let exact = ExportOptions {
        page_bytes: worker.limits.page_bytes,
        exact_per_region: true,
        ..ExportOptions::default()
    };
    let mut export = worker
        .client
        .space(options.space)
        .export(range.clone(), exact);
    let new_writer = |start| PieceWriter::new(&worker.repository, options, start);
    let (mut pieces, mut region_start, mut restarts) = (Vec::new(), range.start, 0);
    let mut writer = new_writer(region_start.clone());
    while let Some(page) = export.next().await? {
        if page.restarts_region {
            restarts += 1;
            if restarts > RESTARTS_MAX {
                let reason = "a region kept splitting or changing its leader while it was read";
                return Err(Error::Unavailable(reason.into()));
            }
            // Pruning deletes the files that were written from the lost snapshot.
            writer = new_writer(region_start.clone());
        }
        for row in &page.rows {
            writer.add(row).await?;
        }
        if let Some(end) = page.region_end {
            region_start = end.clone();
            let full = std::mem::replace(&mut writer, new_writer(end.clone()));
            pieces.extend(full.finish(end).await?);
        }
        worker
            .throttle(page.rows.iter().map(|row| row.bytes() as u64).sum())
            .await;
    }
    Ok(pieces)
}
