//! Coordinators, which run the jobs that PD stores.
//!
//! A coordinator is a store or a `--local` command. It [claims](Claim) a job, and renews the claim with
//! each save of its progress. If it dies, a successor continues from the job's record and the
//! repository. A deposed coordinator may keep running for a while, so nothing relies on there being only
//! one: manifests are created conditionally, and regions check fencing tokens.

mod backup;
mod barrier;
mod claim;
mod import;
mod ingest;
mod maintain;
mod metadata;
mod migrate;
mod restore;

pub use barrier::Barrier;
pub use claim::Claim;
pub use ingest::{RowLimit, check_key};
pub use metadata::check_keyspaces;
pub use migrate::Source;

use crate::error::{Error, Result};
use crate::limits::JobLimits;
use crate::repository::Repository;
use crate::task::TaskDispatcher;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::future::{Either, select};
use std::pin::pin;
use std::time::Duration;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, JobState, Phase, Piece};

/// The number of consecutive attempts without progress after which a job fails.
const ATTEMPTS_MAX: u32 = 8;
/// The interval at which the reason for a wait is copied into the job's record.
const PROBLEM_INTERVAL: Duration = Duration::from_millis(500);

/// The data that a job works on.
pub enum Input {
    /// The repository of a backup or restore, or the one to maintain.
    Repository(TaskDispatcher),
    /// The source and the target of a copy.
    Copy(TaskDispatcher, Repository),
    /// The sorted rows of a bulk import.
    Sorted(TaskDispatcher, Vec<Piece>),
    /// The cluster that a migration copies.
    Cluster(Source, JobLimits),
    /// The reason why there is no input. Such a job can still be cancelled, and fails otherwise.
    Missing(Error),
}

impl Input {
    /// Returns the repository for cleaning up, which must not wait for an outage to end.
    fn repository(&self) -> Option<&Repository> {
        match self {
            Self::Repository(tasks) => Some(&tasks.worker.repository),
            _ => None,
        }
    }
}

/// Runs a job until it ends or pauses, and returns its final record. An error means that the record
/// could not be saved, because PD is unavailable or the job has another coordinator.
pub fn run<'a>(claim: &'a Claim, input: &'a Input) -> BoxFuture<'a, Result<Job>> {
    Box::pin(async move {
        let outcome = if claim.job().cancel {
            Err(Error::Cancelled)
        } else {
            let work = until(attempts(claim, input), show_waiting(claim, input));
            until(work, claim.renew(true)).await
        };
        let outcome = match outcome {
            // The successor continues from this state, so nothing may be cleaned up.
            Err(Error::Superseded) => return Err(Error::Superseded),
            Err(error @ Error::Incomplete(_)) => Err(error),
            // A cancellation must not interrupt the clean-up that it has asked for.
            Err(error) => until(clean_up(claim, input, error), claim.renew(false)).await,
            done => done,
        };
        let outcome = outcome.and_then(|state| check_whole(&claim.job()).map(|()| state));
        claim.set_problem(None);
        match outcome {
            Ok(state) => claim.update(|job| job.set_state(state)),
            Err(Error::Superseded) => return Err(Error::Superseded),
            Err(Error::Cancelled) => claim.update(|job| job.set_state(JobState::Cancelled)),
            Err(error) => claim.fail(&error),
        }
        claim.save().await?;
        // Until the final state is saved, a successor could need the barriers and the files.
        if let Some(Kind::Backup(_)) = claim.job().kind() {
            backup::release(claim, input.repository()).await;
        }
        Ok(claim.job())
    })
}

/// Fails a job that has left some keys out. A schedule has its own alert for that, and its next backup follows anyway.
fn check_whole(job: &Job) -> Result<()> {
    if job.omitted == 0 || !job.schedule.is_empty() {
        return Ok(());
    }
    let id = job.backup_id;
    Err(Error::Incomplete(match job.kind() {
        Some(Kind::Backup(_)) => format!(
            "backup {id} is saved, but lacks the keys that a restore, import or migration has fenced: take another one \
             after that job, or select the other keyspaces with --keyspace"
        ),
        _ => format!(
            "backup {id} lacks some key ranges, so the restore has only its other keys: --keyspace and --range select such a part"
        ),
    }))
}

/// Runs `work` unless `guard` ends first.
async fn until<T>(
    work: impl Future<Output = Result<T>>,
    guard: impl Future<Output = Error>,
) -> Result<T> {
    match select(pin!(work), pin!(guard)).await {
        Either::Left((result, _)) => result,
        Either::Right((error, _)) => Err(error),
    }
}

