//! The replicated table of jobs and backup schedules.
//!
//! PD runs no job. It gives coordinators a compare-and-swap on each job's record, with which they
//! claim the job, renew their lease and save their progress. Apply also enforces the rules that span
//! several records: fences never overlap, and a schedule starts a job only when it is due.

use super::record::{self, FORMAT, META};
use std::collections::BTreeMap;
use yadkv_engine::WriteBatch;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, JobSpec, JobState, Range, Schedule};
use yadkv_proto::key::KeyRange;
use yadkv_proto::placementpb::{JobRecord, ScheduleRecord};

/// The number of records of admins. A new job replaces the oldest one that has ended.
const JOBS_MAX: usize = 100;
/// The limit on their jobs that are active or hold a fence. Further ones are rejected.
const OPEN_JOBS_MAX: usize = 32;
/// The same two limits for one tenant.
const TENANT_JOBS_MAX: usize = 10;
const TENANT_OPEN_JOBS_MAX: usize = 4;
/// The same two limits for all tenants together.
const ALL_TENANTS_JOBS_MAX: usize = 128;
const ALL_TENANTS_OPEN_JOBS_MAX: usize = 64;
/// In the entries before the first `RaiseLevel`, tenants share the admins' limits, and may have this many open jobs.
const SHARED_OPEN_JOBS_MAX: usize = OPEN_JOBS_MAX / 2;
const SCHEDULES_MAX: usize = 16;
/// The longest wait before a schedule retries a failed backup.
const RETRY_MS: u64 = 3_600_000;
/// The same for a continuous backup, whatever has ended it.
const CONTINUOUS_RETRY_MS: u64 = 60_000;

/// The reason why a change of the table was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    #[error("another request has changed the job first")]
    Outdated,
    #[error(
        "job {0} has fenced an overlapping key range: wait for it, repeat its command to resume \
         it, or run `yadkv backup cancel {0}`"
    )]
    Overlaps(u64),
    #[error("job {0} belongs to another principal: ask an admin to cancel it")]
    Foreign(u64),
    #[error("{0} jobs are unfinished: wait for some, or cancel them")]
    TooManyJobs(usize),
    #[error("there are {SCHEDULES_MAX} backup schedules: remove one first")]
    TooManySchedules,
    #[error("there is no backup schedule {0:?}")]
    NoSchedule(String),
}

#[derive(Clone, Debug, Default)]
pub struct Jobs {
    jobs: BTreeMap<u64, Job>,
    schedules: BTreeMap<String, Schedule>,
}

impl Jobs {
    pub(super) fn new(jobs: Vec<JobRecord>, schedules: Vec<ScheduleRecord>) -> Self {
        let jobs = jobs.into_iter().filter_map(|record| record.job);
        let schedules = schedules.into_iter().filter_map(|record| record.schedule);
        Self {
            jobs: jobs.map(|job| (job.id, job)).collect(),
            schedules: schedules.map(|one| (one.name.clone(), one)).collect(),
        }
    }

    /// Returns the jobs, oldest first.
    pub fn all(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values()
    }

    pub fn get(&self, id: u64) -> Option<&Job> {
        self.jobs.get(&id)
    }

    pub fn schedules(&self) -> impl Iterator<Item = &Schedule> {
        self.schedules.values()
    }

    pub fn schedule(&self, name: &str) -> Option<&Schedule> {
        self.schedules.get(name)
    }

    /// Returns whether a region boundary lies within a fenced range or at its end.
    pub fn is_fenced_boundary(&self, key: &[u8]) -> bool {
        let mut ranges = self.all().flat_map(|job| &job.fenced);
        ranges.any(|range| range.start <= key && (range.end.is_empty() || key <= &range.end[..]))
    }

    /// Checks that no job other than `except` has fenced a part of some ranges.
    pub(super) fn check_unfenced(&self, ranges: &[Range], except: u64) -> Result<(), JobError> {
        let other = self
            .all()
            .find(|other| other.id != except && overlap(&other.fenced, ranges));
        other.map_or(Ok(()), |other| Err(JobError::Overlaps(other.id)))
    }

