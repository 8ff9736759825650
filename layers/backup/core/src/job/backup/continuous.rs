//! Keeps adding the changes of all keys to a complete backup.
//!
//! The [lanes](super::lane) write one interval after another, and the coordinator commits their results.
//! Merges, pruning and a search for lost files run beside them. A lane retries its own failures. If a commit
//! fails, the job starts again from the catalog, for as long as it takes: the cluster keeps the
//! [history](super::history) meanwhile, and nothing waits for the backup.
//!
//! The lanes of a fenced key space wait for it. They neither hold back GC nor count as a lag, because its restore
//! or import leaves a gap anyway. The window of a deleted keyspace ends before the stores remove its keys.
//!
//! A schedule starts a new job for each full backup. The previous one ends once it has passed that backup's
//! timestamp, so their windows overlap, and pruning can remove each of them whole.
//!
//! Two lanes of one keyspace, after a full backup at 100:
//!
//! | commit | lane `a..m` | lane `m..z` | window | GC barrier |
//! |---|---|---|---|---|
//! | 1 | 110 | 110 | 100 to 110 | 110 |
//! | 2 | 120 | 110, because its task has failed | 100 to 110 | 110 |
//! | 3 | 130 | 130 | 100 to 130 | 130 |

use super::history::Retention;
use super::lane::{Lane, last_ts};
use super::merge::{Merge, Merged};
use super::omission::{self, Fences};
use super::scans::unreliable_store;
use super::writer::BackupWriter;
use super::{job_barrier, prune};
use crate::error::{Error, Result};
use crate::job::claim::Claim;
use crate::job::metadata::{self, backup_metadata, keep_deleted, select, selection_of};
use crate::repository::coverage::spaces;
use crate::repository::inventory::KeySpace;
use crate::repository::time_set::{TimeRange, TimeSet};
use crate::repository::timeline::{self, Windows};
use crate::task::TaskDispatcher;
use futures::future::{BoxFuture, Either, select as first_of};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeSet;
use std::time::Duration;
use yadkv_proto::backuppb::{BackupSpec, Index, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
/// A job that is this far behind its successor ends without catching up.
const HANDOVER_MAX_MS: u64 = 600_000;

/// The end of something that runs beside the commits.
enum Completion<'a> {
    Lane(Box<Lane<'a>>, Result<Index>),
    Merge(Result<Merged>),
    /// The end of a pruning, with any damage that the backup has turned out to have.
    Prune(Result<Option<Error>>),
}

struct Coordinator<'a> {
    writer: BackupWriter<'a>,
    spec: &'a BackupSpec,
    retention: Retention<'a>,
    running: FuturesUnordered<BoxFuture<'a, Completion<'a>>>,
    /// The spaces that have lanes.
    spaces: BTreeSet<Space>,
    is_merging: bool,
    fences: Fences,
    /// The last failure since the backup has advanced.
    problem: Option<Error>,
}

/// Returns when the schedule no longer needs the job, or must start a new one.
pub(super) async fn run<'a>(writer: BackupWriter<'a>, spec: &'a BackupSpec) -> Result<()> {
    let claim = writer.claim;
    let runtime = writer.claim.client.runtime();
    let interval = writer.tasks.worker.limits.stream_interval;
    let started = copied_until(&writer, &BTreeSet::new())
        .into_iter()
        .filter(|ts| !ts.is_zero());
    let oldest = started.min().unwrap_or(Ts::ZERO);
    let mut coordinator = Coordinator {
        retention: Retention::new(claim, spec, oldest),
        writer,
        spec,
        running: FuturesUnordered::new(),
        spaces: BTreeSet::new(),
        is_merging: false,
        fences: Fences::default(),
        problem: None,
    };
    let mut has_ended = coordinator.commit().await?;
    // From now on the job outlasts any outage, and must notice meanwhile if its schedule is removed.
    coordinator.writer.tasks.retries.stop_waiting();
    // The first commit has set the barrier that takes over from this one.
    job_barrier(claim).release().await;
    coordinator.start_pruning(Duration::ZERO);
    while !has_ended {
        // Each commit writes a manifest, so lanes that are catching up must not set the pace.
        let earliest = runtime.now().after(interval / 2);
        // Even without results, a commit renews the barrier and notices new keyspaces.
        let mut due = runtime.now().after(interval * 2);
        while let Some(completion) = coordinator.next_before(due).await {
            coordinator.handle(completion).await?;
            if coordinator.writer.pending != Index::default() {
                // The lanes aim at the same timestamp, so the others are about to finish too.
                due = due.min(runtime.now().after(interval / 5).max(earliest));
            }
        }
        has_ended = coordinator.commit().await?;
    }
    Ok(())
}

