//! The simulated processes that submit, coordinate and observe jobs.

use super::object_store::FaultyStore;
use super::stragglers::Stragglers;
use crate::machine::{Machine, PD_MEMBERS};
use crate::run::finish;
use crate::scheduler;
use crate::sdk_runtime::SimulatedRuntime;
use crate::world::World;
use futures::FutureExt;
use futures::future::select;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_backup::job::{self, Claim, Input};
use yadkv_backup::repository::Repository;
use yadkv_backup::storage::memory::Memory;
use yadkv_backup::task::{RateLimit, TaskDispatcher, Worker};
use yadkv_backup::verify::Verifier;
use yadkv_backup::{JobLimits, prune};
use yadkv_client::{Client, Options};
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::backuppb::{Job, JobSpec, PruneSpec};

/// Files of about ten raw rows and pages of two or three, so that a region has several of each.
pub(super) const LIMITS: JobLimits = JobLimits {
    file_bytes: 300,
    change_file_bytes: 3000,
    page_bytes: 200,
    checkpoint_interval: Duration::from_millis(300),
    stream_interval: Duration::from_secs(1),
    merge_fan_in: 3,
    barrier_ttl: Duration::from_secs(600),
    balance_wait: Duration::from_secs(1),
    retry_time: Duration::from_secs(30),
    fence_wait: Duration::from_secs(5),
};

/// The state that outlives the first cluster.
pub(super) struct Shared {
    pub(super) objects: Arc<Memory>,
    pub(super) takeovers: Mutex<u64>,
    /// The bytes per second of each coordinator that starts from now on.
    pub(super) rate: Mutex<u64>,
}

impl Shared {
    pub(super) fn new(rate: u64) -> Self {
        Self {
            objects: Arc::default(),
            takeovers: Mutex::default(),
            rate: Mutex::new(rate),
        }
    }
}

/// A client process.
#[derive(Clone)]
pub(super) struct Actor {
    pub(super) client: Client,
    pub(super) shared: Arc<Shared>,
    scheduler: scheduler::Shared,
}

impl Actor {
    pub(super) fn connect(
        world: &mut World,
        number: usize,
        shared: &Arc<Shared>,
    ) -> Result<Self, String> {
        let scheduler = world.scheduler.clone();
        let shared = shared.clone();
        let runtime = SimulatedRuntime {
            scheduler: scheduler.clone(),
            machine: Machine::Client(number),
            copies: None,
        };
        finish(world, "connecting", async move {
            let options = Options {
                timeout: Duration::from_secs(6),
                attempt_timeout: Duration::from_millis(500),
                ..Options::default()
            };
            let endpoints = (0..PD_MEMBERS).map(|number| Machine::Pd(number).address());
            let client =
                Client::connect_with(Arc::new(Stragglers(Arc::new(runtime))), endpoints, options);
            let client = client.await.map_err(|error| error.to_string())?;
            Ok(Self {
                client,
                shared,
                scheduler,
            })
        })
    }

    pub(super) fn violated(&self, violation: String) {
        self.scheduler.lock().violated(violation);
    }

    pub(super) async fn sleep_up_to(&self, ms: u64) {
        let runtime = self.client.runtime();
        runtime
            .sleep(Duration::from_millis(1 + runtime.random() % ms))
            .await;
    }

    /// Repeats a call until the faults let it succeed.
    pub(super) async fn retry<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        call: impl Fn() -> F,
    ) -> T {
        loop {
            if let Ok(value) = call().await {
                return value;
            }
            self.sleep_up_to(200).await;
        }
    }

    fn faulty_repository(&self) -> Repository {
        Repository::new(Arc::new(FaultyStore {
            objects: self.shared.objects.clone(),
            runtime: self.client.runtime().clone(),
        }))
    }

    /// Submits a job, and waits for its end.
    pub(super) async fn run_job(&self, kind: Kind) -> Job {
        let admin = self.client.admin();
        let spec = JobSpec {
            destination: "memory".into(),
            local: false,
            kind: Some(kind),
        };
        let job = self.retry(|| admin.submit_job(spec.clone(), "")).await;
        self.retry(|| admin.wait_for_job(job.id, |_| ())).await
    }

    /// Starts the scheduled jobs, and claims every queued one and now and then a running one. Never returns.
    pub(super) async fn coordinate(self) {
        let admin = self.client.admin();
        loop {
            self.sleep_up_to(1000).await;
            let table = self.retry(|| admin.job_table(true)).await;
            for schedule in table
                .schedules
                .iter()
                .filter(|one| one.is_due(&table.jobs, table.now_ms))
            {
                // Another coordinator may be first.
                let _ = admin.submit_job(schedule.job_spec(), &schedule.name).await;
            }
            for job in table.jobs.into_iter().filter(Job::is_active) {
                let is_impatient = self.client.runtime().random().is_multiple_of(10);
                if is_impatient || !job.has_coordinator(table.now_ms) {
                    self.client
                        .runtime()
                        .spawn(self.clone().run_until_crash(job).boxed());
                }
            }
        }
    }

    async fn run_until_crash(self, job: Job) {
        let is_takeover = job.owner != 0;
        let Ok(claim) = Claim::take(self.client.clone(), job, 0).await else {
            return;
        };
        *self.shared.takeovers.lock() += u64::from(is_takeover);
        let worker = Worker {
            client: self.client.clone(),
            repository: self.faulty_repository(),
            rate_limit: Arc::new(RateLimit::new(*self.shared.rate.lock())),
            streams: Arc::default(),
            // Without retries, the job itself meets the object store's failures.
            limits: JobLimits {
                retry_time: LIMITS.retry_time * (self.client.runtime().random() % 2) as u32,
                ..LIMITS
            },
        };
        let input = Input::Repository(TaskDispatcher::local(worker, 2));
        select(
            pin!(job::run(&claim, &input)),
            pin!(self.sleep_up_to(20_000)),
        )
        .await;
    }

    /// Prunes again and again, without a grace period. Never returns.
    pub(super) async fn prune(self, keep: Duration) {
        let spec = PruneSpec {
            keep_ms: keep.as_millis() as u64,
            ignore_schedules: true,
            ..PruneSpec::default()
        };
        loop {
            self.sleep_up_to(2000).await;
            let now = self.retry(|| self.client.timestamp()).await;
            // The object store's failures, and a repository that does not exist yet, are expected.
            let request = prune::Request {
                spec,
                now_ms: now.physical_ms,
                ..prune::Request::default()
            };
            let repository = &self.faulty_repository();
            let verifier = Verifier {
                repository,
                check_piece: &|piece| {
                    async move { repository.check_piece(&piece).await.map(drop) }.boxed()
                },
                concurrency: 1,
                observe: &|_| (),
            };
            let _ = prune::run(&verifier, &request).await;
        }
    }
}
