//! Keeps adding the changes of all keys to a complete backup.
//!
//! The [lanes](super::lane) write one interval after another, and the coordinator commits their results.
//! Merges and pruning run beside them. A lane retries its own failures. If a commit fails, the job starts
//! again from the catalog, for as long as it takes: the cluster keeps the [history](super::history)
//! meanwhile, and nothing waits for the backup.
//!
//! A schedule starts a new job for each full backup. The previous one ends once it has passed that backup's
//! timestamp, so their windows overlap, and pruning can remove each of them whole.

use super::entry::Entry;
use super::history::Retention;
use super::lane::Lane;
use super::merge::{Merge, Merged};
use super::{job_barrier, prune};
use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::job::metadata::{cluster_metadata, keep_deleted, select};
use crate::repository::coverage::spaces;
use crate::repository::timeline;
use futures::future::{BoxFuture, Either, select as first_of};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_proto::backuppb::{BackupSpec, Index, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::{Moment, ts_elapsed};

const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
/// A job that is this far behind its successor ends without catching up.
const HANDOVER_MAX_MS: u64 = 600_000;

/// The end of something that runs beside the commits.
enum Completion<'a> {
    Lane(Box<Lane<'a>>, Result<Index>),
    Merge(Result<Merged>),
    Prune(Result<()>),
}

struct Coordinator<'a> {
    entry: Entry<'a>,
    spec: &'a BackupSpec,
    retention: Retention<'a>,
    running: FuturesUnordered<BoxFuture<'a, Completion<'a>>>,
    /// The spaces that have lanes.
    spaces: BTreeSet<Space>,
    is_merging: bool,
    /// The last failure since the backup has advanced.
    problem: Option<Error>,
}

/// Returns when the schedule no longer needs the job.
pub(super) async fn run<'a>(entry: Entry<'a>, spec: &'a BackupSpec) -> Result<()> {
    let (claim, runtime) = (entry.claim, entry.claim.client.runtime());
    let interval = entry.tasks.worker.limits.stream_interval;
    let oldest = positions(&entry).filter(|ts| *ts != 0).min().unwrap_or(0);
    let mut coordinator = Coordinator {
        retention: Retention::new(claim, spec, oldest),
        entry,
        spec,
        running: FuturesUnordered::new(),
        spaces: BTreeSet::new(),
        is_merging: false,
        problem: None,
    };
    let mut has_ended = coordinator.commit().await?;
    job_barrier(claim).release().await;
    coordinator.start_pruning(Duration::ZERO);
    while !has_ended {
        // A commit waits a moment for the results of the other lanes. Without any, it renews the barrier.
        let earliest = runtime.now().after(interval / 2);
        let mut due = runtime.now().after(interval * 2);
        while let Some(completion) = coordinator.next_before(due).await {
            coordinator.handle(completion).await?;
            if coordinator.entry.pending != Index::default() {
                due = due.min(runtime.now().after(interval / 5).max(earliest));
            }
        }
        has_ended = coordinator.commit().await?;
    }
    Ok(())
}

fn positions<'a>(entry: &'a Entry<'_>) -> impl Iterator<Item = u64> + 'a {
    let parts = |space| entry.coverage.positions(space, &KeyRange::default());
    let all = spaces(&entry.metadata).into_iter().flat_map(parts);
    all.map(|(_, position)| position)
}

/// Returns whether the job's schedule no longer needs it, and PD's time. `reached_ts` is the timestamp up to
/// which the backup is restorable, or 0 if that is unknown.
pub(super) async fn is_replaced(claim: &Claim, reached_ts: u64) -> Result<(bool, u64)> {
    let (own, table) = (claim.job(), claim.client.admin().job_table(true).await?);
    let mut schedules = table.schedules.iter();
    let is_scheduled = schedules.any(|one| one.name == own.schedule && one.is_continuous());
    let has_successor = table.jobs.iter().any(|job| {
        let is_far_ahead = job.restorable_ms > own.restorable_ms.saturating_add(HANDOVER_MAX_MS);
        job.schedule == own.schedule
            && job.id > own.id
            && job.has_streamed()
            && (job.ts <= reached_ts || is_far_ahead)
    });
    let is_replaced = !own.schedule.is_empty() && (!is_scheduled || has_successor);
    Ok((is_replaced, table.now_ms))
}

