//! The store's part in backups and restores: it runs tasks, and [coordinates](coordinator) jobs.
//!
//! Both work as a client of the cluster. They have their own threads with a lower priority, because
//! compression and encryption would otherwise delay requests.

mod coordinator;

use crate::config::Config;
use crate::online_config::Settings;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{OnceCell, Semaphore};
use tokio_util::task::AbortOnDropHandle;
use yadkv_backup::task::{RateLimit, Streams, Worker, encode_result};
use yadkv_backup::{Error, JobLimits, Result};
use yadkv_backup_storage::{Access, Connection};
use yadkv_client::{Client, Options};
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{TaskRequest, TaskResponse};
use yadkv_storage_core::region::store_state::StoreState;

/// The threads' niceness. A lower priority could starve them until their leases expire.
const NICENESS: i32 = 10;
/// The number of tasks that may wait or run. Further ones are rejected, and retried on another store.
const QUEUE: usize = 256;
/// The number of key ranges that the store follows for continuous backups. Each buffers up to one change file.
const FOLLOWED_MAX: usize = 256;
/// A snapshot whose reader has gone is dropped after one to two of these intervals.
const SNAPSHOT_IDLE: Duration = Duration::from_secs(150);

/// The owner of the backup threads. Dropping it stops all tasks and jobs.
pub struct BackupThreads(Option<Runtime>);

/// Runs backup tasks. Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    threads: Handle,
    shared: Arc<Shared>,
}

struct Shared {
    store_id: u64,
    settings: Settings,
    client: OnceCell<Client>,
    /// One for each configured destination.
    connections: BTreeMap<String, Arc<Connection>>,
    rate_limit: Arc<RateLimit>,
    streams: Arc<Streams>,
    followed: Semaphore,
    queue: Semaphore,
    running: Semaphore,
}

/// Starts the threads, and the loops that look for jobs and drop abandoned snapshots.
pub fn start(
    config: &Config,
    settings: Settings,
    store_id: u64,
    store_state: Arc<StoreState>,
) -> std::io::Result<(BackupThreads, Backups)> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(config.backup.tasks)
        .thread_name("backup")
        .on_thread_start(|| {
            // On Linux this changes only the calling thread. Raising the niceness needs no privilege.
            let _ = rustix::process::nice(NICENESS);
        })
        .enable_all()
        .build()?;
    let shared = Arc::new(Shared {
        store_id,
        settings,
        client: OnceCell::new(),
        connections: (config.backup.destinations.keys())
            .map(|name| (name.clone(), Arc::default()))
            .collect(),
        rate_limit: Arc::new(RateLimit::new(0)),
        streams: Arc::default(),
        followed: Semaphore::new(FOLLOWED_MAX),
        queue: Semaphore::new(QUEUE),
        running: Semaphore::new(config.backup.tasks),
    });
    runtime.spawn(shared.clone().follow_rate());
    runtime.spawn(coordinator::run(shared.clone()));
    runtime.spawn(async move {
        loop {
            tokio::time::sleep(SNAPSHOT_IDLE).await;
            store_state
                .regions
                .all()
                .iter()
                .for_each(|view| view.export_snapshots().expire());
        }
    });
    let threads = runtime.handle().clone();
    Ok((BackupThreads(Some(runtime)), Backups { threads, shared }))
}

impl Drop for BackupThreads {
    fn drop(&mut self) {
        // A thread may be stuck on an unresponsive network file system.
        self.0
            .take()
            .into_iter()
            .for_each(Runtime::shutdown_background);
    }
}

impl Backups {
    /// Runs a coordinator's task. Dropping the future stops it.
    pub fn run_task(&self, request: TaskRequest) -> BoxFuture<'static, TaskResponse> {
        let task =
            AbortOnDropHandle::new(self.threads.spawn(self.shared.clone().run_task(request)));
        let stopped = |_| Err(Error::Unavailable("the store is stopping".into()));
        Box::pin(async move { encode_result(task.await.unwrap_or_else(stopped)) })
    }
}

impl Shared {
    async fn run_task(self: Arc<Self>, request: TaskRequest) -> Result<TaskResponse> {
        let task = request
            .task
            .ok_or_else(|| Error::Refused("unknown task: upgrade this store".into()))?;
        // A continuous backup's task mostly waits for changes, so it does not count as running.
        let follows = matches!(&task, Task::Changes(task) if task.follows);
        let admitted = if follows {
            self.followed.try_acquire().map_err(|_| {
                format!("a store follows at most {FOLLOWED_MAX} key ranges: back up fewer keyspaces continuously, or add stores")
            })
        } else {
            self.queue
                .try_acquire()
                .map_err(|_| "too many backup tasks are waiting".into())
        };
        let _admitted = admitted.map_err(Error::Unavailable)?;
        // An operator's listing or check does not wait for the running jobs.
        let _running = if follows || matches!(task, Task::List(_) | Task::Prepare(_)) {
            None
        } else {
            self.running.acquire().await.ok()
        };
        let access = match task {
            Task::Prepare(_) => Access::Create,
            _ => Access::Existing,
        };
        self.worker(&request.destination, access)
            .await?
            .run(task)
            .await
    }

    /// Opens a configured destination. Requests carry only its name, so that no caller can direct the
    /// store to another path or host. Each call reads the private keys again, so they can be added to.
    async fn worker(&self, name: &str, access: Access) -> Result<Worker> {
        let settings = self.settings.watch().borrow().backup.clone();
        let destination = settings.destinations.get(name).cloned();
        let (Some(destination), Some(connection)) =
            (destination, self.connections.get(name).cloned())
        else {
            let known: Vec<_> = settings.destinations.keys().collect();
            return Err(Error::Refused(format!(
                "destination {name:?} is not in backup.destinations, which has {known:?}: add it to \
                 every store, or pass --local to use a path or URL"
            )));
        };
        let opened =
            tokio::task::spawn_blocking(move || destination.open_with(&connection, access)).await;
        Ok(Worker {
            repository: opened.map_err(|error| Error::Unavailable(error.to_string()))??,
            client: self.client().await?,
            rate_limit: self.rate_limit.clone(),
            streams: self.streams.clone(),
            limits: JobLimits {
                retry_time: settings.retry_time,
                ..JobLimits::default()
            },
        })
    }

    async fn client(&self) -> Result<Client> {
        let connect = || {
            let config = self.settings.watch().borrow().clone();
            let options = Options {
                tls: config.client_tls(),
                ..Options::default()
            };
            Client::connect(config.store.pd, options)
        };
        Ok(self.client.get_or_try_init(connect).await?.clone())
    }

    async fn follow_rate(self: Arc<Self>) {
        let mut settings = self.settings.watch();
        loop {
            self.rate_limit
                .set(settings.borrow_and_update().backup.rate.as_u64());
            if settings.changed().await.is_err() {
                return;
            }
        }
    }
}