/// Returns how far each range is copied, among those whose later changes the backup still needs.
fn copied_until(writer: &BackupWriter<'_>, fenced: &BTreeSet<KeySpace>) -> Vec<Ts> {
    let mut times = Vec::new();
    for space in spaces(&writer.metadata) {
        if fenced.contains(&KeySpace::of(space)) {
            continue;
        }
        let end = last_ts(&writer.metadata, space).unwrap_or(Ts::MAX);
        for part in writer.coverage.progress(space, &KeyRange::default()) {
            if part.copied_until < end {
                times.push(part.copied_until);
            }
        }
    }
    times
}

/// Returns the windows of a backup, in which those of the deleted keyspaces end at their last timestamps.
fn windows(writer: &BackupWriter<'_>) -> Windows {
    let mut windows = timeline::compute(
        &writer.coverage,
        &writer.metadata,
        TimeRange::new(Ts(writer.backup.ts), Ts::MAX),
    );
    for keyspace in writer
        .metadata
        .keyspaces
        .iter()
        .filter(|one| one.last_ts != 0)
    {
        if let Some(times) = windows.get_mut(&Some(keyspace.name.clone())) {
            *times = times.intersect(&TimeSet::from_iter([TimeRange::new(
                Ts::ZERO,
                Ts(keyspace.last_ts),
            )]));
        }
    }
    windows
}

/// Returns the timestamp up to which the key spaces that can advance are restorable.
fn reached_ts(writer: &BackupWriter<'_>, windows: &Windows) -> Option<Ts> {
    let omitted = writer.backup.omitted.clone().unwrap_or_default();
    let deleted = writer
        .metadata
        .keyspaces
        .iter()
        .filter(|one| one.last_ts != 0);
    let deleted = BTreeSet::from_iter(deleted.map(|one| &one.name));
    let can_advance = |name: &Option<String>| match name {
        Some(name) => !omitted.keyspaces.contains(name) && !deleted.contains(name),
        None => !omitted.v1,
    };
    let end = |times: &TimeSet| times.last().unwrap_or(Ts::ZERO);
    let advancing = windows.iter().filter(|(name, _)| can_advance(name));
    let reached = advancing.map(|(_, times)| end(times)).min();
    // A backup in which nothing can advance has stalled.
    reached.or(windows.values().map(end).max())
}

/// PD's view of the job's schedule.
pub(super) struct ScheduleStatus {
    /// True if the schedule no longer needs the job.
    pub(super) is_replaced: bool,
    /// PD's wall time.
    now_ms: u64,
}

/// `reached_ts` is the timestamp up to which the backup is restorable, or zero if that is unknown.
pub(super) async fn schedule_status(claim: &Claim, reached_ts: Ts) -> Result<ScheduleStatus> {
    let own = claim.job();
    let table = claim.client.admin().job_table(true).await?;
    let mut schedules = table.schedules.iter();
    let is_scheduled = schedules.any(|one| one.name == own.schedule && one.is_continuous());
    let has_successor = table.jobs.iter().any(|job| {
        // A job that ends before its successor's first time leaves a gap. That is accepted only
        // from one that has stalled.
        let is_far_ahead = job.restorable_ms > own.restorable_ms.saturating_add(HANDOVER_MAX_MS);
        job.schedule == own.schedule
            && job.id > own.id
            && job.has_streamed()
            && (Ts(job.ts) <= reached_ts || is_far_ahead)
    });
    let is_replaced = !own.schedule.is_empty() && (!is_scheduled || has_successor);
    Ok(ScheduleStatus {
        is_replaced,
        now_ms: table.now_ms,
    })
}