impl<'a> Coordinator<'a> {
    async fn next_before(&mut self, due: Moment) -> Option<Completion<'a>> {
        let runtime = self.entry.claim.client.runtime();
        let left = Some(due.since(runtime.now())).filter(|left| !left.is_zero())?;
        match first_of(self.running.next(), runtime.sleep(left)).await {
            Either::Left((completion, _)) => completion,
            Either::Right(_) => None,
        }
    }

    async fn handle(&mut self, completion: Completion<'a>) -> Result<()> {
        match completion {
            Completion::Lane(lane, result) => {
                match result {
                    Ok(index) => self.entry.add(index),
                    Err(error) => self.problem = Some(error),
                }
                self.start_lane(*lane);
            }
            Completion::Merge(result) => {
                self.is_merging = false;
                match result {
                    Ok(merged) => merged.commit(&mut self.entry).await?,
                    // The times after a corrupt file cannot be restored, so a new full backup must follow.
                    Err(error @ Error::Corrupt(_)) => return Err(error),
                    Err(error @ Error::Refused(_)) => self
                        .entry
                        .claim
                        .note(format!("merging has failed: {error}")),
                    Err(_) => {}
                }
            }
            Completion::Prune(result) => {
                if let Err(error @ (Error::Corrupt(_) | Error::Refused(_))) = result {
                    self.entry
                        .claim
                        .note(format!("pruning has failed: {error}"));
                }
                self.start_pruning(PRUNE_INTERVAL);
            }
        }
        Ok(())
    }

    fn start_lane(&mut self, lane: Lane<'a>) {
        let step = lane.step(
            &self.entry.coverage,
            self.entry.backup.metadata.unwrap_or_default(),
        );
        self.running.push(
            step.map(|(lane, result)| Completion::Lane(Box::new(lane), result))
                .boxed(),
        );
    }

    fn start_pruning(&mut self, delay: Duration) {
        let (claim, tasks, spec) = (self.entry.claim, self.entry.tasks, self.spec);
        let work = async move {
            claim.client.runtime().sleep(delay).await;
            Completion::Prune(prune(claim, tasks, spec).await.map(drop))
        };
        self.running.push(work.boxed());
    }

    /// Commits the lanes' results and any new keyspaces, and starts what is due. Returns whether the job has ended.
    async fn commit(&mut self) -> Result<bool> {
        let (client, entry) = (&self.entry.claim.client, &mut self.entry);
        let metadata = cluster_metadata(client).await?.metadata.unwrap_or_default();
        let mut metadata = select(metadata, &self.spec.selection.clone().unwrap_or_default())?;
        keep_deleted(&mut metadata, &entry.metadata);
        let mut next = entry.backup.clone();
        if metadata != entry.metadata {
            let object =
                entry
                    .repository()
                    .put_record(next.id, client.runtime().random(), &metadata);
            (next.metadata, entry.metadata) = (Some(object.await?), metadata);
        }
        let index = std::mem::take(&mut entry.pending);
        let objects = entry.write_index(&mut next, index).await?;
        next.recent.extend(objects);
        let windows = timeline::compute(&entry.coverage, &entry.metadata, (next.ts, u64::MAX));
        next.windows = timeline::encode(&windows);
        if next != entry.backup {
            entry.commit(next, None).await?;
        }
        let now = client.timestamp().await?.version();
        self.retention
            .advance(positions(entry).min().unwrap_or(now), now)
            .await?;
        let ends = windows
            .values()
            .map(|set| set.intervals().last().map_or(0, |(_, to)| *to));
        let reached_ts = ends.min().unwrap_or(now);
        let (is_replaced, now_ms) = is_replaced(entry.claim, reached_ts).await?;
        self.report(now_ms, ts_elapsed(reached_ts, now));
        self.start_due_work().await?;
        Ok(is_replaced)
    }

    /// Records the progress in the job. Timestamps can lead PD's clock, so `lag` is subtracted from its time.
    fn report(&mut self, now_ms: u64, lag: Duration) {
        let backup = &self.entry.backup;
        if lag <= self.entry.tasks.worker.limits.stream_interval * 2 {
            self.problem = None;
        }
        let restorable_ms = now_ms.saturating_sub(lag.as_millis() as u64);
        self.entry.claim.update(|job| {
            (job.rows, job.bytes, job.total_bytes) = (backup.rows, backup.bytes, 0);
            job.restorable_ms = job.restorable_ms.max(restorable_ms).max(1);
        });
        self.entry.claim.set_problem(self.problem.as_ref());
    }

    async fn start_due_work(&mut self) -> Result<()> {
        let tasks = self.entry.tasks;
        tasks.prepare().await?;
        for space in spaces(&self.entry.metadata) {
            if self.spaces.insert(space) {
                let lanes = Lane::divide(tasks, space).await?;
                lanes.into_iter().for_each(|lane| self.start_lane(lane));
            }
        }
        if !self.is_merging
            && let Some(merge) = Merge::due(&self.entry.backup, tasks.worker.limits.merge_fan_in)
        {
            self.is_merging = true;
            self.running
                .push(merge.run(tasks).map(Completion::Merge).boxed());
        }
        Ok(())
    }
}
