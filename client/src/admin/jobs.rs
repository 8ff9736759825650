//! The jobs that back up and restore the cluster: submitting, observing and cancelling them.
//!
//! A job is a record in PD, which every change replaces by compare-and-swap.

use super::AdminClient;
use crate::error::{Error, Result};
use std::time::Duration;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, JobSpec, JobState};
use yadkv_proto::pdpb::{AllocIdRequest, AllocIdResponse};
use yadkv_proto::yadkvpb::{GetJobsRequest, GetJobsResponse, SaveJobRequest, SaveJobResponse};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of times that a change competes with the coordinator's saves.
const ATTEMPTS_MAX: u32 = 16;

impl AdminClient {
    /// Returns the unfinished jobs and the most recently ended ones, oldest first.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for job in admin.jobs().await? {
    ///     println!("{} {}: {:?}", job.kind_name(), job.id, job.state());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn jobs(&self) -> Result<Vec<Job>> {
        Ok(self.job_table(false).await?.jobs)
    }

    /// Waits until a job is neither queued nor running, and returns it. The job may have failed, so
    /// check its state. `observe` sees its progress meanwhile.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// let job = admin.backup("nightly", Default::default()).await?;
    /// let job = admin.wait_for_job(job.id, |job| println!("{} bytes", job.bytes)).await?;
    /// println!("{:?} {}", job.state(), job.error);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn wait_for_job(&self, id: u64, mut observe: impl FnMut(&Job)) -> Result<Job> {
        loop {
            let (job, _) = self.find_job("wait for job", id).await?;
            observe(&job);
            if !job.is_active() {
                return Ok(job);
            }
            self.runtime.sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks a job to stop, and returns it. A job that has already ended is unchanged, unless it still
    /// fences a key range.
    ///
    /// A cancelled backup is deleted, unless it is a continuous one that has become restorable.
    /// A cancelled restore deletes what it has written and lifts its
    /// fence, but cannot bring back keys that it has replaced.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// let id = admin.backup("nightly", Default::default()).await?.id;
    /// admin.cancel_job(id).await?;
    /// println!("{:?}", admin.wait_for_job(id, |_| ()).await?.state());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn cancel_job(&self, id: u64) -> Result<Job> {
        const CALL: &str = "cancel job";
        for _ in 0..ATTEMPTS_MAX {
            let (mut job, now_ms) = self.find_job(CALL, id).await?;
            if !job.is_open() || (job.cancel && job.is_active()) {
                return Ok(job);
            }
            job.cancel = true;
            if !job.has_coordinator(now_ms) {
                requeue(&mut job);
            }
            // The job may end before it can be read again.
            if let Some(saved) = self.save_job(job).await?.filter(|saved| saved.cancel) {
                return Ok(saved);
            }
        }
        Err(refused(CALL, format!("job {id} keeps changing: try again")))
    }

    /// Queues a job. If one with the same definition holds a fence, that one is resumed instead.
    #[cfg_attr(feature = "internal", visibility::make(pub))]
    pub(crate) async fn submit_job(&self, mut spec: JobSpec, schedule: &str) -> Result<Job> {
        if let Some(Kind::Restore(restore)) = &mut spec.kind {
            // The coordinator reads only `or_earlier`.
            restore.or_earlier &= !restore.exact;
        }
        let table = self.job_table(true).await?;
        let is_same = |job: &Job| {
            job.spec
                .as_ref()
                .is_some_and(|other| is_same_work(other, &spec))
                && !job.cancel
        };
        let mut fencing = table.jobs.into_iter().filter(|job| !job.fenced.is_empty());
        let job = match fencing.find(is_same) {
            Some(job) if job.is_active() => return Ok(job),
            Some(mut job) => {
                requeue(&mut job);
                job
            }
            None => {
                let request = |header| AllocIdRequest { header, count: 1 }.into();
                let allocated: AllocIdResponse = self.ask("submit job", request).await?;
                Job {
                    id: allocated.id,
                    spec: Some(spec),
                    schedule: schedule.to_owned(),
                    ..Job::default()
                }
            }
        };
        let saved = self.save_job(job).await?;
        saved.ok_or_else(|| refused("submit job", format!("schedule {schedule:?} is not due")))
    }

    /// Returns the jobs, the schedules and PD's time.
    #[cfg_attr(feature = "internal", visibility::make(pub))]
    pub(crate) async fn job_table(&self, open_only: bool) -> Result<GetJobsResponse> {
        self.ask("jobs", |header| GetJobsRequest { header, open_only }.into())
            .await
    }

    /// Saves a job as its next revision, and returns the stored job. That is another one if the job
    /// has changed since it was read.
    #[cfg_attr(feature = "internal", visibility::make(pub))]
    pub(crate) async fn save_job(&self, mut job: Job) -> Result<Option<Job>> {
        job.revision += 1;
        let request = |header| {
            let job = Some(job.clone());
            SaveJobRequest { header, job }.into()
        };
        let response: SaveJobResponse = self.ask("save job", request).await?;
        Ok(response.job.map(|job| *job))
    }

    /// Returns a job and PD's time.
    async fn find_job(&self, call: &'static str, id: u64) -> Result<(Job, u64)> {
        let table = self.job_table(false).await?;
        match table.jobs.into_iter().find(|job| job.id == id) {
            Some(job) => Ok((job, table.now_ms)),
            None => Err(refused(call, format!("there is no job {id}"))),
        }
    }
}

/// Returns whether a command resumes a job that holds a fence. Such a restore has chosen its time already.
fn is_same_work(left: &JobSpec, right: &JobSpec) -> bool {
    let [left, right] = [left, right].map(|spec| {
        let mut spec = spec.clone();
        if let Some(Kind::Restore(restore)) = &mut spec.kind {
            restore.exact = false;
            restore.or_earlier = false;
        }
        spec
    });
    left == right
}

/// Offers a job to a new coordinator, and deposes the previous one.
fn requeue(job: &mut Job) {
    job.set_state(JobState::Queued);
    job.owner = 0;
    job.error.clear();
}

pub(super) fn refused(call: &'static str, reason: String) -> Error {
    Error::Refused { call, reason }
}