/// Returns whether the job must make way for a full backup with [reliable scans](super::scans). Every commit asks,
/// because the coordinator keeps running while the other stores are upgraded.
async fn must_start_again(writer: &BackupWriter<'_>) -> Result<bool> {
    const REASON: &str =
        "this backup ends, because it may lack a write that a scan of 0.5.0 has missed";
    let claim = writer.claim;
    if writer.backup.has_reliable_scans || unreliable_store(&claim.client).await?.is_some() {
        return Ok(false);
    }
    // Without a schedule, nothing takes the job's place, so it must not look like a success.
    if claim.job().schedule.is_empty() {
        return Err(Error::Refused(format!("{REASON}: start a new one")));
    }
    claim.warn(format!("{REASON}: its schedule starts a full one"));
    Ok(true)
}

/// Returns the problem of an object that the job's backup has lost.
async fn find_damage(claim: &Claim, tasks: &TaskDispatcher) -> Result<Option<Error>> {
    let check = async || {
        let backups = tasks.repository.catalog().await?.backups;
        let own = Vec::from_iter(backups.iter().filter(|backup| backup.id == claim.job().id));
        match tasks.repository.check_present(&own).await {
            Err(damage @ Error::Corrupt(_)) => Ok(Some(damage)),
            checked => checked.map(|()| None),
        }
    };
    let Some(damage) = check().await? else {
        return Ok(None);
    };
    // A merge may have replaced the object meanwhile. It is lost only if a newer catalog still names it.
    Ok(check().await?.filter(|again| *again == damage))
}

/// Prunes, and returns any damage that the job's own backup has turned out to have.
async fn check_and_prune(claim: &Claim, tasks: &TaskDispatcher) -> Result<Option<Error>> {
    if let Some(damage) = find_damage(claim, tasks).await? {
        return Ok(Some(damage));
    }
    let Err(error) = prune(claim, tasks).await?.result() else {
        return Ok(None);
    };
    // Pruning has marked the corrupt files, which may be this backup's.
    find_damage(claim, tasks).await?.map(Some).ok_or(error)
}

