//! Sends a coordinator's tasks to the stores, or runs them in its own process, and retries them.

use super::{Worker, decode_result};
use crate::error::{Error, Result};
use crate::repository::Repository;
use crate::storage::retry::Retries;
use futures::FutureExt;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{TaskRequest, TaskResponse};
use yadkv_proto::metapb::{Store, StoreState};

/// Keep-alive pings detect a dead store, so this only has to exceed a region at the lowest rate.
const TASK_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The number of attempts while the cluster is unavailable.
const ATTEMPTS_MAX: u32 = 6;
/// The number of attempts while the destination fails, however short the retry time is.
const STORAGE_ATTEMPTS_MIN: u32 = 3;

pub struct TaskDispatcher {
    /// The coordinator's own access to the cluster, and to a repository that fails at once.
    pub(crate) worker: Worker,
    /// The same repository, but its requests wait out an outage.
    pub(crate) repository: Repository,
    pub(crate) retries: Arc<Retries>,
    /// True once any task has succeeded.
    has_succeeded: AtomicBool,
    /// The destination's name on the stores, or `None` to run the tasks here.
    destination: Option<String>,
    /// The number of tasks that each process runs at once.
    tasks: usize,
    stores: Mutex<Vec<Store>>,
}

impl TaskDispatcher {
    /// Runs up to `tasks` tasks in this process.
    pub fn local(worker: Worker, tasks: usize) -> Self {
        let retries = Retries::new(worker.client.runtime().clone(), worker.limits.retry_time);
        Self {
            repository: worker.repository.retrying(&retries),
            retries,
            has_succeeded: false.into(),
            worker,
            destination: None,
            tasks,
            stores: Mutex::default(),
        }
    }

    /// Runs about `tasks` tasks on each store.
    pub fn on_stores(worker: Worker, destination: String, tasks: usize) -> Self {
        Self {
            destination: Some(destination),
            ..Self::local(worker, tasks)
        }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.destination.is_none()
    }

    /// Returns the number of processes that run tasks, as of the last [`Self::prepare`].
    pub(crate) fn store_count(&self) -> usize {
        self.stores.lock().len().max(1)
    }

    /// Returns their ids, which is 0 for this process.
    pub(crate) fn store_ids(&self) -> Vec<u64> {
        let ids = Vec::from_iter(self.stores.lock().iter().map(|store| store.id));
        if ids.is_empty() { vec![0] } else { ids }
    }

    pub(crate) fn tasks_per_store(&self) -> usize {
        self.tasks
    }

    /// Looks up the stores, and returns the number of tasks to keep in flight.
    pub(crate) async fn prepare(&self) -> Result<usize> {
        if self.is_local() {
            return Ok(self.tasks);
        }
        let mut stores = self.worker.client.admin().stores(false).await?;
        stores.retain(|store| store.state() == StoreState::Up);
        *self.stores.lock() = stores;
        Ok(self.store_count() * self.tasks)
    }

    /// Runs a task, first on the preferred store and then on the others in turn.
    pub(crate) async fn run(&self, preferred_store: u64, task: Task) -> Result<TaskResponse> {
        let runtime = self.worker.client.runtime();
        let first = self
            .stores
            .lock()
            .iter()
            .position(|store| store.id == preferred_store);
        let mut position = first.unwrap_or_else(|| runtime.random() as u16 as usize);
        let mut backoff = Backoff::LONG;
        let mut attempts = 1;
        let mut retry = self.retries.begin(STORAGE_ATTEMPTS_MIN);
        loop {
            match self.attempt(position, task.clone()).await {
                Ok(response) => {
                    self.has_succeeded.store(true, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(Error::Unavailable(reason)) if attempts < ATTEMPTS_MAX => {
                    tracing::info!(reason, attempts, "retrying a task on the next store");
                    position += 1;
                    runtime.sleep(backoff.delay(runtime.random())).await;
                    attempts += 1;
                }
                // The task stays on its store. Another one would hide a destination that is broken on this one.
                Err(error) => {
                    let has_succeeded = self.has_succeeded.load(Ordering::Relaxed);
                    retry.wait(error, has_succeeded).await?;
                }
            }
        }
    }

    async fn attempt(&self, position: usize, task: Task) -> Result<TaskResponse> {
        let store = {
            let stores = self.stores.lock();
            stores.get(position % stores.len().max(1)).cloned()
        };
        let (Some(destination), Some(store)) = (self.destination.clone(), store) else {
            // A task of its own compresses on another thread. Dropping the handle cancels it.
            let worker = self.worker.clone();
            let (task, handle) = async move { worker.run(task).await }.remote_handle();
            self.worker.client.runtime().spawn(task.boxed());
            return handle.await;
        };
        let request = TaskRequest {
            destination,
            task: Some(task),
        };
        let admin = self.worker.client.admin();
        decode_result(
            admin.run_task(&store, request, TASK_TIMEOUT).await?,
            store.id,
        )
    }
}
