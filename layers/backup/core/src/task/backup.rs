//! Writes the bases of one key range.
//!
//! Transactional keys are scanned at the backup's timestamp, which resolves locks like any other read.
//! Raw keys have no versions, so each region is read from one engine snapshot instead. That has every write
//! up to the task's checkpoint and up to its own last stamp, and no later one.

use super::Worker;
use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use crate::repository::object_name;
use crate::repository::pieces::{PieceOptions, PieceWriter};
use futures::TryStreamExt;
use yadkv_client::Timestamp;
use yadkv_client::bulk::ExportOptions;
use yadkv_proto::backuppb::{BackupTask, Object, Piece};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The number of lost snapshots after which a task fails, so that the coordinator plans it again.
const RESTARTS_MAX: u32 = 8;

pub(super) async fn run(worker: &Worker, task: BackupTask) -> Result<Vec<Piece>> {
    let metadata = task.metadata.unwrap_or_default();
    check_shared(worker, &metadata).await?;
    let options = PieceOptions {
        backup_id: metadata.backup_id,
        space: task.space.unwrap_or_default(),
        ts: Ts(task.ts),
        file_bytes: worker.limits.file_bytes,
        random: &|| worker.client.runtime().random(),
    };
    let range = task.range.unwrap_or_default().into();
    let mut pieces = if options.space.txn {
        scan_versions(worker, options, range).await?
    } else {
        export_raw(worker, options, range).await?
    };
    pieces.iter_mut().for_each(|piece| piece.exact = true);
    Ok(pieces)
}

/// Checks that this process finds an object that the coordinator has written.
pub(super) async fn check_shared(worker: &Worker, object: &Object) -> Result<()> {
    let name = object_name(object);
    match worker.repository.storage.get(&name, object.size).await? {
        Some(_) => Ok(()),
        None => Err(Error::Refused(format!(
            "cannot find {name}, which the coordinator has written: all stores must share the destination"
        ))),
    }
}

async fn scan_versions(
    worker: &Worker,
    options: PieceOptions<'_>,
    range: KeyRange,
) -> Result<Vec<Piece>> {
    let transactions = worker.client.space(options.space).transactions();
    let snapshot = transactions.snapshot(Timestamp::from_version(options.ts.0));
    let mut rows = snapshot.rows(range.clone());
    let mut writer = PieceWriter::new(&worker.repository, options, range.start);
    let mut unpaid = 0;
    while let Some(row) = rows.try_next().await? {
        writer.add(&row).await?;
        worker.pay(&mut unpaid, row.bytes()).await;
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
    let mut pieces = Vec::new();
    let mut region_start = range.start;
    let mut restarts = 0;
    let mut writer = new_writer(region_start.clone());
    while let Some(page) = export.next_page().await? {
        if page.restarts_region {
            restarts += 1;
            if restarts > RESTARTS_MAX {
                let reason = "a region kept splitting or changing its leader while it was read";
                return Err(Error::Unavailable(reason.into()));
            }
            tracing::info!(
                restarts,
                "reading a region again, because it has split or changed its leader"
            );
            // Pruning deletes the files that were written from the lost snapshot.
            writer = new_writer(region_start.clone());
        }
        for row in &page.rows {
            writer.add(row).await?;
        }
        if let Some(end) = page.region_end {
            region_start = end.clone();
            let full = std::mem::replace(&mut writer, new_writer(end.clone()));
            let outdated = || {
                Error::Refused("a store cannot tell the time of its raw keys: upgrade it".into())
            };
            let ts = if planted::is(Planted::BaseBackdated) {
                options.ts
            } else {
                options.ts.max(Ts(page.stamp.ok_or_else(outdated)?))
            };
            let bases = full.finish(end).await?.into_iter();
            pieces.extend(bases.map(|base| Piece { ts: ts.0, ..base }));
        }
        worker
            .throttle(page.rows.iter().map(|row| row.bytes() as u64).sum())
            .await;
    }
    Ok(pieces)
}