/// Shows in the job's record why it is waiting for its destination. Never returns.
async fn show_waiting(claim: &Claim, input: &Input) -> Error {
    let (Input::Repository(tasks) | Input::Copy(tasks, _)) = input else {
        return std::future::pending().await;
    };
    let mut shown = None;
    loop {
        claim.client.runtime().sleep(PROBLEM_INTERVAL).await;
        let problem = tasks.retries.problem().map(Error::Storage);
        if problem != shown {
            claim.set_problem(problem.as_ref());
            shown = problem;
        }
    }
}

/// Repeats the job for as long as it gets further each time. A continuous backup outlasts any outage.
async fn attempts(claim: &Claim, input: &Input) -> Result<JobState> {
    let progress = |job: Job| (job.phase, job.pieces_done);
    let mut furthest = progress(claim.job());
    let mut backoff = Backoff::LONG;
    let mut failures = 1;
    loop {
        let error = match attempt(claim, input).await {
            Err(error) => error,
            done => return done,
        };
        let is_unavailable = matches!(error, Error::Unavailable(_));
        if claim.job().has_streamed() && (is_unavailable || error.is_of_destination()) {
            claim.set_problem(Some(&error));
        } else if is_unavailable && progress(claim.job()) > furthest {
            furthest = progress(claim.job());
            failures = 1;
        } else if is_unavailable && failures < ATTEMPTS_MAX {
            failures += 1;
        } else {
            return Err(error);
        }
        tracing::warn!(job = claim.job().id, %error, "retrying the job");
        let runtime = claim.client.runtime();
        runtime.sleep(backoff.delay(runtime.random())).await;
    }
}

async fn attempt(claim: &Claim, input: &Input) -> Result<JobState> {
    let job = claim.job();
    let work = match (job.kind(), input) {
        // Clients may already be writing to the ranges whose fence is lifted, so no earlier step
        // may run again.
        _ if job.phase() == Phase::Finishing && !job.fenced.is_empty() => {
            ingest::lift(claim).boxed()
        }
        (Some(Kind::Backup(spec)), Input::Repository(tasks)) => {
            backup::run(claim, tasks, spec).boxed()
        }
        (Some(Kind::Restore(spec)), Input::Repository(tasks)) => {
            restore::run(claim, tasks, spec).boxed()
        }
        (Some(Kind::Verify(spec)), Input::Repository(tasks)) => {
            maintain::verify(claim, tasks, *spec).boxed()
        }
        (Some(Kind::Prune(spec)), Input::Repository(tasks)) => {
            maintain::prune(claim, tasks, *spec).boxed()
        }
        (Some(Kind::Undelete(spec)), Input::Repository(tasks)) => {
            maintain::undelete(claim, tasks, *spec).boxed()
        }
        (Some(Kind::Repair(spec)), Input::Repository(tasks)) => {
            maintain::repair(claim, tasks, *spec).boxed()
        }
        (Some(Kind::Copy(_)), Input::Copy(tasks, target)) => {
            maintain::copy(claim, tasks, target).boxed()
        }
        (Some(Kind::Import(spec)), Input::Sorted(tasks, pieces)) => {
            import::run(claim, tasks, *spec, pieces).boxed()
        }
        (Some(Kind::Migrate(spec)), Input::Cluster(source, limits)) => {
            return migrate::run(claim, source, *spec, limits).boxed().await;
        }
        (_, Input::Missing(error)) => return Err(error.clone()),
        _ => return Err(Error::Refused("this release cannot run the job".into())),
    };
    work.await.map(|()| JobState::Succeeded)
}

/// Undoes what a failed or cancelled job must not leave behind. It returns `error`, unless the job turns
/// out to have done all its work.
async fn clean_up(claim: &Claim, input: &Input, error: Error) -> Result<JobState> {
    let has_finished = match claim.job().kind() {
        Some(Kind::Backup(_)) => {
            // A deposed coordinator's error must not end its successor's backup.
            claim.save().await?;
            backup::abandon(claim, input.repository()).await
        }
        _ => match ingest::abandon(claim, error == Error::Cancelled).await {
            Ok(has_finished) => has_finished,
            // The job keeps its fence. The first error says more than this one.
            Err(Error::Unavailable(reason)) if error != Error::Cancelled => {
                tracing::warn!(
                    job = claim.job().id,
                    reason,
                    "cannot lift the fence of a failed job"
                );
                false
            }
            Err(other) => return Err(other),
        },
    };
    if has_finished {
        Ok(JobState::Succeeded)
    } else {
        Err(error)
    }
}
