//! Starts and stops the fronts. Front `n` runs the real core on the machine of client `n`.

mod peers;
pub(crate) mod process;
pub(crate) mod server;

use super::history::ServerId;
use crate::machine::{Machine, PD_MEMBERS};
use crate::scheduler::Shared;
use parking_lot::Mutex;
use peers::SimulatedPeers;
use process::{Process, Status};
use server::{Listening, Server};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{Client, Options};
use yadkv_etcd_core::{Config, Fatal, Front};

/// The SDK's timeout in the real server.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// At most three, because the last client's machine runs the applications.
    pub(crate) fronts: usize,
    pub(crate) cache_bytes: usize,
    pub(crate) cleaned_rows_max: usize,
}

#[derive(Clone)]
pub(crate) struct Fronts {
    pub(crate) settings: Settings,
    /// Whether connections between the fronts break now and then.
    is_flaky: Arc<AtomicBool>,
    scheduler: Shared,
    /// The running processes, including those that are still loading.
    processes: Arc<Mutex<BTreeMap<usize, Process>>>,
    listening: Listening,
    /// The reasons for which fronts have stopped by themselves.
    pub(crate) fatal: Arc<Mutex<BTreeMap<usize, Fatal>>>,
}

/// Connects to the cluster as the real server does, and retries until that succeeds.
pub(crate) async fn connect(process: &Process) -> Client {
    let options = Options {
        timeout: CLUSTER_TIMEOUT,
        ..Options::default()
    };
    loop {
        let endpoints = (0..PD_MEMBERS).map(|number| Machine::Pd(number).address());
        let runtime = Arc::new(process.clone());
        match Client::connect_with(runtime, endpoints, options.clone()).await {
            Ok(client) => return client,
            Err(_) => process.sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Returns the number of the front that a head names as the leader.
pub(crate) fn number_of(url: &str) -> Option<usize> {
    peers::number(url)
}

impl Fronts {
    pub(crate) fn new(scheduler: &Shared, settings: Settings) -> Self {
        Self {
            settings,
            is_flaky: Arc::default(),
            scheduler: scheduler.clone(),
            processes: Arc::default(),
            listening: Listening::default(),
            fatal: Arc::default(),
        }
    }

    pub(crate) fn set_flaky(&self, is_flaky: bool) {
        self.is_flaky.store(is_flaky, Ordering::Relaxed);
    }

    pub(crate) fn server(&self, number: usize) -> Option<Server> {
        self.listening.lock().get(&number).cloned()
    }

    pub(crate) fn process(&self, number: usize) -> Option<Process> {
        self.processes.lock().get(&number).cloned()
    }

    /// Starts a front, unless it is running.
    pub(crate) fn boot(&self, number: usize) {
        if self.process(number).is_some() {
            return;
        }
        let process = Process::start(&self.scheduler, Machine::Client(number));
        self.processes.lock().insert(number, process.clone());
        let fronts = self.clone();
        process.clone().spawn(Box::pin(async move {
            let fatal = fronts.serve(number, &process).await;
            fronts.fatal.lock().insert(number, fatal);
            fronts.crash(number);
        }));
    }

    pub(crate) fn crash(&self, number: usize) {
        self.listening.lock().remove(&number);
        if let Some(process) = self.processes.lock().remove(&number) {
            process.set(Status::Dead);
        }
    }

    /// Loads the log into a front that neither follows it nor listens.
    pub(crate) async fn load(
        &self,
        number: usize,
        process: &Process,
        client: Client,
    ) -> Result<Server, Fatal> {
        let config = Config {
            cache_bytes: self.settings.cache_bytes,
            cleaned_rows_max: self.settings.cleaned_rows_max,
            progress_interval: PROGRESS_INTERVAL,
            ..Config::new(peers::url(number), [number as u8; 32])
        };
        let front = Front::open(config, client, Arc::new(process.clone())).await?;
        Ok(Server {
            id: ServerId(self.scheduler.lock().id()),
            process: process.clone(),
            front,
        })
    }

    async fn serve(&self, number: usize, process: &Process) -> Fatal {
        let client = connect(process).await;
        let server = match self.load(number, process, client).await {
            Ok(server) => server,
            Err(fatal) => return fatal,
        };
        self.listening.lock().insert(number, server.clone());
        let peers = SimulatedPeers {
            scheduler: self.scheduler.clone(),
            listening: self.listening.clone(),
            is_flaky: self.is_flaky.clone(),
            from: Machine::Client(number),
        };
        server.front.run(&peers).await
    }
}
