//! Runs or follows a job with a progress bar, and reports its result.

use crate::error::{CliResult, Context};
use crate::output::{notice, print_line};
use crate::table::{bytes, duration};
use anyhow::anyhow;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::JobLimits;
use yadkv_backup::job::{self, Claim, Input};
use yadkv_backup::repository::Repository;
use yadkv_backup::task::{RateLimit, TaskDispatcher, Worker};
use yadkv_client::{AdminClient, Client};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, JobSpec, JobState, Phase};

/// The number of key ranges that a command works on at once.
pub(super) const LOCAL_TASKS: usize = 4;
const BAR_INTERVAL: Duration = Duration::from_millis(200);

/// Returns a dispatcher that runs all tasks in this process. A `rate` of 0 is unlimited.
pub(super) fn local_tasks(
    client: &Client,
    repository: Repository,
    rate: u64,
    retry_time: Duration,
) -> TaskDispatcher {
    let worker = Worker {
        client: client.clone(),
        repository,
        rate_limit: Arc::new(RateLimit::new(rate)),
        streams: Arc::default(),
        limits: JobLimits {
            retry_time,
            ..JobLimits::default()
        },
    };
    TaskDispatcher::local(worker, LOCAL_TASKS)
}

/// Shows a running job: its progress, the reason why it waits, and what a load is about to change.
struct Display {
    bar: ProgressBar,
    json: bool,
    /// The number of notes that have been printed.
    notes: usize,
    problem: String,
}

impl Display {
    fn new(json: bool) -> Self {
        Self {
            bar: progress_bar(),
            json,
            notes: 0,
            problem: String::new(),
        }
    }