    pub(super) fn save(
        &mut self,
        job: Job,
        limits_each_tenant: bool,
        batch: &mut WriteBatch,
    ) -> Result<(), JobError> {
        if self
            .get(job.id)
            .is_some_and(|known| known.principal != job.principal)
        {
            return Err(JobError::Foreign(job.id));
        }
        let revision = self.get(job.id).map_or(0, |known| known.revision);
        // Of two coordinators that have read the same revision, only one succeeds. The other thereby learns that it
        // has lost the job.
        if job.revision != revision + 1 {
            return Err(JobError::Outdated);
        }
        // Two jobs in one range would delete each other's rows.
        self.check_unfenced(&job.fenced, job.id)?;
        self.check_open_jobs_of_tenants(&job, limits_each_tenant)?;
        if revision == 0 {
            self.admit(&job, limits_each_tenant, batch)?;
        }
        if let Some(known) = self.schedules.get(&job.schedule) {
            let is_sibling = |other: &Job| {
                other.id != job.id && other.schedule == job.schedule && other.is_active()
            };
            let schedule = advance(known.clone(), &job, self.all().any(is_sibling));
            if schedule != *known {
                self.store_schedule(schedule, batch);
            }
        }
        let record = JobRecord {
            format: FORMAT,
            job: Some(job.clone()),
        };
        batch.put(META, record::job_key(job.id), record::encode(&record));
        self.jobs.insert(job.id, job);
        Ok(())
    }

    /// Checks every save of a tenant's open job, because a save can also reopen one that has ended.
    fn check_open_jobs_of_tenants(
        &self,
        job: &Job,
        limits_each_tenant: bool,
    ) -> Result<(), JobError> {
        let counts = |one: &Job| !one.principal.is_empty() && !has_ended(one, job.updated_ms);
        if !counts(job) {
            return Ok(());
        }
        let others = Vec::from_iter(self.all().filter(|one| one.id != job.id && counts(one)));
        if !limits_each_tenant {
            if others.len() >= SHARED_OPEN_JOBS_MAX {
                return Err(JobError::TooManyJobs(SHARED_OPEN_JOBS_MAX));
            }
            return Ok(());
        }
        // A job that 0.3 has admitted beyond these limits must be able to finish.
        if self.get(job.id).is_some_and(counts) {
            return Ok(());
        }
        let own = others.iter().filter(|one| one.principal == job.principal);
        if own.count() >= TENANT_OPEN_JOBS_MAX {
            return Err(JobError::TooManyJobs(TENANT_OPEN_JOBS_MAX));
        }
        if others.len() >= ALL_TENANTS_OPEN_JOBS_MAX {
            return Err(JobError::TooManyJobs(ALL_TENANTS_OPEN_JOBS_MAX));
        }
        Ok(())
    }

    /// Checks a new job, and makes room for it.
    fn admit(
        &mut self,
        job: &Job,
        limits_each_tenant: bool,
        batch: &mut WriteBatch,
    ) -> Result<(), JobError> {
        // Several coordinators can find a schedule due at once, and only the first may start its job.
        if !job.schedule.is_empty() && !self.is_due(&job.schedule, job.created_ms) {
            return Err(JobError::Outdated);
        }
        let now_ms = job.created_ms;
        let replaced = if limits_each_tenant && !job.principal.is_empty() {
            let own = self.all().filter(|one| one.principal == job.principal);
            let of_tenants = self.all().filter(|one| !one.principal.is_empty());
            oldest_beyond(own, TENANT_JOBS_MAX, now_ms)
                .or_else(|| oldest_beyond(of_tenants, ALL_TENANTS_JOBS_MAX, now_ms))
        } else {
            let competes = |one: &&Job| !limits_each_tenant || one.principal.is_empty();
            let open = self
                .all()
                .filter(competes)
                .filter(|one| !has_ended(one, now_ms));
            if open.count() >= OPEN_JOBS_MAX {
                return Err(JobError::TooManyJobs(OPEN_JOBS_MAX));
            }
            oldest_beyond(self.all().filter(competes), JOBS_MAX, now_ms)
        };
        if let Some(id) = replaced {
            self.jobs.remove(&id);
            batch.delete(META, record::job_key(id));
        }
        Ok(())
    }