impl<'a> Coordinator<'a> {
    async fn next_before(&mut self, due: Moment) -> Option<Completion<'a>> {
        let runtime = self.writer.claim.client.runtime();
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
                    Ok(index) => self.writer.add(index),
                    Err(error) => {
                        tracing::warn!(job = self.writer.backup.id, %error, "retrying a part of the continuous backup");
                        self.problem = Some(error);
                    }
                }
                // The lane plans from the coverage, which a failure has not advanced, so it skips
                // nothing.
                self.start_lane(*lane);
            }
            Completion::Merge(result) => {
                assert!(self.is_merging, "only a running merge can end");
                self.is_merging = false;
                match result {
                    Ok(merged) => merged.commit(&mut self.writer).await?,
                    // The times after a corrupt file cannot be restored, so a new full backup must follow.
                    Err(error @ Error::Corrupt(_)) => return Err(error),
                    // The catalog still names the inputs of a failed merge, so no time is lost.
                    Err(error @ Error::Refused(_)) => {
                        self.writer
                            .claim
                            .warn(format!("merging has failed: {error}"));
                    }
                    Err(error) => {
                        tracing::warn!(job = self.writer.backup.id, %error, "retrying a merge after the next commit");
                    }
                }
            }
            Completion::Prune(result) => {
                match result {
                    Ok(None) => {}
                    // As after a merge's corrupt file, a new full backup must follow.
                    Ok(Some(damage)) => return Err(damage),
                    Err(
                        error @ (Error::Corrupt(_)
                        | Error::Refused(_)
                        | Error::Denied(_)
                        | Error::Incomplete(_)),
                    ) => {
                        self.writer
                            .claim
                            .warn(format!("pruning has failed: {error}"));
                    }
                    Err(error) => {
                        tracing::warn!(job = self.writer.backup.id, %error, "retrying the pruning in an hour");
                    }
                }
                self.start_pruning(PRUNE_INTERVAL);
            }
        }
        Ok(())
    }

    fn start_lane(&mut self, lane: Lane<'a>) {
        if lane.has_ended(&self.writer.coverage, &self.writer.metadata) {
            return;
        }
        let step = lane.step(
            &self.writer.coverage,
            self.writer.backup.metadata.unwrap_or_default(),
        );
        self.running.push(
            step.map(|(lane, result)| Completion::Lane(Box::new(lane), result))
                .boxed(),
        );
    }

    fn start_pruning(&mut self, delay: Duration) {
        let claim = self.writer.claim;
        let tasks = self.writer.tasks;
        let work = async move {
            claim.client.runtime().sleep(delay).await;
            Completion::Prune(check_and_prune(claim, tasks).await)
        };
        self.running.push(work.boxed());
    }

    /// Commits the lanes' results and any new keyspaces, and starts what is due. Returns whether the job has ended.
    async fn commit(&mut self) -> Result<bool> {
        let client = &self.writer.claim.client;
        let writer = &mut self.writer;
        let selection = self.spec.selection.clone().unwrap_or_default();
        // All pending results are older than this reading, so none has the removal of a keyspace that it lists.
        let found = backup_metadata(client, &selection).await?;
        let now = Ts(client.timestamp().await?.version());
        let mut metadata = select(found.metadata.clone().unwrap_or_default(), &selection);
        keep_deleted(&mut metadata, &writer.metadata, now, found.wall_ms);
        let mut next = writer.backup.clone();
        if metadata != writer.metadata {
            writer.metadata = metadata;
            writer.write_metadata(&mut next).await?;
        }
        let wait = writer.tasks.worker.limits.fence_wait;
        let mut fenced = self.fences.lasting(&found, client.runtime().now(), wait);
        // The full backup or a predecessor has waited for these already.
        let known = writer.backup.omitted.clone().unwrap_or_default();
        fenced.extend(metadata::fenced(&found).into_iter().filter(|key_space| {
            let own = selection_of(&writer.metadata, &[*key_space].into());
            !known.is_all() && known.includes(&own)
        }));
        let omitted = selection_of(&writer.metadata, &fenced);
        next.omitted = (!omitted.is_all()).then_some(omitted);
        let index = std::mem::take(&mut writer.pending);
        let objects = writer.write_index(&mut next, index).await?;
        next.recent.extend(objects);
        // The coverage includes the pending results. `next` now has all of them, so its windows
        // promise nothing that its indexes lack.
        let windows = windows(writer);
        next.windows = timeline::encode(&windows);
        if next != writer.backup {
            writer.commit(next, None).await?;
        }
        omission::report(writer.claim, &writer.backup);
        let now = Ts(client.timestamp().await?.version());
        // A successor starts from the catalog, and must still find all later changes in the
        // cluster.
        assert!(
            writer.pending == Index::default(),
            "the barrier passes only committed changes"
        );
        let oldest = copied_until(writer, &fenced).into_iter().min();
        self.retention.advance(oldest.unwrap_or(now), now).await?;
        let reached_ts = reached_ts(writer, &windows).unwrap_or(now);
        let status = schedule_status(writer.claim, reached_ts).await?;
        self.report(status.now_ms, now.since(reached_ts));
        self.start_due_work().await?;
        Ok(status.is_replaced || must_start_again(&self.writer).await?)
    }

    /// Records the progress in the job. Timestamps can lead PD's clock, so `lag` is subtracted from its time.
    fn report(&mut self, now_ms: u64, lag: Duration) {
        let backup = &self.writer.backup;
        if lag <= self.writer.tasks.worker.limits.stream_interval * 2 {
            self.problem = None;
        }
        let restorable_ms = now_ms.saturating_sub(lag.as_millis() as u64);
        self.writer.claim.update(|job| {
            job.rows = backup.rows;
            job.bytes = backup.bytes;
            job.total_bytes = 0;
            job.restorable_ms = job.restorable_ms.max(restorable_ms).max(1);
        });
        self.writer.claim.set_problem(self.problem.as_ref());
    }

    async fn start_due_work(&mut self) -> Result<()> {
        let tasks = self.writer.tasks;
        tasks.prepare().await?;
        for space in spaces(&self.writer.metadata) {
            if self.spaces.insert(space) {
                let lanes = Lane::divide(tasks, space).await?;
                lanes.into_iter().for_each(|lane| self.start_lane(lane));
            }
        }
        // A second merge would take the same indexes.
        if !self.is_merging
            && let Some(merge) = Merge::due(&self.writer.backup, tasks.worker.limits.merge_fan_in)
        {
            self.is_merging = true;
            self.running
                .push(merge.run(tasks).map(Completion::Merge).boxed());
        }
        Ok(())
    }
}