    fn update(&mut self, job: &Job) {
        show_progress(&self.bar, job.bytes, job.total_bytes);
        if job.is_active() && job.error != self.problem {
            self.problem.clone_from(&job.error);
            if !job.error.is_empty() {
                self.bar
                    .suspend(|| notice!("yadkv: job {}: {}", job.id, printable(&job.error)));
            }
        }
        // The first pass of a migration replaces its notes once it has begun.
        let is_announcing =
            matches!(job.kind(), Some(Kind::Migrate(_))) && job.phase() == Phase::Starting;
        if !shows_notes_early(job) && !is_announcing {
            return;
        }
        let is_result = matches!(job.kind(), Some(Kind::Restore(_))) && !self.json;
        for note in job
            .notes
            .iter()
            .skip(self.notes)
            .map(|note| printable(note))
        {
            if is_result {
                // The job must not stop halfway if standard output is closed. Its summary reports that.
                let _ = self.bar.suspend(|| print_line(note));
            } else {
                self.bar.suspend(|| notice!("yadkv: {note}"));
            }
        }
        self.notes = self.notes.max(job.notes.len());
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Returns whether a job's notes are printed as they appear, instead of with its result.
fn shows_notes_early(job: &Job) -> bool {
    matches!(job.kind(), Some(Kind::Restore(_) | Kind::Import(_)))
}

/// Runs a job in this process. `description` identifies its input or output, so that the same command
/// resumes it.
pub(super) async fn run_here(
    client: &Client,
    description: String,
    kind: Kind,
    input: Input,
    json: bool,
) -> CliResult<Job> {
    // An interrupted load can be resumed, but an interrupted backup would only leave files behind.
    let cancels_on_interrupt = matches!(kind, Kind::Backup(_));
    let spec = JobSpec {
        destination: description,
        local: true,
        kind: Some(kind),
    };
    let claim = Claim::submit(client.clone(), spec).await?;
    let (id, mut display) = (claim.job().id, Display::new(json));
    if !claim.job().fenced.is_empty() {
        notice!("yadkv: resuming job {id}");
    }
    let draw = async {
        loop {
            display.update(&claim.job());
            tokio::time::sleep(BAR_INTERVAL).await;
        }
    };
    let interrupt = async {
        if cancels_on_interrupt && tokio::signal::ctrl_c().await.is_ok() {
            notice!("yadkv: cancelling job {id}; press Ctrl-C again to stop at once");
            // If PD is unavailable, the job fails by itself.
            let cancel = async {
                if let Err(error) = client.admin().cancel_job(id).await {
                    notice!("yadkv: {error}");
                }
            };
            let _ = tokio::join!(cancel, tokio::signal::ctrl_c());
        } else {
            std::future::pending().await
        }
    };
    let ended = tokio::select! {
        ended = job::run(&claim, &input) => ended.context(format!("job {id}")),
        () = interrupt => Err(anyhow!("job {id} was interrupted")),
        never = draw => never,
    };
    display.update(&claim.job());
    ended
}

/// Waits for a job that a store runs.
pub(super) async fn follow(admin: &AdminClient, id: u64, json: bool) -> CliResult<Job> {
    let mut display = Display::new(json);
    let ended = admin.wait_for_job(id, |job| display.update(job)).await;
    ended.context(format!(
        "job {id} may still be running: see `yadkv backup status {id}`"
    ))
}

/// Returns a bar for bytes, which is drawn only on a terminal.
pub(super) fn progress_bar() -> ProgressBar {
    let template = "{bar:40} {bytes}/{total_bytes}, {binary_bytes_per_sec}, {eta} left";
    // The template is constant, and the default style is an acceptable fallback.
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::no_length().with_style(style)
}

pub(super) fn show_progress(bar: &ProgressBar, bytes: u64, total_bytes: u64) {
    if total_bytes > 0 {
        bar.set_length(total_bytes);
    }
    bar.set_position(bytes);
}

/// Returns the stable JSON form of a job.
pub(super) fn to_json(job: &Job, now_ms: u64) -> Value {
    let optional = |number: u64| (number != 0).then_some(number);
    json!({
        "id": job.id,
        "kind": job.kind_name(),
        "state": job.state_name(now_ms),
        "destination": job.spec.as_ref().map(|spec| &spec.destination),
        "local": job.is_local(),
        "dry_run": match job.kind() {
            Some(Kind::Restore(spec)) => spec.dry_run,
            Some(Kind::Prune(spec)) => spec.dry_run,
            Some(Kind::Repair(spec)) => spec.dry_run,
            _ => false,
        },
        "schedule": (!job.schedule.is_empty()).then_some(&job.schedule),
        "coordinator_store": optional(job.store_id),
        "backup_id": optional(job.backup_id),
        "created_at": job.created_ms / 1000,
        "seconds": job.updated_ms.saturating_sub(job.created_ms) as f64 / 1000.0,
        "rows": job.rows,
        "bytes": job.bytes,
        "total_bytes": optional(job.total_bytes),
        "restored_ts": optional(job.read_ts).filter(|_| matches!(job.kind(), Some(Kind::Restore(_)))),
        "restored": Vec::from_iter(job.points.iter().map(|point| {
            let selection = point.selection.clone().unwrap_or_default();
            json!({ "backup_id": point.backup_id, "ts": point.ts, "keyspaces": selection.keyspaces, "v1": selection.v1 })
        })),
        "omitted_key_spaces": job.omitted,
        "restorable_at": optional(job.restorable_ms / 1000),
        "fenced": !job.fenced.is_empty(),
        "error": (!job.error.is_empty()).then_some(&job.error),
        "notes": job.notes,
    })
}

/// Prints a job's result, and fails if the job has failed or was cancelled.
pub(super) fn report(job: &Job, json: bool) -> CliResult {
    let (id, kind, row) = (job.id, job.kind_name(), to_json(job, job.updated_ms));
    if json {
        print_line(&row)?;
    } else {
        for note in job.notes.iter().filter(|_| !shows_notes_early(job)) {
            print_line(printable(note))?;
        }
        summary(job, &row).map_or(Ok(()), print_line)?;
    }
    let mut next = String::new();
    if !job.fenced.is_empty() {
        let replaces = match job.kind() {
            Some(Kind::Restore(spec)) => spec.replace,
            Some(Kind::Import(spec) | Kind::Migrate(spec)) => spec.replace,
            _ => false,
        };
        if replaces && matches!(job.phase(), Phase::Clearing | Phase::Ingesting) {
            next += ". Any keys that the range had before may already be deleted";
        }
        next += &format!(
            ". The range stays fenced: repeat the command to resume, or run `yadkv backup cancel {id}`"
        );
    } else if shows_notes_early(job) && job.phase() == Phase::Starting {
        next += ". No key was changed";
    }
    match job.state() {
        JobState::Failed => Err(anyhow!(
            "{kind} job {id} failed: {}{next}",
            printable(&job.error)
        )),
        JobState::Cancelled => Err(anyhow!("{kind} job {id} was cancelled")),
        _ => Ok(()),
    }
}

fn summary(job: &Job, row: &Value) -> Option<String> {
    let amount = format!(
        "{} {} ({}) in {}",
        job.rows,
        if matches!(job.kind(), Some(Kind::Backup(spec)) if spec.incremental) {
            "keys and changes"
        } else {
            "keys"
        },
        bytes(row["bytes"].as_u64()),
        duration(row["seconds"].as_f64())
    );
    Some(match (job.state(), job.kind()?) {
        (JobState::Queued | JobState::Running, _) => {
            format!("job {0} has started: see `yadkv backup status {0}`", job.id)
        }
        (JobState::Paused, _) => format!(
            "compared {amount}; the target stays fenced until you stop the writers and repeat the command with --final"
        ),
        (JobState::Failed | JobState::Cancelled, _) => return None,
        (
            _,
            Kind::Verify(_) | Kind::Prune(_) | Kind::Copy(_) | Kind::Repair(_) | Kind::Undelete(_),
        ) => return None,
        (_, Kind::Restore(spec)) if spec.dry_run => format!(
            "backup {} can be restored; nothing was changed",
            job.backup_id
        ),
        (_, Kind::Backup(_)) => format!("backup {} is complete: {amount}", job.backup_id),
        (_, Kind::Restore(_)) => format!(
            "backup {} is restored and verified: {amount}",
            job.backup_id
        ),
        (_, Kind::Import(_)) => format!("{} records imported", job.rows),
        (_, Kind::Migrate(_)) => format!("the migration is complete: {amount}"),
    })
}

/// Replaces the control characters in text that a repository or another client may have supplied.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