    fn is_due(&self, name: &str, now_ms: u64) -> bool {
        let schedule = self.schedules.get(name);
        schedule.is_some_and(|schedule| schedule.is_due(self.all(), now_ms))
    }

    /// Sets a schedule. A changed one keeps its history. A new one is due at once, and so is one that
    /// needs another continuous backup.
    pub(super) fn set_schedule(
        &mut self,
        mut schedule: Schedule,
        batch: &mut WriteBatch,
    ) -> Result<(), JobError> {
        match self.schedules.get(&schedule.name) {
            Some(known) => {
                let source = |one: &Schedule| {
                    let spec = one.backup.clone().unwrap_or_default();
                    (spec.continuous, one.destination.clone(), spec.selection)
                };
                let is_same = source(known) == source(&schedule);
                let latest_ms = if schedule.is_continuous() && !is_same {
                    schedule.created_ms
                } else {
                    schedule.created_ms.saturating_add(schedule.every_ms)
                };
                schedule.restorable_ms = if is_same { known.restorable_ms } else { 0 };
                schedule.next_ms = known.next_ms.min(latest_ms);
                schedule.last_backup_ms = known.last_backup_ms;
                schedule.created_ms = known.created_ms;
                schedule.failed_job = known.failed_job;
                schedule.omitted = known.omitted;
            }
            None if self.schedules.len() >= SCHEDULES_MAX => {
                return Err(JobError::TooManySchedules);
            }
            None => {
                schedule.next_ms = schedule.created_ms;
                schedule.last_backup_ms = 0;
                schedule.restorable_ms = 0;
                schedule.failed_job = 0;
                schedule.omitted = 0;
            }
        }
        self.store_schedule(schedule, batch);
        Ok(())
    }

    pub(super) fn remove_schedule(
        &mut self,
        name: String,
        batch: &mut WriteBatch,
    ) -> Result<(), JobError> {
        if self.schedules.remove(&name).is_none() {
            return Err(JobError::NoSchedule(name));
        }
        batch.delete(META, record::schedule_key(&name));
        Ok(())
    }

    fn store_schedule(&mut self, schedule: Schedule, batch: &mut WriteBatch) {
        let record = ScheduleRecord {
            format: FORMAT,
            schedule: Some(schedule.clone()),
        };
        let key = record::schedule_key(&schedule.name);
        batch.put(META, key, record::encode(&record));
        self.schedules.insert(schedule.name.clone(), schedule);
    }
}

fn has_ended(job: &Job, now_ms: u64) -> bool {
    job.fenced.is_empty() && (!job.is_active() || job.is_interrupted(now_ms))
}

/// Returns the oldest of some jobs that has ended, if there is no room for another of them.
fn oldest_beyond<'a>(
    jobs: impl Iterator<Item = &'a Job>,
    limit: usize,
    now_ms: u64,
) -> Option<u64> {
    let jobs = Vec::from_iter(jobs);
    let oldest = jobs.iter().find(|job| has_ended(job, now_ms))?;
    (jobs.len() >= limit).then_some(oldest.id)
}

