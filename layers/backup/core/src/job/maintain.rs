//! The jobs that work only on repositories: verification, pruning, undeletion, repair and copying.

use super::claim::Claim;
use crate::error::Result;
use crate::repository::{Repository, timeline};
use crate::task::TaskDispatcher;
use crate::verify::{self, Verifier};
use crate::{copy, prune, repair, undelete};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{Piece, PruneSpec, RepairSpec, UndeleteSpec, VerifySpec};

/// Has a store read a piece.
pub(super) fn check_piece(tasks: &TaskDispatcher, piece: Piece) -> BoxFuture<'_, Result<()>> {
    tasks.run(0, Task::Verify(piece)).map_ok(drop).boxed()
}

fn show_progress(claim: &Claim, report: &verify::Report) {
    claim.update(|job| {
        job.rows = report.rows;
        job.bytes = report.bytes;
        job.total_bytes = report.total_bytes;
    });
}

pub(super) async fn verify(claim: &Claim, tasks: &TaskDispatcher, spec: VerifySpec) -> Result<()> {
    let verifier = Verifier {
        repository: &tasks.repository,
        check_piece: &|piece| check_piece(tasks, piece),
        concurrency: tasks.prepare().await?,
        observe: &|report| show_progress(claim, report),
    };
    let report = verifier.run(spec).await?;
    claim.note_all(report.lines());
    report.result()
}

pub(super) async fn prune(claim: &Claim, tasks: &TaskDispatcher, spec: PruneSpec) -> Result<()> {
    let request = prune::Request {
        spec,
        schedules: prune::Schedules::read(&claim.client).await?,
        only_schedule: None,
        now_ms: claim.now_ms().await?,
    };
    let verifier = Verifier {
        repository: &tasks.repository,
        check_piece: &|piece| check_piece(tasks, piece),
        concurrency: tasks.prepare().await?,
        observe: &|report| show_progress(claim, report),
    };
    let report = prune::run(&verifier, &request).await?;
    claim.note_all(report.lines(spec.dry_run));
    claim.update(|job| job.windows = timeline::summary(&report.backups));
    report.result()
}

pub(super) async fn undelete(
    claim: &Claim,
    tasks: &TaskDispatcher,
    spec: UndeleteSpec,
) -> Result<()> {
    let now_ms = claim.now_ms().await?;
    claim.note(undelete::run(&tasks.repository, spec.backup_id, now_ms).await?);
    claim.update(|job| job.backup_id = spec.backup_id);
    Ok(())
}

pub(super) async fn repair(claim: &Claim, tasks: &TaskDispatcher, spec: RepairSpec) -> Result<()> {
    claim.note_all(repair::run(&tasks.repository, spec.dry_run).await?);
    Ok(())
}

pub(super) async fn copy(claim: &Claim, tasks: &TaskDispatcher, target: &Repository) -> Result<()> {
    let target = target.retrying(&tasks.retries);
    let transfer = copy::Transfer {
        source: &tasks.repository,
        target: &target,
        pace: &|bytes| {
            claim.update(|job| job.bytes += bytes);
            tasks.worker.throttle(bytes).boxed()
        },
    };
    let report = transfer.run().await?;
    claim.note_all(report.lines());
    report.result()
}
