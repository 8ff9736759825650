//! Backups, restores and schedules, which the stores run on one of their configured destinations.

use super::AdminClient;
use super::jobs::refused;
use crate::error::{Error, Result};
use crate::routing::pd::address;
use crate::runtime::CallError;
use std::time::Duration;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{
    Backup, BackupSpec, CopySpec, Job, JobSpec, ListTask, PrepareTask, PruneSpec, RepairSpec,
    RestoreSpec, Schedule, TaskFailure, TaskRequest, TaskResponse, UndeleteSpec, VerifySpec,
};
use yadkv_proto::metapb::Store;
use yadkv_proto::yadkvpb::{SetScheduleRequest, SetScheduleResponse};

/// The time that a store gets to read a catalog, which exceeds its retries of the destination.
const LIST_TIMEOUT: Duration = Duration::from_secs(180);

impl AdminClient {
    /// Starts a backup, and returns its job without waiting for it. `destination` is a name in the
    /// stores' `backup.destinations`. The backup gets the id of the job.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// use yadkv_client::proto::backuppb::{BackupSpec, JobState};
    ///
    /// let job = admin.backup("nightly", BackupSpec::default()).await?;
    /// let job = admin.wait_for_job(job.id, |_| ()).await?;
    /// assert_eq!(job.state(), JobState::Succeeded, "{}", job.error);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn backup(&self, destination: &str, spec: BackupSpec) -> Result<Job> {
        self.start(destination, Kind::Backup(spec)).await
    }

    /// Starts a restore, and returns its job without waiting for it. Repeating the call resumes a
    /// restore that has failed.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// use yadkv_client::proto::backuppb::{RestoreSpec, Selection};
    ///
    /// let selection = Selection { keyspaces: vec!["shop".into()], ..Selection::default() };
    /// let spec = RestoreSpec { selection: Some(selection), into: "copy".into(), ..RestoreSpec::default() };
    /// println!("job {}", admin.restore("nightly", spec).await?.id);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn restore(&self, destination: &str, spec: RestoreSpec) -> Result<Job> {
        self.start(destination, Kind::Restore(spec)).await
    }

    /// Starts a job that checks the backups in a destination. It fails if an object is corrupt or
    /// missing, and its notes name those objects.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// let job = admin.verify_backups("nightly", Default::default()).await?;
    /// println!("{:?}", admin.wait_for_job(job.id, |_| ()).await?.notes);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn verify_backups(&self, destination: &str, spec: VerifySpec) -> Result<Job> {
        self.start(destination, Kind::Verify(spec)).await
    }

    /// Starts a job that removes old backups. It keeps the newest backup of each key space, and those that
    /// their schedules keep for longer.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// use yadkv_client::proto::backuppb::PruneSpec;
    ///
    /// const DAY_MS: u64 = 86_400_000;
    /// let spec = PruneSpec { keep_ms: 7 * DAY_MS, grace_ms: DAY_MS, ..PruneSpec::default() };
    /// admin.prune_backups("nightly", spec).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn prune_backups(&self, destination: &str, spec: PruneSpec) -> Result<Job> {
        self.start(destination, Kind::Prune(spec)).await
    }

    /// Starts a job that brings back a backup which pruning has removed. That works during its grace period.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for backup in admin.removed_backups("nightly").await? {
    ///     admin.undelete_backup("nightly", backup.id).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn undelete_backup(&self, destination: &str, backup_id: u64) -> Result<Job> {
        let spec = UndeleteSpec { backup_id };
        self.start(destination, Kind::Undelete(spec)).await
    }

    /// Starts a job that copies the complete backups which the destination `to` lacks.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// let job = admin.copy_backups("nightly", "offsite").await?;
    /// println!("{:?}", admin.wait_for_job(job.id, |_| ()).await?.notes);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn copy_backups(&self, destination: &str, to: &str) -> Result<Job> {
        let spec = CopySpec { to: to.to_owned() };
        self.start(destination, Kind::Copy(spec)).await
    }

    /// Starts a job that replaces a damaged catalog with the newest one that can be read. Its notes say
    /// which backups that gives up.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// use yadkv_client::proto::backuppb::RepairSpec;
    ///
    /// let job = admin.repair_backups("nightly", RepairSpec { dry_run: true }).await?;
    /// println!("{:?}", admin.wait_for_job(job.id, |_| ()).await?.notes);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn repair_backups(&self, destination: &str, spec: RepairSpec) -> Result<Job> {
        self.start(destination, Kind::Repair(spec)).await
    }

    /// Checks that every store which responds can write this cluster's backups to a destination. It creates
    /// the repository there, unless one exists.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// admin.check_backup_destination("nightly").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn check_backup_destination(&self, destination: &str) -> Result<()> {
        const CALL: &str = "check the destination";
        let request = TaskRequest {
            destination: destination.to_owned(),
            task: Some(Task::Prepare(PrepareTask {})),
        };
        let stores = self.stores(false).await?;
        let mut has_answer = false;
        let mut unreachable = None;
        for store in stores {
            match self.run_task(&store, request.clone(), LIST_TIMEOUT).await {
                Ok(response) => {
                    check_task(CALL, &store, &response)?;
                    has_answer = true;
                }
                Err(error) => unreachable = Some(error),
            }
        }
        match unreachable {
            Some(error) if !has_answer => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the backups in a destination, oldest first. Only the complete ones can be restored.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for backup in admin.backups("nightly").await? {
    ///     println!("backup {} has {} rows", backup.id, backup.rows);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn backups(&self, destination: &str) -> Result<Vec<Backup>> {
        Ok(self.list(destination).await?.backups)
    }

    /// Returns the backups that pruning has removed, and that [`Self::undelete_backup`] can still bring back.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// println!("{} can be undeleted", admin.removed_backups("nightly").await?.len());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn removed_backups(&self, destination: &str) -> Result<Vec<Backup>> {
        Ok(self.list(destination).await?.removed_backups)
    }

    async fn list(&self, destination: &str) -> Result<TaskResponse> {
        const CALL: &str = "list backups";
        let request = TaskRequest {
            destination: destination.to_owned(),
            task: Some(Task::List(ListTask {})),
        };
        let mut last = refused(CALL, "the cluster has no stores".into());
        for store in self.stores(false).await? {
            match self.run_task(&store, request.clone(), LIST_TIMEOUT).await {
                Ok(response) => {
                    check_task(CALL, &store, &response)?;
                    return Ok(response);
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Returns the backup schedules.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for schedule in admin.backup_schedules().await? {
    ///     println!("{} runs every {} ms", schedule.name, schedule.every_ms);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn backup_schedules(&self) -> Result<Vec<Schedule>> {
        Ok(self.job_table(true).await?.schedules)
    }

    /// Creates a schedule, whose first backup starts at once, or changes the one with the same name.
    /// It does not [check the destination](Self::check_backup_destination).
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// use yadkv_client::proto::backuppb::Schedule;
    ///
    /// let (name, destination) = ("daily".into(), "nightly".into());
    /// admin.set_backup_schedule(Schedule { name, destination, every_ms: 86_400_000, ..Schedule::default() }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_backup_schedule(&self, schedule: Schedule) -> Result<()> {
        self.change_schedule(schedule, false).await
    }

    /// Removes a schedule. Its backups remain.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// admin.remove_backup_schedule("daily").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn remove_backup_schedule(&self, name: &str) -> Result<()> {
        let schedule = Schedule {
            name: name.to_owned(),
            ..Schedule::default()
        };
        self.change_schedule(schedule, true).await
    }

    /// Sends a task to a store, once.
    #[cfg_attr(feature = "internal", visibility::make(pub))]
    pub(crate) async fn run_task(
        &self,
        store: &Store,
        request: TaskRequest,
        timeout: Duration,
    ) -> Result<TaskResponse> {
        const CALL: &str = "backup task";
        let started = self.runtime.now();
        let at = address(&store.address);
        let error = match self.runtime.store(&at, request.into(), timeout).await {
            Ok(StoreResponse::RunTask(response)) => return Ok(response),
            Ok(other) => CallError::Refused(format!("unexpected response type {}", other.name())),
            Err(error) => error,
        };
        let reason = format!("store {} at {at}: {error}", store.id);
        Err(match error {
            CallError::Refused(_) => refused(CALL, reason),
            CallError::NotServed(_) => Error::NotServed { call: CALL, reason },
            CallError::NotSent(_) | CallError::Lost(_) => Error::Unavailable {
                call: CALL,
                waited: self.runtime.now().since(started),
                attempts: 1,
                last: reason,
            },
        })
    }

    async fn start(&self, destination: &str, kind: Kind) -> Result<Job> {
        let spec = JobSpec {
            destination: destination.to_owned(),
            local: false,
            kind: Some(kind),
        };
        self.submit_job(spec, "").await
    }

    async fn change_schedule(&self, schedule: Schedule, remove: bool) -> Result<()> {
        let request = |header| {
            SetScheduleRequest {
                header,
                schedule: Some(schedule.clone()),
                remove,
            }
            .into()
        };
        let _: SetScheduleResponse = self.ask("backup schedule", request).await?;
        Ok(())
    }
}

fn check_task(call: &'static str, store: &Store, response: &TaskResponse) -> Result<()> {
    if response.failure() == TaskFailure::NoFailure {
        return Ok(());
    }
    let reason = format!("store {}: {}", store.id, response.error);
    Err(refused(call, reason))
}