/// Updates a schedule for a save of its job. `has_sibling` says whether it has another active one.
fn advance(mut schedule: Schedule, job: &Job, has_sibling: bool) -> Schedule {
    if job.revision == 1 {
        // Skip the intervals that were missed, but keep the time of day.
        let late_ms = job.created_ms - schedule.next_ms;
        let left_ms = schedule.every_ms - late_ms % schedule.every_ms;
        schedule.next_ms = job.created_ms.saturating_add(left_ms);
    }
    schedule.last_backup_ms = schedule.last_backup_ms.max(job.backup_ms().unwrap_or(0));
    if job.state() == JobState::Failed {
        schedule.failed_job = schedule.failed_job.max(job.id);
    } else if job.backup_ms().is_some() && job.id > schedule.failed_job {
        // A continuous backup keeps running until its successor is complete, and must not hide that one's failure.
        schedule.failed_job = 0;
        schedule.omitted = job.omitted;
    }
    // A job from before a change of the schedule must not hide that its successor has stalled.
    let source = |spec: &JobSpec| match &spec.kind {
        Some(Kind::Backup(backup)) => Some((spec.destination.clone(), backup.selection.clone())),
        _ => None,
    };
    if schedule.is_continuous()
        && job.spec.as_ref().and_then(source) == source(&schedule.job_spec())
    {
        schedule.restorable_ms = schedule.restorable_ms.max(job.restorable_ms);
    }
    let has_failed = job.state() == JobState::Failed && !job.has_streamed();
    let retry_ms = if schedule.is_continuous() && !job.is_active() && !has_sibling {
        CONTINUOUS_RETRY_MS
    } else if has_failed {
        RETRY_MS
    } else {
        u64::MAX
    };
    schedule.next_ms = schedule
        .next_ms
        .min(job.updated_ms.saturating_add(retry_ms));
    schedule
}

