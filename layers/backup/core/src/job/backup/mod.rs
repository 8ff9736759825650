//! The coordinator of a backup.
//!
//! 1. It chooses the parent of an incremental backup, sets a GC barrier, and commits an incomplete backup.
//! 2. It [brings every key range](snapshot) to the backup's timestamp, with changes where the history reaches
//!    back far enough and with a base elsewhere. It commits the results from time to time, so that a
//!    successor can skip them. It [leaves out](omission) the key spaces that stay fenced.
//! 3. It checks that everything is restorable and that all files exist, and marks the backup complete.
//! 4. A [`continuous`] backup then keeps adding changes.
//!
//! An incremental backup from 100 to 200, whose first coordinator dies:
//!
//! | step | the catalog lists | GC is held at |
//! |---|---|---|
//! | The parent has ended. | the parent | 100, by the [history] barrier |
//! | Store 1 begins. | also an incomplete backup | 100, also by the job's barrier |
//! | It commits the changes of `a..m`. | an index for `a..m` | 100 |
//! | It uploads those of `m..z`, and dies. | the same, so pruning will delete these files | 100 |
//! | Store 2 finds `m..z` uncovered, and copies it. | an index for `m..z` | 100 |
//! | It completes the backup. | the window from 100 to 200 | 100 |
//! | It moves the history barrier, and ends. | the same | 200 |

mod begin;
mod continuous;
mod end;
mod history;
mod lane;
mod merge;
mod omission;
mod scans;
mod scheduler;
mod snapshot;
mod writer;

pub(super) use end::{abandon, release};

use super::barrier::Barrier;
use super::claim::Claim;
use super::maintain::check_piece;
use crate::error::Result;
use crate::planted::{self, Planted};
use crate::prune::{self, DAY_MS, Schedules};
use crate::repository::timeline;
use crate::task::TaskDispatcher;
use crate::verify::Verifier;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Backup, BackupSpec, PruneSpec};
use yadkv_proto::ts::Ts;

pub(super) async fn run(claim: &Claim, tasks: &TaskDispatcher, spec: &BackupSpec) -> Result<()> {
    if claim.job().has_streamed() {
        tasks.retries.stop_waiting();
        // This needs only PD, so the job can end while its destination is down.
        let status = continuous::schedule_status(claim, Ts::ZERO).await?;
        if status.is_replaced {
            return Ok(());
        }
        return continuous::run(begin::resume(claim, tasks).await?, spec).await;
    }
    let mut writer = begin::run(claim, tasks, spec).await?;
    // A predecessor may have completed the backup, and died before it could end the job.
    if !writer.backup.complete {
        let barrier = job_barrier(claim);
        let ttl = tasks.worker.limits.barrier_ttl;
        if planted::is(Planted::BarrierOmitted) {
            snapshot::run(&mut writer).await?
        } else {
            let ts = begin::protect(&barrier, &writer.backup, ttl).await?;
            barrier.hold(ts, ttl, snapshot::run(&mut writer)).await?;
        }
    }
    let Backup {
        ts, rows, bytes, ..
    } = writer.backup;
    claim.update(|job| {
        job.ts = ts;
        job.rows = rows;
        job.bytes = bytes;
        job.total_bytes = bytes;
    });
    if spec.continuous {
        return continuous::run(writer, spec).await;
    }
    omission::report(claim, &writer.backup);
    // The job's own barrier is released only afterwards, so GC cannot slip in between.
    history::keep_for_next(claim, spec).await?;
    if spec.keep_ms != 0 {
        match prune(claim, tasks).await {
            Ok(report) => {
                claim.note_all(report.lines(false));
                report.result()?;
            }
            Err(error) => claim.warn(format!(
                "the backup is complete, but pruning has failed: {error}"
            )),
        }
    }
    Ok(())
}

/// Returns the barrier that protects a backup until it is complete. Its name includes the timestamp, because
/// two coordinators may each begin with one before the catalog decides between them.
fn job_barrier(claim: &Claim) -> Barrier<'_> {
    let job = claim.job();
    Barrier {
        client: &claim.client,
        name: format!("backup-{}-{}", job.id, job.read_ts),
    }
}

/// Prunes the backups of the job's schedule. Without a retention time, it only deletes what nothing needs.
async fn prune(claim: &Claim, tasks: &TaskDispatcher) -> Result<prune::Report> {
    let job = claim.job();
    let schedules = Schedules::read(&claim.client).await?;
    let keep_ms = match (&schedules, job.kind()) {
        // The schedule may have changed since it started the job, or have been removed.
        (Some(schedules), _) if !job.schedule.is_empty() => schedules.keep_ms(&job.schedule),
        (_, Some(Kind::Backup(spec))) if spec.keep_ms != 0 => Some(spec.keep_ms),
        _ => None,
    };
    let keep_ms = keep_ms.unwrap_or(u64::MAX);
    let request = prune::Request {
        spec: PruneSpec {
            keep_ms,
            grace_ms: DAY_MS.min(keep_ms),
            ..PruneSpec::default()
        },
        schedules,
        only_schedule: Some(job.schedule),
        now_ms: claim.now_ms().await?,
    };
    // The next run makes up for a failure, so this one does not hold up the job during an outage.
    let verifier = Verifier {
        repository: &tasks.worker.repository,
        check_piece: &|piece| check_piece(tasks, piece),
        concurrency: tasks.prepare().await?,
        observe: &|_| (),
    };
    let report = prune::run(&verifier, &request).await?;
    claim.update(|job| job.windows = timeline::summary(&report.backups));
    Ok(report)
}