fn overlap(ranges: &[Range], others: &[Range]) -> bool {
    let keys = |range: &Range| KeyRange::from(range.clone());
    let mut ranges = ranges.iter().map(keys);
    ranges.any(|range| others.iter().any(|other| range.overlaps(&keys(other))))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use yadkv_proto::backuppb::{BackupSpec, Selection};
    use yadkv_proto::ts::Ts;

    const DAY_MS: u64 = 86_400_000;

    fn job(id: u64, revision: u64, state: JobState) -> Job {
        Job {
            id,
            revision,
            state: state.into(),
            spec: Some(JobSpec {
                kind: Some(Kind::Backup(Default::default())),
                ..JobSpec::default()
            }),
            ..Job::default()
        }
    }

    fn save(jobs: &mut Jobs, job: Job) -> Result<(), JobError> {
        jobs.save(job, true, &mut WriteBatch::new())
    }

    #[test]
    fn only_the_next_revision_is_saved() {
        let jobs = &mut Jobs::default();
        let outdated = Err(JobError::Outdated);
        for (revision, result) in [(2, &outdated), (1, &Ok(())), (1, &outdated), (2, &Ok(()))] {
            assert_eq!(&save(jobs, job(7, revision, JobState::Running)), result);
        }
    }

    #[test]
    fn a_job_keeps_its_principal() {
        let jobs = &mut Jobs::default();
        let of = |principal: &str, revision| Job {
            principal: principal.into(),
            ..job(7, revision, JobState::Running)
        };
        save(jobs, of("shop", 1)).unwrap();
        assert_eq!(save(jobs, of("blog", 2)), Err(JobError::Foreign(7)));
        save(jobs, of("shop", 2)).unwrap();
    }

    fn of_tenant(principal: &str, id: u64, revision: u64, state: JobState) -> Job {
        Job {
            principal: principal.into(),
            ..job(id, revision, state)
        }
    }

    #[test]
    fn a_tenant_takes_neither_the_places_nor_the_history_of_others() {
        let jobs = &mut Jobs::default();
        save(jobs, job(1, 1, JobState::Succeeded)).unwrap();
        save(jobs, of_tenant("blog", 2, 1, JobState::Succeeded)).unwrap();
        for id in 3..300 {
            save(jobs, of_tenant("shop", id, 1, JobState::Failed)).unwrap();
        }
        assert_eq!(jobs.all().count(), 2 + TENANT_JOBS_MAX);
        assert!(jobs.get(1).is_some() && jobs.get(2).is_some());
        let reopened =
            (290..300).filter(|id| save(jobs, of_tenant("shop", *id, 2, JobState::Queued)).is_ok());
        assert_eq!(reopened.count(), TENANT_OPEN_JOBS_MAX);
        save(jobs, of_tenant("blog", 300, 1, JobState::Queued)).unwrap();
    }

    #[test]
    fn all_tenants_together_leave_the_admins_their_places() {
        let jobs = &mut Jobs::default();
        let saved = (1..200)
            .filter(|id| save(jobs, of_tenant(&id.to_string(), *id, 1, JobState::Queued)).is_ok());
        assert_eq!(saved.count(), ALL_TENANTS_OPEN_JOBS_MAX);
        let saved = (200..300).filter(|id| save(jobs, job(*id, 1, JobState::Queued)).is_ok());
        assert_eq!(saved.count(), OPEN_JOBS_MAX);
    }

    #[test]
    fn entries_before_the_first_level_are_applied_by_their_own_rules() {
        let jobs = &mut Jobs::default();
        let mut save_as_before = |job| jobs.save(job, false, &mut WriteBatch::new());
        for id in 1..=40 {
            save_as_before(of_tenant("shop", id, 1, JobState::Failed)).unwrap();
        }
        let reopened = (1..=40)
            .filter(|id| save_as_before(of_tenant("shop", *id, 2, JobState::Queued)).is_ok());
        assert_eq!(reopened.count(), 16);
        save_as_before(job(50, 1, JobState::Queued)).unwrap();
        // Those jobs continue after the upgrade.
        save(jobs, of_tenant("shop", 16, 3, JobState::Queued)).unwrap();
    }

    #[test]
    fn fences_do_not_overlap() {
        let jobs = &mut Jobs::default();
        let fencing = |id, start: &'static str, end: &'static str| Job {
            fenced: vec![KeyRange::new(start, end).into()],
            ..job(id, 1, JobState::Failed)
        };
        save(jobs, fencing(1, "b", "d")).unwrap();
        assert_eq!(save(jobs, fencing(2, "c", "")), Err(JobError::Overlaps(1)));
        let fenced = ["a", "b", "d", "e"].map(|key| jobs.is_fenced_boundary(key.as_bytes()));
        assert_eq!(fenced, [false, true, true, false]);
        save(jobs, fencing(2, "d", "")).unwrap();
    }

    #[test]
    fn the_table_is_bounded_and_keeps_open_jobs() {
        let jobs = &mut Jobs::default();
        save(jobs, job(1, 1, JobState::Queued)).unwrap();
        (2..200).for_each(|id| save(jobs, job(id, 1, JobState::Succeeded)).unwrap());
        assert_eq!(jobs.all().count(), JOBS_MAX);
        assert!(jobs.get(1).is_some() && jobs.get(2).is_none());
        (200..231).for_each(|id| save(jobs, job(id, 1, JobState::Queued)).unwrap());
        let refused = save(jobs, job(300, 1, JobState::Queued));
        assert_eq!(refused, Err(JobError::TooManyJobs(OPEN_JOBS_MAX)));
    }

    #[test]
    fn a_continuous_backup_overlaps_its_successor_and_is_restarted_if_it_has_none() {
        let jobs = &mut Jobs::default();
        let schedule = Schedule {
            name: "always".into(),
            every_ms: DAY_MS,
            backup: Some(BackupSpec {
                continuous: true,
                ..BackupSpec::default()
            }),
            ..Schedule::default()
        };
        jobs.set_schedule(schedule, &mut WriteBatch::new()).unwrap();
        let run = |id, revision, state, (at_ms, restorable_ms)| Job {
            schedule: "always".into(),
            created_ms: at_ms,
            updated_ms: at_ms,
            restorable_ms,
            ..job(id, revision, state)
        };
        let times = |jobs: &Jobs| {
            let schedule = jobs.schedules().next().unwrap();
            (schedule.restorable_ms, schedule.next_ms)
        };
        save(jobs, run(1, 1, JobState::Queued, (0, 0))).unwrap();
        assert!(save(jobs, run(2, 1, JobState::Queued, (DAY_MS, 0))).is_err());
        save(jobs, run(1, 2, JobState::Running, (DAY_MS, 900))).unwrap();
        save(jobs, run(2, 1, JobState::Queued, (DAY_MS, 0))).unwrap();
        save(jobs, run(2, 2, JobState::Running, (DAY_MS, 950))).unwrap();
        assert!(save(jobs, run(3, 1, JobState::Queued, (2 * DAY_MS, 0))).is_err());
        save(jobs, run(1, 3, JobState::Succeeded, (DAY_MS, 920))).unwrap();
        assert_eq!(times(jobs), (950, 2 * DAY_MS));
        save(jobs, run(2, 3, JobState::Cancelled, (DAY_MS, 950))).unwrap();
        assert_eq!(times(jobs), (950, DAY_MS + CONTINUOUS_RETRY_MS));
    }

    #[test]
    fn a_failure_is_remembered_until_a_later_job_completes_a_backup() {
        let mut schedule = Schedule {
            every_ms: DAY_MS,
            ..Schedule::default()
        };
        let streaming = |id| Job {
            restorable_ms: 900,
            ..job(id, 2, JobState::Running)
        };
        for (saved, failed_job) in [
            (job(2, 2, JobState::Failed), 2),
            (streaming(1), 2),
            (job(3, 2, JobState::Running), 2),
            (streaming(3), 0),
        ] {
            schedule = advance(schedule, &saved, false);
            assert_eq!(schedule.failed_job, failed_job, "after job {}", saved.id);
        }
    }

    #[test]
    fn a_job_with_the_previous_selection_does_not_advance_its_schedule() {
        let schedule = |selection| Schedule {
            every_ms: DAY_MS,
            backup: Some(BackupSpec {
                continuous: true,
                selection,
                ..BackupSpec::default()
            }),
            ..Schedule::default()
        };
        let running = Job {
            restorable_ms: 900,
            ..job(1, 2, JobState::Running)
        };
        let v1 = Selection {
            v1: true,
            ..Selection::default()
        };
        let advanced = [None, Some(v1)].map(|one| advance(schedule(one), &running, false));
        assert_eq!(advanced.map(|one| one.restorable_ms), [900, 0]);
    }

    #[test]
    fn a_schedule_starts_one_job_per_interval_and_retries_a_failure_sooner() {
        let jobs = &mut Jobs::default();
        let schedule = Schedule {
            name: "daily".into(),
            every_ms: DAY_MS,
            created_ms: 1000,
            ..Schedule::default()
        };
        jobs.set_schedule(schedule, &mut WriteBatch::new()).unwrap();
        let run = |id, revision, state, at_ms| Job {
            schedule: "daily".into(),
            created_ms: at_ms,
            updated_ms: at_ms,
            ts: Ts::first_of_ms(at_ms).0,
            ..job(id, revision, state)
        };
        let times = |jobs: &Jobs| {
            let schedule = jobs.schedules().next().unwrap();
            (schedule.last_backup_ms, schedule.next_ms)
        };
        save(jobs, run(1, 1, JobState::Queued, 1500)).unwrap();
        assert!(save(jobs, run(2, 1, JobState::Queued, 3 * DAY_MS)).is_err());
        save(jobs, run(1, 2, JobState::Succeeded, 1500)).unwrap();
        assert_eq!(times(jobs), (1500, DAY_MS + 1000));
        assert!(save(jobs, run(2, 1, JobState::Queued, DAY_MS)).is_err());
        save(jobs, run(2, 1, JobState::Queued, 3 * DAY_MS + 5000)).unwrap();
        assert_eq!(times(jobs), (1500, 4 * DAY_MS + 1000));
        save(jobs, run(2, 2, JobState::Failed, 3 * DAY_MS + 5000)).unwrap();
        assert_eq!(times(jobs), (1500, 3 * DAY_MS + 5000 + RETRY_MS));
    }
}
